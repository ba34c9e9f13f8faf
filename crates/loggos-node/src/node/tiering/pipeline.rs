//! Keeps two rounds in flight while the leader has a backlog, by adding rounds to an open upload.
//!
//! The rounds of an upload share one announcement, index, head and commit. Each of those steps
//! waits for the one before, and with a distant store they take as long as the records do.
//!
//! Guarantee: every open upload is closed, also by a replica that has stopped leading.

use loggos_base::Instant;
use loggos_io::Io;
use loggos_io::tier::{TierTask, UploadRound};
use loggos_state::Eviction;

use super::next_round::NextRound;
use super::pace::Pace;
use super::scan::ScanStep;
use super::{JobOwner, TieringContext, TieringOptions, lifetimes};

/// The maximum number of rounds in one upload. No space is freed before the commit, and a failure
/// wastes all of the rounds.
pub(super) const ROUNDS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct Pipeline {
    pub next_round: Option<NextRound>,
    /// How many more rounds may be added to the upload. 0 means that the upload is closed.
    pub rounds_left: usize,
    /// The number of added rounds that the worker has not taken yet.
    pub waiting: usize,
    /// Whether more records are due than the upload's rounds contain.
    pub has_backlog: bool,
    /// The total size of the upload's rounds.
    pub bytes: usize,
    /// The upload's first round was full, so its duration is a fair measure of the store's speed.
    pub began_full: bool,
}

impl Pipeline {
    /// Collects the next round and, if the upload is still open, adds the round to it and to its
    /// `evictions`. Returns when to call again, or `None` while waiting for I/O.
    pub(super) fn advance<I: Io>(
        &mut self,
        io: &mut I,
        evictions: Option<&mut Vec<Eviction>>,
        (options, pace): (TieringOptions, Pace),
        at: &mut TieringContext<'_>,
    ) -> Option<Instant> {
        let obstacle = match self.next_round.as_mut().filter(|_| self.waiting == 0)?.advance(io, at)
        {
            ScanStep::Continue(resume_at) => return resume_at,
            ScanStep::Done(obstacle) => obstacle,
        };
        let evictions = evictions.filter(|_| self.rounds_left > 0)?;
        let (blocks, next) = self.next_round.take()?.join(evictions, options, at.machine);
        let is_continued = self.rounds_left > 1 && next.is_some() && !at.log.is_space_short();
        (self.has_backlog, self.next_round) = (next.is_some() || obstacle.is_some(), next);
        let bytes = blocks.iter().map(|block| block.data.len()).sum();
        self.bytes += bytes;
        let classes = lifetimes::classify(blocks, at.machine);
        self.add(UploadRound { classes, spread: pace.spread(bytes), is_continued }, at);
        None
    }

    pub(super) fn close_if_abandoned(&mut self, at: &mut TieringContext<'_>) {
        if self.rounds_left > 0 && self.next_round.is_none() {
            self.add(UploadRound::default(), at);
        }
    }

    fn add(&mut self, round: UploadRound, at: &mut TieringContext<'_>) {
        self.rounds_left = if round.is_continued { self.rounds_left - 1 } else { 0 };
        self.waiting += 1;
        at.submit(JobOwner::Round, TierTask::AddRound(round));
    }
}
