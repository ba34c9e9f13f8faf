//! Numbered messages between groups: an outbox for each receiver, and a cursor for each sender.
//!
//! A message stays in its outbox until the receiver has applied it. Parcels may be lost, repeated
//! and reordered, and the cursor still admits each message once, in order.

use std::collections::{BTreeMap, VecDeque};

use loggos_base::GroupId;
use loggos_protocol::kv::{Encoded, Reader};
use loggos_protocol::mail::{Message, MessageBatch};

use crate::snapshot::COUNTER_MAX;

/// An outbox with this many messages takes no creations. It still takes other messages, whose
/// number is bounded by the logs and tokens that exist.
pub(super) const MESSAGES_MAX: usize = 8192;

/// The state of the exchange with one other group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Channel {
    received: u64,
    acknowledged: u64,
    queued: VecDeque<Message>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outboxes(BTreeMap<GroupId, Channel>);

impl Outboxes {
    /// How many of the sender's messages have been applied.
    pub fn received(&self, from: GroupId) -> u64 {
        self.0.get(&from).map_or(0, |channel| channel.received)
    }

    /// How many messages the receiver is known to have applied.
    pub fn acknowledged(&self, to: GroupId) -> u64 {
        self.0.get(&to).map_or(0, |channel| channel.acknowledged)
    }

    /// For each outbox with a matching message, the receiver and the number of the last match.
    pub fn last_matches(&self, matches: impl Fn(&Message) -> bool) -> Vec<(GroupId, u64)> {
        let found = self.0.iter().filter_map(|(to, channel)| {
            Some((*to, channel.acknowledged + channel.queued.iter().rposition(&matches)? as u64))
        });
        found.collect()
    }

    /// The groups for which messages are waiting.
    pub fn receivers(&self) -> impl Iterator<Item = GroupId> {
        self.0.iter().filter(|(_, channel)| !channel.queued.is_empty()).map(|(to, _)| *to)
    }

    /// How many messages have been queued for the receiver in this era.
    pub fn sent(&self, to: GroupId) -> u64 {
        self.0.get(&to).map_or(0, |channel| channel.acknowledged + channel.queued.len() as u64)
    }

    /// The oldest messages for a receiver, as many as fit one request.
    pub fn parcel(&self, from: GroupId, to: GroupId) -> MessageBatch {
        self.parcel_from(self.acknowledged(to), from, to)
    }

    /// Like [`Outboxes::parcel`], but begins with the queued message that has the number `first`.
    pub fn parcel_from(&self, first: u64, from: GroupId, to: GroupId) -> MessageBatch {
        let mut encoded = Vec::new();
        let queued = self.0.get(&to).into_iter().flat_map(|channel| &channel.queued);
        let fitting = queued.skip((first - self.acknowledged(to)) as usize).take_while(|message| {
            message.put(&mut encoded);
            encoded.len() <= MessageBatch::BYTES_MAX
        });
        MessageBatch { from, first, messages: fitting.cloned().collect() }
    }

    pub(super) fn queued(&self) -> impl Iterator<Item = (GroupId, &Message)> {
        self.0.iter().flat_map(|(to, channel)| channel.queued.iter().map(|message| (*to, message)))
    }

    pub(super) fn count(&self) -> usize {
        self.0.values().map(|channel| channel.queued.len()).sum()
    }

    pub(super) fn is_full(&self, to: GroupId) -> bool {
        self.0.get(&to).is_some_and(|channel| channel.queued.len() >= MESSAGES_MAX)
    }

    pub(super) fn send(&mut self, to: GroupId, message: Message) {
        self.0.entry(to).or_default().queued.push_back(message);
    }

    /// Returns the parcel's messages that come next, and counts them as received.
    pub(super) fn admit(&mut self, parcel: MessageBatch) -> Vec<Message> {
        let channel = self.0.entry(parcel.from).or_default();
        let Some(known) = channel.received.checked_sub(parcel.first) else { return Vec::new() };
        let new = Vec::from_iter(parcel.messages.into_iter().skip(known as usize));
        channel.received += new.len() as u64;
        new
    }

    pub(super) fn acknowledge(&mut self, to: GroupId, count: u64) {
        let Some(channel) = self.0.get_mut(&to) else { return };
        while channel.acknowledged < count && channel.queued.pop_front().is_some() {
            channel.acknowledged += 1;
        }
        if channel.queued.is_empty() {
            channel.queued.shrink_to_fit();
        }
    }

    /// The numbers that enter the hash of the state.
    pub(super) fn counters(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|(group, channel)| {
            let queued = channel.queued.len() as u64;
            [u64::from(group.0), channel.received, channel.acknowledged, queued]
        })
    }
}

impl Encoded for Outboxes {
    fn put(&self, out: &mut Vec<u8>) {
        (self.0.len() as u64).put(out);
        for (group, channel) in &self.0 {
            group.put(out);
            channel.received.put(out);
            channel.acknowledged.put(out);
            (channel.queued.len() as u64).put(out);
            channel.queued.iter().for_each(|message| message.put(out));
        }
    }

    fn take(from: &mut Reader<'_>) -> Option<Outboxes> {
        let mut channels = BTreeMap::new();
        for _ in 0..u64::take(from)? {
            let group = GroupId::take(from)?;
            let (received, acknowledged) = (u64::take(from)?, u64::take(from)?);
            let queued = VecDeque::from(Vec::<Message>::take(from)?);
            let earlier = channels.insert(group, Channel { received, acknowledged, queued });
            if earlier.is_some() || received.max(acknowledged) > COUNTER_MAX {
                return None;
            }
        }
        Some(Outboxes(channels))
    }
}
