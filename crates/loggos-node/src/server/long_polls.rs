//! Reads that wait for new records: which of them to serve when a log grows, a deadline passes, or
//! a client disconnects.
//!
//! Owned by [`super::reads`]. A turn costs nothing for reads of logs that have not grown, however
//! many there are. The number of waiting reads is bounded by [`super::ServerLimits`].

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{IdMap, Instant, LogId};
use loggos_io::ConnId;

use super::record_read::RecordRead;

#[derive(Debug)]
struct LongPoll {
    read: RecordRead,
    deadline: Instant,
}

/// The reads that wait, found by log, connection and deadline.
#[derive(Debug, Default)]
pub(super) struct LongPolls {
    /// Keyed by a number that increases with each read.
    all: IdMap<u64, LongPoll>,
    by_log: BTreeMap<LogId, BTreeSet<u64>>,
    by_conn: BTreeMap<ConnId, BTreeSet<u64>>,
    by_deadline: BTreeSet<(Instant, u64)>,
    last: u64,
}

/// Removes a number from the set at `key`, and drops the set once it is empty.
fn remove_from<K: Ord>(sets: &mut BTreeMap<K, BTreeSet<u64>>, key: &K, number: u64) {
    let set = sets.get_mut(key).expect("inserted together with the read");
    set.remove(&number);
    if set.is_empty() {
        sets.remove(key);
    }
}

impl LongPolls {
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    /// The deadline of the first read that expires.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, _)| *deadline)
    }

    pub(super) fn wait_for(&self, log: LogId) -> bool {
        self.by_log.contains_key(&log)
    }

    pub(super) fn push(&mut self, read: RecordRead, deadline: Instant) {
        self.last += 1;
        self.by_log.entry(read.log).or_default().insert(self.last);
        self.by_conn.entry(read.conn).or_default().insert(self.last);
        self.by_deadline.insert((deadline, self.last));
        self.all.insert(self.last, LongPoll { read, deadline });
    }

    fn remove(&mut self, number: u64) -> Option<RecordRead> {
        let LongPoll { read, deadline } = self.all.remove(&number)?;
        remove_from(&mut self.by_log, &read.log, number);
        remove_from(&mut self.by_conn, &read.conn, number);
        self.by_deadline.remove(&(deadline, number));
        Some(read)
    }

    /// Takes the reads of a log that `is_ready` selects, oldest first.
    pub(super) fn take_ready(
        &mut self,
        log: LogId,
        is_ready: impl Fn(&RecordRead) -> bool,
    ) -> Vec<RecordRead> {
        let numbers = self.by_log.get(&log).into_iter().flatten();
        let ready: Vec<u64> =
            numbers.copied().filter(|number| is_ready(&self.all[number].read)).collect();
        ready.into_iter().filter_map(|number| self.remove(number)).collect()
    }

    /// Takes a read whose deadline has passed, if there is one.
    pub(super) fn take_expired(&mut self, now: Instant) -> Option<RecordRead> {
        let (_, number) = self.by_deadline.first().filter(|(deadline, _)| *deadline <= now)?;
        self.remove(*number)
    }

    /// Drops the reads of a connection that has ended.
    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        for number in self.by_conn.get(&conn).cloned().unwrap_or_default() {
            self.remove(number);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use loggos_base::Position;

    use super::*;
    use crate::wire::RequestId;

    fn read(conn: u64, log: u32, from: u64) -> RecordRead {
        RecordRead::new((ConnId(conn), RequestId(from)), LogId(log), Position(from), 0, 0)
    }

    #[test]
    fn visits_only_reads_of_the_log_that_grew() {
        let mut polls = LongPolls::default();
        for number in 0..16_384 {
            polls.push(read(number % 7, number as u32 % 100, number), Instant(1000 + number));
        }
        let looked_at = Cell::new(0);
        let ready = polls.take_ready(LogId(5), |read| {
            looked_at.set(looked_at.get() + 1);
            read.from < Position(1000)
        });
        assert_eq!(looked_at.get(), 164, "of 16384");
        let froms: Vec<u64> = ready.iter().map(|read| read.from.0).collect();
        assert_eq!(froms, (0..10).map(|n| n * 100 + 5).collect::<Vec<_>>());
        assert_eq!(polls.count(), 16_374);
    }

    #[test]
    fn expires_by_deadline_and_drops_by_connection() {
        let mut polls = LongPolls::default();
        polls.push(read(1, 0, 1), Instant(30));
        polls.push(read(2, 0, 2), Instant(10));
        polls.push(read(1, 3, 3), Instant(20));
        assert_eq!(polls.next_deadline(), Some(Instant(10)));
        assert!(polls.take_expired(Instant(9)).is_none());
        assert_eq!(polls.take_expired(Instant(20)).map(|read| read.from), Some(Position(2)));
        polls.drop_conn(ConnId(1));
        assert_eq!((polls.count(), polls.next_deadline()), (0, None));
        assert!(polls.by_log.is_empty() && polls.by_conn.is_empty());
    }
}
