//! Fetch sessions (KIP-227), in which requests and responses name only the changed partitions.
//!
//! A session belongs to its connection, so no other client can use or evict it. A client whose
//! session is refused or lost falls back to full fetches.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;

use loggos_gateway_common::kafka::table::random;

use super::partition::Wanted;
use crate::api::topic_lookup::TopicKey;
use crate::budget::{Budget, Reservation, SHARE_BYTES};
use crate::error::Code;
use crate::wire::{Decoded, Reader};

/// With fewer partitions, a session would save next to nothing.
const PARTITIONS_MIN: usize = 16;
/// The estimated memory use of a topic and of a partition in a session.
const TOPIC_BYTES: usize = 1024;
const PARTITION_BYTES: usize = 80;

/// The epochs of full fetches that do and do not ask for a session.
const FIRST_EPOCH: i32 = 0;
const NO_EPOCH: i32 = -1;

/// The partitions that a request names.
pub(super) type Named = Vec<(TopicKey, Vec<Wanted>)>;

/// The fields of a fetch that concern its session.
pub(super) struct SessionFields {
    version: i16,
    id: i32,
    epoch: i32,
    forgotten: Vec<(TopicKey, Vec<i32>)>,
}

impl SessionFields {
    /// Reads the id and the epoch, and then the topics and the forgotten topics.
    pub(super) fn decode(input: &mut Reader) -> Decoded<(SessionFields, Named)> {
        let numbers = input.since(7, |input| Ok((input.i32()?, input.i32()?)))?;
        let (id, epoch) = numbers.unwrap_or((0, NO_EPOCH));
        let mut fields = SessionFields { version: input.version, id, epoch, forgotten: Vec::new() };
        let named =
            input.structs(|input| Ok((read_key(input)?, input.structs(Wanted::decode)?)))?;
        if input.version >= 7 {
            fields.forgotten =
                input.structs(|input| Ok((read_key(input)?, input.array(Reader::i32)?)))?;
        }
        Ok((fields, named))
    }

    /// Whether the request only ends a session, as Java's consumer does when it is closed.
    pub(super) fn only_closes(&self, named: &Named) -> bool {
        self.id != 0 && self.epoch == NO_EPOCH && named.is_empty()
    }

    fn is_incremental(&self) -> bool {
        self.id != 0 && self.epoch > FIRST_EPOCH
    }
}

fn read_key(input: &mut Reader) -> Decoded<TopicKey> {
    match input.since(13, Reader::uuid)? {
        Some(id) => Ok(TopicKey::Id(id)),
        None => input.topic_name().map(TopicKey::Name),
    }
}

/// What a session remembers of a topic's partitions.
#[derive(Default)]
pub(super) struct SessionTopic(BTreeMap<i32, Entry>);

struct Entry {
    wanted: Wanted,
    /// The log's bounds in the last response that named the partition, unless it had an error.
    reported: Option<Range<u64>>,
}

impl SessionTopic {
    /// Remembers the bounds that the client is about to learn, and returns whether they are new to
    /// it. `None` stands for an error, which is always reported.
    pub(super) fn report(&mut self, index: i32, bounds: Option<Range<u64>>) -> bool {
        let Some(Entry { reported, .. }) = self.0.get_mut(&index) else { return true };
        let is_new = bounds.is_none() || bounds != *reported;
        *reported = bounds;
        is_new
    }
}

pub(super) struct Session {
    pub id: i32,
    /// The version of its requests, which decides whether topics are known by name or by id.
    version: i16,
    next_epoch: i32,
    topics: HashMap<TopicKey, SessionTopic>,
    memory: Reservation,
}

impl Session {
    /// Opens, continues or closes the connection's session, and returns the partitions to fetch.
    /// Afterwards `current` is the session of this fetch, if it has one.
    pub(super) fn apply(
        current: &mut Option<Session>,
        fields: SessionFields,
        named: Named,
        budget: &Budget,
    ) -> Result<Named, Code> {
        let SessionFields { version, id, epoch, .. } = fields;
        let former = current.take();
        if !fields.is_incremental() {
            drop(former);
            let count: usize = named.iter().map(|(_, partitions)| partitions.len()).sum();
            if epoch == FIRST_EPOCH && count >= PARTITIONS_MIN {
                let id = (i32::from_le_bytes(random()) & i32::MAX).max(1);
                let (topics, memory) = Default::default();
                let session = Session { id, version, next_epoch: epoch, topics, memory };
                *current = session.updated(&named, &[], budget);
            }
            return Ok(named);
        }
        let session = former.filter(|session| (session.id, session.version) == (id, version));
        let session = session.ok_or(Code::FetchSessionIdNotFound)?;
        if session.next_epoch != epoch {
            return Err(Code::InvalidFetchSessionEpoch);
        }
        let session = session.updated(&named, &fields.forgotten, budget);
        let session = current.insert(session.ok_or(Code::FetchSessionIdNotFound)?);
        let all = session.topics.iter().map(|(key, SessionTopic(partitions))| {
            (key.clone(), partitions.values().map(|entry| entry.wanted).collect())
        });
        Ok(all.collect())
    }

    /// Applies a request's changes. Returns `None` if there is no memory for the result.
    fn updated(
        mut self,
        named: &Named,
        forgotten: &[(TopicKey, Vec<i32>)],
        budget: &Budget,
    ) -> Option<Session> {
        for (key, partitions) in named {
            let SessionTopic(entries) = self.topics.entry(key.clone()).or_default();
            for &wanted in partitions {
                entries.entry(wanted.index).or_insert(Entry { wanted, reported: None }).wanted =
                    wanted;
            }
        }
        for (key, indexes) in forgotten {
            if let Some(SessionTopic(entries)) = self.topics.get_mut(key) {
                indexes.iter().for_each(|index| _ = entries.remove(index));
            }
        }
        self.topics.retain(|_, SessionTopic(entries)| !entries.is_empty());
        self.topics.shrink_to(2 * self.topics.len());
        self.next_epoch = self.next_epoch.checked_add(1).unwrap_or(1);

        let sizes = self.topics.values().map(|topic| TOPIC_BYTES + topic.0.len() * PARTITION_BYTES);
        let bytes = Some(sizes.sum()).filter(|bytes| *bytes <= SHARE_BYTES)?;
        drop(std::mem::take(&mut self.memory));
        self.memory = budget.try_reserve(bytes)?;
        Some(self)
    }

    pub(super) fn topic(&mut self, key: &TopicKey) -> Option<&mut SessionTopic> {
        self.topics.get_mut(key)
    }
}
