//! Converts between S2 records and log records.
//!
//! Body and headers are unchanged, and S2's timestamp is the client's timestamp. So `loggos read`
//! shows a stream as its users see it. Header names that begin with `s2:` are reserved for the
//! gateway.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use loggos_client::{AsRecord, Headers, NewRecord};
use loggos_protocol::{APPEND_BYTES_MAX, RECORD_BYTES_MAX, RECORD_PREFIX_SIZE};
use s2_api::v1::error::ErrorCode;
use s2_common::record::{
    CommandRecord, FencingToken, Header, Metered, Record, SequencedRecord, StreamPosition,
};
use s2_common::stream::{AppendInput, AppendRecordParts};

use super::error::{S2Error, S2Result};

const OWN_PREFIX: &str = "s2:";
/// Before a name in base64: one that is not UTF-8, or looks like the gateway's.
const ESCAPE_PREFIX: &str = "s2:base64:";
/// The header that holds [`Effects`].
const EFFECTS_HEADER: &str = "s2:effects";
/// Any record may get that header.
const EFFECTS_BYTES_MAX: usize = 64;
/// The records of one append to the log, with their lengths.
pub(super) const ROUND_BYTES_MAX: usize = APPEND_BYTES_MAX - EFFECTS_BYTES_MAX;

const _: () = assert!(
    16 + EFFECTS_HEADER.len() + s2_common::record::MAX_FENCING_TOKEN_LENGTH <= EFFECTS_BYTES_MAX
);

/// What the command records of one append come to. Its last record carries them, so that the next
/// sequencer finishes the work if this one dies.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Effects {
    pub token: FencingToken,
    pub trim_before: u64,
}

impl Effects {
    pub(super) fn add_to(&self, record: NewRecord) -> NewRecord {
        let value = [&self.trim_before.to_be_bytes(), self.token.as_bytes()].concat();
        record.with_header(EFFECTS_HEADER, value)
    }

    pub(super) fn of(headers: &Headers) -> Option<Effects> {
        let (trim_before, token) = headers.get(EFFECTS_HEADER)?.split_first_chunk()?;
        let token = str::from_utf8(token).ok()?.parse().ok()?;
        Some(Effects { token, trim_before: u64::from_be_bytes(*trim_before) })
    }
}

/// Records that are appended together or not at all.
#[derive(Debug)]
pub(super) struct Input {
    /// With the timestamps that the client has given.
    pub records: Vec<NewRecord>,
    /// Each with the index of its record.
    pub commands: Vec<(u64, CommandRecord)>,
    pub match_seq_num: Option<u64>,
    pub token: Option<FencingToken>,
    /// What the records take in the log.
    pub bytes: usize,
}

impl Input {
    /// With memory of its own: a small record must not keep a large request.
    pub(super) fn detached(mut self) -> Input {
        self.records.iter_mut().for_each(|of| of.bytes = Bytes::copy_from_slice(&of.bytes));
        self
    }
}

impl TryFrom<AppendInput> for Input {
    type Error = S2Error;

    fn try_from(input: AppendInput) -> S2Result<Input> {
        let AppendInput { records: given, match_seq_num, fencing_token: token } = input;
        let (mut records, mut commands, mut bytes) = (Vec::with_capacity(given.len()), vec![], 0);
        for (index, record) in (0..).zip(given) {
            let AppendRecordParts { timestamp, record } = record.into_parts();
            if let Record::Command(command) = &*record {
                commands.push((index, command.clone()));
            }
            let (headers, body) = record.into_inner().into_parts();
            let headers = headers.iter().map(|of| (escape(&of.name), &of.value)).collect();
            let record = NewRecord { bytes: body, headers, client_timestamp_ms: Some(0) };
            let size = record.as_record().size();
            bytes += RECORD_PREFIX_SIZE + size;
            if size > RECORD_BYTES_MAX - EFFECTS_BYTES_MAX || bytes > ROUND_BYTES_MAX {
                return Err(S2Error::invalid(format!(
                    "record {index} is over the limit: as it is stored it has {size} bytes, and \
                     the batch {bytes}"
                )));
            }
            records.push(NewRecord { client_timestamp_ms: timestamp, ..record });
        }
        Ok(Input { records, commands, match_seq_num, token, bytes })
    }
}

fn escape(name: &[u8]) -> std::borrow::Cow<'_, str> {
    match str::from_utf8(name) {
        Ok(name) if !name.starts_with(OWN_PREFIX) => name.into(),
        _ => format!("{ESCAPE_PREFIX}{}", BASE64_STANDARD.encode(name)).into(),
    }
}

/// `None`: the header is the gateway's.
fn unescape(name: &str) -> Option<Bytes> {
    if !name.starts_with(OWN_PREFIX) {
        return Some(Bytes::copy_from_slice(name.as_bytes()));
    }
    BASE64_STANDARD.decode(name.strip_prefix(ESCAPE_PREFIX)?).ok().map(Bytes::from)
}

/// S2's timestamp of a record. What stands for an abandoned record has none of its own.
pub(super) fn timestamp_of(record: &loggos_client::Record) -> u64 {
    record.client_timestamp_ms.unwrap_or(record.timestamp_ms)
}

pub(super) fn decode(record: loggos_client::Record) -> S2Result<Metered<SequencedRecord>> {
    let at = StreamPosition { seq_num: record.position.0, timestamp: timestamp_of(&record) };
    let headers = record.headers.iter().filter_map(|(name, value)| {
        Some(Header { name: unescape(name)?, value: Bytes::copy_from_slice(value) })
    });
    match Record::try_from_parts(headers.collect(), record.bytes) {
        Ok(record) => Ok(Metered::from(record).sequenced(at)),
        Err(error) => Err(S2Error::new(ErrorCode::Storage, format!("record {at}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_forge_the_headers_of_the_gateway() {
        for name in [&b"key"[..], b"", b"\xff\x00", EFFECTS_HEADER.as_bytes(), b"s2:base64:YQ=="] {
            assert_ne!(escape(name), EFFECTS_HEADER);
            assert_eq!(unescape(&escape(name)).unwrap(), name);
        }
        assert_eq!(unescape(EFFECTS_HEADER), None);
    }
}
