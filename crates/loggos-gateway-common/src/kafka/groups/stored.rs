//! Rebuilds a shard's consumer groups from its records, for a new coordinator or for a report.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::offsets::Offsets;
use super::record::{Change, Record};
use super::values::{Header, Identity, Profile, State, TopicOffsets};

/// The state of a shard's consumer groups, rebuilt from its log.
#[derive(Debug, Default)]
pub struct Stored {
    /// Every consumer group that occurs in the log, even if it no longer
    /// [exists](StoredGroup::exists).
    pub groups: BTreeMap<String, StoredGroup>,
    /// The highest [`Record::time`] replayed so far.
    pub time: Duration,
    /// The id of the cluster in which this state is valid, unless an older release has written it.
    pub cluster: Option<u128>,
}

impl Stored {
    /// Applies the next record of the log.
    pub fn replay(&mut self, Record { time, group, change }: Record) {
        self.time = self.time.max(time);
        if let Change::Cluster(id) = change {
            self.cluster = Some(id);
        }
        self.groups.entry(group).or_default().replay(time, change);
    }

    /// Like [`Stored::replay`], for a record of an open transaction, which can only hold offsets.
    pub fn replay_undecided(&mut self, position: u64, Record { time, group, change }: Record) {
        if let Change::Offsets { topic, offsets } = change {
            self.groups
                .entry(group)
                .or_default()
                .offsets
                .pending
                .push(position, topic, offsets, time);
        }
    }
}

/// The part of a consumer group that survives a change of coordinator.
#[derive(Debug, Default)]
pub struct StoredGroup {
    /// The group's phase, generation, assignor and leader.
    pub header: Header,
    /// When the current rebalance phase began, on the same clock as [`Record::time`].
    pub changed_at: Duration,
    /// The members by id.
    pub members: BTreeMap<String, StoredMember>,
    /// The committed offsets, possibly including those of deleted topics.
    pub offsets: Offsets,
    /// By topic, the partitions whose offset comes from a [`Change::FallbackOffsets`].
    fallbacks: BTreeMap<String, BTreeSet<i32>>,
}

impl StoredGroup {
    fn replay(&mut self, time: Duration, change: Change) {
        match change {
            Change::Clock | Change::Cluster(_) => {}
            Change::Header(header) => (self.header, self.changed_at) = (header, time),
            Change::Member(profile) => {
                let former =
                    take_former_member(&mut self.members, &mut self.header, &profile.identity);
                let id = profile.identity.member.clone();
                self.members.entry(id).or_insert(StoredMember { profile, ..former });
            }
            Change::MemberRemoved(member) => _ = self.members.remove(&member),
            Change::Assignment { member, assignment } => {
                self.members.entry(member).and_modify(|it| it.assignment = assignment);
            }
            Change::Silence { member, silence } => {
                self.members.entry(member).and_modify(|it| it.silence = silence);
            }
            Change::Offsets { topic, offsets } => {
                if let Some(fallbacks) = self.fallbacks.get_mut(&topic) {
                    offsets.partitions.keys().for_each(|index| _ = fallbacks.remove(index));
                }
                self.offsets.put(topic, offsets, time);
            }
            Change::FallbackOffsets { topic, offsets } => self.fall_back(topic, offsets, time),
            Change::OffsetsRemoved { topic, partitions } => {
                self.offsets.remove(&topic, &partitions)
            }
            Change::GroupRemoved => *self = StoredGroup::default(),
        }
    }

    /// Takes a snapshot's offsets for the partitions that no retained record has set. Such a record
    /// is at least as new, and newer if it was still undecided at the time of the snapshot.
    fn fall_back(&mut self, topic: String, mut offsets: TopicOffsets, time: Duration) {
        let (fallbacks, topic_id) =
            (self.fallbacks.entry(topic.clone()).or_default(), offsets.topic_id);
        offsets.partitions.retain(|index, _| match self.offsets.find(&topic, *index) {
            Some((id, has_offset)) if id == topic_id => !has_offset || fallbacks.contains(index),
            Some(_) => !fallbacks.is_empty(),
            None => true,
        });
        if !offsets.partitions.is_empty() {
            fallbacks.extend(offsets.partitions.keys());
            self.offsets.put_beneath_pending(topic, offsets, time);
        }
    }

    /// Whether the consumer group has had a join or a commit, and has not been removed since.
    pub fn exists(&self) -> bool {
        self.header.state != State::Empty || self.header.generation != 0 || !self.offsets.is_empty()
    }
}

/// The part of a member that survives a change of coordinator.
#[derive(Debug, Default)]
pub struct StoredMember {
    /// The data that the member sent when it joined.
    pub profile: Profile,
    /// The member's latest assignment, as the group's leader encoded it.
    pub assignment: Bytes,
    /// How much of the member's session timeout had passed without a heartbeat when this was last
    /// recorded.
    pub silence: Duration,
}

impl AsRef<Profile> for StoredMember {
    fn as_ref(&self) -> &Profile {
        &self.profile
    }
}

/// Finds a static member by its instance id, and any other by its member id.
pub fn find_member<'a>(
    by_id: &'a BTreeMap<String, impl AsRef<Profile>>,
    identity: &Identity,
) -> Option<&'a Profile> {
    let mut profiles = by_id.values().map(AsRef::as_ref);
    match by_id.get(&identity.member).map(AsRef::as_ref) {
        Some(profile) if profile.identity == *identity => Some(profile),
        found if identity.instance.is_none() => found,
        _ => profiles.find(|profile| profile.identity.instance == identity.instance),
    }
}

/// Removes and returns the member that `joining` replaces, or a default if there is none. If that
/// member was the leader, `joining` becomes the leader.
pub fn take_former_member<M: AsRef<Profile> + Default>(
    by_id: &mut BTreeMap<String, M>,
    header: &mut Header,
    joining: &Identity,
) -> M {
    let former = find_member(by_id, joining).map(|it| it.identity.member.clone());
    if former.as_ref() == Some(&header.leader) {
        header.leader.clone_from(&joining.member);
    }
    former.and_then(|id| by_id.remove(&id)).unwrap_or_default()
}
