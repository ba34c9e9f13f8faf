//! Heartbeat: keeps a consumer group member's session alive, and notifies it of a rebalance.

use super::call::Call;
use super::group_requests::{code_for_member, read_claim, shard};
use crate::caller::Caller;
use crate::groups::Claim;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct Heartbeat {
    group: String,
    claim: Claim,
}

impl Call for Heartbeat {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { group: input.string()?, claim: read_claim(input, 3)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let Heartbeat { group, claim } = self;
        let result = async { shard(caller, &group)?.heartbeat(&group, claim).await }.await;
        out.since(1, Writer::throttle_time);
        out.i16(code_for_member(caller, &group, &result));
    }
}
