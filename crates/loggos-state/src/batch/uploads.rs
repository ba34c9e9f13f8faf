//! Removes the commits of uploads from values that may never have been chosen.
//!
//! Used by the survivors of `loggos recover`. Guarantee: the other commands keep their bytes, so a
//! value never grows, and a second pass changes nothing.

use std::collections::BTreeSet;

use loggos_base::limits::ENTRY_HEADER_SIZE;
use loggos_base::{Batch, BlockPool, LogId};

use super::{BATCH_HEADER_SIZE, BatchBuilder, BatchView, Command, CommandKind, split_command};
use crate::{CleaningChange, TierChange};

/// Removes commits from the end of `values`, which are in slot order. Stops at a commit on which a
/// later command may depend, because each commit also depends on the one before it.
pub fn drop_last_commits<'a>(values: impl DoubleEndedIterator<Item = &'a mut Batch>) {
    let mut rewritten_logs = BTreeSet::new();
    for value in values.rev() {
        let Ok(batch) = BatchView::parse(value.value()) else { return };
        rewritten_logs.extend(batch.commands().filter(needs_first_local_record).map(|of| of.log));
        let mut has_commit = false;
        for change in batch.commands().filter_map(|command| TierChange::of(&command)) {
            match change {
                TierChange::Commit(commit) => {
                    if commit.evictions.iter().any(|of| rewritten_logs.contains(&of.log)) {
                        return;
                    }
                    has_commit = true;
                }
                // These name the tier's version.
                TierChange::SetLineage { .. } | TierChange::Move { .. } => return,
                // An operator's settings are valid in any state.
                TierChange::Configure(_)
                | TierChange::SetLocalRetention(_)
                | TierChange::PresetLocalRetention(_) => {}
            }
        }
        if has_commit {
            *value = without_commits(&batch);
        }
    }
}

/// Relocations and cleanings start at their log's first local record, which a commit moves.
fn needs_first_local_record(command: &Command<'_>) -> bool {
    match command.kind {
        CommandKind::Relocate => true,
        CommandKind::SetRetention => {
            matches!(CleaningChange::decode(command.block), Some(CleaningChange::Begin(..)))
        }
        _ => false,
    }
}

/// Copies the encoded commands, because pushing them would give each part of a run a full header.
fn without_commits(batch: &BatchView<'_>) -> Batch {
    let mut builder = BatchBuilder::new(BlockPool::new(0));
    builder.reserve(BATCH_HEADER_SIZE + batch.body.len());
    let mut rest = batch.body;
    while !rest.is_empty() {
        let (command, tail) = split_command(rest).expect("checked by `parse`");
        let encoded = &rest[..rest.len() - tail.len()];
        rest = tail;
        if matches!(TierChange::of(&command), Some(TierChange::Commit(_))) {
            continue;
        }
        let buffer = builder.buffer.as_mut().expect("reserved above");
        buffer[ENTRY_HEADER_SIZE + builder.size..][..encoded.len()].copy_from_slice(encoded);
        builder.logs.extend((command.log != LogId(0)).then_some(command.log));
        builder.size += encoded.len();
        builder.commands += 1;
        builder.records += command.records;
    }
    if builder.is_empty() {
        return Batch::noop();
    }
    builder.seal_at(batch.log_time_ms(), batch.timestamp_ms())
}

#[cfg(test)]
mod tests {
    use loggos_base::{Position, Slot};
    use loggos_protocol::spanning::{self, Part};
    use loggos_protocol::tier::TierSettings;

    use super::*;
    use crate::{Eviction, SweepPlan, TierCommit};

    fn batch(commands: &[Command<'_>]) -> Batch {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        commands.iter().for_each(|command| builder.push_with_parts(command));
        builder.seal_at(5, 7)
    }

    fn commit_of(log: u32) -> Vec<u8> {
        let eviction = Eviction {
            log: LogId(log),
            end: Position(9),
            bytes: 1,
            rest_from: Slot(2),
            rest_ms: 3,
        };
        let commit = TierCommit { base_version: 3, root: "root".into(), evictions: vec![eviction] };
        TierChange::Commit(commit).encode()
    }

    fn change(log: u32, block: &[u8]) -> Command<'_> {
        Command::new(TierChange::KIND, LogId(log), block)
    }

    fn assert_becomes(mut values: Vec<Batch>, expected: &[Batch]) {
        for _ in 0..2 {
            drop_last_commits(values.iter_mut());
            assert!(values.iter().map(Batch::value).eq(expected.iter().map(Batch::value)));
        }
    }

    #[test]
    fn commits_before_a_new_lineage_are_kept() {
        let lineage = TierChange::SetLineage { base_version: 4, version: 4, lineage: "".into() };
        let settings = TierChange::Configure(TierSettings::new("file:///tier"));
        let blocks = [commit_of(1), lineage.encode(), settings.encode()];
        let [commit, lineage, other] = blocks.each_ref().map(|block| change(0, block));
        assert_becomes(
            [&[commit][..], &[lineage], &[commit], &[commit, other]].map(batch).into(),
            &[batch(&[commit]), batch(&[lineage]), Batch::noop(), batch(&[other])],
        );
    }

    #[test]
    fn cleaning_keeps_the_commit_of_its_own_log_and_all_earlier_ones() {
        let blocks = [commit_of(3), commit_of(1), commit_of(2)];
        let [first, own, later] = blocks.each_ref().map(|block| batch(&[change(0, block)]));
        let blocks = [CleaningChange::Begin(1, SweepPlan::default()), CleaningChange::Set(None)];
        let [begin, setting] = blocks.map(|change| change.encode());
        let cleaning = batch(&[change(1, &begin), change(2, &setting)]);
        assert_becomes(
            vec![first.clone(), own.clone(), later, cleaning.clone()],
            &[first, own, Batch::noop(), cleaning],
        );
    }

    /// A value that grew could exceed the largest entry, and the survivors would never start.
    #[test]
    fn runs_that_span_logs_keep_their_bytes() {
        let mut block = spanning::header(100).to_vec();
        for log in 0..100 {
            Part::reserve(&mut block, LogId(log), 1, 24);
        }
        let (run, commit) = (Command::append(LogId(0), 100, &block), commit_of(1));
        assert_becomes(vec![batch(&[run, change(0, &commit), run])], &[batch(&[run, run])]);
    }
}
