//! The format of an encoded state machine, with the helpers that write and read it.
//!
//! Used by [`super::StateMachine::encode`] and [`super::StateMachine::decode`]. Little-endian:
//!
//! ```text
//!   0  u32 magic "LgM1"
//!   4  u16 version, u16 size of the configuration (0 in epoch 0), the configuration
//!      u64 applied slot, u64 records, u64 log time in ms, u64 last timestamp
//!      hash:     u64, u32 hashes, each u64 slot, u64 hash
//!      tokens:   from version 5 on: u64 last number, u32 how many, by name: u64 number, u16
//!                size, the hash of the secret, the token
//!      mail:     from version 13 on: its era, subscribers and outboxes (`mail.rs`)
//!      from version 11 on: u8 the version of its tier, or 8 without one
//!      tier:     from version 9 on: its settings and the root of its manifest (`tier.rs`)
//!      from version 8 on: u8 whether it has keys, and the
//!      producers: u32 how many, by log and id: u32 log, u64 id, u8 batches, the newest first, each
//!                u64 position, u32 records; u16 epoch, u32 next sequence, u32 records seen, u64
//!                log time of its last batch
//!      logs:     u32 last number, u32 how many, by number:
//!                u32 number, u32 largest record, u64 tail, u64 fence, u64 last timestamp, u32
//!                bytes since the last point, u64 x 3 retention, u64 first, u8 points of its index,
//!                each u64 slot, u64 position, u64 timestamp, u64 bytes before; if bit 6 of their
//!                count is set, u64 x 3 for the first local record; if bit 7 is set,
//!                u64 x 5 for relocated records; with bit 5, u8 further runs, each u64 end,
//!                u64 slot; u16 name size; if its bit 15 is set, the state of `cleaning.rs`; name
//!      sessions: u64 last number, u32 how many, by number:
//!                u64 number, u32 timeout in ms, u32 window, u64 owner if bit 31 of that is set,
//!                u128 nonce, u64 log time of its last command, u64 its last sequence, u32
//!                remembered results, each u32 kind, u32, u64; if bit 30 of the window is set,
//!                u32 spanning runs, each u64 sequence, u32 parts, and a result for each
//!      keys:     from version 6 on: the key spaces (`kv.rs`)
//!      pointers: from version 13 on: by name (`mail/pointers.rs`)
//!      from version 14 on: transactional ids, open transactions and aborted records
//!                (`transactions.rs`)
//!      u32 checksum of everything before
//! ```
//!
//! Guarantee: any input is either rejected or decoded to a valid state. No more memory is allocated
//! than the bytes justify.

use loggos_base::limits::KIB;
use loggos_base::{Checksum, Configuration, RunningChecksum};
use loggos_protocol::kv::Reader;

const MAGIC: u32 = u32::from_le_bytes(*b"LgM1");
const VERSION: u16 = Parts::Transactions as u16;
/// The oldest readable format version. It only lacks support for relocated records.
const VERSION_OLDEST: u16 = 3;
const CHECKSUM_SIZE: usize = 4;
/// The checksum is updated after this many bytes, while they are still in the CPU cache.
const FOLD_BYTES: usize = 64 * KIB;

/// The largest counter value that decoding accepts, for positions, sequence numbers and times. No
/// real state reaches it, and it leaves centuries of headroom before an overflow.
pub(super) const COUNTER_MAX: u64 = 1 << 62;

/// The optional parts of a state, which determine its format version. Each version includes the
/// earlier ones. The lowest sufficient version is written, so that an upgrade can be rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Parts {
    Logs = 4,
    Tokens = 5,
    Keys = 6,
    /// Adds the key space features of level 4, which earlier versions would mistake for corruption.
    ExtendedKeys = 7,
    /// Adds idempotent producers. Always used at feature level 5, because a session may hold a
    /// producer's rejection even if the producer table is empty.
    Producers = 8,
    /// Adds the settings and the manifest root of the object storage tier.
    Tier = 9,
    /// Adds [`crate::Tier::lineage`], which needs feature level 7.
    Lineage = 10,
    /// Adds the results of appends to several logs. Always used from feature level 7 on.
    SpanningRuns = 11,
    /// Adds compaction by key, and more settings of the tier. Always used from feature level 8 on.
    Cleaning = 12,
    /// Adds outboxes and pointers. Used only once the group has sent or received mail.
    Mail = 13,
    /// Adds transactions. Used only once the group has taken part in one.
    Transactions = 14,
}

impl Parts {
    pub(super) fn of(has_tokens: bool, has_keys: bool) -> Parts {
        match (has_tokens, has_keys) {
            (_, true) => Parts::Keys,
            (true, false) => Parts::Tokens,
            (false, false) => Parts::Logs,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    #[error("the state is too short or too long")]
    Size,
    /// The input does not begin with the magic number.
    #[error("the data is not an encoded state")]
    Magic,
    /// The state has this format version, which is too old to be read.
    #[error("the state has version {0}, but version {VERSION} is expected")]
    Version(u16),
    /// A newer version wrote the state.
    #[error("the state has version {0}, but the newest supported version is {VERSION}")]
    Newer(u16),
    #[error("the state's checksum does not match")]
    Checksum,
    /// A counter is too high: it would overflow later.
    #[error("the state is invalid: {0} is over the limit of {COUNTER_MAX}")]
    Counter(&'static str),
    /// The decoded state violates an invariant.
    #[error("the state is invalid: {0}")]
    Wrong(&'static str),
}

/// Writes an encoded state and its checksum. `Encoder::default()` starts without a header, for
/// fragments that are inserted later.
#[derive(Debug, Default)]
pub(super) struct Encoder {
    out: Vec<u8>,
    checksum: RunningChecksum,
    /// The length of the prefix of `out` that has been added to the checksum.
    folded: usize,
}

impl Encoder {
    /// Starts an encoding by writing the magic number, the version and the configuration.
    pub(super) fn begin(configuration: Option<&Configuration>, parts: Parts) -> Encoder {
        let mut encoder = Encoder::default();
        encoder.put_u32(MAGIC);
        encoder.put_u16(parts as u16);
        let configuration = configuration.map(Configuration::encode).unwrap_or_default();
        encoder.put_u16(configuration.len() as u16);
        encoder.put_bytes(&configuration);
        encoder
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.out
    }

    /// Reserves memory for `bytes` more bytes, plus the final checksum.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.out.reserve_exact(bytes + CHECKSUM_SIZE);
    }

    pub(crate) fn put_u8(&mut self, value: u8) {
        self.out.push(value);
    }

    pub(super) fn put_u16(&mut self, value: u16) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub(super) fn put_u32(&mut self, value: u32) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub(super) fn put_u64(&mut self, value: u64) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub(super) fn put_u128(&mut self, value: u128) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    pub(super) fn put_bytes(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    /// Appends the last bytes of a row, and updates the checksum if enough bytes have accumulated.
    pub(super) fn put_and_fold(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
        if self.out.len() - self.folded >= FOLD_BYTES {
            self.fold();
        }
    }

    /// Lets `put` append bytes, and then updates the checksum.
    pub(super) fn put_with<T>(&mut self, put: impl FnOnce(&mut Vec<u8>) -> T) -> T {
        let result = put(&mut self.out);
        self.fold();
        result
    }

    fn fold(&mut self) {
        self.checksum.update(&self.out[self.folded..]);
        self.folded = self.out.len();
    }

    /// Adds the checksum and returns the bytes.
    pub(super) fn end(mut self) -> Vec<u8> {
        self.fold();
        self.out.extend_from_slice(&self.checksum.finish().0.to_le_bytes());
        self.out
    }
}

/// A cursor over the undecoded rest of a state.
pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    parts: Parts,
}

impl<'a> Decoder<'a> {
    /// Checks the magic number, version and checksum. Returns a decoder for the body, and the
    /// configuration.
    pub(super) fn open(
        bytes: &'a [u8],
    ) -> Result<(Decoder<'a>, Option<Configuration>), DecodeError> {
        let end = bytes.len().checked_sub(CHECKSUM_SIZE).ok_or(DecodeError::Size)?;
        let (content, checksum) = bytes.split_at(end);
        let mut head = Decoder { rest: content, parts: Parts::Logs };
        if head.u32()? != MAGIC {
            return Err(DecodeError::Magic);
        }
        let (version, size) = (head.u16()?, head.u16()?);
        if Checksum::of(content).0.to_le_bytes() != *checksum {
            return Err(DecodeError::Checksum);
        }
        match version {
            VERSION => head.parts = Parts::Transactions,
            version if version == Parts::Mail as u16 => head.parts = Parts::Mail,
            version if version == Parts::Cleaning as u16 => head.parts = Parts::Cleaning,
            version if version == Parts::SpanningRuns as u16 => head.parts = Parts::SpanningRuns,
            version if version == Parts::Lineage as u16 => head.parts = Parts::Lineage,
            version if version == Parts::Tier as u16 => head.parts = Parts::Tier,
            version if version == Parts::Producers as u16 => head.parts = Parts::Producers,
            VERSION_OLDEST..VERSION => {
                head.parts =
                    Parts::of(version == Parts::Tokens as u16, version >= Parts::Keys as u16);
            }
            version if version > VERSION => return Err(DecodeError::Newer(version)),
            version => return Err(DecodeError::Version(version)),
        }
        let configuration = Configuration::decode(head.bytes(usize::from(size))?);
        if size > 0 && configuration.is_none() {
            return Err(DecodeError::Wrong("its configuration cannot be read"));
        }
        Ok((head, configuration))
    }

    /// The format version of the tier section. Newer states store it in a byte of its own.
    pub(super) fn tier_parts(&mut self) -> Result<Parts, DecodeError> {
        if self.parts < Parts::SpanningRuns {
            return Ok(self.parts);
        }
        let stated = self.bytes(1)?[0];
        let mut known = [Parts::Producers, Parts::Tier, Parts::Lineage].into_iter();
        known.find(|parts| *parts as u8 == stated).ok_or(DecodeError::Wrong("its tier is unknown"))
    }

    pub(super) fn parts(&self) -> Parts {
        self.parts
    }

    /// Runs `decode` on the remaining bytes through a [`Reader`], and skips what it consumed.
    pub(super) fn take_with<T>(
        &mut self,
        decode: impl FnOnce(&mut Reader<'_>) -> Option<T>,
    ) -> Option<T> {
        let mut from = Reader::new(self.rest);
        let decoded = decode(&mut from);
        self.rest = from.rest();
        decoded
    }

    pub(super) fn bytes(&mut self, count: usize) -> Result<&'a [u8], DecodeError> {
        let (bytes, rest) = self.rest.split_at_checked(count).ok_or(DecodeError::Size)?;
        self.rest = rest;
        Ok(bytes)
    }

    pub(super) fn array<const SIZE: usize>(&mut self) -> Result<&'a [u8; SIZE], DecodeError> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or(DecodeError::Size)?;
        self.rest = rest;
        Ok(bytes)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(|[byte]| *byte)
    }

    pub(super) fn flag(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            flag @ (0 | 1) => Ok(flag == 1),
            _ => Err(DecodeError::Wrong("a flag is neither 0 nor 1")),
        }
    }

    pub(super) fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(|bytes| u16::from_le_bytes(*bytes))
    }

    pub(super) fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(|bytes| u32::from_le_bytes(*bytes))
    }

    pub(super) fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(|bytes| u64::from_le_bytes(*bytes))
    }

    pub(super) fn u128(&mut self) -> Result<u128, DecodeError> {
        self.array().map(|bytes| u128::from_le_bytes(*bytes))
    }

    /// Decodes a counter, rejecting values above [`COUNTER_MAX`].
    pub(super) fn counter(&mut self, what: &'static str) -> Result<u64, DecodeError> {
        match self.u64()? {
            value if value <= COUNTER_MAX => Ok(value),
            _ => Err(DecodeError::Counter(what)),
        }
    }

    /// Checks that nothing is left.
    pub(super) fn end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Size) }
    }
}
