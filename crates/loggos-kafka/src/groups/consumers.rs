//! Kafka's consumer protocol (KIP-848) for one consumer group, as a pure state machine.
//!
//! The coordinator computes a *target* for each member, and each heartbeat brings its sender closer
//! to it. Guarantee: a partition is granted only after its previous holder has released it or has
//! been removed, and that holder's earlier requests can then no longer commit an offset for it.
//!
//! The header, the sessions and the stored form of the members are kept in the group's
//! [`Membership`], as for the classic protocol. The header's generation is the last epoch that any
//! member was given. Targets are not stored: a new coordinator derives them from the holdings.

mod assignor;
mod config;
mod consumer;
mod holdings;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_gateway_common::kafka::groups::Change;

use self::assignor::{Candidate, assign};
use self::config::Config;
use self::consumer::{Consumer, Pool};
use self::holdings::Holdings;
use super::consumer_messages::{
    Assignor, Catalog, Changes, ConsumerDescription, ConsumerGroup, Heartbeat, Instructions,
    JOINING, LEAVING, Partition, RESTARTING,
};
use super::membership::{MEMBER_BYTES_MAX, MEMBERS_MAX, Membership};
use super::messages::{Claim, Header, Identity, OffsetsByTopic, Profile, State};
use super::step::Step;
use crate::error::Code;

/// The leader in the header of a group that uses this protocol. No member may have this id.
const COORDINATOR: &str = "coordinator";
/// The estimated memory use of a partition in the targets, the holdings and the pool.
const PARTITION_BYTES: usize = 256;

/// Whether the group's members use the consumer protocol, or did so last if it is empty. An earlier
/// release leaves the leader in place while it prepares a classic rebalance.
pub(crate) fn uses_consumer_protocol(header: &Header) -> bool {
    header.leader == COORDINATOR && header.state != State::PreparingRebalance
}

/// Kafka's name for the state of a group of either protocol.
pub(crate) fn state_name(header: &Header) -> &'static str {
    match header.state {
        State::CompletingRebalance if uses_consumer_protocol(header) => "Reconciling",
        state => state.name(),
    }
}

/// The members of a group that uses the consumer protocol. Empty in any other group.
#[derive(Debug, Default)]
pub(super) struct Consumers {
    by_id: BTreeMap<String, Consumer>,
    pool: Pool,
    /// The number of partitions in the pool's topics.
    partition_count: usize,
}

impl Consumers {
    /// Decodes the stored members when a coordinator takes over. A member whose join was written
    /// only in part holds nothing, and has not been given an epoch.
    pub(super) fn resume(group: &Membership, now: Duration) -> Consumers {
        let mut consumers = Consumers::default();
        let members = group.members.by_id.iter();
        for (id, member) in members.filter(|_| uses_consumer_protocol(&group.header)) {
            let holdings = Holdings::decode(member.assignment.clone()).unwrap_or_default();
            consumers.pool.taken.extend(holdings.all().cloned());
            let consumer = Consumer {
                config: Config::decode(&member.profile).unwrap_or_default(),
                target: holdings.assigned().cloned().collect(),
                stalled_since: holdings.has_revoked().then_some(now),
                has_new_grant: true,
                holdings,
                ..Consumer::default()
            };
            consumers.by_id.insert(id.clone(), consumer);
        }
        consumers.retarget(group);
        consumers
    }

    /// The approximate size in memory. The decoded profiles take as much again as the stored ones.
    pub(super) fn bytes(&self, group: &Membership) -> usize {
        let partition_bytes = self.partition_count.max(self.pool.taken.len()) * PARTITION_BYTES;
        if self.by_id.is_empty() { 0 } else { group.members.bytes() + partition_bytes }
    }

    pub(super) fn describe(&self, group: &Membership) -> ConsumerGroup {
        let members = self.by_id.iter().map(|(id, consumer)| ConsumerDescription {
            profile: group.members.by_id[id].profile.clone(),
            subscription: consumer.config.subscription.clone(),
            rack: consumer.config.rack.clone(),
            epoch: consumer.holdings.epoch,
            assigned: consumer.holdings.assigned().cloned().collect(),
            target: consumer.target.iter().cloned().collect(),
        });
        (group.header.clone(), members.collect())
    }

    /// Handles ConsumerGroupHeartbeat, which is always answered at once.
    pub(super) fn heartbeat(
        &mut self,
        group: &mut Membership,
        request: &Heartbeat,
        step: &mut Step,
    ) -> Result<Instructions, Code> {
        let id = match request.claim.generation {
            ..RESTARTING => return Err(Code::InvalidRequest),
            JOINING => self.join(group, request, step)?,
            _ if !uses_consumer_protocol(&group.header) => return Err(Code::UnknownMemberId),
            LEAVING | RESTARTING => return self.depart(group, &request.claim, step),
            _ => self.proceed(group, request, step)?,
        };
        group.members.by_id.entry(id.clone()).and_modify(|member| member.heard_at = step.now);
        group.store_silences(step);
        self.store_header(group, step);

        let Consumer { config, holdings, is_informed, .. } = &self.by_id[&id];
        // A member repeats its subscription after any failure, and may have forgotten more.
        let repeats_all = request.changes.names.is_some();
        Ok(Instructions {
            epoch: holdings.epoch,
            interval: config.timeouts.heartbeat,
            partitions: (!is_informed || repeats_all)
                .then(|| holdings.assigned().cloned().collect()),
            member: id,
        })
    }

    /// Adds the sender, or starts it afresh if it is known. Returns its member id.
    fn join(
        &mut self,
        group: &mut Membership,
        request: &Heartbeat,
        step: &mut Step,
    ) -> Result<String, Code> {
        let mut identity = request.claim.identity.clone();
        if identity.member.is_empty() {
            identity.member = step.new_member_id(&request.client_id);
        }
        let (id, former) = (identity.member.clone(), self.predecessor(group, &identity, step)?);
        let rejoining = self.by_id.get(&id).map(|consumer| consumer.config.clone());
        // After it has left in mid-rebalance, librdkafka may join without its settings.
        // UNKNOWN_MEMBER_ID makes it send them all, whereas INVALID_REQUEST would end the consumer.
        if rejoining.is_none() && request.changes.timeouts.is_none() {
            return Err(Code::UnknownMemberId);
        }
        let revision = request.catalog.revision();
        let mut config = rejoining.unwrap_or_default().with(&request.changes);
        config.topics = request.catalog.resolve(&config.subscription).into();
        let (client_id, host) = (request.client_id.clone(), request.host.clone());
        let profile = config.profile(Profile { identity, client_id, host, ..Profile::default() });
        let room_bytes = self.check_room(group, former.as_deref(), &config, &profile, step)?;

        // The header comes first in the log, because it says how to read the members.
        if group.header.state == State::Empty {
            (group.header.protocol_type, group.header.leader) =
                ("consumer".into(), COORDINATOR.into());
            group.enter(State::CompletingRebalance, step);
        }
        let former = former.and_then(|former| self.by_id.remove(&former)).unwrap_or_default();
        let resolved_in = Some((revision, request.catalog.scope().to_vec()));
        self.by_id.insert(id.clone(), Consumer { config, resolved_in, ..former });
        put_profile(group, profile, step);
        self.share_topics(group, &id, room_bytes, step);
        self.retarget(group);

        known(&mut self.by_id, &id).restart(&mut self.pool, &mut group.header.generation, step.now);
        self.store_holdings(group, &id, step);
        Ok(id)
    }

    /// Checks that `joining` may join, and returns the id of the member that it replaces.
    fn predecessor(
        &self,
        group: &Membership,
        joining: &Identity,
        step: &Step,
    ) -> Result<Option<String>, Code> {
        if step.group.is_empty() {
            return Err(Code::InvalidGroupId);
        }
        if joining.member == COORDINATOR {
            return Err(Code::InvalidRequest);
        }
        if group.is_active() && !uses_consumer_protocol(&group.header) {
            return Err(Code::GroupIdNotFound);
        }
        if let Some(known) = group.members.by_id.get(&joining.member) {
            let is_same = known.profile.identity == *joining;
            return if is_same {
                Ok(Some(joining.member.clone()))
            } else {
                Err(Code::FencedInstanceId)
            };
        }
        match group.members.find(joining).map(|profile| &profile.identity.member) {
            Some(id) if self.by_id[id].holdings.epoch > JOINING => Err(Code::UnreleasedInstanceId),
            None if self.by_id.len() >= MEMBERS_MAX => Err(Code::GroupMaxSizeReached),
            former => Ok(former.cloned()),
        }
    }

    /// Handles the heartbeat of a member that stays. Returns its id.
    fn proceed(
        &mut self,
        group: &mut Membership,
        request: &Heartbeat,
        step: &mut Step,
    ) -> Result<String, Code> {
        let id = group.members.verify(&request.claim.identity)?.profile.identity.member.clone();
        let Holdings { epoch, confirmed_epoch, .. } = self.by_id[&id].holdings;
        if epoch <= JOINING || ![epoch, confirmed_epoch].contains(&request.claim.generation) {
            return Err(Code::FencedMemberEpoch);
        }
        self.update_config(group, &id, &request.changes, &*request.catalog, step)?;
        let (consumer, owned) = (known(&mut self.by_id, &id), request.owned.as_ref());
        let has_changed = if request.claim.generation == epoch {
            consumer.holdings.confirmed_epoch = epoch;
            consumer.reconcile(owned, &mut self.pool, &mut group.header.generation, step.now)
        } else {
            consumer.repeat(owned, &mut self.pool, step.now)
        };
        if has_changed {
            self.store_holdings(group, &id, step);
        }
        Ok(id)
    }

    fn update_config(
        &mut self,
        group: &mut Membership,
        id: &str,
        changes: &Changes,
        catalog: &dyn Catalog,
        step: &mut Step,
    ) -> Result<(), Code> {
        let (consumer, revision) = (&self.by_id[id], catalog.revision());
        let resolved_in = Some((revision, catalog.scope().to_vec()));
        if consumer.resolved_in == resolved_in && *changes == Changes::default() {
            return Ok(());
        }
        let mut config = consumer.config.clone().with(changes);
        config.topics = catalog.resolve(&config.subscription).into();
        let (mut has_changed, mut room_bytes) = (false, step.rebalance_room_bytes);
        if config != consumer.config {
            let profile = config.profile(group.members.by_id[id].profile.clone());
            // This may end a consumer that has done nothing new. Otherwise it would silently miss
            // the records of new partitions.
            room_bytes = self.check_room(group, Some(id), &config, &profile, step)?;
            has_changed = true;
            put_profile(group, profile, step);
            known(&mut self.by_id, id).config = config;
        }
        known(&mut self.by_id, id).resolved_in = resolved_in;
        if self.share_topics(group, id, room_bytes, step) || has_changed {
            self.retarget(group);
        }
        Ok(())
    }

    /// Passes a member's topics on to the members that would find the same ones, as far as
    /// `room_bytes` allows. Otherwise the first member to notice a new topic would get all of it,
    /// and then have to release most. Returns whether any member's topics have changed.
    fn share_topics(
        &mut self,
        group: &mut Membership,
        id: &str,
        mut room_bytes: usize,
        step: &mut Step,
    ) -> bool {
        let Consumer { config, resolved_in, .. } = &self.by_id[id];
        let (config, resolved_in, mut has_changed) = (config.clone(), resolved_in.clone(), false);
        for (id, other) in &mut self.by_id {
            let both = other.resolved_in.as_ref().zip(resolved_in.as_ref());
            let is_behind = both.is_some_and(|(old, new)| old.0 < new.0 && old.1 == new.1);
            if !is_behind || other.config.subscription != config.subscription {
                continue;
            }
            if other.config.topics != config.topics {
                let shared = Config { topics: config.topics.clone(), ..other.config.clone() };
                let former = &group.members.by_id[id].profile;
                let profile = shared.profile(former.clone());
                let Some(left) = room_bytes.checked_sub(growth_bytes(Some(former), &profile))
                else {
                    break;
                };
                (other.config, room_bytes, has_changed) = (shared, left, true);
                put_profile(group, profile, step);
            }
            other.resolved_in.clone_from(&resolved_in);
        }
        has_changed
    }

    /// Checks that a member's records would fit the log, and its growth the shard's memory. Returns
    /// the memory that would be left.
    fn check_room(
        &self,
        group: &Membership,
        former: Option<&str>,
        config: &Config,
        profile: &Profile,
        step: &Step,
    ) -> Result<usize, Code> {
        if profile.bytes().max(Holdings::bytes_max(&config.topics)) > MEMBER_BYTES_MAX {
            return Err(Code::InvalidRequest);
        }
        let added = config.topics.iter().map(|topic| {
            let known = self.pool.topics.get(&topic.id).map_or(0, |known| known.partitions);
            (topic.partitions - known).max(0) as usize * PARTITION_BYTES
        });
        let former = former.map(|id| &group.members.by_id[id].profile);
        let growth = growth_bytes(former, profile) + added.sum::<usize>();
        let room = if former.is_some() { step.rebalance_room_bytes } else { step.room_bytes };
        room.checked_sub(growth).ok_or(Code::GroupMaxSizeReached)
    }

    /// The assignor with the most votes.
    fn assignor(&self) -> Assignor {
        let votes = |assignor| {
            self.by_id.values().filter(|it| it.config.assignor == Some(assignor)).count()
        };
        if votes(Assignor::Range) > votes(Assignor::Uniform) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    fn retarget(&mut self, group: &Membership) {
        self.pool.topics.clear();
        for topic in self.by_id.values().flat_map(|consumer| consumer.config.topics.iter()) {
            let known = self.pool.topics.entry(topic.id).or_insert_with(|| topic.clone());
            known.partitions = known.partitions.max(topic.partitions);
        }
        self.partition_count = self.pool.topics.values().map(|it| it.partitions as usize).sum();

        let assignor = self.assignor();
        // Static members are ordered by their instance ids, so a restart keeps their ranges.
        let mut consumers = Vec::from_iter(&mut self.by_id);
        consumers.sort_by_key(|(id, _)| &group.members.by_id[*id].profile.identity.instance);
        let candidates = consumers
            .iter()
            .map(|(_, it)| Candidate { topics: &it.config.topics, previous: &it.target });
        let targets = assign(assignor, &self.pool.topics, &Vec::from_iter(candidates));
        for ((_, consumer), target) in consumers.into_iter().zip(targets) {
            consumer.target = target;
            consumer.check_settled();
        }
    }

    /// Handles the last heartbeat of a member. A restarting static member keeps its target.
    fn depart(
        &mut self,
        group: &mut Membership,
        Claim { generation: epoch, identity }: &Claim,
        step: &mut Step,
    ) -> Result<Instructions, Code> {
        let member = group.members.verify(identity)?;
        let id = member.profile.identity.member.clone();
        if *epoch == RESTARTING && member.profile.identity.instance.is_some() {
            member.heard_at = step.now;
            let consumer = known(&mut self.by_id, &id);
            consumer.restart(&mut self.pool, &mut group.header.generation, step.now);
            consumer.holdings.epoch = RESTARTING;
            self.store_holdings(group, &id, step);
        } else {
            self.remove(group, std::slice::from_ref(&id), step);
        }
        Ok(Instructions { member: id, epoch: *epoch, ..Instructions::default() })
    }

    /// Handles LeaveGroup, with which operators remove members. Returns the result for each.
    pub(super) fn evict(
        &mut self,
        group: &mut Membership,
        leavers: &[Identity],
        step: &mut Step,
    ) -> Vec<Code> {
        let found = Vec::from_iter(leavers.iter().map(|it| group.members.find_leaver(it)));
        self.remove(group, &Vec::from_iter(found.iter().flatten().cloned()), step);
        found.into_iter().map(|found| found.err().unwrap_or(Code::None)).collect()
    }

    /// Removes the members whose session has expired, or that hold up a rebalance.
    pub(super) fn tick(&mut self, group: &mut Membership, step: &mut Step) {
        let expired = group.members.ids_where(|member| {
            let stalled_since = self.by_id[&member.profile.identity.member].stalled_since;
            let deadline = stalled_since.map(|since| since + member.profile.rebalance_timeout);
            member.is_expired(step.now) || deadline.is_some_and(|deadline| step.now >= deadline)
        });
        self.remove(group, &expired, step);
        group.store_silences(step);
    }

    fn remove(&mut self, group: &mut Membership, ids: &[String], step: &mut Step) {
        for id in ids {
            let Some(consumer) = self.by_id.remove(id) else { continue };
            self.pool.take_back(consumer.holdings.all());
            group.members.by_id.remove(id);
            step.write(Change::MemberRemoved(id.clone()));
        }
        if !ids.is_empty() {
            self.retarget(group);
        }
        self.store_header(group, step);
    }

    /// Checks that the sender may commit these offsets. An earlier epoch is accepted for the
    /// partitions that it has held ever since (KIP-1251), because a commit may cross a heartbeat.
    pub(super) fn permit_commit(
        &self,
        group: &mut Membership,
        claim: &Claim,
        offsets: &OffsetsByTopic,
    ) -> Result<(), Code> {
        let holdings =
            &self.by_id[&group.members.verify(&claim.identity)?.profile.identity.member].holdings;
        let has_held_all = || {
            offsets.iter().all(|(name, of_topic)| {
                let (topic_id, topic) = (of_topic.topic_id, Arc::<str>::from(&**name));
                of_topic.partitions.keys().all(|&index| {
                    holdings.has_held_since(
                        claim.generation,
                        &Partition { topic_id, index, topic: topic.clone() },
                    )
                })
            })
        };
        let is_valid = (1..=holdings.epoch).contains(&claim.generation)
            && (claim.generation == holdings.epoch || has_held_all());
        if is_valid { Ok(()) } else { Err(Code::StaleMemberEpoch) }
    }

    fn state(&self) -> State {
        match self.by_id.values().all(|consumer| consumer.is_settled) {
            true if self.by_id.is_empty() => State::Empty,
            true => State::Stable,
            false => State::CompletingRebalance,
        }
    }

    /// Writes the header if the group's state or assignor has changed.
    fn store_header(&self, group: &mut Membership, step: &mut Step) {
        let (state, assignor) = (self.state(), self.assignor().name());
        if (state, assignor) != (group.header.state, &group.header.protocol) {
            assignor.clone_into(&mut group.header.protocol);
            group.enter(state, step);
        }
    }

    /// Writes the header first, so that no later coordinator gives out the member's epoch again.
    fn store_holdings(&self, group: &mut Membership, id: &str, step: &mut Step) {
        group.enter(self.state(), step);
        let assignment = self.by_id[id].holdings.encode();
        group
            .members
            .by_id
            .entry(id.to_owned())
            .and_modify(|it| it.assignment = assignment.clone());
        step.write(Change::Assignment { member: id.to_owned(), assignment });
    }
}

fn known<'a>(by_id: &'a mut BTreeMap<String, Consumer>, id: &str) -> &'a mut Consumer {
    by_id.get_mut(id).expect("every member has an entry")
}

fn growth_bytes(former: Option<&Profile>, profile: &Profile) -> usize {
    2 * profile.bytes().saturating_sub(former.map_or(0, Profile::bytes))
}

fn put_profile(group: &mut Membership, profile: Profile, step: &mut Step) {
    step.write(Change::Member(profile.clone()));
    group.put(profile);
}
