//! DescribeGroups: returns the state and the members of consumer groups.

use super::call::Call;
use super::group_requests::{described_shard, read_group_names};
use super::operations::{OMITTED, on_group};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::{Description, State};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct DescribeGroups {
    groups: Vec<String>,
    wants_operations: bool,
}

impl Call for DescribeGroups {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let groups = read_group_names(input)?;
        Ok(Self { groups, wants_operations: input.since(3, Reader::bool)?.unwrap_or(false) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        caller.group_history.note_inspection();
        let mut results = Vec::new();
        for group in &self.groups {
            results.push((
                group,
                async { described_shard(caller, group)?.describe(group).await }.await,
            ));
        }
        out.since(1, Writer::throttle_time);
        out.structs(results, |out, (group, result)| {
            let (code, state) = match &result {
                Ok(description) => (Code::None, description.header.state.name()),
                Err(Code::GroupIdNotFound) => (Code::None, "Dead"),
                Err(code) => (*code, ""),
            };
            out.i16(code);
            out.string(group);
            out.string(state);
            write_description(out, result.unwrap_or_default());
            let has_operations = self.wants_operations && code == Code::None;
            out.since(3, |out| {
                out.i32(if has_operations { on_group(caller, group) } else { OMITTED })
            });
        });
    }
}

/// Writes a consumer group's protocol and members. The assignor, subscriptions and assignments are
/// left empty unless the group is stable.
fn write_description(out: &mut Writer, Description { header, members }: Description) {
    let is_stable = header.state == State::Stable;
    out.string(&header.protocol_type);
    out.string(if is_stable { &header.protocol } else { "" });
    out.structs(members, |out, (profile, assignment)| {
        out.string(&profile.identity.member);
        out.since(4, |out| out.nullable_string(profile.identity.instance.as_deref()));
        out.string(&profile.client_id);
        out.string(&format!("/{}", profile.host));
        for bytes in [profile.subscription(&header.protocol), Some(&assignment)] {
            out.shared_bytes(bytes.filter(|_| is_stable).cloned().unwrap_or_default());
        }
    });
}
