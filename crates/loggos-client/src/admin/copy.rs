//! Copies all logs of a cluster as they were at one *cut*, which lists each group at one slot. This
//! is the part of `loggos backup` that talks to the cluster, and the simulator runs it too. It is
//! not a stable interface.
//!
//! Records never change, so the copy can take its time, unless a trim or a deletion *overtakes* it.
//! Omitting the affected records would be wrong: a log that compacts itself, like the S2 catalog or
//! the log of a `Replica`, replaces them with records beyond the listed tail. So the logs are
//! listed again, and another attempt copies the records that have arrived since. The backup point
//! is the listing of the first attempt that is not overtaken.
//!
//! Each attempt takes a new cut. Its records are newer than those of earlier attempts, so each
//! group's objects stay in timestamp order.
//!
//! Compaction by key overtakes a copy in the same way. If it has even removed a tombstone that was
//! not copied, that log starts over, out of timestamp order: its earlier copies would bring the
//! deleted key back. That could happen in every attempt, so the leaders are then asked to postpone
//! their cleanings.
//!
//! Records that are undecided at the listing are copied as gaps, whatever becomes of them later. So
//! the runs from a log's *stable position* on belong to that listing alone. The next attempt or
//! backup copies them again, which is also out of timestamp order.

mod cut;
mod keys;
mod reader;
mod runs;

pub use cut::Cut;
pub use keys::{CopiedSpace, SpaceReader};
pub use runs::{Heads, Run};

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use loggos_protocol::cut::CutRequest;
use loggos_protocol::internal_logs::is_internal;
use tokio::time::Instant;

use self::reader::LogReader;
use crate::admin::listing::{GroupListing, list_group, list_paused};
use crate::reading::scan_check::ScanCheck;
use crate::{Client, ClientError, GroupId, LogStatus};

/// The read-ahead budget that all logs of a group share, followed by the size bounds of one read. A
/// read always returns at least one record.
const READ_AHEAD_BYTES: usize = 256 << 20;
const READ_BYTES_MIN: usize = 4 << 10;
const READ_BYTES_MAX: usize = 512 << 10;

/// How much is read into memory right after a listing, before a trim can overtake it.
const PREFETCH_BYTES: usize = 128 << 20;
/// The first attempt prefetches only the logs that have at most this much to copy.
const SMALL_LOG_BYTES: u64 = 1 << 20;

/// How often the nodes are reminded to keep the cut, and to postpone their cleanings.
const REMINDER_INTERVAL: Duration = Duration::from_secs(2);

const S2_CATALOG: &str = "s2/catalog";
/// The name prefixes of the logs behind S2 streams and Kafka partitions, each paired with the
/// catalog log that lists them.
const CATALOGS: [(&str, &str); 2] = [("s2/", S2_CATALOG), ("kafka/", "loggos/kafka/topics")];

/// Why a copy has failed.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A trim or deletion of the named log overtook the final attempt.
    #[error("the log {0:?} was trimmed or deleted before it was copied")]
    Overtaken(String),
    /// The log of this name has no record at this position, which is below its tail.
    #[error("the log {0:?} has no record at position {1}")]
    MissingRecord(String, u64),
    /// No cut could be taken, for this reason. The copy can go on after [`LogCopier::forgo_cuts`].
    #[error("{0}")]
    NoCut(String),
    /// A request has failed.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// The result of one step of a copy.
#[derive(Debug)]
pub enum Copied {
    /// Records of a log in this group. Each group's runs come in the order of their timestamps.
    Run(GroupId, Run),
    /// The earlier runs of this log, also those of earlier points, must not be restored with the
    /// runs that follow.
    Restart(u32),
    /// The copy is complete: every record that these logs retain has been yielded, by this copy or
    /// an earlier one. A further step begins another attempt.
    Point(Vec<LogStatus>),
}

/// Copies the logs up to one backup point, retrying if the copy is overtaken.
#[derive(Debug)]
pub struct LogCopier {
    client: Client,
    attempts_left: u32,
    /// For each log, the position below which nothing is left to copy.
    copied: BTreeMap<u32, (u64, ScanCheck)>,
    /// The logs for which [`Copied::Restart`] is due.
    restarts: Vec<u32>,
    /// The logs that have made an attempt fail.
    overtaken: BTreeSet<u32>,
    attempt: Option<Attempt>,
    has_transactions: bool,
    /// For each log with undecided records at the latest listing, the first of them.
    stable: BTreeMap<u32, u64>,
    /// The stable positions of overtaken listings that the caller has yet to take.
    rewinds: BTreeMap<u32, u64>,
    /// The slot of each group in the previous point.
    previous_slots: BTreeMap<u16, u64>,
    takes_cuts: bool,
    /// The latest listing's cut.
    cut: Option<Cut>,
    postpones_cleaning: bool,
    reminded_at: Instant,
}

/// The readers of one listing, by group.
#[derive(Debug)]
struct Attempt {
    groups: Vec<Vec<LogReader>>,
    /// The number of groups whose copy has started. `heads` belongs to the most recent one.
    begun: usize,
    heads: Heads,
}

impl Attempt {
    async fn next_run(&mut self) -> Result<Option<(GroupId, Run)>, CopyError> {
        loop {
            if let Some((index, run)) = self.heads.pop() {
                let group = self.begun - 1;
                self.heads.push(index, self.groups[group][index].next_run().await?);
                return Ok(Some((GroupId(group as u16), run)));
            }
            let Some(readers) = self.groups.get_mut(self.begun) else { return Ok(None) };
            self.begun += 1;
            for (index, reader) in readers.iter_mut().enumerate() {
                self.heads.push(index, reader.next_run().await?);
            }
        }
    }
}

impl LogCopier {
    /// Prepares to copy the records appended since the backup point `before`, in at most `attempts`
    /// attempts. Lower the tails in `before` to that point's [`LogCopier::stable_positions`].
    pub fn new(client: &Client, before: &[LogStatus], attempts: u32) -> LogCopier {
        LogCopier {
            client: client.clone(),
            attempts_left: attempts,
            copied: before.iter().map(|log| (log.log, (log.tail, ScanCheck::resuming()))).collect(),
            restarts: Vec::new(),
            overtaken: BTreeSet::new(),
            attempt: None,
            has_transactions: false,
            stable: BTreeMap::new(),
            rewinds: BTreeMap::new(),
            previous_slots: BTreeMap::new(),
            takes_cuts: true,
            cut: None,
            postpones_cleaning: false,
            reminded_at: Instant::now(),
        }
    }

    /// Makes [`Cut::committed`] list only the commits after each group's slot in `slots`.
    #[must_use]
    pub fn with_previous_slots(self, slots: BTreeMap<u16, u64>) -> LogCopier {
        LogCopier { previous_slots: slots, ..self }
    }

    /// Lists the groups one after another from now on. The point may then have a write without an
    /// earlier one to another group, or to a key space. It still has whole transactions.
    pub fn forgo_cuts(&mut self) {
        (self.takes_cuts, self.cut) = (false, None);
    }

    /// The cut to which the last step belongs.
    pub fn cut(&self) -> Option<&Cut> {
        self.cut.as_ref()
    }

    /// A reader of a group's key spaces, as of [`LogCopier::cut`] if there is one.
    pub fn key_spaces(&self, group: GroupId) -> SpaceReader {
        SpaceReader { client: self.client.of_group(group), cut: self.cut().map(|cut| cut.number) }
    }

    /// Keeps the nodes from dropping the cut. Each step does that too.
    pub async fn keep_cut(&mut self) {
        if self.reminded_at.elapsed() >= REMINDER_INTERVAL {
            if self.postpones_cleaning {
                self.tell_groups(CutRequest::PostponeCleaning(true)).await;
            }
            self.tell_groups(CutRequest::Keep).await;
            self.reminded_at = Instant::now();
        }
    }

    async fn tell_groups(&self, asked: CutRequest) {
        let groups = self.cut.iter().flat_map(|cut| cut.slots.keys().copied().map(GroupId));
        Box::pin(cut::tell(&self.client, &Vec::from_iter(groups), asked)).await;
    }

    /// Whether a listed group has ever taken part in a transaction.
    pub fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    /// The first undecided record of each log that has one, according to the listing to which the
    /// last step belongs.
    pub fn stable_positions(&self) -> &BTreeMap<u32, u64> {
        &self.stable
    }

    /// The logs that the last step has begun to copy again, each from the given position on. Its
    /// result and all later ones replace the earlier runs from there.
    pub fn take_rewinds(&mut self) -> BTreeMap<u32, u64> {
        std::mem::take(&mut self.rewinds)
    }

    /// Returns the next run, or the backup point once the copy is complete.
    ///
    /// # Errors
    /// [`CopyError`]. The copier can continue only after [`CopyError::NoCut`].
    pub async fn step(&mut self) -> Result<Copied, CopyError> {
        self.keep_cut().await;
        loop {
            if let Some(log) = self.restarts.pop() {
                return Ok(Copied::Restart(log));
            }
            let overtaken = match &mut self.attempt {
                None => self.begin_attempt().await?,
                Some(attempt) => {
                    if let Some((group, run)) = attempt.next_run().await? {
                        return Ok(Copied::Run(group, run));
                    }
                    let is_first = self.overtaken.is_empty();
                    match self.end_attempt() {
                        (logs, None) => {
                            if std::mem::take(&mut self.postpones_cleaning) {
                                self.tell_groups(CutRequest::PostponeCleaning(false)).await;
                            }
                            return Ok(Copied::Point(logs));
                        }
                        // Tombstones may have expired since the last point, through no fault of
                        // this copy.
                        _ if is_first && !self.restarts.is_empty() => None,
                        (_, overtaken) => overtaken,
                    }
                }
            };
            if let Some(log) = overtaken {
                self.attempts_left = self.attempts_left.saturating_sub(1);
                if self.attempts_left == 0 {
                    return Err(CopyError::Overtaken(log));
                }
            }
        }
    }

    /// Lists the logs and starts an attempt. If a listed log is known to have been deleted
    /// already, returns its name instead.
    async fn begin_attempt(&mut self) -> Result<Option<String>, CopyError> {
        let listings = if self.takes_cuts {
            Box::pin(self.take_cut()).await?
        } else {
            self.list_groups().await?
        };
        let listings = listings.into_iter();
        let (groups, undecided): (Vec<_>, Vec<_>) =
            listings.map(|listing| (listing.logs, listing.undecided)).unzip();
        if let Some(name) = repeated_name(&groups) {
            return Ok(Some(name.clone()));
        }
        if !self.takes_cuts
            && let Some(deleted) = self.find_deleted_stream(&groups).await?
        {
            return Ok(Some(deleted));
        }
        let mut undecided = BTreeMap::from_iter(undecided.into_iter().flatten());
        // The caller must drop the runs that were provisional before it takes new ones.
        for (log, position) in std::mem::take(&mut self.stable) {
            self.rewinds.entry(log).or_insert(position);
        }
        self.stable.extend(undecided.iter().map(|(log, ranges)| (*log, ranges[0].start)));
        let mut groups: Vec<_> =
            groups.into_iter().map(|logs| self.readers(logs, &mut undecided)).collect();
        self.prefetch(&mut groups).await?;
        self.attempt = Some(Attempt { groups, begun: 0, heads: Heads::default() });
        Ok(None)
    }

    /// Returns the listing, and the name of an overtaken log if there is one. In that case the
    /// listing is not a valid backup point.
    fn end_attempt(&mut self) -> (Vec<LogStatus>, Option<String>) {
        let (mut logs, mut overtaken) = (Vec::new(), None);
        let groups = self.attempt.take().into_iter().flat_map(|attempt| attempt.groups);
        for reader in groups.flatten() {
            let LogReader { log, stable, is_overtaken, is_swept, scan, must_restart, .. } = reader;
            self.postpones_cleaning |= is_swept;
            self.copied
                .insert(log.log, if must_restart { (0, ScanCheck::new()) } else { (stable, scan) });
            self.restarts.extend(must_restart.then_some(log.log));
            if is_overtaken {
                self.overtaken.insert(log.log);
                overtaken = Some(log.name.clone());
            }
            logs.push(log);
        }
        (logs, overtaken)
    }

    /// The logs that each group holds in a new cut, indexed by group.
    async fn take_cut(&mut self) -> Result<Vec<GroupListing>, CopyError> {
        if self.postpones_cleaning {
            self.tell_groups(CutRequest::PostponeCleaning(true)).await;
        }
        let (cut, mut listings) = cut::take(&self.client, &self.previous_slots).await?;
        (self.cut, self.reminded_at) = (Some(cut), Instant::now());
        self.has_transactions |= listings.values().any(|listing| listing.has_transactions);
        let end = listings.keys().next_back().map_or(0, |last| last.0 + 1);
        Ok((0..end).map(|group| listings.remove(&GroupId(group)).unwrap_or_default()).collect())
    }

    /// Like [`LogCopier::take_cut`], but lists the groups one after another.
    ///
    /// The groups of the catalogs are listed last. A stream enters the catalog before its log is
    /// created, and is marked there before its log is deleted. So the catalog has no live stream
    /// whose log was deleted before the listing.
    async fn list_groups(&mut self) -> Result<Vec<GroupListing>, CopyError> {
        let homes = self.client.group_count().await?;
        let catalogs = CATALOGS.map(|(_, catalog)| GroupId::of_log_name(catalog, homes));
        let stage_of = |group: &GroupId| catalogs.map(|catalog| catalog == *group);
        let mut order = self.client.groups().await?;
        loop {
            let end = order.iter().max().map_or(0, |last| usize::from(last.0) + 1);
            let mut groups = vec![GroupListing::default(); end];
            order.sort_by_key(stage_of);
            let pauses = self.has_transactions && order.len() > 1;
            if pauses {
                let stages = Vec::from_iter(order.chunk_by(|a, b| stage_of(a) == stage_of(b)));
                for (group, listing) in list_paused(&self.client, &stages).await? {
                    groups[usize::from(group.0)] = listing;
                }
            } else {
                for &group in &order {
                    groups[usize::from(group.0)] = list_group(&self.client.of_group(group)).await?;
                }
            }
            self.has_transactions |= groups.iter().any(|listing| listing.has_transactions);
            let may_be_torn = self.has_transactions && order.len() > 1 && !pauses;
            // A catalog may already describe a log in a group that was added meanwhile.
            let now = self.client.groups().await?;
            if now.len() > order.len() {
                order = now;
            } else if !may_be_torn {
                return Ok(groups);
            }
        }
    }

    /// Looks for a listed stream or partition that has been deleted since. A catalog listed
    /// later may no longer know it, so a restore would bring back a log that nothing ever deletes.
    async fn find_deleted_stream(
        &self,
        groups: &[Vec<LogStatus>],
    ) -> Result<Option<String>, CopyError> {
        for (group, logs) in (0..).zip(groups) {
            let mut streams = Vec::new();
            for (prefix, catalog) in CATALOGS {
                if logs.iter().all(|log| log.name != catalog) {
                    streams.extend(logs.iter().filter(|log| log.name.starts_with(prefix)));
                }
            }
            if streams.is_empty() {
                continue;
            }
            let now = self.client.of_group(GroupId(group)).list_logs_at_one_slot().await?;
            let now: BTreeSet<u32> = now.iter().map(|log| log.log).collect();
            if let Some(deleted) = streams.iter().find(|log| !now.contains(&log.log)) {
                return Ok(Some(deleted.name.clone()));
            }
        }
        Ok(None)
    }

    fn readers(
        &self,
        logs: Vec<LogStatus>,
        undecided: &mut BTreeMap<u32, VecDeque<Range<u64>>>,
    ) -> Vec<LogReader> {
        let bytes_max =
            (READ_AHEAD_BYTES / logs.len().max(1)).clamp(READ_BYTES_MIN, READ_BYTES_MAX);
        let reader = |log: LogStatus| {
            let next = self.copied.get(&log.log).copied().unwrap_or_default();
            let undecided = undecided.remove(&log.log).unwrap_or_default();
            LogReader::new(&self.client, (log, undecided), next, bytes_max)
        };
        logs.into_iter().map(reader).collect()
    }

    /// Reads the logs that are most likely to be overtaken into memory, at full speed. Small logs
    /// come first, and among them those that are new or were overtaken before.
    async fn prefetch(&self, groups: &mut [Vec<LogReader>]) -> Result<(), CopyError> {
        let is_small = |reader: &LogReader| reader.bytes_left() <= SMALL_LOG_BYTES;
        let is_retry = !self.overtaken.is_empty();
        let mut wanted = Vec::from_iter(groups.iter_mut().flatten());
        wanted.retain(|reader| !reader.is_done() && (is_retry || is_small(reader)));
        wanted.sort_by_cached_key(|reader| {
            let log = &reader.log.log;
            let is_settled = self.copied.contains_key(log) && !self.overtaken.contains(log);
            (!is_small(reader), is_settled, reader.bytes_left())
        });
        let mut bytes = 0;
        for reader in wanted {
            while !reader.is_done() && bytes < PREFETCH_BYTES {
                bytes += reader.read(READ_BYTES_MAX).await?;
            }
        }
        Ok(())
    }
}

/// The name of a log that was deleted between two listings, and created again in another group.
fn repeated_name(groups: &[Vec<LogStatus>]) -> Option<&String> {
    let mut seen = BTreeSet::new();
    let mut names = groups.iter().flatten().map(|log| &log.name);
    names.find(|name| !is_internal(name) && !seen.insert(*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_two_groups_is_found() {
        let log = |name: &str| LogStatus { name: name.to_owned(), ..LogStatus::default() };
        let groups = [vec![log("a"), log("b")], vec![log("c")], vec![log("b")]];
        assert_eq!(repeated_name(&groups[..2]), None);
        assert_eq!(repeated_name(&groups).unwrap(), "b");
    }
}
