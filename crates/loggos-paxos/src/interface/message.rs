//! The messages between replicas. `wire` in `loggos-node` turns them into bytes and back; the core
//! alone gives them meaning.

use std::fmt;
use std::num::NonZeroU32;

use loggos_base::{Ballot, Checksum, Slot};

/// What a promise reports of one slot: the highest ballot at which the sender accepted, and the
/// checksum of the value (to be asserted when the value is fetched; (slot, ballot) identifies it).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct AcceptedSlot {
    /// The slot, above the sender's chosen watermark.
    pub slot: Slot,
    /// The highest ballot at which the sender has accepted a value for it.
    pub ballot: Ballot,
    /// The checksum of that value.
    pub checksum: Checksum,
}

/// What a leader has given up in order to transfer its leadership: every lease that its heartbeats
/// of `ballot`, up to `sequence`, asked for; and with that any lease of an older ballot (see
/// `lease`). The greater one releases more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Release {
    /// The ballot of the leader.
    pub ballot: Ballot,
    /// The last heartbeat whose lease it will not use.
    pub sequence: u64,
}

impl Release {
    /// No lease at all is released.
    pub const NONE: Release = Release { ballot: Ballot::NONE, sequence: 0 };
}

/// How well a member could lead at the moment; see `transfer_policy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Fitness {
    /// Its log has no room for a value.
    pub disk_full: bool,
    /// It is about to stop.
    pub retiring: bool,
    /// It has just started, and heeds the leases that it may have granted before: until those are
    /// over it accepts no leadership.
    pub bound: bool,
    /// How long a write of its log takes, in microseconds; none where it has written too little
    /// lately to say.
    pub write_us: Option<NonZeroU32>,
}

/// A message from one replica to another. `ballot` is the sender's where it asks, and the one that
/// is answered where it answers; `chosen` is the sender's chosen watermark.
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
        /// The sender's promise, so that a late candidate learns the round.
        promised: Ballot,
        /// The sender's chosen watermark.
        chosen: Slot,
    },
    /// Phase 1a for all slots above `chosen`.
    Prepare {
        ballot: Ballot,
        /// The candidate's chosen watermark.
        chosen: Slot,
        /// The leases that the leader has given up that transferred its leadership to the
        /// candidate; or none.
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
    /// The sender has truncated the end of its log, and that is not repaired yet; see `truncation`.
    Truncation {
        ballot: Ballot,
        /// The heartbeat whose answer follows; 0 at other times.
        sequence: u64,
        /// Drawn by the sender's process.
        id: u64,
        /// Whether it votes: what it has truncated was a torn write.
        votes: bool,
    },
    /// The answer of a leader that has finished phase 1.
    TruncationBound {
        ballot: Ballot,
        /// The `id` of the `Truncation` that is answered.
        id: u64,
        /// The last slot that it had proposed when it first heard of the truncation.
        through: Slot,
    },
    /// "I have promised a higher ballot": the answer to a stale prepare, accept or heartbeat.
    Nack { ballot: Ballot, promised: Ballot },
    /// Phase 2a for one slot.
    Accept {
        ballot: Ballot,
        slot: Slot,
        /// The chosen watermark as far as the receiver can know it from this leader's stream.
        chosen: Slot,
        value: V,
    },
    /// Phase 2b. Sent only once the acceptance is durable.
    Accepted {
        /// The ballot accepted at.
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
    /// The leader (or a candidate still recovering) is alive; carries the watermark when there is
    /// nothing to propose.
    Heartbeat {
        ballot: Ballot,
        chosen: Slot,
        /// Rises with every heartbeat of the sender; 0 asks for no reply.
        sequence: u64,
        /// How long the receiver is asked to help no other candidate, from when it receives this,
        /// in milliseconds; 0 asks for nothing. See `lease`.
        lease_ms: u32,
    },
    /// The answer to a heartbeat with a sequence.
    HeartbeatReply {
        ballot: Ballot,
        sequence: u64,
        /// The sender's chosen watermark.
        chosen: Slot,
        /// Whether the lease that the heartbeat asked for is granted.
        granted: bool,
        /// How much the sender is wanted as the leader; see `transfer`.
        priority: u8,
        /// How well the sender could lead.
        fitness: Fitness,
    },
    /// The leader transfers its leadership: the receiver, which holds everything that was proposed,
    /// is to campaign at once. See `transfer`.
    TimeoutNow {
        /// What the leader has given up, of its own ballot.
        release: Release,
        /// The leader's chosen watermark.
        chosen: Slot,
        /// It does so because its disk is slow.
        slow: bool,
    },
    /// A follower has reads that wait: "up to which slot must be applied for a read that begins
    /// now?"
    ReadIndex {
        /// Chosen by the sender, given back with the answer; never used twice.
        id: u64,
        /// Whether the leader may answer by its lease instead of a round.
        lease: bool,
    },
    /// The answer, once a quorum has confirmed that the leader still led after the question came.
    ReadIndexReply {
        id: u64,
        /// Every append acknowledged before the question came is in a slot up to here.
        index: Slot,
    },
    /// "Send me these chosen slots." Answered with `Learn`s for as many as the receiver likes to
    /// send at once, in slot order.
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
    /// A candidate lacks the value that a promise reported.
    FetchAccepted { ballot: Ballot, slot: Slot },
    /// The sender was asked for chosen slots that its log does not hold: it may lack any up to
    /// here, and has every later one.
    SlotsTrimmed { through: Slot },
    /// What a replica gets that cannot learn the slots it lacks any more. It is no part of the
    /// protocol; see `node/catch_up/snapshots.rs`.
    Snapshot(SnapshotMessage<V>),
    /// The hash of what the sender had applied after a slot. It is no part of the protocol: it
    /// finds replicas that have diverged. Sent when the hash is taken, and when a connection
    /// stands.
    StateHash { slot: Slot, hash: u64 },
    /// The answer: what the sender has accepted for the slot.
    AcceptedValue {
        ballot: Ballot,
        slot: Slot,
        /// The ballot at which the value was accepted.
        accepted: Ballot,
        value: V,
    },
}

/// What moves a snapshot: the state after some slot, and then the kept records of the slots that it
/// covers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs, reason = "fields without a comment are what their name says")]
pub enum SnapshotMessage<V> {
    /// "Send me the state from this byte on."
    Fetch {
        /// The slot of the snapshot that is being received; 0: any snapshot will do.
        slot: Slot,
        offset: u64,
    },
    /// The answer. If the sender does not have the wanted snapshot any more, another one begins.
    Chunk {
        /// The last slot that is applied in the state.
        slot: Slot,
        /// The size of the whole state in bytes.
        size: u64,
        offset: u64,
        bytes: V,
    },
    /// As what the cluster was founded, for a member that has missed it.
    Founding(V),
    /// "Say where the records of these slots are, which my snapshot covers."
    FetchLayouts { first: Slot, last: Slot },
    /// The answer, in parts: what the sender knows of the slots from `first` to `last`, encoded.
    Layouts { first: Slot, last: Slot, layouts: V },
    /// "Send me these slots, which my snapshot covers." Answered with a `Layout` and a `Slot` for
    /// each.
    FetchCovered { first: Slot, last: Slot },
    /// What became of the slot's commands, encoded.
    Layout { slot: Slot, layout: V },
    /// The value of the slot whose layout came before.
    Slot {
        slot: Slot,
        /// The ballot at which the sender holds the value.
        ballot: Ballot,
        value: V,
    },
}

/// One short line; a value accepted for a slot at a ballot is written `slot@ballot value`.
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
