//! What a group's log records about its own writes to the store.
//!
//! A copy of a cluster's disks has the same cluster id and the same past as the original. Only the
//! random values that each log has chosen since then tell the two apart. The leader replaces the
//! whole lineage with one command, and the state machine keeps it as opaque bytes.

use std::ops::RangeInclusive;

use bytes::Bytes;
use loggos_base::ClusterId;
use loggos_protocol::kv::{Encoded, Reader};

use super::ObjectId;

/// The most writers that a lineage remembers. Objects of older writers are recognized only through
/// the manifest. Together, these limits keep a lineage under 3 KiB, so that it fits in the reserve
/// of a full disk.
const WRITERS_MAX: usize = 192;
const HEAD_VALUES_MAX: usize = 32;
const SET_ASIDE_MAX: usize = 32;
/// The low bits of a nonce distinguish the uploads of one writer.
const UPLOAD_BITS: u32 = 24;

/// A random id of the process that uploads. It forms the upper bits of its objects' nonces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriterId(pub u64);

impl WriterId {
    /// A placeholder id that matches no nonce.
    const NOBODY: WriterId = WriterId(1 << (u64::BITS - UPLOAD_BITS));

    pub fn of_nonce(nonce: u64) -> WriterId {
        WriterId(nonce >> UPLOAD_BITS)
    }

    /// Builds a nonce from this writer's id and the low bits of `upload`.
    pub fn nonce(self, upload: u64) -> u64 {
        self.0 << UPLOAD_BITS | upload & ((1 << UPLOAD_BITS) - 1)
    }
}

/// Who created an object, according to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Own,
    /// The object belongs to another history of the cluster.
    Foreign,
    /// The log names no writer for the object's version.
    Unrecorded,
}

/// A group's record of the heads and objects that it has written to the store. A tier below feature
/// level 7 has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The cluster that may write. It differs from the present one after `loggos recover`.
    pub cluster: Option<ClusterId>,
    /// Whether writes are on hold: the cluster has started at new addresses, and no operator has
    /// confirmed yet that it is not a copy.
    pub is_held: bool,
    /// A digest of the addresses that caused the last hold.
    pub addresses: u64,
    /// The number of the latest head in the store that a leader has recognized as the group's own.
    pub head_number: u64,
    /// The random value of the head `head_number`, followed by the values chosen for later heads.
    pub head_values: Vec<u64>,
    /// The heads up to this number describe the tier before a take-over, and are never deleted.
    pub inherited_head: u64,
    /// Each writer, with the first version that it may upload. Sorted by version.
    pub writers: Vec<(u64, WriterId)>,
    /// The version ranges that take-overs have skipped. Their objects belong to another history.
    pub set_aside: Vec<RangeInclusive<u64>>,
}

/// Describes the latest head: a numbered object in the store that names the current manifest.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HeadInfo {
    pub number: u64,
    /// A random value that the writer's group committed to its log before writing the head.
    pub value: u64,
    pub writer: WriterId,
    /// How long the head's writer waits before deleting an object that it has found unused.
    pub grace_ms: u64,
    /// The writer adds a head at this interval, even when it has nothing to upload.
    pub interval_ms: u64,
}

impl Lineage {
    pub fn origin(&self, object: ObjectId) -> Origin {
        if self.set_aside.iter().any(|versions| versions.contains(&object.version)) {
            return Origin::Foreign;
        }
        let earlier = self.writers.partition_point(|(first, _)| *first <= object.version);
        match self.writers[..earlier].last() {
            None => Origin::Unrecorded,
            Some((_, writer)) if *writer == WriterId::of_nonce(object.nonce) => Origin::Own,
            Some(_) => Origin::Foreign,
        }
    }

    /// Whether the head's random value is one that this group committed to its log. `false` proves
    /// that the cluster's history has forked only if this lineage was obtained after the head was
    /// read.
    pub fn has_chosen(&self, head: &HeadInfo) -> bool {
        self.head_values.contains(&head.value)
    }

    /// Records that the store has this head, if it is the group's own. Earlier values are dropped,
    /// because they can no longer become the latest head.
    pub fn recognize(&mut self, head: &HeadInfo) {
        if let Some(index) = self.head_values.iter().position(|own| *own == head.value) {
            self.head_values.drain(..index);
            self.head_number = self.head_number.max(head.number);
        }
    }

    /// Records the value of the head that is to follow the `present` one.
    pub fn choose_head(&mut self, value: u64, present: Option<&HeadInfo>) {
        present.into_iter().for_each(|head| self.recognize(head));
        if self.head_values.len() >= HEAD_VALUES_MAX {
            self.head_values.remove(1);
        }
        self.head_values.push(value);
    }

    pub fn is_writer(&self, writer: WriterId) -> bool {
        self.writers.last().is_some_and(|(_, last)| *last == writer)
    }

    /// Records that only `writer` uploads from this version on.
    pub fn set_writer(&mut self, first_version: u64, writer: WriterId) {
        if !self.is_writer(writer) {
            self.writers.push((first_version, writer));
            self.writers.drain(..self.writers.len().saturating_sub(WRITERS_MAX));
        }
    }

    /// Takes over a store from another history: continues after its `head`, and sets aside its
    /// object `versions`.
    pub fn inherit(&mut self, head: Option<&HeadInfo>, versions: RangeInclusive<u64>) {
        self.head_number = head.map_or(0, |head| head.number);
        self.inherited_head = self.head_number;
        self.head_values = Vec::from_iter(head.map(|head| head.value));
        // If the store is itself a replica, more of the old writer's objects may still arrive. They
        // must count as foreign.
        self.writers.retain(|(first, _)| first < versions.start());
        self.set_writer(*versions.start(), WriterId::NOBODY);
        self.set_aside.extend((!versions.is_empty()).then_some(versions));
        self.set_aside.drain(..self.set_aside.len().saturating_sub(SET_ASIDE_MAX));
    }

    /// Continues after `head`, the highest one in a copy of the store. The copy usually lacks the
    /// latest heads, and the value of its own has been forgotten.
    pub fn follow_copy(&mut self, head: Option<&HeadInfo>) {
        if !head.is_some_and(|head| self.has_chosen(head) && head.number >= self.head_number) {
            self.head_number = head.map_or(0, |head| head.number);
            self.inherited_head = self.inherited_head.min(self.head_number);
            self.head_values = Vec::from_iter(head.map(|head| head.value));
        }
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.cluster.map(|id| Bytes::copy_from_slice(&id.0.to_le_bytes())).put(&mut out);
        self.is_held.put(&mut out);
        for number in [self.addresses, self.head_number, self.inherited_head] {
            number.put(&mut out);
        }
        self.head_values.put(&mut out);
        let writers = self.writers.iter().flat_map(|(first, writer)| [*first, writer.0]);
        Vec::from_iter(writers).put(&mut out);
        let set_aside = self.set_aside.iter().flat_map(|range| [*range.start(), *range.end()]);
        Vec::from_iter(set_aside).put(&mut out);
        out.into()
    }

    /// Invalid bytes give a lineage that permits no write until an operator takes the tier over.
    pub fn decode(bytes: &[u8]) -> Lineage {
        Lineage::parse(&mut Reader::new(bytes))
            .unwrap_or_else(|| Lineage { is_held: !bytes.is_empty(), ..Lineage::default() })
    }

    fn parse(from: &mut Reader<'_>) -> Option<Lineage> {
        let cluster = match <Option<Bytes> as Encoded>::take(from)? {
            Some(id) => Some(ClusterId(u128::from_le_bytes(id[..].try_into().ok()?))),
            None => None,
        };
        Some(Lineage {
            cluster,
            is_held: Encoded::take(from)?,
            addresses: Encoded::take(from)?,
            head_number: Encoded::take(from)?,
            inherited_head: Encoded::take(from)?,
            head_values: Encoded::take(from)?,
            writers: take_pairs(from, |first, writer| (first, WriterId(writer)))?,
            set_aside: take_pairs(from, RangeInclusive::new)?,
        })
    }
}

fn take_pairs<T>(from: &mut Reader<'_>, make: fn(u64, u64) -> T) -> Option<Vec<T>> {
    Some(Vec::<u64>::take(from)?.as_chunks().0.iter().map(|&[a, b]| make(a, b)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_that_arrive_after_a_take_over_are_foreign() {
        let (mut lineage, writer) = (Lineage::default(), WriterId(5));
        lineage.set_writer(1, writer);
        lineage.inherit(None, 4..=6);
        let origin = |version| lineage.origin(ObjectId::new(version, writer.nonce(0), 1));
        assert_eq!([3, 6, 7].map(origin), [Origin::Own, Origin::Foreign, Origin::Foreign]);
    }

    #[test]
    fn a_long_history_stays_small_and_keeps_the_last_recognized_head() {
        let mut lineage = Lineage { cluster: Some(ClusterId(u128::MAX)), ..Lineage::default() };
        let (head, start) = (HeadInfo { number: 5, value: 7, ..HeadInfo::default() }, 1 << 30);
        (start - 99..start).for_each(|version| lineage.inherit(Some(&head), version..=version));
        let nonce = |version: u64| !(version << UPLOAD_BITS);
        for version in start..start + 1000 {
            lineage.choose_head(!version, Some(&head));
            lineage.set_writer(version, WriterId::of_nonce(nonce(version)));
        }
        assert!(lineage.has_chosen(&head) && lineage.encode().len() < 3 * 1024);
        assert_eq!(Lineage::decode(&lineage.encode()), lineage);

        let origin = |version, nonce| lineage.origin(ObjectId::new(version, nonce, 1));
        assert_eq!(origin(start + 900, nonce(start + 900)), Origin::Own);
        assert_eq!(origin(start + 901, nonce(start + 900)), Origin::Foreign);
        assert_eq!(origin(start, nonce(start)), Origin::Unrecorded);
        assert_eq!(origin(start - 1, 0), Origin::Foreign);
    }
}
