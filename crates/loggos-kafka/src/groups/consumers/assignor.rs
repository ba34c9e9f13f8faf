//! Decides which member each partition should end up with.
//!
//! Guarantee: each partition of a subscribed topic goes to exactly one of the topic's subscribers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};

use crate::groups::consumer_messages::{Assignor, Partition, SubscribedTopic};

/// How many of a member's topics are compared for one move.
const TOPICS_COMPARED_MAX: usize = 32;

pub(super) struct Candidate<'a> {
    /// The member's topics, sorted by id.
    pub topics: &'a [SubscribedTopic],
    /// The member's share of the previous assignment.
    pub previous: &'a BTreeSet<Partition>,
}

/// Returns each candidate's partitions. The sizes of the topics are taken from `topics`, because
/// some candidates may not have noticed new partitions yet.
pub(super) fn assign(
    assignor: Assignor,
    topics: &BTreeMap<u128, SubscribedTopic>,
    candidates: &[Candidate<'_>],
) -> Vec<BTreeSet<Partition>> {
    let mut subscribers = BTreeMap::<u128, Vec<usize>>::new();
    for (member, candidate) in candidates.iter().enumerate() {
        candidate.topics.iter().for_each(|it| subscribers.entry(it.id).or_default().push(member));
    }
    let subscribers = Vec::from_iter(subscribers.into_iter().map(|(id, all)| (&topics[&id], all)));
    let mut draft = Draft { shares: vec![Share::default(); candidates.len()], candidates };
    match assignor {
        Assignor::Range => draft.divide_into_ranges(&subscribers),
        Assignor::Uniform => {
            let kept = draft.keep_previous(topics);
            draft.hand_out(subscribers, &kept);
            while draft.balance() {}
        }
    }
    let partitions = |(topic_id, indexes): (u128, Vec<i32>)| {
        let topic = &topics[&topic_id].name;
        indexes.into_iter().map(move |index| Partition { topic_id, index, topic: topic.clone() })
    };
    let shares = draft.shares.into_iter();
    shares.map(|share| share.by_topic.into_iter().flat_map(partitions).collect()).collect()
}

/// A topic with the indexes of the candidates that subscribe to it.
type Subscribers<'a> = (&'a SubscribedTopic, Vec<usize>);

#[derive(Clone, Default)]
struct Share {
    by_topic: BTreeMap<u128, Vec<i32>>,
    size: usize,
    /// The topic of the last partition that was taken from this share.
    last_taken: u128,
}

impl Share {
    fn push(&mut self, topic: u128, index: i32) {
        self.by_topic.entry(topic).or_default().push(index);
        self.size += 1;
    }

    /// Takes the partition that was added last, which the member is least likely to be consuming.
    fn pop(&mut self, topic: u128) -> i32 {
        let indexes = self.by_topic.get_mut(&topic).expect("the share has the topic");
        let index = indexes.pop().expect("a topic without partitions is removed");
        if indexes.is_empty() {
            self.by_topic.remove(&topic);
        }
        (self.size, self.last_taken) = (self.size - 1, topic);
        index
    }

    fn count(&self, topic: u128) -> isize {
        self.by_topic.get(&topic).map_or(0, |indexes| indexes.len() as isize)
    }
}

struct Draft<'a> {
    candidates: &'a [Candidate<'a>],
    shares: Vec<Share>,
}

impl Draft<'_> {
    fn subscribes(&self, member: usize, topic: u128) -> bool {
        self.candidates[member].topics.binary_search_by_key(&topic, |it| it.id).is_ok()
    }

    fn divide_into_ranges(&mut self, topics: &[Subscribers<'_>]) {
        for (topic, members) in topics {
            let (count, mut indexes) = (topic.partitions as usize, 0..topic.partitions);
            for (rank, member) in members.iter().enumerate() {
                let size = count / members.len() + usize::from(rank < count % members.len());
                indexes.by_ref().take(size).for_each(|it| self.shares[*member].push(topic.id, it));
            }
        }
    }

    /// Gives the members those of their previous partitions that they still subscribe to, and
    /// returns them.
    fn keep_previous(&mut self, topics: &BTreeMap<u128, SubscribedTopic>) -> BTreeSet<(u128, i32)> {
        let mut kept = BTreeSet::new();
        for (member, candidate) in self.candidates.iter().enumerate() {
            for &Partition { topic_id, index, .. } in candidate.previous {
                if self.subscribes(member, topic_id)
                    && index < topics[&topic_id].partitions
                    && kept.insert((topic_id, index))
                {
                    self.shares[member].push(topic_id, index);
                }
            }
        }
        kept
    }

    /// Gives each remaining partition to the subscriber with the fewest. Topics with few
    /// subscribers go first, because they leave the least choice.
    fn hand_out(&mut self, mut topics: Vec<Subscribers<'_>>, kept: &BTreeSet<(u128, i32)>) {
        topics.sort_by_key(|(_, members)| members.len());
        for (topic, members) in topics {
            let mut by_size = self.by_size(members);
            for index in (0..topic.partitions).filter(|it| !kept.contains(&(topic.id, *it))) {
                let (size, member) = by_size.pop_first().expect("the topic has a subscriber");
                self.shares[member].push(topic.id, index);
                by_size.insert((size + 1, member));
            }
        }
    }

    fn by_size(&self, members: impl IntoIterator<Item = usize>) -> BTreeSet<(usize, usize)> {
        members.into_iter().map(|member| (self.shares[member].size, member)).collect()
    }

    /// Moves partitions from the largest shares to those that are smaller by two or more. Returns
    /// whether any has moved, which may have made further moves possible.
    fn balance(&mut self) -> bool {
        let (mut by_size, mut has_moved) = (self.by_size(0..self.shares.len()), false);
        while let Some((size, donor)) = by_size.pop_last() {
            let mut smaller = by_size.iter().copied().take_while(|(other, _)| other + 1 < size);
            let found =
                smaller.find_map(|entry| Some((entry, self.topic_to_move(donor, entry.1)?)));
            if let Some(((other_size, receiver), topic)) = found {
                let index = self.shares[donor].pop(topic);
                self.shares[receiver].push(topic, index);
                by_size.remove(&(other_size, receiver));
                by_size.extend([(other_size + 1, receiver), (size - 1, donor)]);
                has_moved = true;
            }
        }
        has_moved
    }

    /// Prefers the topic that the two members share least evenly, so that a busy topic is spread.
    fn topic_to_move(&self, donor: usize, receiver: usize) -> Option<u128> {
        let (from, to) = (&self.shares[donor], &self.shares[receiver]);
        let later = from.by_topic.range((Excluded(from.last_taken), Unbounded));
        later
            .chain(from.by_topic.range(..=from.last_taken))
            .filter(|(topic, _)| self.subscribes(receiver, **topic))
            .take(TOPICS_COMPARED_MAX)
            .min_by_key(|(topic, indexes)| Reverse(indexes.len() as isize - to.count(**topic)))
            .map(|(topic, _)| *topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Shares = Vec<BTreeSet<Partition>>;

    /// Topic `id` has `sizes[id]` partitions. Each subscription is a bit mask of topic ids.
    fn run(assignor: Assignor, sizes: &[i32], subscriptions: &[u8], previous: &Shares) -> Shares {
        let topic = |(id, &partitions)| (id, SubscribedTopic { id, name: "t".into(), partitions });
        let topics = BTreeMap::from_iter((0..).zip(sizes).map(topic));
        let subscribed = |mask: &u8| {
            Vec::from_iter(topics.values().filter(|topic| mask >> topic.id & 1 == 1).cloned())
        };
        let (wanted, none) =
            (Vec::from_iter(subscriptions.iter().map(subscribed)), BTreeSet::new());
        let candidates = wanted.iter().enumerate().map(|(member, topics)| Candidate {
            topics,
            previous: previous.get(member).unwrap_or(&none),
        });
        assign(assignor, &topics, &Vec::from_iter(candidates))
    }

    fn keys(share: &BTreeSet<Partition>) -> Vec<(u128, i32)> {
        share.iter().map(|partition| (partition.topic_id, partition.index)).collect()
    }

    #[test]
    fn ranges_keep_equal_numbers_together() {
        let shares = run(Assignor::Range, &[3, 3], &[3, 3], &Vec::new());
        assert_eq!(keys(&shares[0]), [(0, 0), (0, 1), (1, 0), (1, 1)]);
        assert_eq!(keys(&shares[1]), [(0, 2), (1, 2)]);
    }

    #[test]
    fn a_newcomer_takes_only_its_share_and_some_of_each_topic() {
        let mut before = Shares::new();
        for members in 1..=12 {
            let after = run(Assignor::Uniform, &[24, 24, 13], &vec![7; members], &before);
            assert!(after.iter().all(|share| (0..=1).contains(&(share.len() - 61 / members))));
            assert!(before.iter().zip(&after).all(|(old, new)| new.is_subset(old)), "{members}");
            if members == 2 {
                assert_eq!(after[1].iter().filter(|it| it.topic_id == 0).count(), 12);
            }
            before = after;
        }
    }

    #[test]
    fn any_subscriptions_are_covered_once_and_balanced() {
        let (sizes, mut previous) = ([7, 1, 4], Shares::new());
        for masks in 0..8u16.pow(4) {
            let subscriptions = [0, 3, 6, 9].map(|shift| (masks >> shift & 7) as u8);
            let wants = |member: usize, topic: u128| subscriptions[member] >> topic & 1 == 1;
            let wanted = (0..3).filter(|topic| (0..4).any(|member| wants(member, *topic)));
            let all = wanted.flat_map(|id| (0..sizes[id as usize]).map(move |index| (id, index)));
            let all = Vec::from_iter(all);
            for assignor in [Assignor::Range, Assignor::Uniform] {
                previous = run(assignor, &sizes, &subscriptions, &previous);
                let mut given = Vec::from_iter(previous.iter().flat_map(keys));
                given.sort_unstable();
                assert_eq!(given, all, "{subscriptions:?}");
                assert!((0..4).all(|at| previous[at].iter().all(|it| wants(at, it.topic_id))));
            }
            for (share, other) in previous.iter().flat_map(|it| (0..4).map(move |at| (it, at))) {
                let may_give = share.iter().any(|it| wants(other, it.topic_id));
                assert!(!may_give || share.len() <= previous[other].len() + 1, "{subscriptions:?}");
            }
            assert_eq!(run(Assignor::Uniform, &sizes, &subscriptions, &previous), previous);
        }
    }
}
