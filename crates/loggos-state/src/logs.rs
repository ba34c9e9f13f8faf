//! The logs of a group: names, tails and fences, and the first retained position of each.
//!
//! They are a part of the state. A log is identified by its number, which is never used again. Log
//! 0, `default`, exists from the first slot on and cannot be deleted.

mod relocations;
mod sweeps;
mod transactions;

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::limits::{
    APPEND_BYTES_MAX, LOG_NAME_BYTES_MAX, LOGS_PER_BATCH_MAX, RECORD_BYTES_MAX,
};
use loggos_base::records::{CompressedBlock, Piece, RECORD_PREFIX_SIZE, Timestamps};
use loggos_base::{
    AppendConditions, DEFAULT_LOG_NAME, FenceToken, IdMap, LogConfig, LogId, LogMap, Position,
    Retention, Slot, SlotLayout, Span,
};
use loggos_protocol::internal_logs::RESTORE_GATE_PREFIX;
use loggos_protocol::is_huge_record;
use loggos_protocol::kv::Encoded;

use super::cleaning::{self, Cleaning, Cleanings};
use super::kept_records::{self, KeptRecords, LogEnd, TierSplit};
use super::outcome::{AppendRejection, AppendResult, PositionRange};
use super::runs::KeptRun;
use super::snapshot::{COUNTER_MAX, DecodeError, Decoder, Encoder, Parts};
use super::tier_change::Eviction;
use super::transactions::Participant;

/// The maximum number of logs of a group.
pub const LOGS_MAX: usize = 1024 * 1024;
/// The limit at feature level 0. Version 0.2 rejects more logs, and all replicas must agree.
const LOGS_MAX_AT_LEVEL_0: usize = 64 * 1024;
/// The largest size of a log in a snapshot, without its name.
const ENCODED_LOG_SIZE_MAX: usize = 38 + Retention::ENCODED_SIZE + kept_records::ENCODED_SIZE_MAX;
/// A flag in the encoded size of a log's name: the log has a [`Cleaning`].
const CLEANING_BIT: u16 = 1 << 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogState<'a> {
    /// The log's name and settings.
    pub config: &'a LogConfig,
    /// The position of the first record that is kept; the tail if none is.
    pub first: Position,
    /// The position of the next record.
    pub tail: Position,
    /// The size of the retained records. It may include some records that were already trimmed.
    pub bytes: u64,
    /// The highest fencing token that the log has accepted, or 0.
    pub fence: FenceToken,
}

/// The per-log state that every append touches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct LogTail {
    tail: Position,
    /// The first slot in which an append must add an index point to [`KeptRecords`].
    next_point_slot: Slot,
    /// When the last record arrived.
    timestamp_ms: u64,
    /// The bytes appended since the last index point.
    bytes: u32,
    /// The log's index in `Logs::spans`, valid if the current slot has added records.
    span: u16,
    /// Whether appends must be checked against the log's [`LogSettings`].
    has_rules: bool,
}

const _: () = assert!(size_of::<LogTail>() == 32, "two in a cache line");
const _: () = assert!(LOGS_PER_BATCH_MAX < u16::MAX as usize);
const _: () = assert!(APPEND_BYTES_MAX < u32::MAX as usize);

/// The per-log state that appends check only if [`LogTail::has_rules`] is set.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LogSettings {
    config: LogConfig,
    /// The highest fencing token that the log has accepted, or 0.
    fence: FenceToken,
}

impl LogSettings {
    fn new(config: LogConfig) -> LogSettings {
        LogSettings { config, fence: FenceToken(0) }
    }

    /// Whether the log has a fence or a lowered record size limit.
    fn has_rules(&self) -> bool {
        self.fence > FenceToken(0) || (self.config.record_bytes_max as usize) < RECORD_BYTES_MAX
    }

    /// Checks the fencing token of a command.
    fn check_fence(&self, token: Option<FenceToken>) -> Result<(), AppendRejection> {
        let token = token.unwrap_or_default();
        if token < self.fence {
            return Err(AppendRejection::Fenced { token: self.fence });
        }
        Ok(())
    }

    fn check_sizes(&self, block: &[u8]) -> Result<(), AppendRejection> {
        let limit = self.config.record_bytes_max as usize;
        // Enforce only a lowered limit. With the default, huge records and Kafka batches may exceed
        // it.
        let is_lowered = limit < RECORD_BYTES_MAX;
        let too_large = |piece: Piece<'_>| match piece {
            Piece::Record(framed) => framed.len() - RECORD_PREFIX_SIZE > limit,
            Piece::Compressed(block) => block.largest_record_bytes > limit,
        };
        if (is_lowered || (block.len() > limit && is_huge_record(block)))
            && Piece::all(block).any(too_large)
        {
            return Err(AppendRejection::RecordTooLarge { limit: self.config.record_bytes_max });
        }
        Ok(())
    }

    /// Raises the fence to the fencing token of a command that takes effect.
    fn accept_fence(&mut self, token: Option<FenceToken>) {
        self.fence = self.fence.max(token.unwrap_or_default());
    }
}

/// The size of an append for retention. Compressed blocks count at their uncompressed size, so that
/// a restore, which does not compress, causes no extra trims. Kafka batches are restored unchanged,
/// and count at their stored size.
pub(super) fn plain_bytes(block: &[u8]) -> usize {
    if CompressedBlock::begins(block) {
        return CompressedBlock::all(block).map(|compressed| compressed.retained_bytes()).sum();
    }
    block.len()
}

/// The logs of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logs {
    settings: IdMap<LogId, LogSettings>,
    tails: LogMap<LogTail>,
    kept: KeptRecords,
    cleanings: Cleanings,
    pub(super) participant: Participant,
    by_name: BTreeMap<String, LogId>,
    /// The logs that have a retention limit.
    limited: BTreeSet<LogId>,
    /// The log whose existence closes the group to all clients but a restore.
    restore_gate: Option<LogId>,
    /// The number of the last log created.
    last: LogId,
    count_max: usize,
    /// The range of positions that the current slot has added to each log.
    spans: Vec<Span>,
}

impl Default for Logs {
    fn default() -> Logs {
        let config = LogConfig::named(DEFAULT_LOG_NAME);
        let mut logs = Logs {
            by_name: BTreeMap::new(),
            settings: IdMap::default(),
            limited: BTreeSet::new(),
            tails: LogMap::default(),
            kept: KeptRecords::default(),
            cleanings: Cleanings::default(),
            participant: Participant::default(),
            restore_gate: None,
            last: LogId(0),
            count_max: LOGS_MAX,
            spans: Vec::new(),
        };
        logs.insert(LogId(0), config);
        logs
    }
}

impl Logs {
    fn insert(&mut self, log: LogId, config: LogConfig) {
        self.by_name.insert(config.name.clone(), log);
        self.kept.insert(log);
        if config.name.starts_with(RESTORE_GATE_PREFIX) {
            self.restore_gate = Some(log);
        }
        if !config.retention.is_unlimited() {
            self.limited.insert(log);
        }
        let settings = LogSettings::new(config);
        let has_rules = settings.has_rules();
        self.tails.get_or_insert(log, LogTail { has_rules, ..LogTail::default() });
        self.settings.insert(log, settings);
    }

    /// How many logs have ever been deleted. Numbers start at 0, and are never reused.
    pub fn deleted_count(&self) -> u64 {
        u64::from(self.last.0) + 1 - self.count() as u64
    }

    /// Whether a restore has begun to write to the group, and has not finished.
    #[inline]
    pub fn is_being_restored(&self) -> bool {
        self.restore_gate.is_some()
    }

    /// Sets the limit on logs. It must be the same on every replica, and set before anything is
    /// applied.
    pub(super) fn set_count_max(&mut self, count_max: usize) {
        self.count_max = count_max;
    }

    pub fn get(&self, log: LogId) -> Option<LogState<'_>> {
        let LogSettings { config, fence } = self.settings.get(&log)?;
        let tail = self.tails.get(log)?;
        let points = self.kept.points(log);
        let bytes = match (points.first(), points.last()) {
            (Some(first), Some(last)) => last.bytes - first.bytes + u64::from(tail.bytes),
            _ => 0,
        };
        let first = self.kept.first(log)?;
        Some(LogState { config, first, tail: tail.tail, bytes, fence: *fence })
    }

    /// The position of the log's first retained record, or its tail if it has none.
    pub fn first(&self, log: LogId) -> Option<Position> {
        self.kept.first(log)
    }

    /// The lowest slot that may hold a retained record; `None` if no record is retained.
    pub(super) fn first_slot(&self) -> Option<Slot> {
        self.kept.first_slot()
    }

    pub fn tail(&self, log: LogId) -> Option<Position> {
        self.tails.get(log).map(|log| log.tail)
    }

    pub fn name(&self, log: LogId) -> Option<&str> {
        self.settings.get(&log).map(|settings| settings.config.name.as_str())
    }

    pub fn find(&self, name: &str) -> Option<(LogId, LogState<'_>)> {
        let id = *self.by_name.get(name)?;
        Some((id, self.get(id)?))
    }

    /// The logs whose names sort after `after`, in name order.
    pub fn by_name_after(&self, after: &str) -> impl Iterator<Item = (LogId, LogState<'_>)> {
        use std::ops::Bound::{Excluded, Unbounded};
        let rest = self.by_name.range::<str, _>((Excluded(after), Unbounded));
        rest.filter_map(|(_, id)| Some((*id, self.get(*id)?)))
    }

    pub fn count(&self) -> usize {
        self.settings.len()
    }

    /// Whether no further log can be created at this feature level.
    pub(super) fn is_full(&self, feature_level: u16) -> bool {
        self.count() >= self.count_max(feature_level) || self.last.0 >= LogId::WITHIN_GROUP_MAX
    }

    /// The maximum number of logs that there may be at this feature level.
    pub(super) fn count_max(&self, feature_level: u16) -> usize {
        self.count_max.min(if feature_level == 0 { LOGS_MAX_AT_LEVEL_0 } else { LOGS_MAX })
    }

    /// How many log numbers have been used. A deleted log does not give its number back.
    pub fn numbers_used(&self) -> u32 {
        self.last.0
    }

    /// Creates a log, or returns the existing one of that name. `None` if the limit on logs is
    /// reached.
    pub(super) fn create(
        &mut self,
        config: LogConfig,
        feature_level: u16,
    ) -> Option<(LogId, bool)> {
        if let Some(id) = self.by_name.get(&config.name) {
            return Some((*id, false));
        }
        if self.is_full(feature_level) {
            return None;
        }
        self.last = LogId(self.last.0 + 1);
        self.insert(self.last, config);
        Some((self.last, true))
    }

    /// Gives an existing log a valid name that no other log has.
    pub(super) fn rename(&mut self, log: LogId, name: &str) {
        let config = &mut self.settings.get_mut(&log).expect("the log exists").config;
        self.by_name.remove(&std::mem::replace(&mut config.name, name.to_owned()));
        self.by_name.insert(name.to_owned(), log);
    }

    /// Deletes a log. Returns whether it existed and may be deleted.
    pub(super) fn delete(&mut self, log: LogId) -> bool {
        if log == LogId(0) {
            return false;
        }
        let Some(deleted) = self.settings.remove(&log) else { return false };
        self.by_name.remove(&deleted.config.name);
        self.limited.remove(&log);
        self.restore_gate.take_if(|gate| *gate == log);
        self.tails.remove(log);
        self.kept.remove(log);
        self.cleanings.remove(log);
        self.participant.on_log_deleted(log);
        // Also drop the records that the current slot has added to this log.
        self.spans.iter_mut().filter(|span| span.log == log).for_each(|span| span.records = 0);
        true
    }

    /// Appends records with the given slot and timestamp, if the conditions hold.
    #[inline(always)]
    pub(super) fn append(
        &mut self,
        (slot, timestamp_ms): (Slot, u64),
        log: LogId,
        conditions: &AppendConditions,
        records: u32,
        (block, plain_bytes): (&[u8], usize),
    ) -> AppendResult {
        let state = self.tails.get_mut(log).ok_or(AppendRejection::NoSuchLog(log))?;
        let mut settings =
            if state.has_rules || conditions.fence.is_some() || block.len() > RECORD_BYTES_MAX {
                self.settings.get_mut(&log)
            } else {
                None
            };
        if let Some(settings) = &settings {
            settings.check_fence(conditions.fence)?;
        }
        if conditions.if_tail.is_some_and(|tail| tail != state.tail) {
            return Err(AppendRejection::TailMoved { tail: state.tail });
        }
        if let Some(settings) = &mut settings {
            settings.check_sizes(block)?;
            settings.accept_fence(conditions.fence);
            state.has_rules = settings.has_rules();
        }
        let first = state.tail;
        if records > 0 {
            match self.spans.get_mut(usize::from(state.span)).filter(|span| span.log == log) {
                Some(span) => span.records += records,
                None => {
                    state.span = self.spans.len() as u16;
                    self.spans.push(Span { log, first, records });
                }
            }
            let bytes = plain_bytes as u32;
            if state.next_point_slot <= slot || state.bytes.checked_add(bytes).is_none() {
                state.next_point_slot =
                    self.kept.add(log, (slot, timestamp_ms), first, state.bytes);
                state.bytes = 0;
            }
            state.bytes += bytes;
            state.timestamp_ms = timestamp_ms;
        }
        state.tail = first.plus(u64::from(records));
        Ok(PositionRange { first, records })
    }

    /// Drops the records of a log below `before`, or below its tail if that is lower. Returns the
    /// position of the first record that is kept. That position never decreases.
    pub(super) fn trim(
        &mut self,
        log: LogId,
        fence: Option<FenceToken>,
        before: Position,
    ) -> Result<Position, AppendRejection> {
        let state = self.tails.get_mut(log).ok_or(AppendRejection::NoSuchLog(log))?;
        let settings = self.settings.get_mut(&log).expect("every log has settings");
        settings.check_fence(fence)?;
        settings.accept_fence(fence);
        state.has_rules = settings.has_rules();
        let (first, next_point_slot) = self.kept.trim(log, before.min(state.tail), state.tail);
        state.next_point_slot = next_point_slot;
        self.participant.retire(log, first);
        Ok(first)
    }

    /// Makes an unused log begin at `first`. Returns `false` if the log is missing or was used, or
    /// if `first` is too large.
    pub(super) fn start_at(&mut self, log: LogId, first: Position) -> bool {
        let Some(state) = self.tails.get_mut(log) else { return false };
        let is_taken = state.tail == Position(0) && first.0 <= COUNTER_MAX / 2;
        if is_taken {
            (state.tail, state.next_point_slot) = self.kept.trim(log, first, first);
        }
        is_taken
    }

    /// The log's local records, as a few [`KeptRun`]s in position order.
    pub fn runs(&self, log: LogId) -> impl Iterator<Item = KeptRun> + '_ {
        let tail = self.tail(log).unwrap_or_default();
        (0..).map_while(move |at| self.kept.run((log, tail), |_| Some(at)))
    }

    /// Caps the timestamps that retention uses at `limit_ms`, in all logs.
    pub(super) fn limit_timestamps(&mut self, limit_ms: u64) {
        for log in self.ids() {
            self.limit_timestamps_of(log, limit_ms);
        }
    }

    /// Caps the timestamps that retention uses at `limit_ms`, in one log if it exists.
    pub(super) fn limit_timestamps_of(&mut self, log: LogId, limit_ms: u64) {
        if let Some(state) = self.tails.get_mut(log) {
            state.timestamp_ms = state.timestamp_ms.min(limit_ms);
            self.kept.limit_timestamps(log, limit_ms);
        }
    }

    /// A lower bound on the timestamp of the retained record at `position`.
    pub fn timestamp_ms_min(&self, log: LogId, position: Position) -> u64 {
        let before = self.kept.points(log).iter().rfind(|point| point.first <= position);
        before.map_or(0, |point| point.timestamp_ms)
    }

    /// The numbers of all logs, in order.
    pub fn ids(&self) -> Vec<LogId> {
        self.tails.sorted().map(|(log, _)| log).collect()
    }

    /// Estimates the bytes that segment compaction would write to copy the log's local records.
    pub fn live_bytes(&self, log: LogId) -> u64 {
        let Some((placed, tail)) = self.tier_split(log).zip(self.tail(log)) else { return 0 };
        let times = (tail.0 - placed.first_local.0).saturating_mul(Timestamps::RUN_SIZE as u64);
        // Removed records have no timestamps, and their number is not known.
        let times = if self.has_gaps(log) { times.min(placed.local_bytes / 8) } else { times };
        placed.local_bytes.saturating_add(times)
    }

    /// The log's first local position. Retained records below it are in the tier, and need no slot.
    pub fn first_local(&self, log: LogId) -> Option<Position> {
        self.kept.first_local(log)
    }

    /// How a log is divided between the tier and the disk.
    pub fn tier_split(&self, log: LogId) -> Option<TierSplit> {
        let LogTail { tail, bytes, timestamp_ms, .. } = *self.tails.get(log)?;
        let mut split = self.kept.tier_split(log, LogEnd { tail, bytes })?;
        if split.first_local < tail {
            // The stored time is estimated from earlier slots, and may be too late for restored
            // records. Cap it at the timestamp of a later record of this log.
            let later = self.kept.points(log).iter().find(|point| point.first >= split.first_local);
            let later_ms = later.map_or(timestamp_ms, |point| point.timestamp_ms);
            split.first_local_ms = split.first_local_ms.min(later_ms);
        }
        Some(split)
    }

    /// Records that a command in `slot` has moved records to the tier. Ignores a deleted log.
    pub(super) fn evict(&mut self, slot: Slot, eviction: &Eviction) {
        if let Some(state) = self.tails.get_mut(eviction.log).filter(|_| eviction.rest_from <= slot)
            && let Some(due) =
                self.kept.evict(eviction, LogEnd { tail: state.tail, bytes: state.bytes })
        {
            state.next_point_slot = due;
            self.participant.erase(eviction.log, eviction.end);
        }
    }

    pub(super) fn set_retention(
        &mut self,
        log: LogId,
        retention: Retention,
    ) -> Result<(), AppendRejection> {
        let settings = self.settings.get_mut(&log).ok_or(AppendRejection::NoSuchLog(log))?;
        settings.config.retention = retention;
        if retention.is_unlimited() {
            self.limited.remove(&log);
        } else {
            self.limited.insert(log);
        }
        Ok(())
    }

    /// The logs that have a retention limit, in order of their numbers, starting at `from`.
    pub fn limited(&self, from: LogId) -> impl Iterator<Item = LogId> + '_ {
        self.limited.range(from..).copied()
    }

    /// The position up to which retention should trim the log, if a trim is worthwhile. `now_ms` is
    /// the time of day; if it is `None`, age is ignored.
    ///
    /// The result relies on the sparse index, so slightly more than the retention requires may be
    /// kept, but never less.
    pub fn expired(&self, log: LogId, now_ms: Option<u64>) -> Option<Position> {
        let Retention { bytes, records, .. } = self.settings.get(&log)?.config.retention;
        let (state, first) = (self.tails.get(log)?, self.kept.first(log)?);
        let points = self.kept.points(log);
        let by_records = records.and_then(|records| {
            let excess = (state.tail.0 - first.0).saturating_sub(records);
            (excess > records / 8).then(|| first.plus(excess))
        });
        let by_bytes = bytes.and_then(|bytes| {
            let all = points.last()?.bytes + u64::from(state.bytes);
            Some(points.iter().rfind(|point| all - point.bytes >= bytes)?.first)
        });
        let by_age = now_ms.and_then(|now_ms| self.expired_by_age(log, now_ms));
        [by_records, by_bytes, by_age].into_iter().flatten().max().filter(|before| *before > first)
    }

    /// Like [`Logs::expired`], by the age of the records alone.
    pub fn expired_by_age(&self, log: LogId, now_ms: u64) -> Option<Position> {
        let age_s = self.settings.get(&log)?.config.retention.age_s?;
        let oldest_ms = now_ms.checked_sub(age_s.checked_mul(1000)?)?;
        let state = self.tails.get(log)?;
        let before = if state.timestamp_ms < oldest_ms {
            state.tail
        } else {
            // Trim up to the last expired index point, since all records before it are at least as
            // old.
            self.kept.points(log).iter().rfind(|point| point.timestamp_ms < oldest_ms)?.first
        };
        (before > self.kept.first(log)?).then_some(before)
    }

    /// The maximum number of bytes that the logs take in a snapshot.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        8 + self.count() * (ENCODED_LOG_SIZE_MAX + LOG_NAME_BYTES_MAX)
            + self.cleanings.count() * cleaning::ENCODED_SIZE_MAX
            + self.kept.extra_bytes_max()
    }

    /// Encodes the table's header, and returns the logs in encoding order. Call only between slots.
    pub(super) fn encode_head(&self, out: &mut Encoder) -> Vec<LogId> {
        assert!(self.spans.is_empty(), "no slot is being applied");
        out.put_u32(self.last.0);
        out.put_u32(self.count() as u32);
        self.ids()
    }

    /// Encodes one log, which must exist.
    pub(super) fn encode(&self, log: LogId, out: &mut Encoder) {
        let LogSettings { config, fence } = &self.settings[&log];
        let tail = self.tails.get(log).expect("every log has settings and a tail");
        out.put_u32(log.0);
        out.put_u32(config.record_bytes_max);
        out.put_u64(tail.tail.0);
        out.put_u64(fence.0);
        out.put_u64(tail.timestamp_ms);
        out.put_u32(tail.bytes);
        out.put_bytes(&config.retention.encode());
        self.kept.encode(log, out);
        let cleaning = self.cleanings.get(log);
        out.put_u16(config.name.len() as u16 | cleaning.map_or(0, |_| CLEANING_BIT));
        if let Some(cleaning) = cleaning {
            out.put_with(|out| cleaning.put(out));
        }
        out.put_and_fold(config.name.as_bytes());
    }

    /// Decodes the table's header and all logs. `applied` is the state's last applied slot.
    pub(super) fn decode(from: &mut Decoder<'_>, applied: Slot) -> Result<Logs, DecodeError> {
        let wrong = |what| Err(DecodeError::Wrong(what));
        let mut logs = Logs {
            restore_gate: None,
            settings: IdMap::default(),
            limited: BTreeSet::new(),
            tails: LogMap::default(),
            kept: KeptRecords::default(),
            cleanings: Cleanings::default(),
            participant: Participant::default(),
            by_name: BTreeMap::new(),
            last: LogId(from.u32()?),
            count_max: LOGS_MAX,
            spans: Vec::new(),
        };
        let count = from.u32()? as usize;
        if !(1..=LOGS_MAX).contains(&count) {
            return wrong("it has too many logs, or none");
        }
        if logs.last.0 > LogId::WITHIN_GROUP_MAX {
            return wrong("its logs' numbers are over the limit");
        }
        let mut before: Option<LogId> = None;
        for _ in 0..count {
            let log = LogId(from.u32()?);
            let in_order = before.map_or(log == LogId(0), |before| before < log);
            if !in_order || log > logs.last {
                return wrong("its logs are out of order");
            }
            before = Some(log);
            let record_bytes_max = from.u32()?;
            let tail = Position(from.counter("a log's tail")?);
            // No overflow check is needed: clients choose fencing tokens, which are never
            // incremented.
            let fence = FenceToken(from.u64()?);
            let (timestamp_ms, bytes) = (from.u64()?, from.u32()?);
            let retention = Retention::decode(from.array()?);
            let next_point_slot = logs.kept.decode(log, (tail, applied), from)?;
            let stated = from.u16()?;
            if stated & CLEANING_BIT != 0 {
                let is_known = from.parts() >= Parts::Cleaning;
                match from
                    .take_with(Cleaning::take)
                    .filter(|of| is_known && of.is_valid(tail, applied))
                {
                    Some(cleaning) => logs.cleanings.update(log, |stored| *stored = cleaning),
                    None => return wrong("a log's compaction does not fit the log"),
                }
            }
            let name_bytes = usize::from(stated & !CLEANING_BIT).min(LOG_NAME_BYTES_MAX + 1);
            let name = std::str::from_utf8(from.bytes(name_bytes)?);
            let name = name.map_err(|_| DecodeError::Wrong("a log's name is not UTF-8"))?;
            let config = LogConfig { name: name.to_owned(), record_bytes_max, retention };
            let default = LogConfig { retention, ..LogConfig::named(DEFAULT_LOG_NAME) };
            let is_default = log == LogId(0) && config == default;
            if config.validate().is_err() || is_default != (log == LogId(0)) {
                return wrong("a log has invalid parameters");
            }
            if logs.by_name.contains_key(&config.name) {
                return wrong("two of its logs have the same name");
            }
            logs.insert(log, config);
            let settings = logs.settings.get_mut(&log).expect("inserted above");
            settings.fence = fence;
            let (has_rules, span) = (settings.has_rules(), 0);
            let state = logs.tails.get_mut(log).expect("inserted above");
            *state = LogTail { tail, next_point_slot, timestamp_ms, bytes, span, has_rules };
        }
        Ok(logs)
    }

    /// Finishes a slot by moving the position ranges that it appended into `layout`.
    pub(super) fn end_slot(&mut self, layout: &mut SlotLayout) {
        self.spans.retain(|span| span.records > 0);
        self.spans.sort_unstable_by_key(|span| span.log);
        layout.spans.extend_from_slice(&self.spans);
        self.spans.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_numbers_are_not_reused() {
        let mut logs = Logs::default();
        assert_eq!(logs.create(LogConfig::named("a"), 0), Some((LogId(1), true)));
        assert_eq!(logs.create(LogConfig::named("a"), 0), Some((LogId(1), false)));
        assert!(logs.delete(LogId(1)) && !logs.delete(LogId(1)) && !logs.delete(LogId(0)));
        assert_eq!(logs.create(LogConfig::named("a"), 0), Some((LogId(2), true)));
        assert_eq!(logs.find("a").map(|(id, _)| id), Some(LogId(2)));
        assert_eq!((logs.count(), logs.by_name_after("a").count()), (2, 1));
    }
}
