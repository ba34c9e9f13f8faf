//! AddOffsetsToTxn: makes the group that stores a consumer group a participant of a transaction.

use loggos_protocol::transaction::Transactor;

use super::call::Call;
use super::group_requests::shard;
use crate::caller::Caller;
use crate::error::Code;
use crate::transactions::{TransactionalId, code_for, read_transactor};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct AddOffsetsToTxn {
    id: String,
    user: Transactor,
    group: String,
}

impl AddOffsetsToTxn {
    async fn add(&self, caller: &Caller) -> Result<(), Code> {
        let id = TransactionalId::new(caller, &self.id)?;
        shard(caller, &self.group)?;
        id.join(self.user, [caller.app.groups.home(&self.group)].into_iter().collect()).await
    }
}

impl Call for AddOffsetsToTxn {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { id: input.string()?, user: read_transactor(input)?, group: input.string()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let added = self.add(caller).await;
        if added.is_ok() {
            caller.announced_offsets.expect(self.user.producer, self.group);
        }
        out.throttle_time();
        out.i16(code_for(&added, out.version >= 2));
    }
}
