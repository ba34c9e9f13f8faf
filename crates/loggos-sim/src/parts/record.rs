//! The records that clients append. A record identifies itself, and every byte of it can be
//! checked.
//!
//! A record begins with its client and its number; pseudo-random bytes follow, which depend on both
//! and on the length. So a record that was truncated, joined with another, shifted or corrupted
//! does not parse; one that was truncated to just its name is detected by its length ([`Record`]).
//!
//! Some records have an envelope, which counts towards their length: their name again, as the key,
//! and their number as the timestamp.

use std::fmt;

use loggos_base::records::{KEY_HEADER, RecordParts};
use loggos_base::rng::Rng;
use loggos_client::NewRecord;

use super::trace::digest;

/// Identifies a record within a run, by its client and that client's counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ValueId {
    pub client: u16,
    /// Its number among the client's records.
    pub number: u32,
}

/// The log that a group coordinator writes. Its records do not identify themselves.
pub(crate) const OPAQUE_LOG: &str = "consumer-groups";

/// The names of the logs that transactions write begin with this.
pub(crate) const TRANSACTED_PREFIX: &str = "transacted-";

/// The size of a record's name, and so the least size of a record.
pub(crate) const NAME_SIZE: usize = 6;
/// The size of an envelope with a timestamp and a key of [`NAME_SIZE`] bytes.
const ENVELOPE_SIZE: usize = 6 + 8 + (4 + KEY_HEADER.len()) + (4 + NAME_SIZE);
pub(crate) const ENVELOPED_SIZE_MIN: usize = ENVELOPE_SIZE + NAME_SIZE;

impl fmt::Display for ValueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "c{}-{}", self.client, self.number)
    }
}

impl ValueId {
    /// Added to a client's id for its appends to many logs, which share its session.
    pub(crate) const MANY_LOGS_OFFSET: u16 = 300;

    /// The ids of the producers of Kafka batches. All of their records have envelopes.
    pub(crate) const KAFKA_CLIENTS: std::ops::Range<u16> = 600..700;

    /// The client whose session carries this value.
    pub(crate) fn session_owner(self) -> u16 {
        const CLIENTS_MAX: u16 = 100;
        let owner = self.client.checked_sub(ValueId::MANY_LOGS_OFFSET);
        owner.filter(|id| *id < CLIENTS_MAX).unwrap_or(self.client)
    }

    /// The record with this id and `size` bytes, but at least `NAME_SIZE`.
    pub(crate) fn sized(self, size: usize) -> Record {
        Record { value: self, size: size.max(NAME_SIZE) as u32 }
    }
}

/// A compact form of a record for the checkers. It maps one-to-one to the record's bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Record {
    pub value: ValueId,
    /// How long it is in bytes, with its envelope.
    pub size: u32,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.value, self.size)
    }
}

impl Record {
    /// Whether it has headers and a timestamp.
    fn has_envelope(self) -> bool {
        (self.value.number % 4 == 3 || ValueId::KAFKA_CLIENTS.contains(&self.value.client))
            && self.size as usize >= ENVELOPED_SIZE_MIN
    }

    fn body(self) -> Vec<u8> {
        let envelope_size = if self.has_envelope() { ENVELOPE_SIZE } else { 0 };
        let size = self.size as usize - envelope_size;
        let ValueId { client, number } = self.value;
        let mut bytes = Vec::with_capacity(size + 8);
        bytes.extend_from_slice(&client.to_le_bytes());
        bytes.extend_from_slice(&number.to_le_bytes());
        let mut content = self.content();
        while bytes.len() < size {
            bytes.extend_from_slice(&content().to_le_bytes());
        }
        bytes.truncate(size);
        bytes
    }

    /// The record as its client appends it.
    pub(crate) fn to_append(self) -> NewRecord {
        let body = self.body();
        if !self.has_envelope() {
            return NewRecord::new(body);
        }
        let name = body[..NAME_SIZE].to_vec();
        NewRecord::new(body).with_key(name).with_timestamp_ms(self.value.number.into())
    }

    /// Like [`Record::read`], but names any other record by its digest and by client 0, which does
    /// not exist. Copies of the records of [`OPAQUE_LOG`] are compared in this way.
    pub(crate) fn identify(parts: &RecordParts<'_>) -> Record {
        Record::read(parts).unwrap_or_else(|| {
            let value = ValueId { client: 0, number: digest(parts.body) as u32 };
            Record { value, size: parts.size() as u32 }
        })
    }

    /// Reads a record back; `None` if no client makes such a record.
    pub fn read(parts: &RecordParts<'_>) -> Option<Record> {
        let (name, rest) = parts.body.split_first_chunk::<NAME_SIZE>()?;
        let (client, number) = name.split_first_chunk::<2>()?;
        let client = u16::from_le_bytes(*client);
        let number = u32::from_le_bytes(number.try_into().ok()?);
        let value = ValueId { client, number };
        let record = Record { value, size: u32::try_from(parts.size()).ok()? };
        let envelope_is_right = if record.has_envelope() {
            parts.client_timestamp_ms == Some(number.into())
                && parts.headers.iter().eq([(KEY_HEADER, &name[..])])
        } else {
            parts.size() == parts.body.len()
        };
        let mut content = record.content();
        let (words, tail) = rest.as_chunks::<8>();
        let is_content = words.iter().all(|word| u64::from_le_bytes(*word) == content())
            && content().to_le_bytes().starts_with(tail);
        (envelope_is_right && is_content).then_some(record)
    }

    /// Generates the words after the record's name. Even-numbered records repeat one word, so that
    /// they compress.
    fn content(self) -> impl FnMut() -> u64 {
        let ValueId { client, number } = self.value;
        let name = u64::from(client) << 32 | u64::from(number);
        // Hash the seed, so that neighbouring records do not get shifted copies of one stream.
        let seed = Rng::new(name << 16 ^ u64::from(self.size)).next_u64();
        let mut rng = Rng::new(seed);
        move || if number.is_multiple_of(2) { seed } else { rng.next_u64() }
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::AsRecord;

    use super::*;

    const VALUE: ValueId = ValueId { client: 3, number: 41 };

    fn read(body: &[u8]) -> Option<Record> {
        Record::read(&RecordParts::plain(body))
    }

    #[test]
    fn records_parse_back_and_show_damage() {
        for number in [41, 43] {
            for size in [0, 1, 6, 7, 14, 15, 20, 36, 37, 300] {
                let record = ValueId { number, ..VALUE }.sized(size);
                let sent = record.to_append();
                let parts = sent.as_record();
                assert_eq!(parts.size(), size.max(NAME_SIZE));
                assert_eq!(parts.client_timestamp_ms.is_some(), number == 43 && size >= 37);
                assert_eq!(Record::read(&parts), Some(record));
                for index in 0..parts.body.len() {
                    let mut bad = parts.body.to_vec();
                    bad[index] ^= 1;
                    let bad = RecordParts { body: &bad, ..parts };
                    assert_ne!(Record::read(&bad), Some(record), "byte {index}");
                }
                let lost = RecordParts { client_timestamp_ms: None, ..parts };
                assert!(lost == parts || Record::read(&lost).is_none());
            }
        }
    }

    #[test]
    fn rejects_cut_joined_and_shifted_records() {
        let bytes = VALUE.sized(40).body();
        for size in NAME_SIZE + 1..40 {
            assert_eq!(read(&bytes[..size]), None, "cut to {size} bytes");
        }
        assert_ne!(read(&bytes[..NAME_SIZE]), Some(VALUE.sized(40)));
        let next = ValueId { number: 42, ..VALUE }.sized(40).body();
        assert_eq!(read(&[&bytes[..20], &next[20..]].concat()), None);
        assert_eq!(read(&[&bytes[..], &next[..]].concat()), None);
        assert_eq!(read(&[&bytes[..10], &bytes[9..39]].concat()), None);
    }
}
