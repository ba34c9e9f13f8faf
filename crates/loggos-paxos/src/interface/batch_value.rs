//! Implements [`Value`] for batches. No other file of this crate uses the state machine's format.

use loggos_base::{Batch, BlockPool, Checksum, Configuration, Member, Retention};
use loggos_state::{BatchBuilder, BatchView, Command, CommandKind, TierChange, configuration_of};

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

    fn without_uploads(&self) -> Option<Batch> {
        let batch = BatchView::parse(self.value()).ok()?;
        let is_commit =
            |command: &Command<'_>| matches!(TierChange::of(command), Some(TierChange::Commit(_)));
        if batch.relocates() || batch.commands().any(|command| may_need_commit(&command)) {
            return None;
        }
        if !batch.commands().any(|command| is_commit(&command)) {
            return Some(self.clone());
        }
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        batch
            .commands()
            .filter(|command| !is_commit(command))
            .for_each(|command| builder.push(&command));
        if builder.is_empty() {
            return Some(Batch::noop());
        }
        Some(builder.seal_at(batch.log_time_ms(), batch.timestamp_ms()))
    }
}

/// Whether the command may depend on an earlier commit: it names the tier's version, changes its
/// store, or belongs to a cleaning, which starts at a log's first local record.
fn may_need_commit(command: &Command<'_>) -> bool {
    use TierChange::{Commit, PresetLocalRetention, SetLocalRetention};
    match TierChange::of(command) {
        Some(change) => {
            !matches!(change, Commit(_) | SetLocalRetention(_) | PresetLocalRetention(_))
        }
        None => {
            command.kind == CommandKind::SetRetention
                && command.block.len() != Retention::ENCODED_SIZE
                && command.mail().is_none()
        }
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
    use loggos_base::LogId;
    use loggos_state::TierCommit;

    use super::*;
    use crate::phase1::survivors::keep_sound_history;

    fn batch(commands: &[Command<'_>]) -> Option<Batch> {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        commands.iter().for_each(|command| builder.push(command));
        Some(builder.seal_at(5, 7))
    }

    #[test]
    fn survivors_drop_the_commits_that_no_later_value_depends_on() {
        let commit = TierCommit { base_version: 3, root: "root".into(), evictions: Vec::new() };
        let lineage = TierChange::SetLineage { base_version: 4, version: 4, lineage: "".into() };
        let blocks = [TierChange::Commit(commit), lineage, TierChange::SetLocalRetention(None)];
        let blocks = blocks.map(|change| change.encode());
        let [commit, change, other] =
            blocks.each_ref().map(|of| Command::new(TierChange::KIND, LogId(0), of));

        let mut values = [&[commit][..], &[change], &[commit], &[commit, other]].map(batch);
        keep_sound_history(&mut values);
        let expected = [batch(&[commit]), batch(&[change]), Some(Batch::noop()), batch(&[other])];
        let bytes = |value: Option<Batch>| value.unwrap().value().to_vec();
        assert_eq!(values.map(bytes), expected.map(bytes));
    }
}
