//! ListGroups: lists the consumer groups that this gateway coordinates and the caller may use.

use std::collections::BTreeSet;

use super::call::Call;
use super::group_requests::{code_of, described_shard};
use crate::caller::Caller;
use crate::groups::{Header, state_name, uses_consumer_protocol};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct ListGroups {
    /// The wanted states and types in lower case. An empty set stands for all.
    states: BTreeSet<String>,
    types: BTreeSet<String>,
}

fn type_name(header: &Header) -> &'static str {
    if uses_consumer_protocol(header) { "consumer" } else { "classic" }
}

fn is_wanted(wanted: &BTreeSet<String>, name: &str) -> bool {
    wanted.is_empty() || wanted.contains(&name.to_lowercase())
}

impl Call for ListGroups {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let mut read_since = |version| {
            let names = input.since(version, |input| input.array(Reader::string))?;
            Ok(names.iter().flatten().map(|name| name.to_lowercase()).collect())
        };
        Ok(Self { states: read_since(4)?, types: read_since(5)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let result = caller.app.groups.list().await;
        out.since(1, Writer::throttle_time);
        out.i16(code_of(&result));
        let mut groups = result.unwrap_or_default();
        groups.retain(|(group, header)| {
            is_wanted(&self.states, state_name(header))
                && is_wanted(&self.types, type_name(header))
                && described_shard(caller, group).is_ok()
        });
        out.structs(groups, |out, (group, header)| {
            out.string(&group);
            out.string(&header.protocol_type);
            out.since(4, |out| out.string(state_name(&header)));
            out.since(5, |out| out.string(type_name(&header)));
        });
    }
}
