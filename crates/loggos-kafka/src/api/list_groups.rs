//! ListGroups: lists the consumer groups that this gateway coordinates and the caller may use.

use std::collections::BTreeSet;

use super::call::Call;
use super::group_requests::{code_of, shard};
use crate::caller::Caller;
use crate::wire::{Decoded, Reader, Writer};

/// The only protocol that consumer groups can have.
const GROUP_TYPE: &str = "classic";

pub(super) struct ListGroups {
    /// The wanted states in lower case. Empty means all.
    states: BTreeSet<String>,
    wants_classic: bool,
}

impl Call for ListGroups {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let states = input.since(4, |input| input.array(Reader::string))?.unwrap_or_default();
        let types = input.since(5, |input| input.array(Reader::string))?.unwrap_or_default();
        Ok(Self {
            states: states.iter().map(|state| state.to_lowercase()).collect(),
            wants_classic: types.is_empty()
                || types.iter().any(|name| name.eq_ignore_ascii_case(GROUP_TYPE)),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let result = caller.app.groups.list().await;
        out.since(1, Writer::throttle_time);
        out.i16(code_of(&result));
        let mut groups = result.unwrap_or_default();
        groups.retain(|(group, _)| self.wants_classic && shard(caller, group).is_ok());
        if !self.states.is_empty() {
            groups.retain(|(_, header)| self.states.contains(&header.state.name().to_lowercase()));
        }
        out.structs(groups, |out, (group, header)| {
            out.string(&group);
            out.string(&header.protocol_type);
            out.since(4, |out| out.string(header.state.name()));
            out.since(5, |out| out.string(GROUP_TYPE));
        });
    }
}
