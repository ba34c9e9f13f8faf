//! TxnOffsetCommit: stores offsets that take effect only if their transaction commits.

use loggos_protocol::transaction::{GroupSet, Transactor};

use super::call::Call;
use super::group_requests::{read_claim, shard};
use super::offset_commit::CommittedTopics;
use super::outdated_offsets;
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::Claim;
use crate::transactions::{TransactionalId, code_for, read_transactor};
use crate::wire::{Decoded, Reader, Writer};

/// From this version on, the client sends no AddOffsetsToTxn first (KIP-890).
const JOINS_SINCE: i16 = 5;

pub(super) struct TxnOffsetCommit {
    id: String,
    group: String,
    user: Transactor,
    claim: Claim,
    topics: CommittedTopics,
}

impl TxnOffsetCommit {
    async fn commit(&mut self, caller: &Caller, version: i16) -> Result<(), Code> {
        let (id, shard) = (TransactionalId::new(caller, &self.id)?, shard(caller, &self.group)?);
        let offsets = self.topics.accept(caller).await?;
        let doubtful = outdated_offsets::doubtful(caller, &offsets);
        let outdated = outdated_offsets::find(caller, (shard, &self.group), &self.claim, &doubtful);
        if !outdated.await?.is_empty() {
            // A member must keep its id, or else the group would wait until its session expires.
            let is_member = self.claim.generation >= 0;
            return Err(if is_member { Code::IllegalGeneration } else { Code::UnknownMemberId });
        }
        if version >= JOINS_SINCE {
            let home = caller.app.groups.home(&self.group);
            id.join_implicitly(self.user, home, GroupSet::default()).await?;
        }
        shard.commit_in_transaction(&self.group, self.claim.clone(), offsets, self.user).await
    }
}

impl Call for TxnOffsetCommit {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (id, group, user) = (input.string()?, input.string()?, read_transactor(input)?);
        let claim = input.since(3, |input| read_claim(input, 3))?;
        let claim = claim.unwrap_or(Claim { generation: -1, ..Claim::default() });
        let topics = CommittedTopics::decode(input, |input| input.since(2, Reader::i32))?;
        Ok(Self { id, group, user, claim, topics })
    }

    async fn serve(mut self, caller: &Caller, out: &mut Writer) {
        let code = code_for(&self.commit(caller, out.version).await, false);
        out.throttle_time();
        self.topics.write(code, out);
    }
}
