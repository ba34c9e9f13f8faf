//! The consumer groups of one shard, as a pure state machine: requests and elapsed time in, effects
//! out.
//!
//! Time is measured on the *shard's clock*, which counts how long the shard has had a coordinator
//! and is stored with every record. Offsets therefore never expire because of downtime, an old
//! backup or a wrong system clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use loggos_gateway_common::kafka::groups::{Change, Record, Stored};
use loggos_protocol::transaction::Outcomes;

use super::expiry::Starts;
use super::group::Group;
use super::messages::{Handle, Reply, Request};
use super::settings::Settings;
use super::step::{Effects, Step};
use crate::error::Code;

/// How often offsets are checked for expiry, and the clock is stored.
const SWEEP_INTERVAL: Duration = Duration::from_mins(10);
/// The maximum length of a consumer group's name, which is stored in each of its records.
pub(crate) const NAME_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct Coordinator {
    settings: Settings,
    cluster: Option<u128>,
    groups: BTreeMap<String, Group>,
    /// The consumer groups that have a timeout running.
    active: BTreeSet<String>,
    /// The consumer groups that have pending offsets.
    undecided: BTreeSet<String>,
    bytes: usize,
    now: Duration,
    swept_at: Duration,
    last_member_number: u128,
    effects: Effects,
}

impl Coordinator {
    /// Creates a coordinator from the stored state. Member ids count up from `nonce`, which must be
    /// far from any other coordinator's.
    pub(super) fn new(stored: Stored, settings: Settings, nonce: u128) -> Coordinator {
        let Stored { groups, time: now, cluster } = stored;
        let groups = groups.into_iter().filter(|(_, group)| group.exists());
        let groups =
            BTreeMap::from_iter(groups.map(|(name, group)| (name, Group::resume(group, now))));
        Coordinator {
            settings,
            cluster,
            active: groups.keys().cloned().collect(),
            undecided: groups
                .iter()
                .filter(|(_, group)| group.offsets.pending.span().is_some())
                .map(|(name, _)| name.clone())
                .collect(),
            bytes: groups.values().map(Group::bytes).sum(),
            groups,
            now,
            swept_at: now,
            last_member_number: nonce,
            effects: Effects::default(),
        }
    }

    /// The approximate size of the state in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn take_effects(&mut self) -> Effects {
        std::mem::take(&mut self.effects)
    }

    /// Applies a request to the consumer group `name`. Each handle gets exactly one reply in the
    /// effects, but the reply to a JoinGroup or SyncGroup may come in a later step.
    pub(super) fn serve(&mut self, handle: Handle, name: &str, request: Request) {
        if name.len() > NAME_BYTES_MAX {
            return self.effects.replies.push((handle, Err(Code::InvalidGroupId)));
        }
        self.step(name, |group, step| {
            if let Some(reply) = group.serve(handle, request, step).transpose() {
                step.reply(handle, reply);
            }
        });
    }

    pub(super) fn list(&mut self, handle: Handle) {
        let groups = self.groups.iter();
        let groups = groups.map(|(name, group)| (name.clone(), group.membership.header.clone()));
        self.effects.replies.push((handle, Ok(Reply::Listed(groups.collect()))));
    }

    /// The positions from the first pending offset to the last, if there are any.
    pub(super) fn undecided(&self) -> Option<Range<u64>> {
        let spans =
            self.undecided.iter().filter_map(|name| self.groups[name].offsets.pending.span());
        spans
            .reduce(|one, other| (one.0.min(other.0), one.1.max(other.1)))
            .map(|(first, last)| first..last + 1)
    }

    /// Called when the records of a proposal have been appended, from position `first` on.
    pub(super) fn add_pending(&mut self, first: u64, records: Vec<Record>) {
        for (position, Record { time, group, change }) in (first..).zip(records) {
            if let Change::Offsets { topic, offsets } = change {
                self.step(&group, |group, _| {
                    group.offsets.pending.push(position, topic, offsets, time)
                });
            }
        }
    }

    /// Applies the outcomes of transactions. That writes nothing, because a replay sees them too.
    pub(super) fn settle(&mut self, outcomes: &Outcomes) {
        for name in self.undecided.clone() {
            self.step(&name, |group, _| group.offsets.settle(outcomes));
        }
    }

    /// Advances the clock, and acts on the timeouts that have passed.
    pub(super) fn tick(&mut self, elapsed: Duration) {
        self.now += elapsed;
        for name in self.active.clone() {
            self.step(&name, Group::tick);
        }
        if self.now >= self.swept_at + SWEEP_INTERVAL && !self.groups.is_empty() {
            self.swept_at = self.now;
            self.effects.records.push(Record::clock(self.now));
            for name in Vec::from_iter(self.groups.keys().cloned()) {
                self.step(&name, |group, step| {
                    group.expire(&Starts::default(), step);
                    let idle = group.idle_offsets(step);
                    step.effects.idle_topics.extend(idle.into_keys());
                });
            }
        }
    }

    /// Deletes the idle offsets whose records are gone.
    pub(super) fn expire(&mut self, starts: &Starts) {
        for name in Vec::from_iter(self.groups.keys().cloned()) {
            self.step(&name, |group, step| group.expire(starts, step));
        }
    }

    fn step(&mut self, name: &str, act: impl FnOnce(&mut Group, &mut Step)) {
        let group = self.groups.entry(name.to_owned()).or_default();
        let mut step = Step {
            now: self.now,
            group: name,
            settings: &self.settings,
            room_bytes: self.settings.bytes_max.saturating_sub(self.bytes),
            rebalance_room_bytes: (self.settings.bytes_max / 4 * 5).saturating_sub(self.bytes),
            last_member_number: &mut self.last_member_number,
            effects: &mut self.effects,
        };
        self.bytes -= group.bytes();
        act(group, &mut step);
        self.bytes += group.bytes();
        if group.membership.is_active() {
            self.active.insert(name.to_owned());
        } else {
            self.active.remove(name);
        }
        if group.offsets.pending.span().is_some() {
            self.undecided.insert(name.to_owned());
        } else {
            self.undecided.remove(name);
        }
        if !group.exists() {
            self.groups.remove(name);
        }
    }

    /// Returns records that recreate the shard's whole state when replayed.
    pub(super) fn snapshot(&self) -> Vec<Record> {
        let mut records = vec![Record::clock(self.now)];
        records.extend(self.cluster.map(|id| Record::cluster(self.now, id)));
        for (name, Group { membership, offsets, .. }) in &self.groups {
            for (time, change) in membership.snapshot().chain(offsets.snapshot()) {
                records.push(Record { time, group: name.clone(), change });
            }
        }
        records
    }
}
