//! SyncGroup: distributes the assignment that a consumer group's leader has computed.

use super::call::Call;
use super::group_requests::{code_for_member, read_claim, shard};
use crate::caller::Caller;
use crate::groups::Synchronize;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct SyncGroup {
    group: String,
    request: Synchronize,
}

impl Call for SyncGroup {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (group, claim) = (input.string()?, read_claim(input, 3)?);
        let protocol_type = input.since(5, Reader::nullable_string)?.flatten();
        let protocol = input.since(5, Reader::nullable_string)?.flatten();
        let assignments = input.structs(|input| Ok((input.string()?, input.owned_bytes()?)))?;
        let assignments = assignments.into_iter().collect();
        Ok(Self { group, request: Synchronize { claim, protocol_type, protocol, assignments } })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let SyncGroup { group, request } = self;
        let result = async { shard(caller, &group)?.synchronize(&group, request).await }.await;
        out.since(1, Writer::throttle_time);
        out.i16(code_for_member(caller, &group, &result));
        let (header, assignment) = result.ok().unzip();
        out.since(5, |out| {
            out.nullable_string(header.as_ref().map(|header| header.protocol_type.as_str()));
            out.nullable_string(header.as_ref().map(|header| header.protocol.as_str()));
        });
        out.shared_bytes(assignment.unwrap_or_default());
    }
}
