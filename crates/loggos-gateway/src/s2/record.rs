//! Converts between S2 records and log records.
//!
//! The body is unchanged, S2's timestamp is the client's timestamp, and [`headers`] stores the
//! headers. Guarantee: every batch within S2's limits fits one append.

use bytes::Bytes;
use loggos_client::{AsRecord, Headers, NewRecord, RecordParts};
use loggos_protocol::{
    APPEND_BYTES_MAX, LARGE_APPEND_BYTES_MAX, OVERSIZE_RECORD_BYTES_MAX, RECORD_BYTES_MAX,
    RECORD_PREFIX_SIZE,
};
use s2_api::v1::error::ErrorCode;
use s2_common::caps::RECORD_BATCH_MAX;
use s2_common::record::{
    CommandRecord, FencingToken, Header, Metered, Record, SequencedRecord, StreamPosition,
};
use s2_common::stream::{AppendInput, AppendRecordParts};

use super::error::{S2Error, S2Result};
use super::headers;

/// The header that holds [`Effects`].
const EFFECTS_HEADER: &str = "s2:effects";
/// The space reserved for the effects header, which may be added to any record.
const EFFECTS_BYTES_MAX: usize = 64;
/// Inputs are merged into one append up to this size.
pub(super) const ROUND_BYTES_MAX: usize = APPEND_BYTES_MAX - EFFECTS_BYTES_MAX;
/// The maximum size of an input that is appended alone.
const INPUT_BYTES_MAX: usize = LARGE_APPEND_BYTES_MAX - EFFECTS_BYTES_MAX;

const _: () = {
    assert!(headers::packed_batch_bytes_max(1) + EFFECTS_BYTES_MAX <= OVERSIZE_RECORD_BYTES_MAX);
    assert!(headers::packed_batch_bytes_max(RECORD_BATCH_MAX.count) <= INPUT_BYTES_MAX);
};

const _: () = assert!(
    16 + EFFECTS_HEADER.len() + s2_common::record::MAX_FENCING_TOKEN_LENGTH <= EFFECTS_BYTES_MAX
);

/// The combined effect of the command records in one append. It is stored in the append's last
/// record, so that the next sequencer can finish the work after a crash.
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
    /// The records, still with the client's timestamps.
    pub records: Vec<NewRecord>,
    /// The commands, each with the index of its record.
    pub commands: Vec<(u64, CommandRecord)>,
    pub match_seq_num: Option<u64>,
    pub token: Option<FencingToken>,
    /// The stored size of the records.
    pub bytes: usize,
}

impl Input {
    /// Copies the record bodies, so that a small record does not keep a large request buffer alive.
    pub(super) fn detached(mut self) -> Input {
        self.records.iter_mut().for_each(|of| of.bytes = Bytes::copy_from_slice(&of.bytes));
        self
    }
}

impl From<AppendInput> for Input {
    fn from(input: AppendInput) -> Input {
        let AppendInput { records: given, match_seq_num, fencing_token: token } = input;
        let (mut parts, mut commands) = (Vec::with_capacity(given.len()), Vec::new());
        for (index, record) in (0..).zip(given) {
            let AppendRecordParts { timestamp, record } = record.into_parts();
            if let Record::Command(command) = &*record {
                commands.push((index, command.clone()));
            }
            parts.push((record.into_inner().into_parts(), timestamp));
        }
        let encode_all = |store| {
            let records = parts.iter().map(|(record, timestamp)| encode(record, *timestamp, store));
            let records = Vec::from_iter(records);
            (records.iter().map(|of| RECORD_PREFIX_SIZE + stamped_size(of)).sum(), records)
        };
        let (mut bytes, mut records) = encode_all(headers::plain);
        if bytes > INPUT_BYTES_MAX {
            (bytes, records) = encode_all(headers::packed);
        }
        Input { records, commands, match_seq_num, token, bytes }
    }
}

/// The size of a record once the sequencer has given it a timestamp.
fn stamped_size(record: &NewRecord) -> usize {
    RecordParts { client_timestamp_ms: Some(0), ..record.as_record() }.size()
}

fn encode(
    (given, body): &(Vec<Header>, Bytes),
    client_timestamp_ms: Option<u64>,
    store: fn(&[Header]) -> Headers,
) -> NewRecord {
    let mut record = NewRecord { bytes: body.clone(), headers: store(given), client_timestamp_ms };
    if stamped_size(&record) + EFFECTS_BYTES_MAX > RECORD_BYTES_MAX {
        record.headers = headers::packed(given);
    }
    record
}

/// A record's S2 timestamp. The placeholder for an abandoned record uses its arrival time.
pub(super) fn timestamp_of(record: &loggos_client::Record) -> u64 {
    record.client_timestamp_ms.unwrap_or(record.timestamp_ms)
}

pub(super) fn decode(record: loggos_client::Record) -> S2Result<Metered<SequencedRecord>> {
    let at = StreamPosition { seq_num: record.position.0, timestamp: timestamp_of(&record) };
    let invalid = |why| S2Error::new(ErrorCode::Storage, format!("record {at}: {why}"));
    let headers = headers::decode(&record.headers)
        .ok_or_else(|| invalid("its packed headers are malformed".to_owned()))?;
    match Record::try_from_parts(headers, record.bytes) {
        Ok(record) => Ok(Metered::from(record).sequenced(at)),
        Err(error) => Err(invalid(error.to_string())),
    }
}
