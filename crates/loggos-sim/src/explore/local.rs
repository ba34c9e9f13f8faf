//! One replica: the real core, its disk, and what it has claimed; and its transition on one input.
//!
//! Called by the search for every new (state, input). Properties checked here, of one replica:
//!
//! - no Prepare, Promise or Accepted is sent before the disk holds what it claims;
//! - nothing is accepted below a promise that was sent;
//! - a restart finds every promise and acceptance that was sent;
//! - slots are chosen in order, and a slot keeps its chosen value across restarts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use loggos_base::{Ballot, Checksum, Epoch, Instant, NodeId, Slot};
use loggos_paxos::{
    Config, Core, Effect, Fitness, Input, Membership, Message, Outgoing, PersistId, Recovered,
    Role, Value, Write,
};

use super::{Bounds, Checks};

/// Longer than all timeouts combined.
const LONG: Duration = Duration::from_hours(1);

/// The number of ticks after which a replica in any role must have started a campaign.
const TICKS_TO_CAMPAIGN_MAX: usize = 3;

/// A value, identified by its proposer and that proposer's counter. The no-op has id 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Tag {
    id: u16,
    /// For a configuration: its epoch, and bit masks of its voters and members.
    pub(super) change: Option<[u8; 3]>,
}

impl Tag {
    fn new(replica: usize, number: u8) -> Tag {
        Tag { id: (replica as u16 + 1) << 8 | u16::from(number), change: None }
    }

    /// The proposer's index and its number, unless it is the no-op.
    pub(super) fn origin(self) -> Option<(usize, u8)> {
        let replica = (self.id >> 8).checked_sub(1)?;
        Some((usize::from(replica), self.id as u8))
    }

    /// The epoch after this value, if it is chosen in `epoch`.
    pub(super) fn epoch_after(self, epoch: usize) -> usize {
        epoch + usize::from(self.change.is_some_and(|[next, ..]| usize::from(next) == epoch + 1))
    }
}

fn change_to(epoch: usize, bounds: &Bounds) -> [u8; 3] {
    [epoch as u8, bounds.voters(epoch), (1 << bounds.replicas) - 1]
}

fn membership([epoch, voters, members]: [u8; 3]) -> Membership {
    let ids = |set: u8| (0..8).filter(|replica| set >> replica & 1 == 1).map(id).collect();
    Membership {
        epoch: Epoch(epoch.into()),
        members: ids(members),
        ..Membership::of_founders(ids(voters))
    }
}

/// `2a` is replica 2's first value.
impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin() {
            None => write!(f, "no-op"),
            Some((replica, number)) => {
                let letter = char::from(b'a' + number.saturating_sub(1).min(25));
                write!(f, "{}{letter}", replica + 1)
            }
        }
    }
}

impl Value for Tag {
    fn noop() -> Tag {
        Tag { id: 0, change: None }
    }

    fn size(&self) -> usize {
        1
    }

    fn checksum(&self) -> Checksum {
        Checksum(u32::from(self.id))
    }

    fn membership(&self) -> Option<Membership> {
        self.change.map(membership)
    }
}

/// An event that one replica handles.
#[derive(Clone, Debug)]
pub(super) enum Event {
    Deliver(usize, Message<Tag>),
    /// All of the replica's timeouts expire, and its peers grant the pre-vote.
    Campaign,
    /// A client's value is proposed.
    Propose,
    /// The voters of the next epoch are proposed.
    Change,
    /// A request to transfer leadership to this replica. Naming the leader itself cancels a
    /// transfer.
    Transfer(usize),
    /// The oldest write of the promise file, or of the log, becomes durable.
    Durable(File),
    /// The replica restarts, losing its memory and all writes that are not durable.
    Crash,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum File {
    Promise,
    Log,
}

/// A recipient and the message sent to it.
pub(super) type Sent = (usize, Message<Tag>);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pending {
    write: Write<Tag>,
    then: Vec<Sent>,
}

#[derive(Clone, Debug, Default, Hash)]
struct Disk {
    promise_file: Ballot,
    /// Per slot the record of the highest ballot.
    log: BTreeMap<Slot, (Ballot, Tag)>,
    /// The highest ballot on any record.
    log_ballot: Ballot,
    watermark: Slot,
}

#[derive(Clone)]
pub(super) struct Local {
    me: usize,
    core: Core<Tag>,
    disk: Disk,
    promises_pending: VecDeque<(PersistId, Pending)>,
    log_pending: VecDeque<(PersistId, Pending)>,
    /// The values known to be chosen, from slot 1, each with the ballot at which it is stored.
    chosen: Vec<(Ballot, Tag)>,
    /// Client values it has proposed.
    pub(super) proposals: u8,
    // ---- history, for the checks: survives crashes ----
    /// Every value that has been durable here, with the ballot it was accepted at.
    pub(super) accepted: BTreeSet<(Slot, Ballot, Tag)>,
    /// The longest run of chosen values that it has reported.
    pub(super) reported_chosen: Vec<Tag>,
    /// The highest ballot in a promise or acceptance that was sent.
    claimed: Ballot,
    /// The highest ballot in a promise that was sent.
    promised_sent: Ballot,
}

/// A replica after an event, and what it sent.
pub(super) struct Next {
    pub(super) local: Local,
    pub(super) sent: Vec<Sent>,
    /// Whether a write that this event asked for waits to become durable.
    pub(super) delayed: bool,
}

impl Local {
    pub(super) fn new(me: usize, bounds: &Bounds) -> Local {
        let core = new_core(me, bounds, 0, Recovered::default());
        Local {
            me,
            core: core.expect("the bounds make a configuration that works"),
            disk: Disk::default(),
            promises_pending: VecDeque::new(),
            log_pending: VecDeque::new(),
            chosen: Vec::new(),
            proposals: 0,
            accepted: BTreeSet::new(),
            reported_chosen: Vec::new(),
            claimed: Ballot::NONE,
            promised_sent: Ballot::NONE,
        }
    }

    /// Encodes all state that affects future behaviour. Only equivalent replicas have equal keys.
    pub(super) fn key(&self) -> Box<[u8]> {
        let mut bytes = Bytes(Vec::with_capacity(256));
        let Local { me, core, disk, promises_pending, log_pending, chosen, .. } = self;
        let Local { proposals, accepted, reported_chosen, claimed, promised_sent, .. } = self;
        core.hash_state(&mut bytes);
        (me, disk, chosen, proposals, accepted, reported_chosen).hash(&mut bytes);
        (claimed, promised_sent).hash(&mut bytes);
        for queue in [promises_pending, log_pending] {
            queue.len().hash(&mut bytes);
            queue.iter().for_each(|(_, pending)| pending.hash(&mut bytes));
        }
        bytes.0.into()
    }

    pub(super) fn can_propose(&self, bounds: &Bounds) -> bool {
        self.core.can_propose() && self.core.next_slot() <= Slot(bounds.slots)
    }

    pub(super) fn epoch(&self) -> usize {
        self.core.epoch().0 as usize
    }

    pub(super) fn leads(&self) -> bool {
        self.core.role() == Role::Leader
    }

    pub(super) fn waits_for(&self, file: File) -> bool {
        !self.pending(file).is_empty()
    }

    fn pending(&self, file: File) -> &VecDeque<(PersistId, Pending)> {
        match file {
            File::Promise => &self.promises_pending,
            File::Log => &self.log_pending,
        }
    }

    fn pending_mut(&mut self, file: File) -> &mut VecDeque<(PersistId, Pending)> {
        match file {
            File::Promise => &mut self.promises_pending,
            File::Log => &mut self.log_pending,
        }
    }

    /// Returns the replica after `event`. With `delay`, its new writes stay pending until a later
    /// `Event::Durable`.
    pub(super) fn after(
        &self,
        event: &Event,
        delay: bool,
        bounds: &Bounds,
    ) -> Result<Next, String> {
        let local = self.clone();
        let mut run = Run { local, sent: Vec::new(), asked: None, waiting: [false; 2], bounds };
        run.waiting = FILES.map(|file| run.local.waits_for(file));
        match event {
            Event::Deliver(from, message) => run.step(message_from(*from, message.clone()))?,
            Event::Campaign => run.campaign()?,
            Event::Propose | Event::Change => {
                run.local.proposals += 1;
                let change =
                    matches!(event, Event::Change).then(|| change_to(self.epoch() + 1, bounds));
                let value = Tag { change, ..Tag::new(self.me, run.local.proposals) };
                run.step(Input::Propose(value))?;
            }
            Event::Durable(file) => {
                let write = run.local.pending_mut(*file).pop_front().ok_or("nothing to write")?;
                run.waiting = FILES.map(|file| run.local.waits_for(file));
                run.complete(write)?;
            }
            Event::Transfer(to) => run.step(Input::TransferTo(id(*to)))?,
            Event::Crash => run.crash()?,
        }
        if !delay {
            run.complete_new()?;
        }
        let delayed = (0..2).any(|file| run.local.waits_for(FILES[file]) && !run.waiting[file]);
        Ok(Next { local: run.local, sent: run.sent, delayed })
    }
}

const FILES: [File; 2] = [File::Promise, File::Log];

fn config(me: usize, bounds: &Bounds) -> Config {
    let mut config = Config::new(id(me), (0..bounds.replicas).map(id).collect());
    config.window_slots_max = bounds.slots;
    // The explorer makes no reads, and a restart should not wait for leader leases to expire.
    config.lease = Duration::ZERO;
    // Never treat a disk as stalled, however far the clock jumps.
    config.disk_stall_timeout = Duration::MAX;
    config.slow_disk_factor = 0;
    config
}

/// A replica that is connected to all others, each of which could lead.
fn new_core(
    me: usize,
    bounds: &Bounds,
    epoch: usize,
    recovered: Recovered<Tag>,
) -> Result<Core<Tag>, String> {
    let (mut config, mut recovered, mut now) = (config(me, bounds), recovered, Instant(0));
    config.membership = Some(membership(change_to(epoch, bounds)));
    loggos_paxos::mutants::start(&mut config, &mut recovered, &mut now);
    let core = Core::new(config, recovered, now, 0);
    let mut core = core.map_err(|error| error.to_string())?;
    let mut effects = Vec::new();
    for other in (0..bounds.replicas).filter(|other| *other != me) {
        core.step(Instant(0), Input::PeerConnected(id(other)), &mut effects);
        // A peer can be the target of a transfer only after it has reported that it can lead.
        let reply = Message::HeartbeatReply {
            ballot: Ballot::NONE,
            sequence: 0,
            chosen: Slot::NONE,
            granted: false,
            priority: 0,
            fitness: Fitness::default(),
        };
        core.step(Instant(0), message_from(other, reply), &mut effects);
    }
    match effects.first() {
        None => Ok(core),
        Some(effect) => Err(format!("{effect:?} at the start")),
    }
}

fn id(replica: usize) -> NodeId {
    NodeId(replica as u16 + 1)
}

fn message_from(replica: usize, message: Message<Tag>) -> Input<Tag> {
    Input::Message { from: id(replica), message }
}

/// A replica while it handles one event.
struct Run<'a> {
    local: Local,
    sent: Vec<Sent>,
    /// The ballot for which the replica has requested pre-votes.
    asked: Option<Ballot>,
    /// For each file, whether it already had pending writes, behind which new ones must queue.
    waiting: [bool; 2],
    bounds: &'a Bounds,
}

impl Run<'_> {
    fn check(&self, holds: bool, what: impl FnOnce() -> String) -> Result<(), String> {
        if holds || self.bounds.checks == Checks::Agreement {
            return Ok(());
        }
        Err(what())
    }

    fn step(&mut self, input: Input<Tag>) -> Result<(), String> {
        // Passing time 0 is harmless, since the core keeps the latest time that it has seen.
        self.step_at(Instant(0), input)?;
        self.step_at(Instant(0), Input::EndOfTurn)
    }

    fn step_at(&mut self, now: Instant, input: Input<Tag>) -> Result<(), String> {
        let mut effects = Vec::new();
        for input in loggos_paxos::mutants::inputs(&self.local.core, input) {
            self.local.core.step(now, input, &mut effects);
        }
        loggos_paxos::mutants::effects(&mut effects);
        effects.into_iter().try_for_each(|effect| self.carry_out(effect))
    }

    fn campaign(&mut self) -> Result<(), String> {
        for _ in 0..TICKS_TO_CAMPAIGN_MAX {
            let deadline = self.local.core.next_deadline().ok_or("a replica has a deadline")?;
            self.step_at(deadline + LONG, Input::Tick)?;
            if self.asked.is_some() {
                break;
            }
        }
        // A mutant may leave the pre-vote out.
        let Some(ballot) = self.asked.take() else { return Ok(()) };
        let me = self.local.me;
        let others = (0..self.bounds.replicas).filter(|replica| *replica != me);
        for other in others {
            let (promised, chosen) = (Ballot::NONE, Slot::NONE);
            let grant = Message::PreVoteReply { ballot, granted: true, promised, chosen };
            self.step(message_from(other, grant))?;
        }
        Ok(())
    }

    // ---- effects ----

    fn carry_out(&mut self, effect: Effect<Tag>) -> Result<(), String> {
        match effect {
            Effect::Persist { id, write, then } => self.persist(id, write, then),
            Effect::Send(Outgoing { to, message }) => self.send(index(to), message),
            Effect::Chosen { slot, ballot, value } => self.choose(slot, ballot, value),
            Effect::SendChosen { to, first, last } => {
                for slot in first.0..=last.0 {
                    let (ballot, value) = self.local.chosen[slot as usize - 1];
                    let message = Message::Learn { slot: Slot(slot), ballot, value };
                    self.send(index(to), message)?;
                }
                Ok(())
            }
            Effect::ReadReady { .. } | Effect::ReadFailed { .. } => {
                Err("an answer to a read that nobody made".to_owned())
            }
            Effect::RemoveTruncationRecord => {
                Err("a truncation is repaired that never was".to_owned())
            }
            Effect::RoleChanged(_) | Effect::TransferEnded { .. } => Ok(()),
        }
    }

    fn persist(
        &mut self,
        id: PersistId,
        write: Write<Tag>,
        then: Vec<Outgoing<Tag>>,
    ) -> Result<(), String> {
        let file = match &write {
            Write::Promise(_) => File::Promise,
            Write::Entry { slot, ballot, .. } => {
                let promised = self.local.promised_sent;
                self.check(then.is_empty() || *ballot >= promised, || {
                    format!("accepts slot {slot} at {ballot} having promised {promised}")
                })?;
                File::Log
            }
        };
        let then = then.into_iter().map(|reply| (index(reply.to), reply.message)).collect();
        self.local.pending_mut(file).push_back((id, Pending { write, then }));
        Ok(())
    }

    fn choose(&mut self, slot: Slot, ballot: Ballot, value: Tag) -> Result<(), String> {
        let local = &mut self.local;
        if slot.0 != local.chosen.len() as u64 + 1 {
            return Err(format!("chooses slot {slot} after {}", local.chosen.len()));
        }
        local.chosen.push((ballot, value));
        match local.reported_chosen.get(slot.0 as usize - 1) {
            None => local.reported_chosen.push(value),
            Some(told) if *told == value => {}
            Some(told) => return Err(format!("slot {slot} was {told} and is {value}")),
        }
        Ok(())
    }

    // ---- the network ----

    fn send(&mut self, to: usize, mut message: Message<Tag>) -> Result<(), String> {
        match &mut message {
            Message::PreVote { ballot, .. } => {
                self.asked = Some(*ballot);
                return Ok(());
            }
            Message::PreVoteReply { .. } => return Ok(()),
            Message::Nack { .. } | Message::HeartbeatReply { .. } if !self.bounds.hints => {
                return Ok(());
            }
            Message::Heartbeat { .. } if !self.bounds.heartbeats => return Ok(()),
            Message::Fetch { .. } if !self.bounds.catch_up => return Ok(()),
            // Normalize the sequence: here it only determines whether a reply is wanted.
            Message::Heartbeat { sequence, .. } => *sequence = (*sequence).min(1),
            // Also normalize the fitness, which depends on time and makes no leader step down here.
            Message::HeartbeatReply { sequence, fitness, .. } => {
                *sequence = (*sequence).min(1);
                *fitness = Fitness::default();
            }
            Message::Prepare { ballot, release, .. } => {
                // Leases are disabled, so the release's sequence has no effect.
                release.sequence = 0;
                self.check_promised(*ballot)?;
            }
            Message::TimeoutNow { release, chosen, slow } => {
                (release.sequence, *slow) = (0, false);
                let proposed = Slot(self.local.core.next_slot().0 - 1);
                self.check(*chosen == proposed, || {
                    format!("transfers with {chosen} chosen of {proposed}")
                })?;
            }
            Message::Promise { ballot, .. } => {
                self.check_promised(*ballot)?;
                self.local.claimed = self.local.claimed.max(*ballot);
                self.local.promised_sent = self.local.promised_sent.max(*ballot);
            }
            Message::Accepted { ballot, slot } => {
                self.check_promised(*ballot)?;
                self.check_accepted(*slot, *ballot)?;
                self.local.claimed = self.local.claimed.max(*ballot);
            }
            _ => {}
        }
        self.sent.push((to, message));
        Ok(())
    }

    fn check_promised(&self, ballot: Ballot) -> Result<(), String> {
        let promised = self.local.disk.promised();
        self.check(promised >= ballot, || format!("claims {ballot} with {promised} on disk"))
    }

    /// The value must be on disk at this ballot, or be the chosen one.
    fn check_accepted(&self, slot: Slot, ballot: Ballot) -> Result<(), String> {
        let held = self.local.disk.log.get(&slot).copied();
        let chosen = self.local.reported_chosen.get(slot.0 as usize - 1).copied();
        let settled = held.is_some_and(|(own, value)| own == ballot || chosen == Some(value));
        self.check(settled, || format!("claims slot {slot} at {ballot} with {held:?} on disk"))
    }

    // ---- the disk ----

    fn complete(&mut self, (id, pending): (PersistId, Pending)) -> Result<(), String> {
        match pending.write {
            Write::Promise(ballot) => {
                let held = self.local.disk.promise_file;
                self.check(ballot > held, || format!("the promise goes from {held} to {ballot}"))?;
                self.local.disk.promise_file = ballot;
            }
            Write::Entry { slot, ballot, chosen, value } => {
                let disk = &mut self.local.disk;
                disk.log_ballot = disk.log_ballot.max(ballot);
                disk.watermark = disk.watermark.max(chosen);
                let held = disk.log.get(&slot).copied();
                if held.is_none_or(|(own, _)| own < ballot) {
                    disk.log.insert(slot, (ballot, value));
                }
                self.local.accepted.insert((slot, ballot, value));
                let rises = held.is_none_or(|(own, _)| own < ballot);
                self.check(rises, || format!("slot {slot} goes from {held:?} to {ballot}"))?;
            }
        }
        for (to, message) in pending.then {
            self.send(to, message)?;
        }
        self.step(Input::Persisted(id))
    }

    /// Completes, in submission order, the writes that are not queued behind a delayed one.
    fn complete_new(&mut self) -> Result<(), String> {
        loop {
            let free = (0..2).filter(|file| !self.waiting[*file]).map(|file| FILES[file]);
            let first = |file: File| Some((self.local.pending(file).front()?.0, file));
            let Some((_, file)) = free.filter_map(first).min_by_key(|(id, _)| *id) else {
                return Ok(());
            };
            let write = self.local.pending_mut(file).pop_front().ok_or("a write waits")?;
            self.complete(write)?;
        }
    }

    fn crash(&mut self) -> Result<(), String> {
        let (disk, claimed) = (self.local.disk.clone(), self.local.claimed);
        let promised = disk.promised();
        self.check(promised >= claimed, || format!("starts with {promised}, claimed {claimed}"))?;
        let mut chosen = Vec::new();
        for slot in 1..=disk.watermark.0 {
            let held = disk.log.get(&Slot(slot)).copied();
            let held = held.ok_or_else(|| format!("lacks slot {slot}, which it knows chosen"))?;
            let told = self.local.reported_chosen.get(slot as usize - 1);
            if told.is_some_and(|told| *told != held.1) {
                return Err(format!("starts with slot {slot} as {held:?}, told {told:?}"));
            }
            chosen.push(held);
        }
        let accepted = disk.log.range(disk.watermark.next()..);
        let accepted = accepted.map(|(slot, (ballot, value))| (*slot, *ballot, *value)).collect();
        let recovered =
            Recovered { promised, chosen: disk.watermark, accepted, ..Recovered::default() };
        let epoch = chosen.iter().fold(0, |epoch, (_, value)| value.epoch_after(epoch));
        self.local.core = new_core(self.local.me, self.bounds, epoch, recovered)?;
        self.local.chosen = chosen;
        self.local.promises_pending.clear();
        self.local.log_pending.clear();
        self.waiting = [false; 2];
        Ok(())
    }
}

impl Disk {
    fn promised(&self) -> Ballot {
        self.promise_file.max(self.log_ballot)
    }
}

fn index(id: NodeId) -> usize {
    usize::from(id.0) - 1
}

/// A hasher that keeps every byte it is handed.
struct Bytes(Vec<u8>);

impl Hasher for Bytes {
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        panic!("the bytes themselves are wanted")
    }
}
