//! Serves reads of records: from the node's cache, the log's files or the tier, or once new records
//! arrive. Reads are started by requests and by subscribers.
//!
//! Owned by the [`super::Server`]; the records that a read has collected are in
//! [`super::record_read`]. Guarantee: every read that was started ends in one reply, or continues
//! in its subscription, and the numbers of in-flight and waiting reads stay within their limits.

mod cache;
mod expansions;
mod followers;
mod tiered;

use std::time::Duration;

use loggos_protocol::PAYLOAD_SIZE_MAX;
use loggos_protocol::sparse::Marks;
use tracing::warn;

use self::cache::ReadCache;
use self::expansions::Expansions;
use super::clients::Clients;
use super::error::RequestError;
use super::long_polls::LongPolls;
use super::record_read::{Obstacle, ReadPurpose, RecordRead};
use super::{Gauges, ServerCounters, ServerLimits};
use crate::node::{Node, RequestHandle};
use crate::wire::ErrorCode;
use loggos_base::{FairQueue, IdMap, Instant, LogId, Position, Slot};
use loggos_budget::{Budget, EXHAUSTED};
use loggos_io::tier::RecordBlock;
use loggos_io::{ConnId, Io};
use loggos_log::{ReadEntry, ReadError};
pub(super) use tiered::tiered_range;

use followers::Followers;
use tiered::TieredReads;

/// The longest that a read may wait for new records.
const READ_WAIT_MAX: Duration = Duration::from_mins(1);
/// How long a linearizable read waits for a transaction's outcome, before its client must retry.
const OUTCOME_WAIT_MAX: Duration = Duration::from_millis(500);

/// After this long on the disk, a read returns the records collected so far, at least one.
/// Otherwise the client would close the silent connection (after 4 s by default) and repeat the
/// whole read.
const COLLECT_TIME_MAX: Duration = Duration::from_millis(500);
/// Replaces [`COLLECT_TIME_MAX`] while other reads wait for the disk. Clients take turns read by
/// read, so long reads would otherwise starve a client that makes short ones.
const CONTENDED_COLLECT_TIME_MAX: Duration = Duration::from_millis(50);

/// The budget that each read in flight needs. One holds its reply and a whole slot, up to 3 MiB.
const DISK_READ_BYTES: usize = 8 << 20;
const DISK_READS_MIN: usize = 4;

/// The parts of the server that reads need: the I/O, the replica and the client connections.
pub(super) struct Backend<'a, I> {
    pub(super) io: &'a mut I,
    pub(super) node: &'a mut Node,
    pub(super) clients: &'a mut Clients,
}

impl<I> Backend<'_, I> {
    /// The next position of a log, as far as this node has applied. `None` if there is no such log.
    pub(super) fn tail(&self, log: LogId) -> Option<Position> {
        self.node.machine().logs().tail(log)
    }

    /// How far a log has been cleaned and decided, if it was ever compacted or is undecided.
    fn marks(&self, log: LogId) -> Option<Marks> {
        let logs = self.node.machine().logs();
        let stable = logs.transactions().first_open(log).and_then(|_| logs.stable(log));
        let Some(cleaning) = logs.cleanings().get(log) else {
            return stable.map(|_| Marks { stable, ..Marks::default() });
        };
        let is_tiered = logs.first(log) < logs.first_local(log);
        let cleaned = if is_tiered { Position(0) } else { cleaning.cleaned() };
        Some(Marks { cleaned, purged: cleaning.purged, horizon: cleaning.horizon, stable })
    }

    /// The error for a read from `position` on, if the record there was trimmed.
    pub(super) fn check_trimmed(&self, log: LogId, position: Position) -> Option<RequestError> {
        let first = self.node.machine().logs().first(log)?;
        (position < first).then(|| RequestError::trimmed(first))
    }
}

/// All reads in progress.
#[derive(Debug, Default)]
pub(super) struct ReadService {
    limits: ServerLimits,
    counters: ServerCounters,
    /// Reads of the log's files in flight, by the number in their handle.
    disk_reads: IdMap<u64, RecordRead>,
    disk_reads_started: u64,
    /// How many reads in flight the memory budget permits, if there is one.
    affordable_reads: Option<usize>,
    /// Reads that wait for room in `disk_reads`.
    queued: FairQueue<ConnId, RecordRead>,
    tiered: TieredReads,
    cache: ReadCache,
    expansions: Expansions,
    long_polls: LongPolls,
    followers: Followers,
    /// A scratch buffer, empty between turns.
    changed_logs: Vec<LogId>,
}

impl ReadService {
    pub(super) fn set_limits(&mut self, limits: ServerLimits) {
        self.limits = limits;
    }

    pub(super) fn set_budget(&mut self, budget: &Budget, group_count: u16) {
        let reads = budget.bytes_max() / DISK_READ_BYTES / usize::from(group_count);
        self.affordable_reads = Some(reads.max(DISK_READS_MIN));
    }

    pub(super) fn set_cache_bytes(&mut self, bytes: usize) {
        if bytes != self.cache.bytes_max {
            self.cache = ReadCache::new(bytes);
        }
    }

    /// Whether [`ReadService::work`] needs another turn.
    #[inline]
    pub(super) fn has_work(&self, now: Instant) -> bool {
        self.expansions.has_work(now) || self.cache.is_idle(now)
    }

    /// Does one step of background work: shrinking an idle cache, or expanding a Kafka batch.
    #[cold]
    pub(super) fn work<I: Io>(&mut self, at: &mut Backend<'_, I>) {
        if self.cache.is_idle(at.io.now()) {
            self.cache.shrink();
        }
        let (bytes_max, budget) = (self.limits.read_bytes_max / 8, at.clients.memory().budget());
        if let Some(read) = self.expansions.step(at.io.now(), bytes_max, budget) {
            self.finish(at, read);
        }
    }

    /// How often a limit was reached.
    pub(super) fn counters(&self) -> ServerCounters {
        ServerCounters { cache_misses: self.disk_reads_started, ..self.counters }
    }

    /// Fills in how many reads there are.
    pub(super) fn fill_gauges(&self, gauges: &mut Gauges) {
        gauges.disk_reads = self.disk_reads.len();
        gauges.waiting_reads = self.long_polls.count();
        gauges.followers = self.followers.count();
    }

    /// The deadline of the first read that waits for new records.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.long_polls.next_deadline()
    }

    /// Drops the reads and subscriptions of a closed connection.
    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        self.long_polls.drop_conn(conn);
        self.expansions.drop_conn(conn);
        self.queued.remove(conn);
        self.tiered.queued.remove(conn);
        self.followers.drop_conn(conn);
    }

    /// Starts a request's read, which may wait up to `wait` for new records.
    pub(super) fn start<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        mut read: RecordRead,
        mut wait: Duration,
    ) {
        let Some(end) = read.visible_end(at.node.machine().logs()) else {
            return at.clients.fail_no_log(read.conn, read.request, read.log);
        };
        if read.must_not_be_empty && (end..at.tail(read.log).unwrap_or(end)).contains(&read.from) {
            wait = OUTCOME_WAIT_MAX;
        }
        if let Some(error) = at.check_trimmed(read.log, read.from) {
            at.clients.fail(read.conn, read.request, error);
        } else if read.from < end {
            read.begin(at.node.machine().logs(), end);
            self.advance(at, read);
        } else if wait.is_zero() {
            self.reply(at, read);
        } else if self.long_polls.count() >= self.limits.waiting_reads_max {
            self.counters.waiting_reads_refused += 1;
            let text = "too many reads wait for new records";
            let error = RequestError::new(ErrorCode::Overloaded, text);
            at.clients.fail(read.conn, read.request, error);
        } else {
            let deadline = at.io.now() + wait.min(READ_WAIT_MAX);
            self.long_polls.push(read, deadline);
        }
    }

    /// Collects from the cache. If the next record is not cached, reads it from the log's files
    /// first.
    fn advance<I: Io>(&mut self, at: &mut Backend<'_, I>, mut read: RecordRead) {
        let is_done = self.collect_cached(at, &mut read) || read.is_full() || is_at_tail(at, &read);
        if is_done {
            self.counters.cache_hits += 1;
            self.finish(at, read);
        } else {
            self.read_disk(at, read);
        }
    }

    /// Collects records from the caches of applied and read slots. Returns whether the read is
    /// done.
    fn collect_cached<I: Io>(&mut self, at: &mut Backend<'_, I>, read: &mut RecordRead) -> bool {
        let kept_from = at.node.machine().logs().first(read.log).unwrap_or(read.from);
        read.set_bounds(kept_from, self.limits.read_bytes_max);
        read.cleaned.get_or_insert(at.marks(read.log).unwrap_or_default().cleaned);
        read.reuse_memory(at.clients.buffers());
        loop {
            let next = read.next();
            let floor = at.node.machine().logs().floor(read.log, next);
            let mut recent = at.node.cache().starting_at(read.log, next).peekable();
            if recent.peek().is_some_and(|(_, applied)| applied.slot >= floor) {
                _ = recent.all(|(_, applied)| read.collect(&applied.layout, applied.batch.value()));
                return true;
            }
            let (layout, batch) = match self.cache.find(at.io.now(), read.log, next) {
                // An older copy may have been replaced by the placeholder of a lost record.
                Some(cached)
                    if cached.slot >= at.node.machine().logs().oldest_copy(read.log, next) =>
                {
                    (&cached.layout, &cached.batch)
                }
                _ if floor == Slot::NONE => break,
                _ => match at.node.cache().copy_of(read.log, next, floor) {
                    Some(copy) => (&copy.layout, &copy.batch),
                    None => break,
                },
            };
            if !read.collect(layout, batch.value()) || is_at_tail(at, read) {
                return true;
            }
            assert!(read.next() > next, "the slot that was found has the position");
        }
        // The read may have to queue, and should not hold a buffer meanwhile.
        if read.is_empty() {
            read.release_memory(at.clients.buffers());
        }
        false
    }

    /// Reads the slot with the next record from disk, queueing fairly at the limit. Rejecting reads
    /// instead could starve one client.
    pub(super) fn read_disk<I: Io>(&mut self, at: &mut Backend<'_, I>, read: RecordRead) {
        let has_begun = read.on_disk_since.is_some();
        if is_tiered(at, &read) {
            self.read_tier(at, read);
        } else if has_begun || (self.has_disk_room() && self.queued.is_empty()) {
            self.start_disk_read(at, read);
        } else if !read.is_empty() {
            self.finish(at, read);
        } else if self.queued.count_of(read.conn) < self.queued_max(&read) {
            self.queued.push(read.conn, read);
        } else {
            self.counters.disk_reads_refused += 1;
            let text = "too many reads of old records wait on this connection";
            self.fail(at, &read, RequestError::new(ErrorCode::Overloaded, text));
        }
    }

    /// How many reads like this one may wait on one connection.
    fn queued_max(&self, read: &RecordRead) -> usize {
        match read.purpose {
            ReadPurpose::Request => self.limits.disk_reads_max,
            ReadPurpose::Follower => self.limits.disk_reads_max + self.limits.followers_max,
        }
    }

    fn disk_reads_max(&self) -> usize {
        self.limits.disk_reads_max.min(self.affordable_reads.unwrap_or(usize::MAX))
    }

    fn has_disk_room(&self) -> bool {
        self.disk_reads.len() < self.disk_reads_max()
    }

    fn start_disk_read<I: Io>(&mut self, at: &mut Backend<'_, I>, mut read: RecordRead) {
        read.on_disk_since.get_or_insert(at.io.now());
        read.reuse_memory(at.clients.buffers());
        self.disk_reads_started += 1;
        let handle = RequestHandle { conn: read.conn, request: self.disk_reads_started };
        let wanted = read.wanted(at.tail(read.log).unwrap_or_default());
        match at.node.read_records(at.io, handle, wanted) {
            Ok(()) => {
                self.disk_reads.insert(self.disk_reads_started, read);
            }
            Err(rejection) => self.fail(at, &read, rejection.into()),
        }
    }

    /// Called when a read of the log's files has completed.
    pub(super) fn on_disk_read<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        handle: RequestHandle,
        result: Result<ReadEntry, ReadError>,
    ) {
        let read = self.disk_reads.remove(&handle.request);
        self.collect_entry(at, read.expect("every read of the log's files was recorded"), result);
        self.start_queued(at);
    }

    /// Handles a completed disk read that returned only the wanted records, not a whole slot.
    pub(super) fn on_disk_records<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        handle: RequestHandle,
        block: &RecordBlock,
    ) {
        let read = self.disk_reads.remove(&handle.request);
        let mut read = read.expect("every read of the log's files was recorded");
        let can_continue = read.collect_block(block);
        self.continue_or_finish(at, read, can_continue);
        self.start_queued(at);
    }

    fn start_queued<I: Io>(&mut self, at: &mut Backend<'_, I>) {
        while self.has_disk_room()
            && let Some(read) = self.queued.pop()
        {
            // The log may have been trimmed or deleted while the read was queued.
            if is_at_tail(at, &read) || at.check_trimmed(read.log, read.from).is_some() {
                self.finish(at, read);
            } else if is_tiered(at, &read) {
                self.read_tier(at, read);
            } else if !self.pause_follower_if_full(at, &read) {
                self.start_disk_read(at, read);
            }
        }
    }

    fn collect_entry<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        mut read: RecordRead,
        result: Result<ReadEntry, ReadError>,
    ) {
        let entry = match result {
            Ok(entry) => entry,
            // The record has moved to the tier since the read began, so read it there.
            Err(_) if is_tiered(at, &read) => return self.read_tier(at, read),
            Err(error) => {
                warn!(position = %read.next(), %error, "cannot read a stored record");
                // A missing record is not corruption: it may still be on its way after a snapshot.
                let is_missing = matches!(error, ReadError::Missing);
                let code = if is_missing { ErrorCode::Unavailable } else { ErrorCode::Corrupted };
                return self.fail(at, &read, RequestError::new(code, error.to_string()));
            }
        };
        let (before, bytes_before) = (read.next(), read.bytes());
        let layout = entry.layout.expect("found by position, so it is applied");
        let can_continue = read.collect(&layout, entry.batch.value());
        at.node.cache_mut().note_miss(entry.slot, read.bytes() - bytes_before);
        self.cache.insert(at.io.now(), entry.slot, layout, entry.batch);
        // The byte limit may prevent progress, but never for a read's first record.
        let has_progressed = read.next() > before || read.obstacle.is_some();
        assert!(has_progressed || !read.is_empty(), "the slot that was found has the position");
        // Stop after a large slot. Another one like it would hardly fit the reply, so the next read
        // would have to load and verify that slot a second time.
        let is_large = read.bytes() - bytes_before > self.limits.read_bytes_max / 2
            && at.tail(read.log) >= Some(read.next().plus(read.next().0 - before.0));
        self.continue_or_finish(at, read, can_continue && !is_large);
    }

    fn continue_or_finish<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        read: RecordRead,
        can_continue: bool,
    ) {
        let time_max =
            if self.queued.is_empty() { COLLECT_TIME_MAX } else { CONTENDED_COLLECT_TIME_MAX };
        let is_late = read.on_disk_since.is_some_and(|since| since + time_max <= at.io.now());
        if can_continue && !is_at_tail(at, &read) && !is_late {
            self.advance(at, read);
        } else {
            self.finish(at, read);
        }
    }

    fn finish<I: Io>(&mut self, at: &mut Backend<'_, I>, mut read: RecordRead) {
        let error = match (read.obstacle.take(), read.purpose) {
            (None, ReadPurpose::Request) => return self.reply(at, read),
            (None, ReadPurpose::Follower) => return self.on_follower_read(at, read),
            (Some(Obstacle::LargeBatch(batch)), _) if self.expansions.has_room() => {
                return self.expansions.push(read, batch);
            }
            (Some(Obstacle::LargeBatch(_)), _) => RequestError::new(
                ErrorCode::Overloaded,
                "too many reads wait for large Kafka batches",
            ),
            (Some(Obstacle::HugeRecord(bytes)), _) => {
                let position = read.next();
                let text = format!(
                    "the record at position {position} has {bytes} bytes, and needs a newer client"
                );
                RequestError::new(ErrorCode::TooLarge, text).with_detail(position.0)
            }
        };
        self.fail(at, &read, error);
    }

    fn fail<I: Io>(&mut self, at: &mut Backend<'_, I>, read: &RecordRead, error: RequestError) {
        // If the record was trimmed in the meantime, report that instead of the read error.
        let error = at.check_trimmed(read.log, read.from).unwrap_or(error);
        match read.purpose {
            ReadPurpose::Request => at.clients.fail(read.conn, read.request, error),
            ReadPurpose::Follower => self.end_follower(at, (read.conn, read.request), error),
        }
    }

    /// Sends the collected records. Fails if they were trimmed in the meantime, or if the log was
    /// deleted and so has no tail to report.
    pub(super) fn reply<I: Io>(&mut self, at: &mut Backend<'_, I>, mut read: RecordRead) {
        if let Some(error) = at.check_trimmed(read.log, read.from) {
            return at.clients.fail(read.conn, read.request, error);
        }
        if read.block().len() > PAYLOAD_SIZE_MAX && !at.clients.takes_huge_reply(read.conn) {
            let text = "too many huge records wait on this connection";
            return self.fail(at, &read, RequestError::new(ErrorCode::Overloaded, text));
        }
        // A subscriber has been checked, and waits instead.
        if read.purpose == ReadPurpose::Request
            && !at.clients.has_memory(read.conn, read.block().len(), &self.limits)
        {
            read.release_memory(at.clients.buffers());
            return self.fail(at, &read, RequestError::new(ErrorCode::Overloaded, EXHAUSTED));
        }
        self.counters.reads += 1;
        at.marks(read.log).into_iter().for_each(|marks| read.end_with(marks));
        match at.tail(read.log) {
            Some(tail) => at.clients.respond_records(read, tail),
            None => at.clients.fail_no_log(read.conn, read.request, read.log),
        }
    }

    /// Serves the long polls and subscribers of the logs that have changed since the last call.
    /// Also ends the reads whose deadline has passed.
    pub(super) fn serve_changed_logs<I: Io>(&mut self, at: &mut Backend<'_, I>) {
        let mut logs = std::mem::take(&mut self.changed_logs);
        at.node.take_changed_logs(&mut logs);
        logs.retain(|log| self.long_polls.wait_for(*log) || self.followers.wait_for(*log));
        logs.sort_unstable();
        logs.dedup();
        for log in &logs {
            let state = at.node.machine().logs();
            let is_ready =
                |read: &RecordRead| read.visible_end(state).is_none_or(|end| read.from < end);
            for read in self.long_polls.take_ready(*log, is_ready) {
                self.start(at, read, Duration::ZERO);
            }
        }
        let now = at.io.now();
        while let Some(read) = self.long_polls.take_expired(now) {
            if read.must_not_be_empty {
                let text = format!(
                    "the record at position {} is behind an open transaction, which `loggos \
                     transactions` shows",
                    read.from
                );
                self.fail(at, &read, RequestError::new(ErrorCode::Overloaded, text));
            } else {
                self.reply(at, read);
            }
        }
        logs.iter().for_each(|log| self.serve_followers_of(at, *log));
        logs.clear();
        self.changed_logs = logs;
    }
}

fn is_tiered<I>(at: &Backend<'_, I>, read: &RecordRead) -> bool {
    tiered_range(at.node, read.log, read.next()).is_some()
}

fn is_at_tail<I>(at: &Backend<'_, I>, read: &RecordRead) -> bool {
    at.tail(read.log).is_none_or(|tail| read.next() >= tail.min(read.view.end))
}
