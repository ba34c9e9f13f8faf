//! Limits appends to the disk space and memory that an accept quorum of members has available.
//!
//! Each member reports its [`Resources`] in keepalives. From these reports the node derives what
//! the leader may admit, and passes the limits on to the log and the core.
//!
//! A full member falls behind, and cannot replay its way to the trim that would free its disk. It
//! skips there with a snapshot instead ([`QuorumRoom::snapshot_source`]).
//!
//! Guarantee: unless a member fails or another program takes its space meanwhile, admitted appends
//! fit an accept quorum without its reserves.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{Batch, Instant, NodeId, Slot};
use loggos_log::{
    GroupRoom, Log, LogOptions, RESERVED_ENTRY_BYTES, RoomLevel, entry_cost, layout_bytes_max,
};
use loggos_paxos::{Core, DiskRoom};
use loggos_state::stated_counts;

use super::NodeIdentity;
use super::peers::links::Peers;
use crate::wire::{Resources, TokenPolicy};

/// The free disk space and memory of a group's members, as seen by one member.
#[derive(Debug, Default)]
pub(super) struct QuorumRoom {
    /// The resources of this member and of every responsive peer, except those whose disk hangs.
    members: Vec<(NodeId, Resources)>,
    /// Set when a report arrives, and for as long as any member is short of resources.
    needs_update: bool,
    /// The quorum has room until [`Log::appended_bytes`] reaches this. `None` if requests need not
    /// wait, because there is plenty of room, or none at all.
    room_limit: Option<u64>,
    /// Requests wait beyond this. Beside a full member, it may be below `room_limit`.
    append_limit: Option<u64>,
    /// The size of the last oversized append that was refused, until there is space for it.
    refused_bytes: Cell<Option<usize>>,
    lacks_own_key_memory: bool,
    lacks_key_memory: bool,
    lacks_store: bool,
    is_hung: bool,
    has_no_clients: bool,
    token_policy: TokenPolicy,
    /// The last report of each member, running or not.
    last_reports: BTreeMap<NodeId, Resources>,
    /// The members, running or not, whose segments are too small for oversized appends.
    pub(super) with_small_segments: BTreeSet<NodeId>,
}

/// What [`QuorumRoom::update`] needs to know of this member.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReplicaFacts<'a> {
    pub first_needed: Slot,
    pub options: &'a LogOptions,
    pub inflight_bytes: usize,
}

impl QuorumRoom {
    pub(super) fn note_report(&mut self) {
        self.needs_update = true;
    }

    #[inline]
    pub(super) fn set_lacks_own_key_memory(&mut self, lacks: bool) {
        self.needs_update |= std::mem::replace(&mut self.lacks_own_key_memory, lacks) != lacks;
    }

    #[inline]
    pub(super) fn set_has_no_clients(&mut self, has_none: bool) {
        self.needs_update |= std::mem::replace(&mut self.has_no_clients, has_none) != has_none;
    }

    pub(super) fn set_is_hung(&mut self, is_hung: bool) {
        self.needs_update |= std::mem::replace(&mut self.is_hung, is_hung) != is_hung;
    }

    pub(super) fn set_token_policy(&mut self, policy: TokenPolicy) {
        (self.token_policy, self.needs_update) = (policy, true);
    }

    pub(super) fn token_policy(&self) -> TokenPolicy {
        self.token_policy
    }

    /// Records whether this node cannot use the object store. Returns whether that has changed.
    pub(super) fn set_lacks_store(&mut self, lacks: bool) -> bool {
        let has_changed = std::mem::replace(&mut self.lacks_store, lacks) != lacks;
        self.needs_update |= has_changed;
        has_changed
    }

    pub(super) fn lacks_store(&self) -> bool {
        self.lacks_store
    }

    /// The members that answer, can use the tier's store, and have room for appends.
    pub(super) fn members_with_store(&self) -> impl Iterator<Item = NodeId> {
        let is_fit = |of: &Resources| !of.lacks_store && of.level == RoomLevel::Appends;
        self.members.iter().filter(move |(_, of)| is_fit(of)).map(|(id, _)| *id)
    }

    #[inline]
    pub(super) fn needs_update(&self, log: &Log) -> bool {
        self.needs_update || log.is_nearly_full()
    }

    /// Publishes this member's resources, and applies the limits that follow from all reports.
    #[cold]
    pub(super) fn update(
        &mut self,
        now: Instant,
        ReplicaFacts { first_needed, options, inflight_bytes }: ReplicaFacts<'_>,
        core: &mut Core<Batch>,
        log: &mut Log,
        peers: &mut Peers,
    ) {
        let (left, config) = (log.room_left(), core.config());
        let ample = (config.retained_bytes_max + 2 * config.window_bytes_max) as u64;
        let own = Resources {
            level: log.room_level(),
            append_bytes: left.map(|left| left.append_bytes).filter(|bytes| *bytes < ample),
            reserve_bytes: left.filter(|_| log.room_level() < RoomLevel::Appends).and_then(
                |left| NonZeroU64::new(left.bytes.saturating_sub(left.kept_bytes).max(1)),
            ),
            lacks_key_memory: self.lacks_own_key_memory,
            lacks_store: self.lacks_store,
            is_hung: self.is_hung,
            has_no_clients: self.has_no_clients,
            has_small_segments: !log.takes_huge_entries(),
            has_cleaning_room: !log.has_room() && log.has_own_cleaning_room(),
            first_needed,
            token_policy: self.token_policy,
        };
        peers.set_own_resources(now, own);
        self.collect(now, own, core, peers);
        let is_small = |id: &&NodeId| peers.resources(**id).is_some_and(|of| of.has_small_segments);
        self.with_small_segments.extend(config.members.iter().filter(is_small));
        self.last_reports.retain(|id, _| config.members.contains(id));
        for &id in &config.members {
            let report = peers.resources(id).or((id == config.id).then_some(own));
            self.last_reports.extend(report.map(|of| (id, of)));
        }
        let may_be_full =
            |id| self.last_reports.get(id).is_none_or(|of| of.level < RoomLevel::Appends);
        let may_have_full_member = config.members.iter().any(may_be_full);

        // If too few members respond, assume that there is room: "disk full" would be misleading.
        let quorum = self.of_quorum(core, |of| of.level).unwrap_or_default();
        self.lacks_key_memory = self.of_quorum(core, |of| !of.lacks_key_memory) == Some(false);
        let has_full_member = self.members.iter().any(|(_, of)| of.level < RoomLevel::Appends);
        // After refusing an oversized append, reclaim space as on a full disk, so that it can fit.
        let is_refusing = self.refused_bytes.get().is_some();
        let can_clean = |of: &Resources| of.level == RoomLevel::Appends || of.has_cleaning_room;
        let has_cleaning_room = has_full_member && self.of_quorum(core, can_clean) == Some(true);
        log.set_group_room(GroupRoom {
            quorum,
            has_full_member,
            refuses_huge: is_refusing,
            has_cleaning_room,
        });

        let bytes = self.of_quorum(core, |of| {
            (of.level == RoomLevel::Appends).then(|| of.append_bytes.unwrap_or(u64::MAX))
        });
        let bytes = bytes.flatten().filter(|bytes| *bytes != u64::MAX);
        let bytes = bytes.into_iter().chain(left.map(|left| left.append_bytes)).min();
        let limit = |bytes: Option<u64>| {
            bytes.filter(|_| log.admits_appends()).map(|bytes| log.appended_bytes() + bytes)
        };
        self.room_limit = limit(bytes);
        let others = self.last_reports.iter().filter(|(id, _)| **id != config.id);
        let reserve = others.filter_map(|(_, of)| of.reserve_bytes).min();
        let inflight_max = Some(inflight_bytes_max(options, reserve))
            .filter(|max| may_have_full_member && *max < config.window_bytes_max as u64);
        let inflight_left = inflight_max.map(|max| max.saturating_sub(inflight_bytes as u64));
        self.append_limit = limit(bytes.into_iter().chain(inflight_left).min());
        self.refused_bytes
            .set(self.refused_bytes.get().filter(|bytes| !self.fits_huge(log, *bytes)));

        let is_full = |id| peers.resources(id).is_some_and(|of| of.level < RoomLevel::Appends);
        let has_room = |id| self.find(id).is_some_and(|of| of.level == RoomLevel::Appends);
        let has_any_full = has_full_member || config.members.iter().any(|id| is_full(*id));
        let needs_reserves = has_any_full && !core.is_accept_quorum(has_room);
        core.set_full_peers(is_full, needs_reserves);
        core.set_peers_without_clients(|id| self.find(id).is_some_and(|of| of.has_no_clients));
        core.set_disk_room(left.map(|left| DiskRoom {
            cost: if log.spare_bytes() > 0 { cost_with_waste } else { cost },
            bytes: left.bytes,
            kept_bytes: left.kept_bytes,
            small_size_max: RESERVED_ENTRY_BYTES,
            recovery_bytes: left.eventual_bytes,
            learn_bytes: left.learn_bytes,
        }));
        let is_short = |(_, of): &(NodeId, Resources)| of.has_shortage();
        self.needs_update = left.is_some()
            || inflight_max.is_some()
            || is_refusing
            || has_any_full
            || self.members.iter().any(is_short);
    }

    /// Collects the members' reports, and subtracts the proposals in flight from their free space.
    fn collect(&mut self, now: Instant, own: Resources, core: &Core<Batch>, peers: &Peers) {
        let config = core.config();
        let answers = |id: &NodeId| {
            peers.has_inbound(*id) && peers.answers(*id, now, config.election_timeout)
        };
        let others = config.members.iter().copied().filter(answers).map(|id| {
            let mut resources = peers.resources(id).unwrap_or_else(|| {
                // An older version only reports a full disk, and only to the leader.
                let is_full = core.has_reported_full_disk(id);
                let level = if is_full { RoomLevel::Copies } else { RoomLevel::Appends };
                Resources { level, ..Resources::default() }
            });
            if let Some(bytes) = resources.append_bytes.as_mut().filter(|bytes| **bytes > 0) {
                *bytes =
                    bytes.saturating_sub(core.unacknowledged_by(id).map(cost_with_waste).sum());
            }
            (id, resources)
        });
        self.members.clear();
        self.members.extend(others.chain([(config.id, own)]).filter(|(_, of)| !of.is_hung));
    }

    fn find(&self, id: NodeId) -> Option<&Resources> {
        self.members.iter().find(|(member, _)| *member == id).map(|(_, resources)| resources)
    }

    /// The greatest value that every member of some accept quorum reaches.
    fn of_quorum<T: Ord>(&self, core: &Core<Batch>, value: impl Fn(&Resources) -> T) -> Option<T> {
        let is_reached = |least: &T| {
            core.is_accept_quorum(|id| self.find(id).is_some_and(|of| value(of) >= *least))
        };
        self.members.iter().map(|(_, of)| value(of)).filter(is_reached).max()
    }

    /// Whether requests must wait for the members to report how much room is left after the
    /// proposals in flight. `open_bytes` returns the size of the open batch, or `None` if it is
    /// empty.
    #[inline]
    pub(super) fn must_wait(
        &self,
        core: &Core<Batch>,
        log: &Log,
        open_bytes: impl FnOnce() -> Option<usize>,
    ) -> bool {
        self.append_limit.is_some_and(|limit| is_over(limit, open_bytes(), core, log))
    }

    /// Whether an oversized entry fits. It counts twice, since it may waste the rest of a segment.
    pub(super) fn fits_huge(&self, log: &Log, bytes: usize) -> bool {
        self.room_limit.is_none_or(|limit| log.appended_bytes() + 2 * bytes as u64 <= limit)
    }

    pub(super) fn note_refused(&self, bytes: usize) {
        self.refused_bytes.set(Some(bytes));
    }

    /// Whether an accept quorum without this member has room for appends.
    pub(super) fn others_have_room(&self, core: &Core<Batch>) -> bool {
        let has_room =
            |of: &Resources| of.level == RoomLevel::Appends && of.append_bytes != Some(0);
        core.is_accept_quorum(|id| id != core.id() && self.find(id).is_some_and(has_room))
    }

    /// Whether every accept quorum has a member whose memory for keys is used up.
    pub(super) fn lacks_key_memory(&self) -> bool {
        self.lacks_key_memory
    }

    /// The peer to ask for a snapshot, if this member has no room to catch up and a snapshot would
    /// help.
    ///
    /// It helps if the newer state frees segments. It also helps if the others need this member for
    /// a quorum, because it may be too far behind to accept their trim. That snapshot frees
    /// nothing, so it is taken only if the disk `has_space` besides the reserve for checkpoints.
    #[cold]
    pub(super) fn snapshot_source(
        &self,
        identity: &NodeIdentity,
        core: &Core<Batch>,
        log: &Log,
        has_space: impl FnOnce() -> bool,
    ) -> Option<NodeId> {
        if log.has_room() {
            return None;
        }
        let keeps_records = |id| {
            let known = identity.configuration.as_ref().and_then(|known| known.member(id));
            known.is_none_or(|member| !member.is_witness)
        };
        let others = self.members.iter().filter(|(id, _)| *id != core.id() && keeps_records(*id));
        let (source, newest) =
            others.max_by_key(|(id, of)| (core.leader() == Some(*id), of.first_needed))?;
        let is_needed = !core.is_accept_quorum(|id| id != core.id() && self.find(id).is_some());
        let helps = log.would_free_segments(newest.first_needed)
            || (is_needed && core.leader() == Some(*source) && has_space());
        helps.then_some(*source)
    }
}

/// How much may be in flight beside a full member. If another member fails, the full one must store
/// all of it before a repair can be chosen. Its reserve is over half a segment, but the last
/// request can exceed the limit by one entry, and the end of a segment can waste another.
///
/// Each such failure uses up some of the reserve until space is freed, so only a part of the
/// reported `reserve` is put at stake. A spent reserve must not stop the batching of requests.
fn inflight_bytes_max(options: &LogOptions, reserve: Option<NonZeroU64>) -> u64 {
    let margin = 2 * options.entry_bytes_max as u64;
    let assumed =
        (options.segment_bytes / 2).saturating_sub(margin).max(options.segment_bytes / 16);
    reserve.map_or(assumed, |of| (of.get() / 8).clamp(options.segment_bytes / 1024, assumed))
}

#[cold]
fn is_over(limit: u64, open_bytes: Option<usize>, core: &Core<Batch>, log: &Log) -> bool {
    // A member with any room can take one entry of any size, so admit one request at a time.
    let is_idle = open_bytes.is_none() && core.next_slot() == core.chosen().next();
    let admitted = log.appended_bytes() + open_bytes.unwrap_or(0) as u64;
    log.has_room() && admitted >= limit && !(is_idle && log.takes_any_entry())
}

/// The disk space that a value may use. An entry that does not fit wastes the rest of its segment,
/// and the log budgets for that only up to the size of an ordinary entry.
fn cost_with_waste(value: &Batch) -> u64 {
    cost(value) + value.entry_size().saturating_sub(BUFFER_BYTES_MAX) as u64
}

fn cost(value: &Batch) -> u64 {
    let (commands, logs) = stated_counts(value.value());
    entry_cost(value.entry_size(), layout_bytes_max(commands, logs))
}
