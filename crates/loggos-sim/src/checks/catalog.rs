//! The catalog of a group: which logs existed when, and what clients observed.
//!
//! Property: a linearizable reply that lists logs, or finds one by its name, has every log that was
//! created before the request and not deleted before the reply, with the number and the record
//! limit that it was created with. It has none that was deleted before the request. And a
//! linearizable read or tail of a deleted log fails. [`freshness`](super::freshness) says which
//! replies must be linearizable.
//!
//! A log counts as created, or deleted, once the first replica has applied that. The leader knew it
//! by then, so every read index that is asked for later covers it.

use std::collections::BTreeMap;

use loggos_base::limits::RECORD_BYTES_MAX;
use loggos_base::{DEFAULT_LOG_NAME, LogId};

use super::Violation;
use super::freshness::{is_checked, is_linearizable};
use crate::model::batch::Command;
use crate::model::{Decision, Step};
use crate::parts::coverage::{Check, Coverage};
use crate::parts::history::{History, Kind, ListedLog, Listing};
use crate::parts::time::Time;

const NAME: &str = "logs";

#[derive(Debug)]
struct Entry {
    log: ListedLog,
    created: Time,
    deleted: Option<Time>,
}

/// Every log that the group has ever had.
#[derive(Debug, Default)]
pub(super) struct Catalog {
    entries: Vec<Entry>,
}

impl Catalog {
    /// Only the first group has a log from the beginning.
    pub(super) fn new(is_first_group: bool) -> Catalog {
        let (name, record_bytes_max) = (DEFAULT_LOG_NAME.to_owned(), RECORD_BYTES_MAX as u32);
        let log = ListedLog { log: LogId(0), name, record_bytes_max };
        let default = Entry { log, created: Time::default(), deleted: None };
        Catalog { entries: is_first_group.then_some(default).into_iter().collect() }
    }

    /// Records the logs that a slot creates or deletes, when it is first applied.
    pub(super) fn chosen(&mut self, now: Time, steps: &[Step<'_>]) {
        for step in steps {
            match (&step.command, step.decided) {
                (
                    Command::CreateLog { record_bytes_max, name, .. },
                    Decision::LogCreated { log, created: true },
                ) => {
                    let (name, record_bytes_max) = ((*name).to_owned(), *record_bytes_max);
                    let log = ListedLog { log, name, record_bytes_max };
                    self.entries.push(Entry { log, created: now, deleted: None });
                }
                (Command::DeleteLog(log), Decision::Done) => {
                    let mut entries = self.entries.iter_mut();
                    if let Some(entry) = entries.find(|entry| entry.log.log == *log) {
                        entry.deleted = Some(now);
                    }
                }
                _ => {}
            }
        }
    }

    /// Checks a whole history.
    ///
    /// # Errors
    /// The first violation.
    pub(super) fn check(
        &self,
        history: &History,
        doubted_clocks: &[(Time, Time)],
        coverage: &mut Coverage,
    ) -> Result<(), Violation> {
        for listing in &history.listings {
            let Listing { level, invoked, returned, .. } = listing;
            if is_linearizable(*level, *invoked, Some(*returned), doubted_clocks) {
                coverage.hit(Check::ListingChecked);
                self.check_listing(listing).map_err(|text| {
                    let text = format!("a request at {invoked}, answered at {returned}: {text}");
                    Violation::new(NAME, text)
                })?;
            }
        }
        self.check_reads(history, doubted_clocks)
    }

    fn check_listing(&self, listing: &Listing) -> Result<(), String> {
        let Listing { invoked, returned, name, logs_max, logs, .. } = listing;
        // A listing that reached its limit may omit the logs after its last one.
        let last = logs.last().filter(|_| logs.len() >= *logs_max).map(|last| &last.name);
        for Entry { log, created, deleted } in &self.entries {
            let is_wanted = name.as_ref().is_none_or(|name| *name == log.name)
                && last.is_none_or(|last| log.name <= *last);
            let was_there = created < invoked && deleted.is_none_or(|at| at > *returned);
            let gone_since = deleted.filter(|at| at < invoked);
            let is_listed = logs.contains(log);
            if is_wanted && was_there && !is_listed {
                return Err(format!("{log:?}, created at {created}, is missing in {logs:?}"));
            }
            if let Some(at) = gone_since.filter(|_| is_listed) {
                return Err(format!("{log:?} is listed, though it was deleted at {at}"));
            }
        }
        let is_unknown = |log: &&ListedLog| self.entries.iter().all(|entry| entry.log != **log);
        match logs.iter().find(is_unknown) {
            Some(log) => Err(format!("{log:?} was never created")),
            None => Ok(()),
        }
    }

    fn check_reads(
        &self,
        history: &History,
        doubted_clocks: &[(Time, Time)],
    ) -> Result<(), Violation> {
        let deleted = self.entries.iter().filter_map(|entry| Some((entry.log.log, entry.deleted?)));
        let deleted: BTreeMap<LogId, Time> = deleted.collect();
        for operation in &history.operations {
            let (Kind::Read { level, .. } | Kind::Tail { level, .. }) = &operation.kind else {
                continue;
            };
            let Some(at) = deleted.get(&operation.log).filter(|at| **at < operation.invoked) else {
                continue;
            };
            if operation.acknowledged().is_some() && is_checked(operation, *level, doubted_clocks) {
                let text = format!("process {} asked at {}", operation.process, operation.invoked);
                let text = format!("{text} for log {}, deleted at {at}, and got it", operation.log);
                return Err(Violation::new(NAME, text));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::Position;
    use loggos_node::wire::ReadLevel;

    use super::*;
    use crate::parts::history::{Operation, Outcome};

    fn log(number: u32, record_bytes_max: u32) -> ListedLog {
        ListedLog { log: LogId(number), name: format!("log-{number}"), record_bytes_max }
    }

    /// Log 1 lives from 10 to 50, log 2 from 20 on.
    fn catalog() -> Catalog {
        let entry = |number, created, deleted: Option<u64>| Entry {
            log: log(number, 100),
            created: Time(created),
            deleted: deleted.map(Time),
        };
        Catalog { entries: vec![entry(1, 10, Some(50)), entry(2, 20, None)] }
    }

    fn is_clean(history: History) -> bool {
        catalog().check(&history, &[], &mut Coverage::default()).is_ok()
    }

    fn permits(level: ReadLevel, span: (u64, u64), logs_max: usize, logs: &[ListedLog]) -> bool {
        let (invoked, returned) = (Time(span.0), Time(span.1));
        let (name, logs) = (None, logs.to_vec());
        let listing = Listing { level, invoked, returned, name, logs_max, logs };
        is_clean(History { listings: vec![listing], ..History::default() })
    }

    #[test]
    fn list_has_the_logs_of_its_time() {
        let both = [log(1, 100), log(2, 100)];
        let level = ReadLevel::ReadIndex;
        assert!(permits(level, (30, 40), 9, &both));
        assert!(!permits(level, (30, 40), 9, &both[..1]), "log 2 is missing");
        assert!(permits(level, (30, 40), 1, &both[..1]), "no more were asked for");
        assert!(permits(level, (15, 40), 9, &both[..1]), "log 2 may be younger");
        assert!(permits(level, (30, 60), 9, &both[1..]), "log 1 may be gone");
        assert!(!permits(level, (55, 60), 9, &both), "log 1 is gone");
        assert!(!permits(level, (30, 40), 9, &[log(1, 100), log(2, 7)]), "another limit");
        assert!(permits(ReadLevel::Local, (30, 40), 9, &[]));
    }

    #[test]
    fn deleted_log_is_not_read() {
        let is_clean_at = |invoked| {
            let kind = Kind::Tail { level: ReadLevel::ReadIndex, tail: Position(3) };
            let (process, outcome) = (1, Outcome::Ok(Time(90)));
            let operation =
                Operation { process, log: LogId(1), invoked: Time(invoked), outcome, kind };
            is_clean(History { operations: vec![operation], ..History::default() })
        };
        assert!(is_clean_at(50));
        assert!(!is_clean_at(51));
    }
}
