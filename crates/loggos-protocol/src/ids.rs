//! Identifiers, each with its own type.
//!
//! Each type has a single meaning, and arithmetic that makes no sense for it does not compile.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits::LOG_NUMBER_BITS;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number!(
    /// A replica's id within its cluster, starting at 1. Zero means no node.
    #[derive(Serialize, Deserialize)]
    NodeId(u16)
);
number!(
    /// A group's id, starting at 0. A group is one Multi-Paxos sequence with its own durable log.
    #[derive(Serialize, Deserialize)]
    GroupId(u16)
);
number!(
    /// The version of a group's configuration. Epoch 0 has the cluster's founding members.
    #[derive(Serialize, Deserialize)]
    Epoch(u32)
);
number!(
    /// A log's id. The ids that clients use hold the log's group in their upper bits. Within a
    /// group, in batches and on disk, only the lower bits are used ([`LogId::within_group`]). Log 0
    /// is named `default` and belongs to group 0.
    LogId(u32)
);
number!(
    /// A record's index in its log, contiguous from 0. Not a slot number.
    Position(u64)
);

number!(
    /// A client session's id, assigned by the state machine starting at 1. Zero means no session.
    SessionId(u64)
);
number!(
    /// A command's number within its session, from 1 and without gaps.
    Sequence(u64)
);
number!(
    /// The token that a writer must present to a fenced log. The log accepts it if it is at least
    /// as high as every token accepted before. Zero means never fenced.
    FenceToken(u64)
);

/// The name of log 0.
pub const DEFAULT_LOG_NAME: &str = "default";

impl LogId {
    /// The highest number of a log within its group.
    pub const WITHIN_GROUP_MAX: u32 = (1 << LOG_NUMBER_BITS) - 1;

    /// The client-facing id of the log numbered `within` in `group`.
    ///
    /// # Panics
    /// If either number does not fit in its bits.
    pub fn of_group(group: GroupId, within: LogId) -> LogId {
        assert!(within.0 <= Self::WITHIN_GROUP_MAX, "log {within} within a group");
        assert!(u32::from(group.0) <= u32::MAX >> LOG_NUMBER_BITS, "group {group}");
        LogId(u32::from(group.0) << LOG_NUMBER_BITS | within.0)
    }

    /// The group that the log is in.
    pub fn group(self) -> GroupId {
        GroupId((self.0 >> LOG_NUMBER_BITS) as u16)
    }

    /// The log's number within its group, without the group bits.
    pub fn within_group(self) -> LogId {
        LogId(self.0 & Self::WITHIN_GROUP_MAX)
    }
}

impl GroupId {
    /// The name of the group's own log with this prefix: the first candidate that hashes to the
    /// group. An added group is treated as if it were the last home.
    #[doc(hidden)]
    pub fn own_log_name(self, prefix: &str, homes: u16) -> String {
        let mut names = (0u32..).map(|number| format!("{prefix}{number}"));
        let name = names.find(|name| GroupId::of_log_name(name, homes.max(self.0 + 1)) == self);
        name.expect("names spread over the groups")
    }

    /// The home of a name in a cluster of `group_count` groups. It is a digest of the name modulo
    /// the group count, so every client and node, of any version, can look a log up by name. With
    /// placement on, the log itself may be elsewhere: see [`LogId::group`].
    ///
    /// # Panics
    /// When there are no groups.
    pub fn of_log_name(name: &str, group_count: u16) -> GroupId {
        assert!(group_count > 0, "a cluster has groups");
        if name == DEFAULT_LOG_NAME {
            return GroupId(0);
        }
        let digest = fnv1a(name);
        GroupId(((digest ^ digest >> 32) % u64::from(group_count)) as u16)
    }
}

impl SessionId {
    /// Marks an append that belongs to no session.
    pub const NONE: SessionId = SessionId(0);
}

impl Sequence {
    /// The number after this one.
    #[inline]
    pub fn next(self) -> Sequence {
        Sequence(self.0.checked_add(1).expect("sequences do not run out"))
    }
}

impl Position {
    /// The position `count` records further on.
    #[inline]
    pub fn plus(self, count: u64) -> Position {
        Position(self.0.checked_add(count).expect("positions do not run out"))
    }
}

/// A 64-bit digest of a cluster's name, the same on every node formatted with that name. It
/// distinguishes clusters with different names before anything else is known. [`ClusterId`]
/// identifies a cluster uniquely.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterDigest(pub u64);

impl ClusterDigest {
    /// The digest of `name` (FNV-1a, 64 bits: stable across versions).
    pub fn of_name(name: &str) -> ClusterDigest {
        ClusterDigest(fnv1a(name))
    }
}

fn fnv1a(text: &str) -> u64 {
    let spread = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, spread)
}

impl fmt::Display for ClusterDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A cluster's id: 128 random bits generated at founding. It distinguishes clusters that have the
/// same name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Identifies a data directory: a random number generated by each `loggos format`. Two directories
/// formatted for the same node and cluster have different incarnations, but a copy keeps that of
/// the original. 0 means none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u128);

impl Incarnation {
    /// An absent or unknown incarnation.
    pub const NONE: Incarnation = Incarnation(0);

    /// The marker in bits 8 to 55 of an incarnation that records a feature level. Older versions
    /// generate all bits at random, and match the marker with a probability of 2^-48.
    const LEVEL_MARK: [u8; 6] = *b"level:";

    /// Generates the incarnation of a new data directory from the upper 72 bits of `random` and the
    /// highest feature `level` that this version supports. Every version stores the incarnations of
    /// all members, so a member's level is known even while it is down.
    pub fn generate(random: u128, level: u16) -> Incarnation {
        let mut bytes = random.to_be_bytes();
        bytes[9..15].copy_from_slice(&Incarnation::LEVEL_MARK);
        bytes[15] = u8::try_from(level).unwrap_or(u8::MAX);
        Incarnation(u128::from_be_bytes(bytes))
    }

    /// Takes the place of `LEVEL_MARK` in an incarnation that also names a node.
    const REPLICA_MARK: [u8; 6] = *b"place:";

    /// Generates the incarnation of a replica that is created on a running `node`. It names that
    /// node, so every configuration and handshake says where its replicas are.
    #[doc(hidden)]
    pub fn of_replica(random: u128, node: NodeId, level: u16) -> Incarnation {
        let mut bytes = Incarnation::generate(random, level).0.to_be_bytes();
        bytes[7..9].copy_from_slice(&node.0.to_be_bytes());
        bytes[9..15].copy_from_slice(&Incarnation::REPLICA_MARK);
        Incarnation(u128::from_be_bytes(bytes))
    }

    /// The node that was given to [`Incarnation::of_replica`]. Any other replica has its node's id.
    #[doc(hidden)]
    pub fn node(self) -> Option<NodeId> {
        let bytes = self.0.to_be_bytes();
        let node = NodeId(u16::from_be_bytes([bytes[7], bytes[8]]));
        (bytes[9..15] == Incarnation::REPLICA_MARK).then_some(node)
    }

    /// The highest feature level of the version that formatted the directory, or 0 if that version
    /// did not record it.
    pub fn formatted_level(self) -> u16 {
        let bytes = self.0.to_be_bytes();
        let is_marked = bytes[9..15] == Incarnation::LEVEL_MARK || self.node().is_some();
        if is_marked { bytes[15].into() } else { 0 }
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Serializes an id as hexadecimal text, because JSON and TOML have no numbers of 128 bits.
macro_rules! as_hexadecimal {
    ($name:ident) => {
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                u128::from_str_radix(&text, 16).map($name).map_err(de::Error::custom)
            }
        }
    };
}

as_hexadecimal!(ClusterId);
as_hexadecimal!(Incarnation);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_marked_incarnation_has_a_level() {
        assert_eq!(Incarnation::generate(u128::MAX, 7).formatted_level(), 7);
        assert_eq!(Incarnation::generate(u128::MAX, 7).0.leading_ones(), 72);
        assert_eq!(Incarnation(0x6c65_7665_6c3a << 8 | 4).formatted_level(), 4);
        assert_eq!(Incarnation(u128::MAX).formatted_level(), 0);
    }

    #[test]
    fn only_a_replicas_incarnation_names_a_node() {
        let replica = Incarnation::of_replica(u128::MAX, NodeId(300), 8);
        assert_eq!((replica.node(), replica.formatted_level()), (Some(NodeId(300)), 8));
        assert_eq!(Incarnation::generate(u128::MAX, 8).node(), None);
    }

    #[test]
    fn name_digests_are_stable_across_versions() {
        // FNV-1a test vectors. If the digest changed, existing data directories would appear to
        // belong to another cluster.
        assert_eq!(ClusterDigest::of_name(""), ClusterDigest(0xcbf2_9ce4_8422_2325));
        assert_eq!(ClusterDigest::of_name("foobar"), ClusterDigest(0x8594_4171_f739_67e8));
    }

    #[test]
    fn a_logs_number_names_its_group_and_those_of_group_0_are_as_ever() {
        assert_eq!(LogId::of_group(GroupId(0), LogId(77)), LogId(77));
        for (group, within) in [(0, 0), (1, 0), (5, 9), (63, LogId::WITHIN_GROUP_MAX)] {
            let log = LogId::of_group(GroupId(group), LogId(within));
            assert_eq!((log.group(), log.within_group()), (GroupId(group), LogId(within)));
        }
        assert_eq!(LogId(u32::MAX).group(), GroupId(63));
    }

    #[test]
    fn names_spread_over_the_groups_and_stay_where_they_are() {
        assert_eq!(GroupId::of_log_name("default", 7), GroupId(0));
        // If this mapping changed, existing logs would be looked up in the wrong groups.
        let groups = ["orders", "a", "b", "bench-0000"].map(|name| GroupId::of_log_name(name, 64));
        assert_eq!(groups, GROUPS_OF_NAMES.map(GroupId));
        for group_count in [2, 3, 8, 64] {
            let mut counts = vec![0; usize::from(group_count)];
            for number in 0..6400 {
                let group = GroupId::of_log_name(&format!("log-{number}"), group_count);
                counts[usize::from(group.0)] += 1;
            }
            let even = 6400 / usize::from(group_count);
            assert!(counts.iter().all(|count| (even / 2..even * 2).contains(count)), "{counts:?}");
        }
    }

    const GROUPS_OF_NAMES: [u16; 4] = [30, 0, 41, 48];
}
