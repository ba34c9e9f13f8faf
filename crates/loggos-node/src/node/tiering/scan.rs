//! Feeds a [`Round`] with the slots that it needs, in order: from the cache, or from the log's
//! files with several reads in flight. It does little in each turn, so commits keep their latency.

use std::time::Duration;

use loggos_base::limits::KIB;
use loggos_base::{Instant, Slot};
use loggos_io::Io;
use loggos_log::{LayoutLookup, NotStored, ReadEntry};

use super::TieringContext;
use super::round::Round;

/// A turn collects no further slot once it has seen this many bytes.
const BYTES_PER_TURN_MAX: usize = 128 * KIB;
/// Limits the work per turn: the number of slots and per-log ranges that are examined.
const LOOKS_PER_TURN_MAX: usize = 1024;
const READS_MAX: usize = 8;
/// The pause before retrying a read that the log could not accept.
const BUSY_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone)]
pub(super) enum ScanStep {
    /// Continue at this time or, if `None`, when a read completes.
    Continue(Option<Instant>),
    /// The scan is over. Holds the reason if a needed slot could not be read.
    Done(Option<String>),
}

fn unreadable(slot: Slot, why: &str) -> ScanStep {
    ScanStep::Done(Some(format!("the leader cannot read slot {slot}: {why}")))
}

pub(super) struct Scan {
    pub round: Round,
    /// All needed slots below this one have been collected or are being read.
    next: Slot,
    /// The final result, once the scan is done.
    end: Option<ScanStep>,
}

impl Scan {
    pub(super) fn new(round: Round) -> Scan {
        Scan { round, next: Slot::NONE, end: None }
    }

    /// Advances the scan. Once it is done, every further call returns the same result.
    pub(super) fn advance<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) -> ScanStep {
        if let Some(end) = &self.end {
            return end.clone();
        }
        let step = self.collect(io, at);
        if matches!(step, ScanStep::Done(_)) {
            at.reader.end_scan();
            self.end = Some(step.clone());
        }
        step
    }

    fn collect<I: Io>(&mut self, io: &mut I, at: &mut TieringContext<'_>) -> ScanStep {
        let mut bytes = 0;
        while bytes < BYTES_PER_TURN_MAX
            && let Some((slot, result)) = at.reader.take_scanned()
        {
            self.round.skip_to(slot);
            match result {
                _ if self.round.is_full() => return ScanStep::Done(None),
                Ok(ReadEntry { layout: Some(layout), batch, .. }) => {
                    self.round.collect(slot, &layout, batch.value());
                    bytes += batch.entry_size();
                }
                Ok(_) => return unreadable(slot, "its layout is not known"),
                Err(error) => return unreadable(slot, &error.to_string()),
            }
        }
        let step = self.start_reads(io, at, bytes);
        if at.reader.scan_reads() == 0 {
            self.round.skip_to(self.next);
            return step;
        }
        // `step` can be dropped: any end or error recurs once the pending reads are collected.
        ScanStep::Continue((bytes >= BYTES_PER_TURN_MAX).then(|| io.now()))
    }

    fn start_reads<I: Io>(
        &mut self,
        io: &mut I,
        at: &mut TieringContext<'_>,
        mut bytes: usize,
    ) -> ScanStep {
        let reads_max = (at.options.log.reads.reads_max / 4).clamp(1, READS_MAX);
        let mut looks = 0;
        while looks < LOOKS_PER_TURN_MAX && at.reader.scan_reads() < reads_max {
            let Some(slot) = self.round.next_slot(self.next) else { return ScanStep::Done(None) };
            if let Some(cached) = at.cache.slot(slot) {
                if at.reader.scan_reads() > 0 || bytes >= BYTES_PER_TURN_MAX {
                    break;
                }
                self.round.collect(slot, &cached.layout, cached.batch.value());
                bytes += cached.batch.entry_size();
            } else {
                // A damaged slot can be skipped if its layout has no needed records.
                let layout = match at.log.layout_of(slot) {
                    LayoutLookup::Unknown => at.log.layout_of_damaged(slot),
                    layout => layout,
                };
                match layout {
                    LayoutLookup::Known(_, layout) if !self.round.needs(&layout) => {
                        looks += layout.spans.len();
                    }
                    LayoutLookup::Unknown => return unreadable(slot, "its log lacks it"),
                    _ => match at.reader.read_for_scan(io, at.log, slot) {
                        Ok(()) => {}
                        Err(NotStored::Missing) => return unreadable(slot, "its log lacks it"),
                        Err(NotStored::Busy | NotStored::NotDurable) => {
                            return ScanStep::Continue(Some(io.now() + BUSY_PAUSE));
                        }
                    },
                }
            }
            (self.next, looks) = (slot.next(), looks + 1);
        }
        ScanStep::Continue(Some(io.now()))
    }
}
