//! Implements [`Value`] for batches. No other file of this crate uses the state machine's format.

use loggos_base::{Batch, Checksum, Configuration, Member};
use loggos_state::{configuration_of, drop_last_commits};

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

    fn drop_last_uploads(values: &mut [Option<Batch>]) {
        drop_last_commits(values.iter_mut().flatten());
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

#[cfg(test)]
mod tests {
    use loggos_base::{BlockPool, LogId};
    use loggos_state::{BatchBuilder, Command, TierChange, TierCommit};

    use super::*;
    use crate::phase1::survivors::keep_sound_history;

    #[test]
    fn survivors_drop_the_last_commit_before_a_gap_unless_they_need_it() {
        let commit = TierCommit { base_version: 3, root: "root".into(), evictions: Vec::new() };
        let lineage = TierChange::SetLineage { base_version: 4, version: 4, lineage: "".into() };
        let [commit, lineage] = [TierChange::Commit(commit), lineage].map(|change| {
            let mut builder = BatchBuilder::new(BlockPool::new(0));
            builder.push(&Command::new(TierChange::KIND, LogId(0), &change.encode()));
            Some(builder.seal(5))
        });

        let size = |value: Option<Batch>| value.map(|value| value.size());
        for (needs_uploads, first) in [(false, Some(Batch::noop())), (true, commit.clone())] {
            let mut values = [commit.clone(), None, lineage.clone()];
            keep_sound_history(&mut values, needs_uploads);
            assert_eq!(values.map(size), [size(first), None, None]);
        }
    }
}
