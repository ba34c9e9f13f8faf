//! Kafka's classic rebalance protocol for one consumer group, as a pure state machine.
//!
//! A crash can leave any prefix of a step's records in the log. So the header that starts a
//! rebalance is written before the member records, and the header that ends a phase after them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use loggos_gateway_common::kafka::groups::{Change, ENTRY_BYTES, StoredMember, take_former_member};

use super::members::{Member, Members};
use super::messages::{
    Claim, Description, Handle, Header, Identity, Join, Joined, Profile, Reply, State, Synchronize,
};
use super::step::Step;
use crate::error::Code;

pub(super) const MEMBERS_MAX: usize = 4096;
const PROTOCOLS_MAX: usize = 16;
/// The size limit of a member's profile, and of its assignment. Each must fit into one record.
pub(super) const MEMBER_BYTES_MAX: usize = 768 << 10;

#[derive(Debug, Default)]
pub(super) struct Membership {
    pub header: Header,
    /// When the current phase began.
    pub changed_at: Duration,
    /// When this coordinator took over.
    resumed_at: Duration,
    pub members: Members,
    /// Member ids that were issued but have not joined yet, and when they expire.
    issued: BTreeMap<String, Duration>,
    /// The end of the initial delay, during which a previously empty group waits for more members.
    delayed_until: Option<Duration>,
}

impl Membership {
    /// Rebuilds the membership after a coordinator failover. Sessions restart, minus the time for
    /// which a member was already silent after earlier failovers. Without that deduction, frequent
    /// failovers would let a dead member keep its partitions indefinitely.
    pub(super) fn resume(
        header: Header,
        changed_at: Duration,
        members: BTreeMap<String, StoredMember>,
        now: Duration,
    ) -> Membership {
        let members =
            members.into_iter().map(|(id, StoredMember { profile, assignment, silence })| {
                let heard_at = now.saturating_sub(silence);
                (
                    id,
                    Member {
                        profile,
                        assignment,
                        heard_at,
                        stored_silence: silence,
                        waiting: None,
                    },
                )
            });
        Membership {
            changed_at: if header.state == State::Empty { changed_at } else { now },
            header,
            resumed_at: now,
            members: Members { by_id: members.collect() },
            ..Membership::default()
        }
    }

    pub(super) fn snapshot(&self) -> impl Iterator<Item = (Duration, Change)> {
        let members = self.members.by_id.iter().flat_map(|(id, member)| {
            let (profile, assignment) = (member.profile.clone(), member.assignment.clone());
            let silence = member.stored_silence;
            let unheard =
                (!silence.is_zero()).then(|| Change::Silence { member: id.clone(), silence });
            [Change::Member(profile), Change::Assignment { member: id.clone(), assignment }]
                .into_iter()
                .chain(unheard)
        });
        members.chain([Change::Header(self.header.clone())]).map(|change| (self.changed_at, change))
    }

    /// Whether the group has members or issued member ids, whose timeouts need ticks.
    pub(super) fn is_active(&self) -> bool {
        self.header.state != State::Empty || !self.issued.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        let issued: usize = self.issued.keys().map(|id| ENTRY_BYTES + id.len()).sum();
        self.members.bytes() + issued + self.header.protocol_type.len()
    }

    pub(super) fn describe(&self) -> Description {
        let members = self.members.by_id.values();
        let members = members.map(|member| (member.profile.clone(), member.assignment.clone()));
        Description { header: self.header.clone(), members: members.collect() }
    }

    /// The subscribed topics, or `None` unless all members are consumers with valid subscriptions.
    pub(super) fn subscribed_topics(&self) -> Option<BTreeSet<String>> {
        let is_known = self.header.state == State::Empty || self.header.protocol_type == "consumer";
        is_known.then(|| self.members.subscribed_topics())?
    }

    /// Handles JoinGroup. `None` means that `handle` is answered when the next generation begins.
    pub(super) fn join(
        &mut self,
        handle: Handle,
        join: Join,
        step: &mut Step,
    ) -> Result<Option<Reply>, Code> {
        self.admit(&join, step)?;
        let Join { mut profile, protocol_type, accepts_id_first } = join;
        let identity = &mut profile.identity;
        if identity.member.is_empty() {
            let prefix = identity.instance.as_ref().unwrap_or(&profile.client_id);
            identity.member = step.new_member_id(prefix);
            if accepts_id_first && identity.instance.is_none() {
                self.issued.insert(identity.member.clone(), step.now + profile.session_timeout);
                return Ok(Some(Reply::Joined(Joined::MemberIdRequired(profile.identity.member))));
            }
        } else if identity.instance.is_some() || self.issued.remove(&identity.member).is_none() {
            identity.clone_from(&self.members.verify(identity)?.profile.identity);
        }

        if let Some(joined) = self.rejoin_generation(&profile, step) {
            return Ok(Some(joined));
        }
        let is_new = self.members.find(&profile.identity).is_none();
        if self.header.state == State::Empty || (is_new && self.delayed_until.is_some()) {
            self.delayed_until = Some(step.now + step.settings.initial_delay);
        }
        if self.header.state == State::Empty {
            // The last members may have used the consumer protocol.
            self.header.leader.clear();
        }
        self.header.protocol_type = protocol_type;
        self.prepare_rebalance(step);
        self.put(profile).wait(handle, step);
        self.complete_join_if_due(step);
        Ok(None)
    }

    fn admit(&self, join: &Join, step: &Step) -> Result<(), Code> {
        let Join { profile, protocol_type, .. } = join;
        if step.group.is_empty() {
            return Err(Code::InvalidGroupId);
        }
        if !step.settings.session_timeouts.contains(&profile.session_timeout) {
            return Err(Code::InvalidSessionTimeout);
        }
        if profile.protocols.len() > PROTOCOLS_MAX || profile.bytes() > MEMBER_BYTES_MAX {
            return Err(Code::MessageTooLarge);
        }
        let fits = self.header.state == State::Empty || *protocol_type == self.header.protocol_type;
        if !fits || protocol_type.is_empty() || self.members.shared_protocols(profile).is_empty() {
            return Err(Code::InconsistentGroupProtocol);
        }
        let known = self.members.find(&profile.identity);
        let is_new = known.is_none() && profile.identity.member.is_empty();
        if (is_new && self.members.by_id.len() + self.issued.len() >= MEMBERS_MAX)
            || profile.bytes()
                > known.map_or(step.room_bytes, |known| known.bytes() + step.rebalance_room_bytes)
        {
            return Err(Code::GroupMaxSizeReached);
        }
        Ok(())
    }

    /// Returns the reply if a known member can rejoin the current generation without a rebalance.
    fn rejoin_generation(&mut self, profile: &Profile, step: &mut Step) -> Option<Reply> {
        let (id, known) = (&profile.identity.member, self.members.find(&profile.identity)?);
        if known.identity.member != *id {
            return self.replace_static(profile, step);
        }
        // A known member usually rejoins because it missed the reply. The exception is the leader
        // of a stable group, which rejoins to trigger a rebalance.
        let has_missed_reply = self.header.state == State::CompletingRebalance
            || (self.header.state == State::Stable && self.header.leader != *id);
        if !has_missed_reply || known.protocols != profile.protocols {
            return None;
        }
        self.members.by_id.get_mut(id)?.heard_at = step.now;
        Some(self.joined(id))
    }

    /// Replaces a restarted static member's entry. Returns the reply unless a rebalance is needed.
    fn replace_static(&mut self, profile: &Profile, step: &mut Step) -> Option<Reply> {
        // Build the reply before `put` updates the leader's id, so that a restarted leader does not
        // see itself as the leader and computes no assignment.
        let joined = self.joined(&profile.identity.member);
        let member = self.put(profile.clone());
        member.heard_at = step.now;
        step.reject(member.waiting.take(), Code::FencedInstanceId);
        let continues = self.header.state == State::Stable
            && self.members.elect_protocol() == Some(&self.header.protocol);
        if !continues {
            self.prepare_rebalance(step);
        }
        step.write(Change::Member(profile.clone()));
        continues.then_some(joined)
    }

    /// Adds a member, or updates the one with the same identity, which keeps its assignment.
    pub(super) fn put(&mut self, profile: Profile) -> &mut Member {
        let id = profile.identity.member.clone();
        let former =
            take_former_member(&mut self.members.by_id, &mut self.header, &profile.identity);
        self.members.by_id.entry(id).or_insert(Member { profile, ..former })
    }

    fn joined(&self, member: &str) -> Reply {
        let shown = self.members.profiles().take_while(|_| member == self.header.leader);
        let members = shown.map(|profile| {
            let subscription = profile.subscription(&self.header.protocol);
            (profile.identity.clone(), subscription.cloned().unwrap_or_default())
        });
        let (header, members) = (self.header.clone(), members.collect());
        Reply::Joined(Joined::Generation { header, member: member.to_owned(), members })
    }

    pub(super) fn enter(&mut self, state: State, step: &mut Step) {
        (self.header.state, self.changed_at) = (state, step.now);
        step.write(Change::Header(self.header.clone()));
    }

    fn prepare_rebalance(&mut self, step: &mut Step) {
        if self.header.state != State::PreparingRebalance {
            for member in self.members.by_id.values_mut() {
                step.reject(member.wake(step.now), Code::RebalanceInProgress);
            }
            self.enter(State::PreparingRebalance, step);
        }
    }

    fn is_overdue(&self, now: Duration) -> bool {
        now >= self.changed_at + self.members.rebalance_timeout()
    }

    fn complete_join_if_due(&mut self, step: &mut Step) {
        if self.header.state != State::PreparingRebalance {
            return;
        }
        let expects_more = self.delayed_until.is_some_and(|until| step.now < until)
            || !self.issued.is_empty()
            || self.members.by_id.values().any(|member| member.waiting.is_none());
        if expects_more && !self.is_overdue(step.now) {
            return;
        }
        self.delayed_until = None;
        // Remove the members that have not rejoined. Static members stay until their sessions
        // expire.
        self.remove_where(
            |it| it.waiting.is_none() && it.profile.identity.instance.is_none(),
            step,
        );
        let joined = self.members.ids_where(|member| member.waiting.is_some());
        if joined.is_empty() && !self.members.by_id.is_empty() {
            self.changed_at = step.now;
        } else {
            self.begin_generation(&joined, step);
        }
    }

    fn begin_generation(&mut self, joined: &[String], step: &mut Step) {
        self.header.generation = self.header.generation.checked_add(1).unwrap_or(1);
        self.header.protocol = self.members.elect_protocol().unwrap_or_default().to_owned();
        if !joined.contains(&self.header.leader) {
            self.header.leader = joined.first().cloned().unwrap_or_default();
        }
        self.members.profiles().for_each(|profile| step.write(Change::Member(profile.clone())));
        self.enter(if joined.is_empty() { State::Empty } else { State::CompletingRebalance }, step);
        for id in joined {
            if let Some(handle) = self.members.by_id.get_mut(id).and_then(|it| it.wake(step.now)) {
                step.reply(handle, Ok(self.joined(id)));
            }
        }
    }

    /// Checks that the sender belongs to the current generation, and restarts its session.
    fn hear(&mut self, claim: &Claim, now: Duration) -> Result<&mut Member, Code> {
        let member = self.members.verify(&claim.identity)?;
        if claim.generation != self.header.generation {
            return Err(Code::IllegalGeneration);
        }
        member.heard_at = now;
        Ok(member)
    }

    /// Handles SyncGroup, and returns the member's assignment. `None` means that the reply goes to
    /// `handle` once the group's leader has sent the assignments.
    pub(super) fn synchronize(
        &mut self,
        handle: Handle,
        request: Synchronize,
        step: &mut Step,
    ) -> Result<Option<Reply>, Code> {
        let header = self.header.clone();
        let member = self.hear(&request.claim, step.now)?;
        if request.protocol_type.is_some_and(|name| name != header.protocol_type)
            || request.protocol.is_some_and(|name| name != header.protocol)
        {
            return Err(Code::InconsistentGroupProtocol);
        }
        match header.state {
            State::Empty | State::PreparingRebalance => Err(Code::RebalanceInProgress),
            State::Stable => Ok(Some(Reply::Assigned(header, member.assignment.clone()))),
            State::CompletingRebalance => {
                member.wait(handle, step);
                if request.claim.identity.member == header.leader {
                    self.assign(request.assignments, step);
                }
                Ok(None)
            }
        }
    }

    fn assign(&mut self, mut assignments: BTreeMap<String, Bytes>, step: &mut Step) {
        let freed: usize = self.members.by_id.values().map(|it| it.assignment.len()).sum();
        if assignments.values().any(|assignment| assignment.len() > MEMBER_BYTES_MAX)
            || assignments.values().map(Bytes::len).sum::<usize>()
                > freed + step.rebalance_room_bytes
        {
            let leader = self.members.by_id.get_mut(&self.header.leader);
            step.reject(leader.and_then(|it| it.wake(step.now)), Code::MessageTooLarge);
            return self.prepare_rebalance(step);
        }
        for (id, member) in &mut self.members.by_id {
            let assignment = assignments.remove(id).unwrap_or_default();
            member.assignment = assignment.clone();
            if let Some(handle) = member.wake(step.now) {
                step.reply(handle, Ok(Reply::Assigned(self.header.clone(), assignment.clone())));
            }
            step.write(Change::Assignment { member: id.clone(), assignment });
        }
        self.enter(State::Stable, step);
    }

    pub(super) fn heartbeat(&mut self, claim: &Claim, now: Duration) -> Result<(), Code> {
        self.hear(claim, now)?;
        self.reject_during(State::PreparingRebalance)
    }

    /// Checks that the sender may commit offsets. A non-member may do so only if the group is
    /// empty. Members may still commit in `PreparingRebalance`, because they still own their
    /// partitions.
    pub(super) fn permit_commit(&mut self, claim: &Claim, now: Duration) -> Result<(), Code> {
        if claim.generation < 0 && self.header.state == State::Empty {
            return Ok(());
        }
        self.hear(claim, now)?;
        self.reject_during(State::CompletingRebalance)
    }

    fn reject_during(&self, state: State) -> Result<(), Code> {
        if self.header.state == state { Err(Code::RebalanceInProgress) } else { Ok(()) }
    }

    /// Removes members, and returns the result for each.
    pub(super) fn leave(&mut self, leavers: &[Identity], step: &mut Step) -> Vec<Code> {
        let codes =
            Vec::from_iter(leavers.iter().map(
                |identity| match self.members.find_leaver(identity) {
                    Ok(id) => {
                        self.remove(id, step);
                        Code::None
                    }
                    Err(Code::UnknownMemberId)
                        if self.issued.remove(&identity.member).is_some() =>
                    {
                        Code::None
                    }
                    Err(code) => code,
                },
            ));
        self.complete_join_if_due(step);
        codes
    }

    fn remove(&mut self, id: String, step: &mut Step) {
        let waiting = self.members.by_id.remove(&id).and_then(|member| member.waiting);
        step.reject(waiting, Code::UnknownMemberId);
        self.prepare_rebalance(step);
        step.write(Change::MemberRemoved(id));
    }

    fn remove_where(&mut self, is_gone: impl Fn(&Member) -> bool, step: &mut Step) {
        self.members.ids_where(is_gone).into_iter().for_each(|id| self.remove(id, step));
    }

    /// Records for the next coordinator which members this one has not heard from.
    pub(super) fn store_silences(&mut self, step: &mut Step) {
        for (id, member) in &mut self.members.by_id {
            if let Some(silence) = member.update_silence(step.now, self.resumed_at) {
                step.write(Change::Silence { member: id.clone(), silence });
            }
        }
    }

    /// Expires issued ids and sessions, and ends a rebalance phase that has timed out.
    pub(super) fn tick(&mut self, step: &mut Step) {
        let now = step.now;
        self.issued.retain(|_, expires_at| now < *expires_at);
        self.remove_where(|member| member.is_expired(now), step);
        self.store_silences(step);
        if self.header.state == State::CompletingRebalance && self.is_overdue(now) {
            self.remove_where(|member| member.waiting.is_none(), step);
        }
        self.complete_join_if_due(step);
    }
}
