//! The codecs with which a client may compress the records of an append.

use std::fmt;
use std::str::FromStr;

/// How the records of an append are compressed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Compression {
    /// Records are sent and stored as they are.
    #[default]
    None = 0,
    /// The LZ4 block format, which is the faster codec.
    Lz4 = 1,
    /// A Zstandard frame, which is smaller. It needs the crate feature `zstd`.
    #[cfg(feature = "zstd")]
    Zstd = 2,
    /// A batch as its Kafka producer has sent it. Clients cannot choose this for their appends.
    #[doc(hidden)]
    #[serde(skip)]
    KafkaBatch = 3,
    /// Records with gaps between their positions. Only compaction by key writes these.
    #[doc(hidden)]
    #[serde(skip)]
    Sparse = 4,
}

impl Compression {
    /// A cluster accepts compressed appends from this feature level on.
    pub const FEATURE_LEVEL: u16 = 3;

    /// Every codec in this build, indexed by its number in the protocol.
    pub const ALL: &[Compression] = &[
        Compression::None,
        Compression::Lz4,
        #[cfg(feature = "zstd")]
        Compression::Zstd,
    ];

    /// The name that flags and reports use.
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::KafkaBatch => "kafka",
            Compression::Sparse => "sparse",
            Compression::Lz4 => "lz4",
            #[cfg(feature = "zstd")]
            Compression::Zstd => "zstd",
        }
    }

    /// Whether this is [`Compression::None`].
    pub fn is_none(&self) -> bool {
        *self == Compression::None
    }

    /// Appends the compressed form of `plain` to `out`, and returns its size. The caller must
    /// truncate `out`, which may have unused bytes at the end.
    pub(crate) fn compress(self, plain: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        let start = out.len();
        out.resize(start + lz4_flex::block::get_maximum_output_size(plain.len()), 0);
        let room = &mut out[start..];
        match self {
            Compression::None | Compression::KafkaBatch | Compression::Sparse => None,
            Compression::Lz4 => lz4_flex::block::compress_into(plain, room).ok(),
            #[cfg(feature = "zstd")]
            Compression::Zstd => zstd::compress(plain, room),
        }
    }

    /// Decompresses `data` into `room`, and returns the size. Fails if it does not fit.
    pub(crate) fn decompress(self, data: &[u8], room: &mut [u8]) -> Option<usize> {
        match self {
            Compression::None | Compression::KafkaBatch | Compression::Sparse => None,
            Compression::Lz4 => lz4_flex::block::decompress_into(data, room).ok(),
            #[cfg(feature = "zstd")]
            Compression::Zstd => zstd::decompress(data, room),
        }
    }
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Compression {
    type Err = String;

    fn from_str(name: &str) -> Result<Compression, String> {
        let all = Compression::ALL.iter().copied();
        all.clone().find(|codec| codec.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            format!("expected one of: {}", Vec::from_iter(all.map(Compression::name)).join(", "))
        })
    }
}

/// The codecs that a client can decompress. It names them in its hello, with a bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Codecs(pub(crate) u16);

impl Codecs {
    /// The codecs of this build.
    pub const BUILT_IN: Codecs = Codecs(
        ((1 << Compression::ALL.len()) - 2)
            | (cfg!(feature = "kafka") as u16) << Compression::KafkaBatch as u8,
    );

    const HUGE_RECORDS: u16 = 0x80;
    const IN_PROCESS: u16 = 0x40;
    const ADDED_GROUPS: u16 = 0x20;
    /// This is the bit of [`Compression::None`], which earlier versions never set.
    const UNCOMMITTED: u16 = 0x01;
    /// The upper byte is the last one of a hello, and earlier versions ignore it.
    const RESTORING: u16 = 0x100;
    const CONTROL: u16 = 0x200;

    /// Adds the flag that the client inspects or repairs the cluster.
    #[doc(hidden)]
    #[must_use]
    pub const fn for_control(self) -> Codecs {
        Codecs(self.0 | Codecs::CONTROL)
    }

    #[doc(hidden)]
    pub fn is_for_control(self) -> bool {
        self.0 & Codecs::CONTROL != 0
    }

    /// Adds the flag that the client is a restore, which a partly restored group serves.
    #[doc(hidden)]
    #[must_use]
    pub const fn restoring(self) -> Codecs {
        Codecs(self.0 | Codecs::RESTORING)
    }

    #[doc(hidden)]
    pub fn is_restoring(self) -> bool {
        self.0 & Codecs::RESTORING != 0
    }

    /// Adds the flag that the client also reads the records of open and aborted transactions.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_uncommitted(self) -> Codecs {
        Codecs(self.0 | Codecs::UNCOMMITTED)
    }

    #[doc(hidden)]
    pub fn has_uncommitted(self) -> bool {
        self.0 & Codecs::UNCOMMITTED != 0
    }

    /// Adds the flag that the client's backups and restores cover the groups that placement adds.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_added_groups(self) -> Codecs {
        Codecs(self.0 | Codecs::ADDED_GROUPS)
    }

    #[doc(hidden)]
    pub fn has_added_groups(self) -> bool {
        self.0 & Codecs::ADDED_GROUPS != 0
    }

    /// Adds the flag that the client runs in the node's process, and does not verify the payload
    /// checksums of replies.
    #[doc(hidden)]
    #[must_use]
    pub const fn in_process(self) -> Codecs {
        Codecs(self.0 | Codecs::IN_PROCESS)
    }

    #[doc(hidden)]
    pub fn is_in_process(self) -> bool {
        self.0 & Codecs::IN_PROCESS != 0
    }

    /// Adds the flag that the client accepts payloads of up to [`crate::HUGE_PAYLOAD_SIZE_MAX`]
    /// bytes.
    #[must_use]
    pub const fn with_huge_records(self) -> Codecs {
        Codecs(self.0 | Codecs::HUGE_RECORDS)
    }

    /// Adds the flag that the client skips the gaps of compacted logs. Other clients get a
    /// placeholder for each removed record.
    #[doc(hidden)]
    #[must_use]
    pub const fn with_gaps(self) -> Codecs {
        Codecs(self.0 | 1 << Compression::Sparse as u8)
    }

    #[doc(hidden)]
    pub fn has_gaps(self) -> bool {
        self.contains(Compression::Sparse)
    }

    /// Whether the client accepts frames with huge records.
    pub fn has_huge_records(self) -> bool {
        self.0 & Codecs::HUGE_RECORDS != 0
    }

    /// Whether the client can decompress `codec`.
    pub fn contains(self, codec: Compression) -> bool {
        !codec.is_none() && self.0 >> codec as u8 & 1 == 1
    }
}

#[cfg(feature = "zstd")]
mod zstd {
    use std::cell::RefCell;

    use zstd::zstd_safe::{CCtx, DCtx};

    /// Higher levels gain little on blocks as small as a run.
    const LEVEL: i32 = 1;

    // Creating a context costs more than compressing a small block.
    thread_local! {
        static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::default();
        static DECOMPRESSOR: RefCell<DCtx<'static>> = RefCell::default();
    }

    pub(super) fn compress(plain: &[u8], room: &mut [u8]) -> Option<usize> {
        COMPRESSOR.with_borrow_mut(|context| context.compress(room, plain, LEVEL).ok())
    }

    pub(super) fn decompress(data: &[u8], room: &mut [u8]) -> Option<usize> {
        DECOMPRESSOR.with_borrow_mut(|context| context.decompress(room, data).ok())
    }
}
