//! The server's part in a backup and a restore: a listing of all logs at one slot, and the checks
//! on values that a client has built.
//!
//! Used by the [`super::Server`]. Guarantee: a value that passes is applied by every replica, and
//! applying it twice has no further effect.

use std::ops::Range;

use loggos_base::limits::{RESTORE_AHEAD_MS_MAX, RESTORE_VALUES_MAX};
use loggos_base::{GroupId, LogConfig, LogId, SessionId, TokenId};
use loggos_io::ConnId;
use loggos_protocol::RECORD_BYTES_MAX;
use loggos_protocol::internal_logs::RESTORE_GATE_PREFIX;
use loggos_protocol::sparse::is_gap;
use loggos_protocol::token_records::TokenRecord;
use loggos_protocol::transaction::{ListingPage, is_aborted_gap};
use loggos_state::{BatchView, Command, CommandKind};

use super::append_checks::{check_append, is_indivisible};
use super::commands::invalid_argument;
use super::error::RequestError;
use crate::wire::status::LogStatus;

/// The most ranges of undecided records on one page, which must fit a frame.
const RANGES_LISTED_MAX: usize = 8192;

/// A consistent list of all logs, kept while one backup client pages through it.
#[derive(Debug, Default)]
pub(super) struct Listing(Option<Listed>);

#[derive(Debug)]
struct Listed {
    conn: ConnId,
    slot: u64,
    logs: Vec<LogStatus>,
    undecided: Vec<(u32, Range<u64>)>,
}

fn interrupted() -> RequestError {
    invalid_argument("the listing was interrupted: start it again")
}

impl Listing {
    /// Starts a listing for `conn`, replacing any other. `logs` must be sorted by name.
    pub(super) fn begin(
        &mut self,
        (conn, slot): (ConnId, u64),
        logs: Vec<LogStatus>,
        undecided: Vec<(u32, Range<u64>)>,
    ) {
        self.0 = Some(Listed { conn, slot, logs, undecided });
    }

    fn of(&self, conn: ConnId) -> Result<&Listed, RequestError> {
        self.0.as_ref().filter(|listed| listed.conn == conn).ok_or_else(interrupted)
    }

    /// Returns a page with up to `count` logs, and with undecided records. The last page ends the
    /// listing.
    pub(super) fn numbered_page(
        &mut self,
        conn: ConnId,
        number: u64,
        count: usize,
    ) -> Result<ListingPage, RequestError> {
        let Listed { slot, logs, undecided, .. } = self.of(conn)?;
        let (mut logs, mut undecided) = (logs.chunks(count), undecided.chunks(RANGES_LISTED_MAX));
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        let page = ListingPage {
            slot: *slot,
            logs: logs.nth(number).unwrap_or_default().to_vec(),
            undecided: undecided.nth(number).unwrap_or_default().to_vec(),
            is_last: logs.next().is_none() && undecided.next().is_none(),
        };
        self.0.take_if(|_| page.is_last);
        Ok(page)
    }

    /// Returns the next page of this connection's listing. An empty page ends the listing.
    pub(super) fn page(
        &mut self,
        conn: ConnId,
        after: &str,
        count: usize,
    ) -> Result<Vec<LogStatus>, RequestError> {
        let logs = &self.of(conn)?.logs;
        let first = logs.partition_point(|log| log.name.as_str() <= after);
        let page: Vec<_> = logs[first..].iter().take(count).cloned().collect();
        self.0.take_if(|_| page.is_empty());
        Ok(page)
    }
}

/// The size of the largest append in a checked value.
pub(super) fn largest_block(value: &[u8]) -> usize {
    let batch = BatchView::parse(value).expect("it was checked");
    batch.commands().map(|command| command.block.len()).max().unwrap_or(0)
}

/// The limits that the values of a restore must satisfy.
pub(super) struct RestoreLimits {
    pub group: GroupId,
    pub group_count: u16,
    pub bytes_max: usize,
    pub time_of_day_ms: u64,
    pub feature_level: u16,
    pub backdating_feature_level: u16,
    /// Whether the feature level permits Kafka batches and huge records.
    pub has_batches: bool,
    /// Whether the feature level permits the gaps of compacted logs.
    pub has_gaps: bool,
    /// Whether the feature level permits the gaps of aborted records.
    pub has_aborts: bool,
}

impl RestoreLimits {
    /// Splits a request's bytes into values, and checks each.
    pub(super) fn check<'a>(&self, mut bytes: &'a [u8]) -> Result<Vec<&'a [u8]>, RequestError> {
        let malformed = || invalid_argument("the restore request is malformed");
        let mut values = Vec::new();
        while !bytes.is_empty() {
            let (size, rest) = bytes.split_first_chunk().ok_or_else(malformed)?;
            let size = u32::from_le_bytes(*size) as usize;
            let (value, rest) = rest.split_at_checked(size).ok_or_else(malformed)?;
            let batch = BatchView::parse(value).map_err(|_| malformed())?;
            let is_one_append = || {
                let mut commands = batch.commands().skip(batch.is_backdated().into());
                commands.next().is_some_and(|append| is_indivisible(&append))
                    && commands.next().is_none()
            };
            let is_valid = values.len() < RESTORE_VALUES_MAX
                && (size <= self.bytes_max || is_one_append())
                && batch.log_time_ms() == 0
                && !batch.names_too_many_logs()
                && batch.commands().all(|command| self.permits(&command));
            if !is_valid {
                return Err(malformed());
            }
            if batch.timestamp_ms() > self.time_of_day_ms + RESTORE_AHEAD_MS_MAX {
                return Err(invalid_argument(
                    "the records are dated in the future: correct the clocks",
                ));
            }
            values.push(value);
            bytes = rest;
        }
        Ok(values)
    }

    fn permits(&self, command: &Command<'_>) -> bool {
        // Log 0 exists in group 0 only.
        let has_log = command.log != LogId(0) || self.group == GroupId(0);
        match command.kind {
            _ if command.token != TokenId::NONE => false,
            CommandKind::Append => {
                has_log
                    && command.conditions.session == SessionId::NONE
                    && command.conditions.if_tail.is_some()
                    && (check_append(command, self.bytes_max).is_ok()
                        || (self.has_batches && is_indivisible(command))
                        || (self.has_gaps && is_gap(command.block, command.records))
                        || (self.has_aborts && is_aborted_gap(command.block, command.records)))
            }
            CommandKind::CreateLog => LogConfig::decode(command.block).is_some_and(|log| {
                log.validate().is_ok()
                    && (self.has_batches || log.record_bytes_max as usize <= RECORD_BYTES_MAX)
                    && (GroupId::of_log_name(&log.name, self.group_count) == self.group
                        || log.name
                            == self.group.own_log_name(RESTORE_GATE_PREFIX, self.group_count))
            }),
            CommandKind::StartAt if command.block.is_empty() => {
                self.feature_level >= self.backdating_feature_level
            }
            CommandKind::StartAt => has_log,
            CommandKind::CreateToken => {
                command.conditions.if_tail.is_none()
                    && TokenRecord::decode(command.block)
                        .is_some_and(|record| self.feature_level >= record.feature_level())
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::{AppendConditions, BlockPool, Position};
    use loggos_state::BatchBuilder;

    use super::*;

    const LIMITS: RestoreLimits = RestoreLimits {
        group: GroupId(0),
        group_count: 1,
        bytes_max: 4096,
        time_of_day_ms: 0,
        feature_level: 0,
        backdating_feature_level: Command::BACKDATE_FEATURE_LEVEL,
        has_batches: true,
        has_gaps: false,
        has_aborts: false,
    };

    fn request(command: Command<'_>, timestamp_ms: u64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        builder.push(&command);
        let batch = builder.seal_at(0, timestamp_ms);
        [&(batch.value().len() as u32).to_le_bytes(), batch.value()].concat()
    }

    #[test]
    fn only_what_a_restore_writes_passes() {
        let plain = Command::append(LogId(0), 1, &[1, 0, 0, 0, 7]);
        let conditions = AppendConditions { if_tail: Some(Position(0)), ..plain.conditions };
        let placed = Command { conditions, ..plain };
        let good = request(placed, 5);
        assert!(LIMITS.check(&good.repeat(RESTORE_VALUES_MAX)).is_ok());
        assert!((1..good.len()).all(|end| LIMITS.check(&good[..end]).is_err()));
        for bad in [
            good.repeat(RESTORE_VALUES_MAX + 1),
            request(plain, 5),
            request(placed, RESTORE_AHEAD_MS_MAX + 1),
            request(Command { records: 2, ..placed }, 5),
            request(Command { kind: CommandKind::DeleteLog, records: 0, ..plain }, 5),
        ] {
            assert!(LIMITS.check(&bad).is_err());
        }
    }

    #[test]
    fn backdating_needs_its_feature_level() {
        for (feature_level, passes) in [(6, false), (7, true)] {
            let limits = RestoreLimits { feature_level, ..LIMITS };
            assert_eq!(limits.check(&request(Command::backdate(), 5)).is_ok(), passes);
        }
    }

    #[test]
    fn gap_of_aborted_records_needs_its_feature_level() {
        let conditions = AppendConditions { if_tail: Some(Position(0)), ..Default::default() };
        let block = loggos_protocol::transaction::aborted_gap(3);
        for (has_aborts, records, passes) in [(true, 3, true), (false, 3, false), (true, 2, false)]
        {
            let gap = Command { conditions, ..Command::append(LogId(0), records, &block) };
            let limits = RestoreLimits { has_gaps: true, has_aborts, ..LIMITS };
            assert_eq!(limits.check(&request(gap, 5)).is_ok(), passes);
        }
    }

    #[test]
    fn undecided_records_may_take_more_pages_than_the_logs() {
        let ranges = Vec::from_iter((0..=RANGES_LISTED_MAX as u64).map(|at| (0, at..at + 1)));
        let mut listing = Listing::default();
        listing.begin((ConnId(1), 7), vec![LogStatus::default()], ranges.clone());
        assert!(listing.numbered_page(ConnId(2), 0, 1).is_err());
        let pages = [0, 1].map(|number| listing.numbered_page(ConnId(1), number, 1).ok().unwrap());
        assert_eq!(pages.each_ref().map(|of| (of.logs.len(), of.is_last)), [(1, false), (0, true)]);
        assert_eq!(pages.map(|page| page.undecided).concat(), ranges);
        assert!(listing.numbered_page(ConnId(1), 1, 1).is_err(), "it has ended");
    }

    #[test]
    fn listing_is_paged_by_one_connection() {
        let log = |name: &str| LogStatus { name: name.to_owned(), ..LogStatus::default() };
        let mut listing = Listing::default();
        listing.begin((ConnId(1), 0), ["a", "b", "c"].map(log).to_vec(), Vec::new());
        assert!(listing.page(ConnId(2), "a", 1).is_err());
        assert_eq!(listing.page(ConnId(1), "a", 1).ok(), Some(vec![log("b")]));
        assert_eq!(listing.page(ConnId(1), "c", 1).ok(), Some(vec![]));
        assert!(listing.page(ConnId(1), "a", 1).is_err(), "it has ended");
    }
}
