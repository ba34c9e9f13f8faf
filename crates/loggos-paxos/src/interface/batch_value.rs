//! Implements [`Value`] for batches. No other file of this crate uses the state machine's format.

use loggos_base::{Batch, Checksum, Configuration, Member};
use loggos_state::configuration_of;

use crate::{Membership, Value};

impl Value for Batch {
    fn noop() -> Batch {
        Batch::noop()
    }

    fn size(&self) -> usize {
        self.value_size()
    }

    fn checksum(&self) -> Checksum {
        self.checksum()
    }

    fn membership(&self) -> Option<Membership> {
        configuration_of(self.value()).as_ref().map(membership_of)
    }
}

/// Extracts the membership and quorum sizes from a configuration.
pub fn membership_of(configuration: &Configuration) -> Membership {
    let ids = |is_listed: fn(&&Member) -> bool| {
        configuration.members.iter().filter(is_listed).map(|member| member.node).collect()
    };
    Membership {
        epoch: configuration.epoch,
        members: ids(|_| true),
        voters: ids(|member| member.votes),
        witnesses: ids(|member| member.is_witness),
        accept_quorum: configuration.accept_quorum(),
        prepare_quorum: configuration.prepare_quorum(),
        lease_ms: configuration.lease_ms,
    }
}
