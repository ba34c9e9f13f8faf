//! LeaveGroup: removes consumer group members without waiting for their sessions to expire.

use super::call::Call;
use super::group_requests::{code_of, read_identity, shard};
use crate::caller::Caller;
use crate::groups::Identity;
use crate::wire::{Decoded, Reader, Writer};

/// The first version in which one request can remove several members.
const BATCHED: i16 = 3;

pub(super) struct LeaveGroup {
    group: String,
    leavers: Vec<Identity>,
}

fn read_leaver(input: &mut Reader) -> Decoded<Identity> {
    let identity = read_identity(input, BATCHED)?;
    let _reason = input.since(5, Reader::nullable_string)?;
    Ok(identity)
}

impl Call for LeaveGroup {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let group = input.string()?;
        let leavers = if input.version < BATCHED {
            vec![read_leaver(input)?]
        } else {
            input.structs(read_leaver)?
        };
        Ok(Self { group, leavers })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let LeaveGroup { group, leavers } = self;
        let result = async { shard(caller, &group)?.leave(&group, leavers.clone()).await }.await;
        let (code, codes) = (code_of(&result), result.unwrap_or_default());
        out.since(1, Writer::throttle_time);
        if out.version < BATCHED {
            return out.i16(*codes.first().unwrap_or(&code));
        }
        out.i16(code);
        out.structs(leavers.iter().zip(codes), |out, (identity, code)| {
            out.string(&identity.member);
            out.nullable_string(identity.instance.as_deref());
            out.i16(code);
        });
    }
}
