//! The messages between replicas. `wire` in `loggos-node` turns them into bytes and back; the core
//! alone gives them meaning.

use std::fmt;
use std::num::NonZeroU32;

use loggos_base::{Ballot, Checksum, Slot};

/// One accepted slot in a promise. The slot and ballot identify the value, and the checksum is
/// asserted when the value is fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AcceptedSlot {
    /// The slot, above the sender's chosen watermark.
    pub slot: Slot,
    /// The highest ballot at which the sender has accepted a value for the slot.
    pub ballot: Ballot,
    /// The checksum of the accepted value.
    pub checksum: Checksum,
}

/// The leases that a leader has given up for a transfer: all those requested by its heartbeats at
/// `ballot` up to `sequence`, and all those of older ballots (see `lease`). A greater `Release`
/// includes every smaller one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    /// The ballot of the leader.
    pub ballot: Ballot,
    /// The sequence of the last heartbeat whose lease is released.
    pub sequence: u64,
}

impl Release {
    /// No lease at all is released.
    pub const NONE: Release = Release { ballot: Ballot::NONE, sequence: 0 };
}

/// A member's report of whether it could take over the leadership; see `transfer_policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Fitness {
    /// Whether the member's log has no room for a value.
    pub disk_full: bool,
    /// Whether the member is about to stop.
    pub retiring: bool,
    /// The member has just started, and cannot take over until any lease that it granted before the
    /// restart has expired.
    pub bound: bool,
    /// The member's log write latency in microseconds. `None` if there are too few recent writes.
    pub write_us: Option<NonZeroU32>,
}

/// A message between replicas. `ballot` is the sender's ballot in a request, and the request's
/// ballot in a reply. `chosen` is the sender's chosen watermark.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum Message<V> {
    /// "Would you promise `ballot`?" Changes nothing at the receiver.
    PreVote {
        /// The ballot the sender would use.
        ballot: Ballot,
        /// The sender's chosen watermark.
        chosen: Slot,
    },
    /// The answer to a pre-vote.
    PreVoteReply {
        /// The ballot that was asked about.
        ballot: Ballot,
        /// Whether the sender would promise it now.
        granted: bool,
        /// The sender's promised ballot, which the candidate must exceed.
        promised: Ballot,
        /// The sender's chosen watermark.
        chosen: Slot,
    },
    /// Phase 1a for all slots above `chosen`.
    Prepare {
        ballot: Ballot,
        /// The candidate's chosen watermark.
        chosen: Slot,
        /// The leases that the old leader has released, if this campaign is part of a transfer.
        release: Release,
    },
    /// Phase 1b. Sent only once the promise is durable.
    Promise {
        ballot: Ballot,
        /// The sender's chosen watermark: everything up to it can be fetched from the sender.
        chosen: Slot,
        /// What the sender has accepted above its chosen watermark, by slot.
        accepted: Vec<AcceptedSlot>,
        /// Whether the sender has truncated a torn write at the end of its log that is not repaired
        /// yet; see `truncation`.
        truncated: bool,
    },
    /// Reports that startup truncated the sender's log, and that the removed entries are not yet
    /// repaired; see `truncation`.
    Truncation {
        ballot: Ballot,
        /// The sequence of the heartbeat reply that follows this message, or 0 if none does.
        sequence: u64,
        /// A random id of the sender's current process.
        id: u64,
        /// Whether the sender still votes, which it does if it truncated only a torn write.
        votes: bool,
    },
    /// The reply to `Truncation`, from a leader that has finished phase 1.
    TruncationBound {
        ballot: Ballot,
        /// The `id` of the `Truncation` that is answered.
        id: u64,
        /// The last slot that the leader had proposed when it first heard of the truncation.
        through: Slot,
    },
    /// "I have promised a higher ballot": the answer to a stale prepare, accept or heartbeat.
    Nack { ballot: Ballot, promised: Ballot },
    /// Phase 2a for one slot.
    Accept {
        ballot: Ballot,
        slot: Slot,
        /// The leader's chosen watermark, capped at the slot before this one.
        chosen: Slot,
        value: V,
    },
    /// Phase 2b. Sent only once the acceptance is durable.
    Accepted {
        /// The ballot at which the value was accepted.
        ballot: Ballot,
        slot: Slot,
    },
    /// The sender has no room for the value of an `Accept` and has dropped it; it is to be sent
    /// again.
    AcceptRejected {
        /// The ballot of the `Accept`.
        ballot: Ballot,
        slot: Slot,
    },
    /// Shows that the leader, or a candidate with a quorum of promises, is alive. It also carries
    /// the chosen watermark while there are no proposals.
    Heartbeat {
        ballot: Ballot,
        chosen: Slot,
        /// Increases with each of the sender's heartbeats. 0 means that no reply is wanted.
        sequence: u64,
        /// The requested lease in milliseconds, or 0 for none. The receiver supports no other
        /// candidate for this long after receipt. See `lease`.
        lease_ms: u32,
    },
    /// The reply to a heartbeat whose `sequence` is not 0.
    HeartbeatReply {
        ballot: Ballot,
        sequence: u64,
        /// The sender's chosen watermark.
        chosen: Slot,
        /// Whether the lease that the heartbeat asked for is granted.
        granted: bool,
        /// The sender's leadership priority; see `transfer`.
        priority: u8,
        /// The sender's disk health and readiness to take over the leadership.
        fitness: Fitness,
    },
    /// The leader transfers its leadership: the receiver, which holds everything that was proposed,
    /// is to campaign at once. See `transfer`.
    TimeoutNow {
        /// The leases that the leader has released for this transfer.
        release: Release,
        /// The leader's chosen watermark.
        chosen: Slot,
        /// Whether the leader's disk is slow.
        slow: bool,
    },
    /// A follower asks which slot it must apply before it can serve its waiting reads.
    ReadIndex {
        /// A unique request id, which the reply repeats.
        id: u64,
        /// Whether the leader may rely on its leader lease, instead of confirming its leadership
        /// with a round of heartbeats.
        lease: bool,
    },
    /// The reply to `ReadIndex`, sent once the leader has confirmed that it still led after the
    /// request arrived.
    ReadIndexReply {
        id: u64,
        /// Every append acknowledged before the request arrived is at or below this slot.
        index: Slot,
    },
    /// Requests chosen slots. The receiver replies with a `Learn` for each, in order, and may stop
    /// early.
    Fetch {
        /// The first slot wanted.
        first: Slot,
        /// The last slot wanted.
        last: Slot,
    },
    /// A chosen slot: the answer to `Fetch`.
    Learn {
        slot: Slot,
        /// The ballot at which the sender holds the value.
        ballot: Ballot,
        value: V,
    },
    /// A candidate's request for an accepted value that a promise reported and the candidate lacks.
    /// The reply is `AcceptedValue`.
    FetchAccepted { ballot: Ballot, slot: Slot },
    /// The reply to a `Fetch` of trimmed slots. The sender's log may lack any slot up to `through`,
    /// and has every later chosen one.
    SlotsTrimmed { through: Slot },
    /// Snapshot transfer to a replica whose missing slots can no longer be fetched. The core
    /// ignores it; see `node/catch_up/snapshots.rs`.
    Snapshot(SnapshotMessage<V>),
    /// The hash of the sender's state after applying a slot, used to detect diverged replicas. Sent
    /// when the hash is computed and on each new connection. The core ignores it.
    StateHash { slot: Slot, hash: u64 },
    /// The reply to `FetchAccepted`, with the value that the sender has accepted.
    AcceptedValue {
        ballot: Ballot,
        slot: Slot,
        /// The ballot at which the value was accepted.
        accepted: Ballot,
        value: V,
    },
}

/// The messages that transfer a snapshot: first the state as of some slot, then the retained
/// records of the slots that it covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum SnapshotMessage<V> {
    /// Requests the next chunk of the encoded state, starting at a byte offset.
    Fetch {
        /// The slot of the snapshot that is being received, or 0 to start a new transfer.
        slot: Slot,
        offset: u64,
    },
    /// The reply to `Fetch`. If the requested snapshot is gone, the sender starts sending another
    /// one.
    Chunk {
        /// The last slot that is applied in the state.
        slot: Slot,
        /// The size of the whole state in bytes.
        size: u64,
        offset: u64,
        bytes: V,
    },
    /// The record of the cluster's id and initial members, in case the receiver has missed it.
    Founding(V),
    /// Requests the layouts (record positions) of slots that the requester's snapshot skips.
    FetchLayouts { first: Slot, last: Slot },
    /// One part of the reply to `FetchLayouts`: the encoded layouts of the slots from `first` to
    /// `last`.
    Layouts { first: Slot, last: Slot, layouts: V },
    /// Requests slots that the requester skipped with a snapshot. Each gets a `Layout` and a
    /// `Slot`.
    FetchCovered { first: Slot, last: Slot },
    /// The encoded slot layout, which records the outcome of the slot's commands.
    Layout { slot: Slot, layout: V },
    /// The value of the slot that the preceding `Layout` described.
    Slot {
        slot: Slot,
        /// The ballot at which the sender holds the value.
        ballot: Ballot,
        value: V,
    },
}

/// Formats a message as one short line. An accepted value is written as `slot@ballot value`.
impl<V: fmt::Display> fmt::Display for Message<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Message::PreVote { ballot, chosen } => write!(f, "PreVote {ballot} chosen {chosen}"),
            Message::PreVoteReply { ballot, granted, promised, chosen } => {
                let word = if *granted { "granted" } else { "refused" };
                write!(f, "PreVoteReply {ballot} {word}, promised {promised} chosen {chosen}")
            }
            Message::Prepare { ballot, chosen, release } => {
                write!(f, "Prepare {ballot} chosen {chosen}")?;
                if *release == Release::NONE {
                    return Ok(());
                }
                write!(f, ", released {} #{}", release.ballot, release.sequence)
            }
            Message::Promise { ballot, chosen, accepted, truncated } => {
                write!(f, "Promise {ballot} chosen {chosen} accepted")?;
                if accepted.is_empty() {
                    write!(f, " none")?;
                }
                for told in accepted {
                    write!(f, " {}@{}", told.slot, told.ballot)?;
                }
                write!(f, "{}", if *truncated { ", has truncated" } else { "" })
            }
            Message::Truncation { ballot, sequence: _, id: _, votes } => {
                let word = if *votes { "of a torn write" } else { "of damage, has no vote" };
                write!(f, "Truncation {word}, promised {ballot}")
            }
            Message::TruncationBound { ballot, id: _, through } => {
                write!(f, "TruncationBound {ballot} through {through}")
            }
            Message::Nack { ballot, promised } => write!(f, "Nack {ballot}, promised {promised}"),
            Message::Accept { ballot, slot, chosen, value } => {
                write!(f, "Accept {slot}@{ballot} {value} chosen {chosen}")
            }
            Message::Accepted { ballot, slot } => write!(f, "Accepted {slot}@{ballot}"),
            Message::AcceptRejected { ballot, slot } => write!(f, "AcceptRejected {slot}@{ballot}"),
            Message::Heartbeat { ballot, chosen, sequence, lease_ms } => {
                write!(f, "Heartbeat {ballot} chosen {chosen}")?;
                if *sequence != 0 {
                    write!(f, " #{sequence}")?;
                }
                if *lease_ms != 0 {
                    write!(f, " asks {lease_ms} ms")?;
                }
                Ok(())
            }
            Message::HeartbeatReply { ballot, sequence, chosen, granted, priority, fitness } => {
                let granted = if *granted { " granted" } else { "" };
                write!(f, "HeartbeatReply {ballot} #{sequence} chosen {chosen}{granted}")?;
                if *priority != 0 {
                    write!(f, " priority {priority}")?;
                }
                let Fitness { disk_full, retiring, bound, write_us } = fitness;
                f.write_str(if *disk_full { " disk full" } else { "" })?;
                f.write_str(if *retiring { " retiring" } else { "" })?;
                f.write_str(if *bound { " bound" } else { "" })?;
                match write_us.map(NonZeroU32::get) {
                    Some(write_us) if write_us >= 1000 => {
                        write!(f, " writes take {} ms", write_us / 1000)
                    }
                    _ => Ok(()),
                }
            }
            Message::TimeoutNow { release, chosen, slow } => {
                let Release { ballot, sequence } = release;
                write!(f, "TimeoutNow released {ballot} #{sequence} chosen {chosen}")?;
                f.write_str(if *slow { ", its disk is slow" } else { "" })
            }
            Message::ReadIndex { id: _, lease: true } => write!(f, "ReadIndex by lease"),
            Message::ReadIndex { id: _, lease: false } => write!(f, "ReadIndex"),
            Message::ReadIndexReply { id: _, index } => write!(f, "ReadIndexReply {index}"),
            Message::Fetch { first, last } => write!(f, "Fetch {first}..{last}"),
            Message::Learn { slot, ballot, value } => write!(f, "Learn {slot}@{ballot} {value}"),
            Message::FetchAccepted { ballot, slot } => {
                write!(f, "FetchAccepted {ballot} slot {slot}")
            }
            Message::SlotsTrimmed { through } => write!(f, "SlotsTrimmed {through}"),
            Message::Snapshot(message) => message.fmt(f),
            Message::StateHash { slot, hash } => write!(f, "StateHash {slot} {hash:016x}"),
            Message::AcceptedValue { ballot, slot, accepted, value } => {
                write!(f, "AcceptedValue {ballot} {slot}@{accepted} {value}")
            }
        }
    }
}

impl<V> fmt::Display for SnapshotMessage<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SnapshotMessage::Fetch { slot, offset } => write!(f, "FetchSnapshot {slot}+{offset}"),
            SnapshotMessage::Chunk { slot, size, offset, .. } => {
                write!(f, "SnapshotChunk {slot}+{offset} of {size}")
            }
            SnapshotMessage::Founding(_) => write!(f, "FoundedAs"),
            SnapshotMessage::FetchLayouts { first, last } => {
                write!(f, "FetchLayouts {first}..{last}")
            }
            SnapshotMessage::Layouts { first, last, .. } => write!(f, "Layouts {first}..{last}"),
            SnapshotMessage::FetchCovered { first, last } => {
                write!(f, "FetchCovered {first}..{last}")
            }
            SnapshotMessage::Layout { slot, .. } => write!(f, "CoveredLayout {slot}"),
            SnapshotMessage::Slot { slot, ballot, .. } => write!(f, "CoveredSlot {slot}@{ballot}"),
        }
    }
}
