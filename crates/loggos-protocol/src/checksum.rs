//! The checksum used throughout Loggos: CRC-32 (IEEE), computed by `crc32fast`.
//!
//! It covers every header and payload on disk and on the wire, and serves only to detect
//! corruption. Values are identified by (slot, ballot), never by checksum.

use std::fmt;
use std::sync::LazyLock;

/// A hasher to clone. Creating a new one detects the CPU's features, which costs half as much as
/// hashing a frame header.
static EMPTY: LazyLock<crc32fast::Hasher> = LazyLock::new(crc32fast::Hasher::new);

/// A CRC-32 of some bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Checksum(pub u32);

impl Checksum {
    /// The checksum of `bytes`.
    #[inline]
    pub fn of(bytes: &[u8]) -> Checksum {
        if bytes.is_empty() {
            return Checksum(0);
        }
        let mut hasher = EMPTY.clone();
        hasher.update(bytes);
        Checksum(hasher.finalize())
    }

    /// Extends this checksum to cover `bytes` as well.
    pub fn then(self, bytes: &[u8]) -> Checksum {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.0);
        hasher.update(bytes);
        Checksum(hasher.finalize())
    }

    /// The checksum of the concatenation of `parts`.
    #[inline]
    pub fn of_parts(parts: &[&[u8]]) -> Checksum {
        let mut hasher = EMPTY.clone();
        for part in parts {
            hasher.update(part);
        }
        Checksum(hasher.finalize())
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_the_published_check_value() {
        assert_eq!(Checksum::of(b"123456789"), Checksum(0xcbf4_3926));
        assert_eq!(Checksum::of(b"1234").then(b"56789"), Checksum(0xcbf4_3926));
        assert_eq!(Checksum::of_parts(&[b"1234", b"", b"56789"]), Checksum(0xcbf4_3926));
    }
}
