//! EndTxn: commits or aborts a transaction, and replies once that decision is durable.

use loggos_protocol::transaction::Transactor;

use super::call::Call;
use crate::caller::Caller;
use crate::error::Code;
use crate::transactions::{TransactionalId, code_for, read_transactor};
use crate::wire::{Decoded, Reader, Writer};

/// From this version on, each transaction has its own epoch (KIP-890).
const RAISES_EPOCH_SINCE: i16 = 5;

pub(super) struct EndTxn {
    id: String,
    user: Transactor,
    commits: bool,
}

impl EndTxn {
    async fn end(&self, caller: &Caller, version: i16) -> Result<Transactor, Code> {
        let id = TransactionalId::new(caller, &self.id)?;
        if version >= RAISES_EPOCH_SINCE {
            return id.end(self.user, self.commits).await;
        }
        id.end_in_epoch(self.user, self.commits).await.map(|()| self.user)
    }
}

impl Call for EndTxn {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { id: input.string()?, user: read_transactor(input)?, commits: input.bool()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let next = self.end(caller, out.version).await;
        out.throttle_time();
        out.i16(code_for(&next, out.version >= 2));
        out.since(RAISES_EPOCH_SINCE, |out| {
            out.i64(next.map_or(-1, |next| next.producer as i64));
            out.i16(next.map_or(-1, |next| next.epoch as i16));
        });
    }
}
