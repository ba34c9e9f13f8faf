//! A leader's part in a backup's cut ([`loggos_protocol::cut`]): the hold on its clients' input,
//! and the snapshots that backups are reading.
//!
//! Owned by the [`super::Server`]. Guarantee: a hold lasts at most [`HOLD_MAX`], and clients are
//! then served for three times as long as it has lasted.

use std::time::Duration;

use loggos_base::{Instant, Slot};
use loggos_io::ConnId;
use loggos_protocol::cut::{CutPage, HOLD_MAX};
use loggos_state::KeySpaces;

/// Each snapshot keeps old versions of keys in memory. Beyond this many, the oldest is dropped.
const SNAPSHOTS_MAX: usize = 4;
/// A snapshot is dropped when its connection has not used it for this long.
const SNAPSHOT_IDLE_MAX: Duration = Duration::from_mins(2);
const REST_FACTOR: u32 = 3;

// These limits keep a page within a frame.
const LOGS_PER_PAGE: usize = 1024;
const RANGES_PER_PAGE: usize = 1024;

#[derive(Debug)]
struct Hold {
    conn: ConnId,
    cut: u64,
    began: Instant,
    /// When the hold ended, and the first slot that can have input from after it.
    ended: Option<(Instant, Slot)>,
}

/// A group's state at one slot.
#[derive(Debug)]
pub(super) struct Snapshot {
    /// All lists in full.
    pub listing: CutPage,
    pub keys: KeySpaces,
}

impl Snapshot {
    pub(super) fn page(&self, number: u64) -> CutPage {
        fn part<T: Clone>(all: &[T], count: usize, number: usize, is_last: &mut bool) -> Vec<T> {
            let mut parts = all.chunks(count);
            let part = parts.nth(number).unwrap_or_default().to_vec();
            *is_last &= parts.next().is_none();
            part
        }
        let (all, mut is_last) = (&self.listing, true);
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        CutPage {
            logs: part(&all.logs, LOGS_PER_PAGE, number, &mut is_last),
            undecided: part(&all.undecided, RANGES_PER_PAGE, number, &mut is_last),
            committed: part(&all.committed, RANGES_PER_PAGE, number, &mut is_last),
            undelivered: part(&all.undelivered, RANGES_PER_PAGE, number, &mut is_last),
            is_last,
            ..*all
        }
    }
}

#[derive(Debug)]
struct Kept {
    conn: ConnId,
    cut: u64,
    expires: Instant,
    snapshot: Snapshot,
}

#[derive(Debug, Default)]
pub(super) struct Cuts {
    /// The current hold, or the last one.
    hold: Option<Hold>,
    kept: Vec<Kept>,
    deadline: Option<Instant>,
}

impl Cuts {
    /// When the hold ends or a snapshot expires, at the earliest.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadline
    }

    fn update_deadline(&mut self) {
        let hold = self.hold.iter().filter(|hold| hold.ended.is_none());
        let expiries = self.kept.iter().map(|kept| kept.expires);
        self.deadline = hold.map(|hold| hold.began + HOLD_MAX).chain(expiries).min();
    }

    /// The connection for which all others are held back.
    #[inline]
    pub(super) fn holder(&self) -> Option<ConnId> {
        self.hold.as_ref().filter(|hold| hold.ended.is_none()).map(|hold| hold.conn)
    }

    pub(super) fn may_hold(&self, now: Instant) -> bool {
        self.hold.as_ref().is_none_or(|Hold { began, ended, .. }| {
            ended.is_some_and(|(at, _)| now >= at + at.since(*began).min(HOLD_MAX) * REST_FACTOR)
        })
    }

    pub(super) fn begin_hold(&mut self, now: Instant, conn: ConnId, cut: u64) {
        self.hold = Some(Hold { conn, cut, began: now, ended: None });
        self.update_deadline();
    }

    /// Ends the current hold, if there is one. Later input can only get into `next_slot` or above.
    pub(super) fn end_hold(&mut self, now: Instant, next_slot: Slot) {
        self.hold.iter_mut().for_each(|hold| _ = hold.ended.get_or_insert((now, next_slot)));
        self.update_deadline();
    }

    /// Whether the state after `applied` has no input that arrived since this cut's hold began.
    pub(super) fn has_held(&self, conn: ConnId, cut: u64, applied: Slot) -> bool {
        self.hold.as_ref().is_some_and(|hold| {
            (hold.conn, hold.cut) == (conn, cut) && hold.ended.is_none_or(|(_, at)| applied < at)
        })
    }

    /// Drops the idle snapshots, and returns whether the hold has lasted for too long.
    pub(super) fn expire(&mut self, now: Instant) -> bool {
        self.kept.retain(|kept| now < kept.expires);
        self.update_deadline();
        self.deadline.is_some_and(|deadline| deadline <= now)
    }

    /// Keeps a snapshot in place of the connection's previous one.
    pub(super) fn keep(&mut self, now: Instant, (conn, cut): (ConnId, u64), snapshot: Snapshot) {
        self.drop_conn(conn);
        if self.kept.len() == SNAPSHOTS_MAX {
            self.kept.remove(0);
        }
        self.kept.push(Kept { conn, cut, expires: now + SNAPSHOT_IDLE_MAX, snapshot });
        self.update_deadline();
    }

    /// Renews the connection's snapshot, and returns it with the number of its cut.
    pub(super) fn renew(&mut self, now: Instant, conn: ConnId) -> Option<(u64, &Snapshot)> {
        let kept = self.kept.iter_mut().find(|kept| kept.conn == conn)?;
        kept.expires = now + SNAPSHOT_IDLE_MAX;
        Some((kept.cut, &kept.snapshot))
    }

    pub(super) fn snapshot(&mut self, now: Instant, conn: ConnId, cut: u64) -> Option<&Snapshot> {
        self.renew(now, conn).filter(|(own, _)| *own == cut).map(|(_, snapshot)| snapshot)
    }

    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        self.kept.retain(|kept| kept.conn != conn);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_ends_by_itself_and_counts_only_until_later_input_is_applied() {
        let (mut cuts, conn, began) = (Cuts::default(), ConnId(1), Instant::default());
        cuts.begin_hold(began, conn, 7);
        assert_eq!(cuts.next_deadline(), Some(began + HOLD_MAX));
        assert!(!cuts.expire(began + HOLD_MAX / 2) && cuts.expire(began + HOLD_MAX));
        cuts.end_hold(began + HOLD_MAX, Slot(10));
        assert_eq!((cuts.holder(), cuts.next_deadline()), (None, None));
        assert_eq!([9, 10].map(|slot| cuts.has_held(conn, 7, Slot(slot))), [true, false]);
        assert!(!cuts.has_held(conn, 8, Slot(9)) && !cuts.has_held(ConnId(2), 7, Slot(9)));
        assert_eq!([3, 4].map(|times| cuts.may_hold(began + HOLD_MAX * times)), [false, true]);
    }
}
