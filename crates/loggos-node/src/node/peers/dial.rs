//! The connection to one member: when it is dialled, and which connection is used.
//!
//! Owned by [`super::links::Peers`], one for each other member.
//!
//! If the connection in use falls silent ([`super::connection`]), a second one is dialled in
//! parallel. The old connection is used until the new one has completed its handshake, and is
//! closed then. So nothing is lost by the attempt if the member itself was silent (paused, cut
//! off).
//!
//! A member is known by a name, whose address can change. So the name is looked up for each dial,
//! and its addresses are tried in turn. If the lookup fails or hangs, the previous addresses are
//! used.
//!
//! Each side checks the connection that it dialled. So both directions heal by themselves, even
//! between followers, which otherwise send nothing to each other until they campaign.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Batch, BlockPool, Configuration, Founding, GroupId, Instant, NodeId};
use loggos_io::{CloseReason, ConnId, Io, LookupId, Net, SendPart};
use loggos_paxos::Message;
use tracing::{debug, info, warn};

use super::connection::{OwnReport, PeerConnection, Received, Timing};
use super::duplicates::{ALREADY_RUNNING, Recheck, Refusals};
use super::peer_durability::PeerDurability;
use super::peer_events::{PeerEvent, PeerState};
use super::send_queue::SendQueue;
use crate::node::membership::identity::NodeIdentity;
use crate::wire::{Alive, Hello, HelloReply, RefuseReason, Standing, Welcome};

/// The first pause before a member is dialled again; doubled with each failure.
const REDIAL_MIN: Duration = Duration::from_millis(20);
/// The longest pause before a member is dialled again.
const REDIAL_MAX: Duration = Duration::from_millis(1000);
/// The maximum number of addresses of one name that are tried.
const ADDRESSES_MAX: usize = 16;
/// The maximum number of distinct failures that are logged until a connection succeeds.
const FAILURES_LOGGED_MAX: usize = 8;

/// The longest time to replace a connection that died silently, provided that both nodes are
/// running and new connections work.
pub fn redial_time_max(election_timeout: Duration) -> Duration {
    Timing::of(election_timeout).replacement_max(REDIAL_MAX)
}

#[derive(Debug)]
enum Dial {
    /// No attempt is in progress, and none starts before `retry_at`.
    Idle { retry_at: Instant },
    /// Waits for the addresses of the member's name.
    LookingUp { since: Instant },
    /// Waits for the connection to open.
    Connecting { conn: ConnId, since: Instant },
    /// Waits for the reply to the handshake.
    Handshake { connection: Box<PeerConnection>, since: Instant },
}

/// The outgoing link to one member: the connection in use, and the one being dialled.
#[derive(Debug)]
pub(crate) struct Outbound {
    id: NodeId,
    /// The node that holds the member, and whose certificate it must present.
    pub(super) node: NodeId,
    /// `host:port`, from the member list.
    address: String,
    /// The parsed address, if it is a literal that needs no lookup.
    literal: Option<SocketAddr>,
    /// The DNS lookup in flight, if any.
    lookup: Option<LookupId>,
    /// The addresses that the last look-up found.
    found: Vec<SocketAddr>,
    /// The addresses still to try before the next lookup.
    untried: VecDeque<SocketAddr>,
    /// The address that was dialled last, and the one at which the member last answered.
    dialled: Option<SocketAddr>,
    reached: Option<SocketAddr>,
    current: Option<Box<PeerConnection>>,
    dial: Dial,
    backoff: Duration,
    /// When data last arrived from the member.
    heard_at: Instant,
    /// When anything other than a handshake last arrived from the member. A member that waits to be
    /// dialled sends only handshakes, which say nothing about this node's connection to it.
    message_at: Instant,
    /// Failures logged since a connection was last established.
    failures_logged: Vec<String>,
    last_failure: Option<String>,
    /// Whether the last attempt failed because either side rejected the other's handshake.
    is_refused: bool,
    /// The cluster and directory ids from the member's handshake.
    standing: Standing,
    pending: Option<Founding>,
    /// Whether it has been logged that the current connection is silent.
    silence_logged: bool,
    /// The random number of the member's process that last dialled this one, and so takes it for
    /// the real member.
    pub(super) dialled_by: Option<u64>,
    pub(super) recheck: Recheck,
    pub(super) refusals: Refusals,
}

impl Outbound {
    /// Starts without a connection; [`Outbound::tick`] dials.
    pub(crate) fn new(id: NodeId, address: String) -> Outbound {
        Outbound {
            id,
            node: id,
            literal: address.parse().ok(),
            address,
            lookup: None,
            found: Vec::new(),
            untried: VecDeque::new(),
            dialled: None,
            reached: None,
            current: None,
            dial: Dial::Idle { retry_at: Instant(0) },
            backoff: REDIAL_MIN,
            heard_at: Instant(0),
            message_at: Instant(0),
            failures_logged: Vec::new(),
            last_failure: None,
            is_refused: false,
            standing: Standing::default(),
            pending: None,
            silence_logged: false,
            dialled_by: None,
            recheck: Recheck::default(),
            refusals: Refusals::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Whether `members` still lists this peer at the same address.
    pub(crate) fn is_among(&self, members: &[(NodeId, String)]) -> bool {
        members.iter().any(|(id, address)| (*id, address) == (self.id, &self.address))
    }

    /// The connection in use, and the one that is being made.
    pub(crate) fn conns(&self) -> impl Iterator<Item = ConnId> {
        self.current.iter().map(|current| current.id()).chain(self.dial.conn())
    }

    pub(crate) fn heard_at(&self) -> Instant {
        self.heard_at
    }

    /// Whether this is the connection in use, or the one that is being made.
    pub(crate) fn owns(&self, conn: ConnId) -> bool {
        self.is_current(conn) || self.dial.conn() == Some(conn)
    }

    fn is_current(&self, conn: ConnId) -> bool {
        self.current.as_ref().is_some_and(|current| current.id() == conn)
    }

    /// Whether messages to the member would be sent now.
    pub(crate) fn is_open(&self) -> bool {
        self.current.is_some()
    }

    /// The handshake of the process that last answered at the member's address.
    pub(crate) fn standing(&self) -> &Standing {
        &self.standing
    }

    /// Whether the configuration gives the member another address than the one that is dialled.
    pub(crate) fn is_moved_by(&self, configuration: &Configuration) -> bool {
        configuration.member(self.id).is_some_and(|member| member.address != self.address)
    }

    /// Whether the latest dial has failed.
    pub(crate) fn is_unreachable(&self) -> bool {
        self.last_failure.is_some()
    }

    /// The address of the connection in use.
    pub(crate) fn connected_at(&self) -> Option<SocketAddr> {
        self.reached.filter(|_| self.is_open())
    }

    /// Whether the member is connected and, if not, why.
    pub(crate) fn state(&self) -> PeerState<'_> {
        match &self.last_failure {
            _ if self.is_open() => PeerState::Open(self.standing, self.pending.as_ref()),
            Some(why) if self.is_refused => PeerState::Refused(why),
            Some(why) => PeerState::Waiting(why),
            None => PeerState::Waiting("no answer yet"),
        }
    }

    /// The messages that are queued for the member.
    pub(crate) fn queue(&self) -> Option<&SendQueue> {
        self.current.as_ref().map(|current| current.queue())
    }

    // ---- ending connections -----------------------------------------------------------------

    /// Closes every connection to the member, and dials it again at once.
    pub(crate) fn restart<I: Io>(&mut self, io: &mut I) -> Option<PeerEvent> {
        if let Some(conn) = self.dial.conn() {
            Net::close(io, conn);
        }
        // A lookup in flight will dial when it completes.
        if !matches!(self.dial, Dial::LookingUp { .. }) {
            self.dial = Dial::Idle { retry_at: io.now() };
        }
        self.backoff = REDIAL_MIN;
        self.last_failure = None;
        self.failures_logged.clear();
        self.is_refused = false;
        let current = self.current.take()?;
        Net::close(io, current.id());
        Some(PeerEvent::Disconnected(self.id))
    }

    /// Closes the connection if the member's handshake conflicts with this node's new identity.
    pub(crate) fn enforce<I: Io>(
        &mut self,
        io: &mut I,
        identity: &NodeIdentity,
        rng: &mut Rng,
    ) -> Option<PeerEvent> {
        let conn = self.current.as_ref()?.id();
        let (_, why) = identity.check_standing(self.id, &self.standing).err()?;
        Net::close(io, conn);
        let event = self.on_ended(io.now(), true, why, rng);
        self.is_refused = true;
        event
    }

    /// Closes the connection if reports since the handshake show that either node may be running
    /// from an old copy of its disk. The next handshake determines which node.
    pub(crate) fn close_outdated<I: Io>(
        &mut self,
        io: &mut I,
        durability: &PeerDurability,
        rng: &mut Rng,
    ) -> Option<PeerEvent> {
        let conn = self.current.as_ref()?.id();
        if !durability.is_outdated(self.id, &self.standing) {
            return None;
        }
        Net::close(io, conn);
        let why = "the member has restarted, or this node runs from an older copy of its disk";
        self.on_ended(io.now(), true, why.to_owned(), rng)
    }

    // ---- sending ----------------------------------------------------------------------------

    /// Queues a message; drops it if the member is not connected.
    pub(crate) fn push(&mut self, message: &Message<Batch>, group: GroupId) {
        if let Some(current) = &mut self.current {
            current.push(message, group);
        }
    }

    /// Starts sending what is queued. Messages wait until their receiver has dialled this process,
    /// which may be a copy ([`super::duplicates`]).
    pub(crate) fn flush<I: Io>(&mut self, io: &mut I) {
        let is_mutual = self.dialled_by == Some(self.standing.holds.life);
        if let Some(current) = self.current.as_mut().filter(|_| is_mutual) {
            current.flush(io);
        }
        if let Dial::Handshake { connection, .. } = &mut self.dial {
            connection.flush(io);
        }
    }

    pub(crate) fn on_sent(&mut self, conn: ConnId, parts: Vec<SendPart>) {
        let connection = match &mut self.dial {
            Dial::Handshake { connection, .. } if connection.id() == conn => Some(connection),
            _ => self.current.as_mut().filter(|current| current.id() == conn),
        };
        if let Some(connection) = connection {
            connection.on_sent(parts);
        }
    }

    // ---- dialling ---------------------------------------------------------------------------

    /// Dials when due, times out slow attempts, and sends keepalives.
    pub(crate) fn tick<I: Io>(
        &mut self,
        io: &mut I,
        timing: Timing,
        received: Received,
        report: &OwnReport<'_>,
        rng: &mut Rng,
    ) {
        let now = io.now();
        let is_needed = self.needed_at(timing) <= now;
        match &self.dial {
            Dial::Idle { retry_at } if *retry_at <= now && is_needed => {
                let is_silent = self.current.is_some() && self.recheck.at.is_none();
                if is_silent && !std::mem::replace(&mut self.silence_logged, true) {
                    info!(peer = %self.id, "the connection is silent; opening a new one");
                }
                self.start_dial(io);
            }
            Dial::LookingUp { .. } if !is_needed => self.dial = Dial::Idle { retry_at: now },
            // The current connection has recovered, so drop its unused replacement.
            Dial::Connecting { conn, .. } if !is_needed => {
                Net::close(io, *conn);
                self.dial = Dial::Idle { retry_at: now };
            }
            Dial::LookingUp { since } if now.since(*since) >= timing.handshake_timeout => {
                self.on_not_found(io, "the look-up of its name has timed out".to_owned(), rng);
            }
            dial => {
                if let Some((conn, since)) = dial.in_flight()
                    && now.since(since) >= timing.handshake_timeout
                {
                    Net::close(io, conn);
                    self.fail(now, rng, "no answer in time".to_owned());
                }
            }
        }
        if let Some(current) = &mut self.current {
            current.keep_alive(now, timing, received, report, io.time_of_day_ms());
        }
    }

    /// Makes a keepalive due at once.
    pub(crate) fn report_now(&mut self, now: Instant) {
        self.current.iter_mut().for_each(|current| current.report_now(now));
    }

    /// When [`Outbound::tick`] has something to do next.
    pub(crate) fn next_deadline(&self, timing: Timing) -> Instant {
        let dial = match &self.dial {
            Dial::Idle { retry_at } => self.needed_at(timing).max(*retry_at),
            Dial::LookingUp { since }
            | Dial::Connecting { since, .. }
            | Dial::Handshake { since, .. } => *since + timing.handshake_timeout,
        };
        self.current.as_ref().map_or(dial, |current| current.keepalive_at().min(dial))
    }

    /// When a new connection is needed: at once if there is none, otherwise when the current one
    /// falls silent or a recheck is due.
    fn needed_at(&self, timing: Timing) -> Instant {
        let Some(current) = &self.current else { return Instant(0) };
        let silent_at = current.silent_at(timing, self.message_at);
        self.recheck.at.map_or(silent_at, |at| at.min(silent_at))
    }

    /// Connects to the next address. When all have been tried, looks the name up again.
    fn start_dial<I: Io>(&mut self, io: &mut I) {
        let now = io.now();
        if let Some(address) = self.untried.pop_front().or(self.literal) {
            let conn = io.connect_member(address, self.node);
            self.dialled = Some(address);
            self.dial = Dial::Connecting { conn, since: now };
            return;
        }
        if self.lookup.is_none() {
            self.lookup = Some(io.look_up(&self.address));
        }
        self.dial = Dial::LookingUp { since: now };
    }

    /// Whether this look-up is for this member.
    pub(crate) fn awaits(&self, lookup: LookupId) -> bool {
        self.lookup == Some(lookup)
    }

    pub(crate) fn on_looked_up<I: Io>(
        &mut self,
        io: &mut I,
        addresses: io::Result<Vec<SocketAddr>>,
        rng: &mut Rng,
    ) {
        self.lookup = None;
        let is_awaited = matches!(self.dial, Dial::LookingUp { .. });
        match addresses {
            Ok(mut addresses) => {
                addresses.truncate(ADDRESSES_MAX);
                self.found = addresses;
                if is_awaited {
                    self.untried = self.found.iter().copied().collect();
                    self.start_dial(io);
                }
            }
            Err(error) if is_awaited => {
                self.on_not_found(io, format!("its name cannot be resolved: {error}"), rng);
            }
            // Ignore the failure: the previous lookup's addresses are already being tried.
            Err(_) => {}
        }
    }

    /// Handles a failed or timed-out DNS lookup by trying the previous addresses, if any.
    fn on_not_found<I: Io>(&mut self, io: &mut I, failure: String, rng: &mut Rng) {
        if self.found.is_empty() {
            return self.fail(io.now(), rng, failure);
        }
        self.log_failure(failure);
        self.untried = self.found.iter().copied().collect();
        self.start_dial(io);
    }

    /// Starts the handshake once the dialled connection is open.
    pub(crate) fn on_connected<I: Io>(&mut self, io: &mut I, conn: ConnId, hello: &Hello) {
        if !matches!(self.dial, Dial::Connecting { conn: dialled, .. } if dialled == conn) {
            return;
        }
        let now = io.now();
        let connection = PeerConnection::begin_handshake(io, conn, now, hello);
        self.dial = Dial::Handshake { connection, since: now };
    }

    /// Handles incoming bytes of the member's handshake reply.
    pub(crate) fn on_received<I: Io>(
        &mut self,
        io: &mut I,
        conn: ConnId,
        bytes: &[u8],
        (pool, identity, durability): (&BlockPool, &NodeIdentity, &mut PeerDurability),
        rng: &mut Rng,
    ) -> Option<PeerEvent> {
        let now = io.now();
        let is_current = self.is_current(conn);
        let connection = match &mut self.dial {
            _ if is_current => self.current.as_mut()?,
            Dial::Handshake { connection, .. } if connection.id() == conn => connection,
            _ => return None,
        };
        let mut is_duplicate = false;
        let (failure, is_refused) = match connection.receive(bytes, pool).transpose()? {
            Ok(HelloReply::Welcome(_)) if is_current => {
                ("it has sent a second welcome".to_owned(), false)
            }
            Ok(HelloReply::Welcome(welcome)) => {
                let standing = &welcome.standing;
                let checked = identity.check_standing(self.id, standing);
                match checked.and_then(|()| durability.check(self.id, standing)) {
                    Ok(()) => {
                        if identity.founding.is_some() {
                            durability.on_handshake(self.id, standing);
                        }
                        return self.on_welcome(io, welcome);
                    }
                    Err((_, why)) => (why, true),
                }
            }
            Ok(HelloReply::Refused { reason: RefuseReason::Removed, .. }) => {
                return Some(PeerEvent::Removed);
            }
            Ok(HelloReply::Refused { reason, text, .. }) => {
                if reason == RefuseReason::OlderCopy {
                    durability.on_refused();
                }
                is_duplicate = text == ALREADY_RUNNING;
                (format!("it refuses: {text}"), true)
            }
            Err(error) => (format!("it does not speak the protocol: {error}"), false),
        };
        Net::close(io, conn);
        let event = self.on_ended(now, is_current, failure, rng);
        self.is_refused = is_refused;
        event.or(is_duplicate.then_some(PeerEvent::Duplicate(self.id)))
    }

    /// Switches to the new connection after a successful handshake.
    fn on_welcome<I: Io>(&mut self, io: &mut I, welcome: Welcome) -> Option<PeerEvent> {
        let now = io.now();
        let Dial::Handshake { mut connection, .. } =
            std::mem::replace(&mut self.dial, Dial::Idle { retry_at: now })
        else {
            unreachable!("a welcome replies to a handshake")
        };
        connection.established(now);
        (self.reached, self.recheck.at) = (self.dialled, None);
        debug!(peer = %self.id, address = %self.address, "connected");
        self.failures_logged.clear();
        self.untried.clear();
        self.last_failure = None;
        self.is_refused = false;
        (self.standing, self.pending) = (welcome.standing, welcome.pending);
        if let Some(old) = self.current.replace(connection) {
            Net::close(io, old.id());
        }
        Some(PeerEvent::Connected(self.id))
    }

    /// Called when a connection to this member was closed, or has failed.
    pub(crate) fn on_closed(
        &mut self,
        now: Instant,
        conn: ConnId,
        reason: &CloseReason,
        rng: &mut Rng,
    ) -> Option<PeerEvent> {
        self.on_ended(now, self.is_current(conn), reason.to_string(), rng)
    }

    /// Handles the end of the connection in use if `was_current`, or else of the one being dialled.
    fn on_ended(
        &mut self,
        now: Instant,
        was_current: bool,
        failure: String,
        rng: &mut Rng,
    ) -> Option<PeerEvent> {
        if !was_current {
            self.fail(now, rng, failure);
            return None;
        }
        self.current = None;
        match self.dial {
            Dial::Idle { .. } => self.fail(now, rng, failure),
            // No redial is needed, because a replacement is already being dialled.
            _ => info!(peer = %self.id, "the old connection has ended: {failure}"),
        }
        Some(PeerEvent::Disconnected(self.id))
    }

    /// Records a failure and schedules the next dial: at once while untried addresses remain,
    /// otherwise after an exponential backoff with jitter.
    fn fail(&mut self, now: Instant, rng: &mut Rng, failure: String) {
        self.last_failure = Some(failure.clone());
        self.is_refused = false;
        self.log_failure(failure);
        if !self.untried.is_empty() {
            self.dial = Dial::Idle { retry_at: now };
            return;
        }
        self.recheck.at = None;
        let retry_at = now + rng.between(self.backoff / 2, self.backoff);
        self.dial = Dial::Idle { retry_at };
        self.backoff = (self.backoff * 2).min(REDIAL_MAX);
    }

    fn log_failure(&mut self, failure: String) {
        let is_new = !self.failures_logged.contains(&failure);
        if is_new && self.failures_logged.len() < FAILURES_LOGGED_MAX {
            warn!(peer = %self.id, address = %self.address, "not connected: {failure}");
            self.failures_logged.push(failure);
        }
    }

    // ---- what arrives on the connection that the member dialled -----------------------------

    pub(crate) fn on_heard(&mut self, now: Instant) {
        (self.heard_at, self.message_at) = (now, now);
    }

    /// Called when the member has dialled this node and completed the handshake. The member is up,
    /// so any backoff ends.
    pub(crate) fn on_inbound(&mut self, now: Instant, life: u64) {
        (self.heard_at, self.dialled_by) = (now, Some(life));
        self.backoff = REDIAL_MIN;
        if let Dial::Idle { retry_at } = &mut self.dial {
            *retry_at = now.min(*retry_at);
        }
    }

    /// Handles the member's keepalive. Returns the number of bytes newly reported as received.
    pub(crate) fn on_alive(&mut self, now: Instant, alive: &Alive) -> u64 {
        let bytes = self.current.as_mut().map_or(0, |current| current.on_alive(now, alive));
        if bytes > 0 {
            self.backoff = REDIAL_MIN;
            self.silence_logged = false;
        }
        bytes
    }
}

impl Dial {
    fn conn(&self) -> Option<ConnId> {
        self.in_flight().map(|(conn, _)| conn)
    }

    /// The connection being dialled, and when its current step began.
    fn in_flight(&self) -> Option<(ConnId, Instant)> {
        match self {
            Dial::Idle { .. } | Dial::LookingUp { .. } => None,
            Dial::Connecting { conn, since } => Some((*conn, *since)),
            Dial::Handshake { connection, since } => Some((connection.id(), *since)),
        }
    }
}
