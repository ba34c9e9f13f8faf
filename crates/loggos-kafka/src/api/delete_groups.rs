//! DeleteGroups: deletes consumer groups that have no members, with their offsets.

use super::call::Call;
use super::group_requests::{audited_shard, code_of, read_group_names};
use crate::caller::Caller;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct DeleteGroups {
    groups: Vec<String>,
}

impl Call for DeleteGroups {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { groups: read_group_names(input)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut codes = Vec::new();
        for group in &self.groups {
            let result =
                async { audited_shard(caller, "delete-group", group).await?.delete(group).await }
                    .await;
            codes.push((group, code_of(&result)));
        }
        out.throttle_time();
        out.structs(codes, |out, (group, code)| {
            out.string(group);
            out.i16(code);
        });
    }
}
