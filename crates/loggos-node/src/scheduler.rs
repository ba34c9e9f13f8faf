//! Runs several groups on one thread and one [`Io`].
//!
//! The scheduler waits once for all of them, hands each event to its group, and gives a turn only
//! to the groups that have work. Their writes and sends are submitted together by the next wait.
//! Each server sees a [`GroupIo`], and behaves as if it had the thread to itself.
//!
//! Of `n` threads, the one with the index `g % n` serves group `g`. Group 0 accepts connections.

mod group_io;

use std::io;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_base::limits::{GROUPS_MAX, KIB};
use loggos_base::{GroupId, IdMap, Instant};
use loggos_io::{ConnId, Event, Io, LookupId, Net, Wait};
use loggos_log::group_of_token;

pub use group_io::GroupIo;

/// The longest sleep while no group is serving.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// A timer may be late by this fraction of its length, so that groups wake up together.
const TIMER_SLACK_DIVISOR: u32 = 8;
/// The maximum number of connections that may wait for a group to open its log.
const WAITING_MAX: usize = 64;
const WAITING_BYTES_MAX: usize = 16 * KIB;

/// How a node's groups are divided among its threads, and which of them have opened their logs.
#[derive(Clone, Debug)]
pub struct ThreadLayout {
    threads: u16,
    group_count: u16,
    /// Has an entry for every possible group.
    is_serving: Arc<[AtomicBool]>,
}

impl ThreadLayout {
    pub fn new(group_count: u16, threads_max: usize) -> ThreadLayout {
        ThreadLayout::with_spare_threads(group_count, threads_max.min(group_count.into()))
    }

    /// A layout in which threads may be left without a group until placement adds one.
    pub fn with_spare_threads(group_count: u16, threads: usize) -> ThreadLayout {
        ThreadLayout {
            threads: threads.clamp(1, GROUPS_MAX) as u16,
            group_count,
            is_serving: (0..GROUPS_MAX).map(|_| AtomicBool::new(false)).collect(),
        }
    }

    pub fn threads(&self) -> u16 {
        self.threads
    }

    pub fn thread_of(&self, group: GroupId) -> u16 {
        group.0 % self.threads
    }

    pub fn groups_of(&self, thread: u16) -> impl ExactSizeIterator<Item = GroupId> + use<> {
        (thread..self.group_count).step_by(self.threads.into()).map(GroupId)
    }

    /// The group's index among those of its thread.
    #[inline]
    pub fn index_of(&self, group: GroupId) -> usize {
        usize::from(group.0 / self.threads)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Opening,
    Serving,
    Stopped,
}

/// What the scheduler keeps for one group.
struct Lane<C> {
    group: GroupId,
    stage: Stage,
    /// The group's pending events. Until its log is open, they are only handed-over connections.
    inbox: Vec<Event<C>>,
    /// From this time on, the group gets a turn whenever the thread is awake.
    due_at: Instant,
    /// When the thread must wake up for this group.
    wake_at: Instant,
}

impl<C> Lane<C> {
    fn new(group: GroupId) -> Lane<C> {
        let (due_at, wake_at) = Default::default();
        Lane { group, stage: Stage::Opening, inbox: Vec::new(), due_at, wake_at }
    }
}

#[derive(Clone, Copy)]
struct Owner {
    lane: usize,
    /// The remote address, if the connection was accepted rather than dialled.
    from: Option<SocketAddr>,
}

/// The groups of one thread. `C` is the chunk type of its [`Io`].
pub struct Scheduler<C> {
    layout: ThreadLayout,
    thread: u16,
    lanes: Vec<Lane<C>>,
    owners: IdMap<ConnId, Owner>,
    lookups: IdMap<LookupId, usize>,
    /// The index in `lanes` of the next group to consider. Reset after each wait.
    next_lane: usize,
    is_stopping: bool,
    /// A scratch buffer, empty between turns.
    events: Vec<Event<C>>,
}

impl<C: Deref<Target = [u8]>> Scheduler<C> {
    /// The scheduler of the thread with this index. None of its groups is serving yet.
    pub fn new(layout: ThreadLayout, thread: u16) -> Scheduler<C> {
        Scheduler {
            lanes: layout.groups_of(thread).map(Lane::new).collect(),
            layout,
            thread,
            owners: IdMap::default(),
            lookups: IdMap::default(),
            next_lane: 0,
            is_stopping: false,
            events: Vec::new(),
        }
    }

    /// Marks the group as serving, once its log is open. It gets a turn after the next wait.
    pub fn start(&mut self, group: GroupId) {
        self.lanes[self.layout.index_of(group)].stage = Stage::Serving;
        self.layout.is_serving[usize::from(group.0)].store(true, Ordering::Release);
        self.schedule(group, Instant::default(), Wait::No, false);
    }

    /// Adds this thread's next group and returns it, if its id is below `count`.
    pub fn add_group(&mut self, count: usize) -> Option<GroupId> {
        let group = GroupId(self.thread + self.lanes.len() as u16 * self.layout.threads);
        let is_due = usize::from(group.0) < count.min(GROUPS_MAX);
        self.lanes.extend(is_due.then(|| Lane::new(group)));
        is_due.then_some(group)
    }

    /// Closes the group's connections and forgets their events, before another service takes over.
    pub fn disconnect(&mut self, net: &mut impl Net, group: GroupId) {
        let lane = self.layout.index_of(group);
        let mut conns = Vec::from_iter(self.connections(group));
        conns.sort_unstable();
        conns.into_iter().for_each(|conn| net.close(conn));
        self.owners.retain(|_, owner| owner.lane != lane);
        self.lookups.retain(|_, owner| *owner != lane);
        self.lanes[lane].inbox.retain(|event| matches!(event, Event::Disk(_) | Event::Woken));
    }

    /// Marks the group as stopped. Its events are dropped from now on.
    pub fn stop(&mut self, group: GroupId) {
        self.lanes[self.layout.index_of(group)].stage = Stage::Stopped;
    }

    /// Whether the thread was asked to stop.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether the thread was asked to stop, and no group is serving any more.
    pub fn has_stopped(&self) -> bool {
        self.is_stopping && self.lanes.iter().all(|lane| lane.stage != Stage::Serving)
    }

    /// The group's open connections, in no order.
    pub fn connections(&self, group: GroupId) -> impl Iterator<Item = ConnId> {
        let lane = self.layout.index_of(group);
        self.owners.iter().filter(move |(_, owner)| owner.lane == lane).map(|(conn, _)| *conn)
    }

    /// How long the thread may sleep.
    pub fn wait(&self, now: Instant) -> Wait {
        let serving = self.lanes.iter().filter(|lane| lane.stage == Stage::Serving);
        match serving.map(|lane| if lane.inbox.is_empty() { lane.wake_at } else { now }).min() {
            Some(at) if at <= now => Wait::No,
            at => Wait::AtMost(at.map_or(SLEEP_MAX, |at| at.since(now))),
        }
    }

    /// Submits the I/O of all groups, waits, and distributes the events.
    ///
    /// # Errors
    /// When the backend has failed.
    pub fn collect<I: Io<Chunk = C>>(&mut self, io: &mut I) -> io::Result<()> {
        let mut events = std::mem::take(&mut self.events);
        io.turn(self.wait(io.now()), &mut events)?;
        events.drain(..).for_each(|event| self.route(io, event));
        (self.events, self.next_lane) = (events, 0);
        Ok(())
    }

    /// The next group that has work. Each gets at most one turn between two waits.
    pub fn next_ready(&mut self, now: Instant) -> Option<GroupId> {
        let is_ready = |lane: &Lane<C>| {
            lane.stage == Stage::Serving && (lane.due_at <= now || !lane.inbox.is_empty())
        };
        self.next_lane += self.lanes[self.next_lane..].iter().position(is_ready)? + 1;
        Some(self.lanes[self.next_lane - 1].group)
    }

    /// Wraps `io` so that the group sees only its own events and connections.
    pub fn io_of<'a, I: Io<Chunk = C>>(
        &'a mut self,
        group: GroupId,
        io: &'a mut I,
    ) -> GroupIo<'a, I> {
        GroupIo { lane: self.layout.index_of(group), scheduler: self, io }
    }

    /// Sets when the group needs its next turn. If it `awaits_threads`, it also gets one after
    /// every wait, because their results arrive without an event.
    pub fn schedule(&mut self, group: GroupId, now: Instant, wait: Wait, awaits_threads: bool) {
        let is_alone = self.lanes.len() == 1;
        let lane = &mut self.lanes[self.layout.index_of(group)];
        let span = match wait {
            Wait::No => Duration::ZERO,
            Wait::AtMost(span) => span,
        };
        lane.due_at = if awaits_threads || is_alone { now } else { now + span };
        lane.wake_at = now + if is_alone { span } else { span + span / TIMER_SLACK_DIVISOR };
    }

    #[inline]
    fn route(&mut self, net: &mut impl Net, event: Event<C>) {
        let lane = match event {
            Event::Disk(ref event) => Some(self.layout.index_of(group_of_token(event.token))),
            Event::Connected { conn } | Event::Received { conn, .. } | Event::Sent { conn, .. } => {
                self.owners.get(&conn).map(|owner| owner.lane)
            }
            Event::Closed { conn, .. } => self.owners.remove(&conn).map(|owner| owner.lane),
            Event::LookedUp { lookup, .. } => self.lookups.remove(&lookup),
            Event::Accepted { conn, from } => {
                self.owners.insert(conn, Owner { lane: 0, from: Some(from) });
                Some(0)
            }
            Event::Migrated { conn, from, received } => {
                let (group, received) = received.split_first_chunk().expect("`migrate` adds it");
                let group = GroupId(u16::from_le_bytes(*group));
                return self.adopt(net, conn, from, group, received.to_vec());
            }
            Event::Woken => {
                self.is_stopping = true;
                let serving = self.lanes.iter_mut().filter(|lane| lane.stage == Stage::Serving);
                return serving.for_each(|lane| lane.inbox.push(Event::Woken));
            }
        };
        match lane {
            Some(lane) if self.lanes[lane].stage == Stage::Serving => {
                self.lanes[lane].inbox.push(event)
            }
            Some(lane) => self.route_to_absent(net, lane, &event),
            None => {}
        }
    }

    /// Handles an event for a group that is not serving. A client must send nothing before its
    /// handshake is answered, so further input closes a waiting connection.
    #[cold]
    fn route_to_absent(&mut self, net: &mut impl Net, lane: usize, event: &Event<C>) {
        let Lane { stage, inbox, .. } = &mut self.lanes[lane];
        if let (Stage::Opening, Event::Received { conn, .. } | Event::Closed { conn, .. })
        | (Stage::Stopped, Event::Accepted { conn, .. }) = (stage, event)
        {
            inbox.retain(|kept| !matches!(kept, Event::Migrated { conn: of, .. } if of == conn));
            self.owners.remove(conn);
            net.close(*conn);
        }
    }

    /// Hands an accepted connection over to `group`. The backend can only address threads, so the
    /// group's id is prepended to the received bytes.
    fn migrate(&mut self, net: &mut impl Net, conn: ConnId, group: GroupId, received: Vec<u8>) {
        let Some(Owner { from: Some(from), .. }) = self.owners.remove(&conn) else { return };
        match self.layout.thread_of(group) {
            thread if thread == self.thread => self.adopt(net, conn, from, group, received),
            thread => {
                net.migrate(
                    conn,
                    GroupId(thread),
                    [&group.0.to_le_bytes(), &received[..]].concat(),
                );
            }
        }
    }

    #[cold]
    fn adopt(
        &mut self,
        net: &mut impl Net,
        conn: ConnId,
        from: SocketAddr,
        group: GroupId,
        received: Vec<u8>,
    ) {
        let lane = self.layout.index_of(group);
        let Lane { stage, inbox, .. } = &mut self.lanes[lane];
        let may_wait = inbox.len() < WAITING_MAX && received.len() <= WAITING_BYTES_MAX;
        if *stage == Stage::Serving || (*stage == Stage::Opening && may_wait) {
            self.owners.insert(conn, Owner { lane, from: Some(from) });
            inbox.push(Event::Migrated { conn, from, received });
        } else {
            net.close(conn);
        }
    }
}
