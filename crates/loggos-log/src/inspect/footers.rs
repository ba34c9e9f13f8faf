//! Compares index footers with the entries of their segments, and summarises them for the report.

use std::collections::BTreeMap;

use loggos_base::{LogId, Position, Slot};

use super::report::LogReport;
use crate::format::footer::Trailer;
use crate::format::headers::{EntryHeader, EntryKind};
use crate::format::slot_layouts::rejected_count;
use crate::index::entry::{IndexEntry, applied};
use crate::recovery::scan::Chain;

pub(super) enum FooterProblem {
    /// The footer does not match the segment's entries. The next startup rebuilds it.
    Outdated(String),
    /// It lists the right entries, but with impossible positions.
    Wrong(String),
}

/// Compares a footer with the entries of its segment.
pub(super) fn check_footer(
    trailer: &Trailer,
    entries: &[IndexEntry],
    rows: &[EntryHeader],
    first_sequence: u64,
    chain: &Chain,
) -> Result<(), FooterProblem> {
    let same = trailer.count as usize == rows.len()
        && trailer.first_sequence == first_sequence
        && trailer.last == chain.previous;
    if !same {
        let why = "the index footer does not belong to the entries of its segment";
        return Err(FooterProblem::Outdated(why.to_owned()));
    }
    for (entry, header) in entries.iter().zip(rows) {
        let slot = if header.kind == EntryKind::Sync { Slot::NONE } else { header.slot };
        let listed = (entry.slot, entry.ballot, u64::from(entry.offset), entry.value_size);
        if listed != (slot, header.ballot, header.offset, header.value_size) {
            let why = format!(
                "the index footer lists slot {} at offset {}, but slot {slot} is at {}",
                entry.slot, entry.offset, header.offset
            );
            return Err(FooterProblem::Outdated(why));
        }
    }
    let chosen_max = rows.iter().map(|header| header.chosen).max().unwrap_or_default();
    if trailer.chosen_max != Slot::NONE && trailer.chosen_max != chosen_max {
        let why = format!(
            "the index footer says {} chosen, its entries {chosen_max}",
            trailer.chosen_max
        );
        return Err(FooterProblem::Outdated(why));
    }
    check_positions(entries)
}

/// Checks that each log's positions continue without a jump across consecutive slots.
fn check_positions(entries: &[IndexEntry]) -> Result<(), FooterProblem> {
    let mut applied: Vec<_> = applied(entries).collect();
    applied.sort_unstable_by_key(|entry| entry.slot);
    let mut ends: BTreeMap<LogId, Position> = BTreeMap::new();
    let mut next = Slot::NONE;
    for entry in applied {
        if entry.slot != next {
            // The slots between are in other segments.
            ends.clear();
        }
        next = entry.slot.next();
        for span in entry.spans().filter(|_| !entry.is_relocated()) {
            let before = ends.insert(span.log, span.end());
            if before.is_some_and(|end| end != span.first) {
                let (slot, log) = (entry.slot, span.log);
                let why = format!("the index footer's positions in log {log} jump at slot {slot}");
                return Err(FooterProblem::Wrong(why));
            }
        }
    }
    Ok(())
}

/// The records of each log, and how many commands were rejected.
pub(super) fn summary(entries: &[IndexEntry]) -> (Vec<LogReport>, u64) {
    let mut logs: BTreeMap<LogId, LogReport> = BTreeMap::new();
    let mut rejected = 0;
    for entry in applied(entries) {
        rejected += entry.more.as_deref().map_or(0, rejected_count);
        for span in entry.spans() {
            let (first, end) = (span.first.0, span.end().0);
            let report = logs.entry(span.log).or_insert(LogReport {
                log: span.log.0,
                first,
                end,
                records: 0,
            });
            report.first = report.first.min(first);
            report.end = report.end.max(end);
            report.records += u64::from(span.records);
        }
    }
    (logs.into_values().collect(), rejected)
}
