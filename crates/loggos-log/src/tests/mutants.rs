//! The log's mutants, each of which a test here must catch: a check is trusted only when a mutant
//! of its family makes it fail.

use loggos_mutants::{Mutant, is_caught};

use super::{
    corruption_flag, crashes, damage, failures, fast_start, promises, reading, reclaim, recycling,
    segments,
};

/// A mutant, and the test that is to catch it.
const FOUND_BY: &[(Mutant, fn())] = &[
    (Mutant::LogReplyBeforeFlush, crashes::power_loss_after_every_completion),
    (Mutant::LogWriteNotDurable, crashes::power_loss_after_every_completion),
    (Mutant::LogAcknowledgedBeyondHole, crashes::a_write_that_overtakes_another),
    (Mutant::ShortWriteTakenAsWhole, failures::every_failure),
    (Mutant::FailedWriteIgnored, failures::every_failure),
    (Mutant::FailedFlushRetried, failures::every_failure),
    (Mutant::SegmentNameNotDurable, segments::names_after_power_loss),
    (Mutant::FooterBeforeDurable, crashes::power_loss_after_every_completion),
    (Mutant::PromiseKeptInMemory, promises::every_crash_point),
    (Mutant::PromiseOneCopyInPlace, promises::every_crash_point),
    (Mutant::DamagedPromiseTakenForNone, promises::both_copies_damaged),
    (Mutant::DamageTruncated, damage::flipped_bits),
    (Mutant::DamageTakenForTear, damage::corruption_at_the_end),
    (Mutant::SparesTakenForBlank, segments::writes_in_flight_over_segments),
    (Mutant::RecoveredNotFlushed, crashes::kill_then_power_loss),
    (Mutant::StaleGenerationAccepted, damage::stale_blocks),
    (Mutant::ValueNotVerified, damage::flipped_bits),
    (Mutant::OlderValueAfterFooterLoss, damage::a_lost_footer),
    (Mutant::LayoutsDropped, reading::over_segments_and_restarts),
    (Mutant::OtherLogsNotSummarised, reading::over_segments_and_restarts),
    (Mutant::RoomForgottenAtRestart, crashes::room_for_layouts),
    (Mutant::CheckpointBeforeDurable, crashes::checkpoint_behind_a_late_write),
    (Mutant::CheckpointAheadIgnored, fast_start::a_log_that_lost_what_a_checkpoint_counts_on),
    (Mutant::FooterWithoutChain, fast_start::a_footer_of_another_life),
    (Mutant::ScrubSkipsEntries, fast_start::damage_in_what_is_not_read),
    (Mutant::CorruptionFlagIgnored, corruption_flag::damage_is_remembered),
    (Mutant::OneCheckpointSuffices, reclaim::one_intact_checkpoint),
    (Mutant::PromiseTrimmedAway, reclaim::promise_only_in_entries),
    (Mutant::OldSectorTakenForDamage, recycling::old_sectors_are_blank),
    (Mutant::DamageTakenForOldSector, recycling::damage_of_the_last_entry_is_no_tear),
    (Mutant::OldSectorTakenForNew, recycling::sectors_with_equal_checksums_are_not_mixed),
];

#[test]
fn every_log_mutant_is_caught() {
    let survivors = FOUND_BY.iter().filter(|(mutant, test)| !is_caught(*mutant, test));
    let survivors: Vec<&str> = survivors.map(|(mutant, _)| mutant.name()).collect();
    assert_eq!(survivors, [""; 0]);
}
