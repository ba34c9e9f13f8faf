//! Subscribers (*followers* in the code): clients to whom records are pushed as they are applied,
//! while they have credit.
//!
//! Part of [`super::reads`]. A subscriber gets every record of its log from its first position on,
//! once and in order, as this replica applies them. The client grants credit in bytes, which the
//! server exceeds only slightly. A turn looks only at subscribers whose log grew, or whose send or
//! disk read completed.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::{LogId, Position};
use loggos_io::{ConnId, Io};

use super::{Backend, ReadService};
use crate::server::client_memory::REPLY_COPIES;
use crate::server::error::RequestError;
use crate::server::record_read::{ReadPurpose, RecordRead};
use crate::wire::{ErrorCode, RequestId, Response};

/// Identifies a subscriber by its connection and request number.
pub(super) type FollowerKey = (ConnId, RequestId);

#[derive(Debug)]
struct Follower {
    log: LogId,
    /// The next position to send.
    next: Position,
    /// The bytes of records that may still be sent. A record larger than the credit makes this
    /// negative. It is not clamped to 0, because the client returns credit for the whole record,
    /// and the total would then grow with each such record.
    credit_bytes: i64,
    /// Whether a disk read for this subscriber is in flight.
    is_reading: bool,
}

#[derive(Debug, Default)]
pub(super) struct Followers {
    all: BTreeMap<FollowerKey, Follower>,
    by_log: BTreeMap<LogId, BTreeSet<FollowerKey>>,
    /// The subscribers that wait for memory, with the bytes that their next reply needs.
    starved: BTreeMap<FollowerKey, usize>,
}

impl Followers {
    pub(super) fn count(&self) -> usize {
        self.all.len()
    }

    pub(super) fn wait_for(&self, log: LogId) -> bool {
        self.by_log.contains_key(&log)
    }

    fn add(&mut self, key: FollowerKey, follower: Follower) {
        self.by_log.entry(follower.log).or_default().insert(key);
        self.all.insert(key, follower);
    }

    fn remove(&mut self, key: FollowerKey) -> Option<Follower> {
        let removed = self.all.remove(&key)?;
        self.starved.remove(&key);
        let of_log = self.by_log.get_mut(&removed.log).expect("inserted together");
        of_log.remove(&key);
        if of_log.is_empty() {
            self.by_log.remove(&removed.log);
        }
        Some(removed)
    }

    fn of_conn(&self, conn: ConnId) -> Vec<FollowerKey> {
        if self.all.is_empty() {
            return Vec::new();
        }
        let all = (conn, RequestId(0))..=(conn, RequestId(u64::MAX));
        self.all.range(all).map(|(key, _)| *key).collect()
    }

    /// A client that reads need not queue behind those that do not. It gets one reply at a time.
    #[cold]
    fn let_one_retry(&mut self, conn: ConnId) {
        let all = (conn, RequestId(0))..=(conn, RequestId(u64::MAX));
        self.starved.extract_if(all, |_, _| true).next();
    }

    /// Drops the subscriptions of a closed connection.
    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        for key in self.of_conn(conn) {
            self.remove(key);
        }
    }
}

impl ReadService {
    /// Starts a subscription to `log` at position `from`.
    pub(in crate::server) fn follow<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        key: FollowerKey,
        (log, from): (LogId, Position),
        credit_bytes: u32,
    ) {
        let (conn, request) = key;
        if at.tail(log).is_none() {
            return at.clients.fail_no_log(conn, request, log);
        }
        if self.followers.count() >= self.limits.followers_max {
            self.counters.followers_refused += 1;
            let text = "this node has reached its limit of subscribers";
            let error = RequestError::new(ErrorCode::LimitReached, text);
            return at.clients.fail(conn, request, error);
        }
        if self.followers.all.contains_key(&key) {
            let text = "this subscription id is already in use";
            let error = RequestError::new(ErrorCode::BadRequest, text);
            return at.clients.fail(conn, request, error);
        }
        let credit_bytes = i64::from(credit_bytes);
        self.followers.add(key, Follower { log, next: from, credit_bytes, is_reading: false });
        self.serve_follower(at, key);
    }

    /// Adds the credit that a client has granted to its subscription.
    pub(in crate::server) fn add_credit<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        key: FollowerKey,
        bytes: u32,
    ) {
        // The subscription may have ended, with its final reply still on the way to the client.
        if let Some(follower) = self.followers.all.get_mut(&key) {
            follower.credit_bytes = follower.credit_bytes.saturating_add(i64::from(bytes));
            self.serve_follower(at, key);
        }
    }

    /// Ends a subscription at the client's request.
    pub(in crate::server) fn unfollow<I: Io>(&mut self, at: &mut Backend<'_, I>, key: FollowerKey) {
        if self.followers.remove(key).is_some() {
            at.clients.respond(key.0, &Response::Done { request: key.1 });
        }
    }

    /// Resumes a connection's subscribers after a completed send has made room in its queue.
    pub(in crate::server) fn resume_followers<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        conn: ConnId,
    ) {
        if self.has_starved() {
            self.followers.let_one_retry(conn);
        }
        for key in self.followers.of_conn(conn) {
            self.serve_follower(at, key);
        }
    }

    #[inline]
    pub(in crate::server) fn has_starved(&self) -> bool {
        !self.followers.starved.is_empty()
    }

    /// Resumes the subscribers for whose next reply there is memory again.
    pub(in crate::server) fn resume_starved<I: Io>(&mut self, at: &mut Backend<'_, I>) {
        // A read of the disk is charged only when it ends, so none is started behind a queue.
        for _ in 0..self.followers.starved.len() {
            let Some((&key, &bytes)) = self.followers.starved.first_key_value() else { return };
            if !self.queued.is_empty() || !at.clients.memory().budget().has_room_for_retry(bytes) {
                return;
            }
            self.followers.starved.remove(&key);
            self.serve_follower(at, key);
        }
    }

    /// Serves the subscribers of a log that has grown or was deleted.
    pub(super) fn serve_followers_of<I: Io>(&mut self, at: &mut Backend<'_, I>, log: LogId) {
        let followers = self.followers.by_log.get(&log);
        let keys: Vec<FollowerKey> = followers.into_iter().flatten().copied().collect();
        keys.into_iter().for_each(|key| self.serve_follower(at, key));
    }

    /// Sends a subscriber the available records, as far as its credit and its connection permit.
    fn serve_follower<I: Io>(&mut self, at: &mut Backend<'_, I>, key: FollowerKey) {
        let (conn, request) = key;
        while let Some(follower) = self.followers.all.get_mut(&key) {
            let log = follower.log;
            let Some(tail) = at.tail(log) else {
                self.followers.remove(key);
                return at.clients.fail_no_log(conn, request, log);
            };
            if let Some(error) = at.check_trimmed(log, follower.next) {
                return self.end_follower(at, key, error);
            }
            let must_wait = follower.is_reading
                || follower.credit_bytes <= 0
                || self.followers.starved.contains_key(&key)
                || !at.clients.takes_replies(conn, &self.limits);
            if must_wait || follower.next >= tail {
                return;
            }
            let credit_bytes = usize::try_from(follower.credit_bytes).unwrap_or(usize::MAX);
            let bytes_max =
                at.clients.memory().budget().ration(credit_bytes.min(self.limits.read_bytes_max));
            let read = RecordRead::new(key, log, follower.next, 0, bytes_max);
            let mut read = read.for_follower().with_codecs(at.clients.codecs(conn));
            match read.visible_end(at.node.machine().logs()) {
                Some(end) if follower.next < end => read.begin(at.node.machine().logs(), end),
                _ => return,
            }
            let is_complete = self.collect_cached(at, &mut read);
            if !is_complete || read.obstacle.is_some() {
                self.followers.all.get_mut(&key).expect("found above").is_reading = true;
                return if is_complete { self.finish(at, read) } else { self.read_disk(at, read) };
            }
            self.push(at, read);
        }
    }

    /// Drops the queued read of a subscriber whose connection has become full meanwhile, and
    /// returns whether it did. The subscriber resumes when a send completes.
    pub(super) fn pause_follower_if_full<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        read: &RecordRead,
    ) -> bool {
        let pauses = matches!(read.purpose, ReadPurpose::Follower)
            && !at.clients.takes_replies(read.conn, &self.limits);
        if pauses && let Some(follower) = self.followers.all.get_mut(&(read.conn, read.request)) {
            follower.is_reading = false;
        }
        pauses
    }

    /// Handles a completed disk read for a subscriber.
    pub(super) fn on_follower_read<I: Io>(&mut self, at: &mut Backend<'_, I>, read: RecordRead) {
        let key = (read.conn, read.request);
        if let Some(follower) = self.followers.all.get_mut(&key) {
            follower.is_reading = false;
            // The client may have reused the request number for a new subscription.
            let is_its_read = follower.next == read.from && follower.log == read.log;
            let is_kept = at.check_trimmed(read.log, read.from).is_none();
            if is_its_read && is_kept && at.tail(read.log).is_some() {
                self.push(at, read);
            }
            self.serve_follower(at, key);
        }
    }

    /// Ends a subscription because its next record was trimmed, or cannot be read here. In the
    /// second case the client tries another replica.
    pub(super) fn end_follower<I: Io>(
        &mut self,
        at: &mut Backend<'_, I>,
        key: FollowerKey,
        error: RequestError,
    ) {
        if self.followers.remove(key).is_some() {
            at.clients.fail(key.0, key.1, error);
        }
    }

    /// Sends the collected records. If memory is short, they are collected again later.
    fn push<I: Io>(&mut self, at: &mut Backend<'_, I>, mut read: RecordRead) {
        let (key, bytes) = ((read.conn, read.request), read.block().len());
        if !at.clients.has_memory(read.conn, bytes, &self.limits) {
            self.followers.starved.insert(key, REPLY_COPIES * bytes);
            return read.release_memory(at.clients.buffers());
        }
        let follower = self.followers.all.get_mut(&key);
        let follower = follower.expect("the caller has found the follower");
        follower.next = read.next();
        follower.credit_bytes -= read.bytes() as i64;
        self.reply(at, read);
    }
}
