//! The records of a shard's log, as `docs/formats.md` describes them.
//!
//! Each record sets or removes one part of the state. Writing the current state again therefore
//! changes nothing, so a snapshot needs no markers and may be interrupted anywhere.

use std::time::Duration;

use bytes::Bytes;

use super::values::{Header, Identity, Offset, Profile, State, TopicOffsets};
use crate::kafka::wire::{Decoded, Malformed, Reader, Writer};

/// A change to one consumer group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// When the change happened, measured as the total time for which the shard has had a
    /// coordinator.
    pub time: Duration,
    /// The consumer group's name, or empty for [`Change::Clock`].
    pub group: String,
    /// The part of the group that is set or removed.
    pub change: Change,
}

/// The state change that one record describes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "`docs/formats.md` describes the kinds and their fields")]
pub enum Change {
    /// Records only the time, and belongs to no group.
    Clock,
    /// The id of the cluster in which the shard's members and offsets are valid. It belongs to no
    /// group, and older releases read it as [`Change::Clock`].
    Cluster(u128),
    Header(Header),
    /// Adds or updates a member. It replaces any member with the same instance id.
    Member(Profile),
    Assignment {
        member: String,
        assignment: Bytes,
    },
    MemberRemoved(String),
    /// How long a member has gone without a heartbeat. Older releases read this as
    /// [`Change::Clock`].
    Silence {
        member: String,
        silence: Duration,
    },
    Offsets {
        topic: String,
        offsets: TopicOffsets,
    },
    /// A snapshot's offsets of a group that also has pending ones. Those are in earlier records,
    /// which stay in the log and take precedence if they commit. Older releases read this as
    /// [`Change::Offsets`].
    FallbackOffsets {
        topic: String,
        offsets: TopicOffsets,
    },
    OffsetsRemoved {
        topic: String,
        partitions: Vec<i32>,
    },
    GroupRemoved,
}

impl Record {
    /// A record that stores only the time.
    pub fn clock(time: Duration) -> Record {
        Record { time, group: String::new(), change: Change::Clock }
    }

    /// A record that stores the cluster's id.
    pub fn cluster(time: Duration, id: u128) -> Record {
        Record { time, group: String::new(), change: Change::Cluster(id) }
    }

    /// Encodes the record for the shard's log.
    pub fn encode(&self) -> Bytes {
        let mut out = Writer::new(0, true);
        write_duration(&mut out, self.time);
        out.string(&self.group);
        match &self.change {
            Change::Clock => out.i8(0),
            Change::Cluster(id) => {
                out.i8(0);
                out.uuid(*id);
            }
            Change::Silence { member, silence } => {
                out.i8(0);
                out.string(member);
                write_duration(&mut out, *silence);
            }
            Change::Header(header) => {
                out.i8(1);
                write_header(&mut out, header);
            }
            Change::Member(profile) => {
                out.i8(2);
                write_profile(&mut out, profile);
            }
            Change::Assignment { member, assignment } => {
                out.i8(3);
                out.string(member);
                out.bytes(assignment);
            }
            Change::MemberRemoved(member) => {
                out.i8(4);
                out.string(member);
            }
            Change::Offsets { topic, offsets } | Change::FallbackOffsets { topic, offsets } => {
                out.i8(5);
                out.string(topic);
                write_offsets(&mut out, offsets);
                if matches!(self.change, Change::FallbackOffsets { .. }) {
                    out.bool(true);
                }
            }
            Change::OffsetsRemoved { topic, partitions } => {
                out.i8(6);
                out.string(topic);
                out.array(partitions.iter().copied(), Writer::i32);
            }
            Change::GroupRemoved => out.i8(7),
        }
        out.into_bytes()
    }

    /// Decodes a record from the shard's log.
    pub fn decode(bytes: Bytes) -> Decoded<Record> {
        let input = &mut Reader::new(bytes, 0, true);
        let (time, group) = (read_duration(input)?, input.string()?);
        let change = match input.i8()? {
            0 if group.is_empty() => input.uuid().map_or(Change::Clock, Change::Cluster),
            0 => Change::Silence { member: input.string()?, silence: read_duration(input)? },
            1 => Change::Header(read_header(input)?),
            2 => Change::Member(read_profile(input)?),
            3 => Change::Assignment { member: input.string()?, assignment: input.owned_bytes()? },
            4 => Change::MemberRemoved(input.string()?),
            5 => {
                let (topic, offsets) = (input.string()?, read_offsets(input)?);
                match input.bool() {
                    Ok(true) => Change::FallbackOffsets { topic, offsets },
                    _ => Change::Offsets { topic, offsets },
                }
            }
            6 => {
                let topic = input.string()?;
                Change::OffsetsRemoved { topic, partitions: input.array(Reader::i32)? }
            }
            7 => Change::GroupRemoved,
            _ => return Err(Malformed("this version does not know its kind")),
        };
        Ok(Record { time, group, change })
    }
}

fn write_duration(out: &mut Writer, duration: Duration) {
    out.i64(duration.as_millis() as i64);
}

fn read_duration(input: &mut Reader) -> Decoded<Duration> {
    input.i64()?.try_into().map(Duration::from_millis).or(Err(Malformed("a time is negative")))
}

fn write_header(out: &mut Writer, header: &Header) {
    out.i8(header.state as i8);
    out.i32(header.generation);
    out.string(&header.protocol_type);
    out.string(&header.protocol);
    out.string(&header.leader);
}

fn read_header(input: &mut Reader) -> Decoded<Header> {
    Ok(Header {
        state: match input.i8()? {
            0 => State::Empty,
            1 => State::PreparingRebalance,
            2 => State::CompletingRebalance,
            3 => State::Stable,
            _ => return Err(Malformed("this version does not know the group's state")),
        },
        generation: input.i32()?,
        protocol_type: input.string()?,
        protocol: input.string()?,
        leader: input.string()?,
    })
}

fn write_profile(out: &mut Writer, profile: &Profile) {
    out.string(&profile.identity.member);
    out.nullable_string(profile.identity.instance.as_deref());
    out.string(&profile.client_id);
    out.string(&profile.host);
    write_duration(out, profile.session_timeout);
    write_duration(out, profile.rebalance_timeout);
    out.array(&profile.protocols, |out, (name, subscription)| {
        out.string(name);
        out.bytes(subscription);
    });
}

fn read_profile(input: &mut Reader) -> Decoded<Profile> {
    Ok(Profile {
        identity: Identity { member: input.string()?, instance: input.nullable_string()? },
        client_id: input.string()?,
        host: input.string()?,
        session_timeout: read_duration(input)?,
        rebalance_timeout: read_duration(input)?,
        protocols: input.array(|input| Ok((input.string()?, input.owned_bytes()?)))?,
    })
}

fn write_offsets(out: &mut Writer, offsets: &TopicOffsets) {
    out.uuid(offsets.topic_id);
    out.array(&offsets.partitions, |out, (index, offset)| {
        out.i32(*index);
        out.i64(offset.offset);
        out.i32(offset.leader_epoch);
        out.string(&offset.metadata);
    });
}

fn read_offsets(input: &mut Reader) -> Decoded<TopicOffsets> {
    let topic_id = input.uuid()?;
    let partitions = input.array(|input| {
        let (index, offset, leader_epoch) = (input.i32()?, input.i64()?, input.i32()?);
        Ok((index, Offset { offset, leader_epoch, metadata: input.string()? }))
    })?;
    Ok(TopicOffsets { topic_id, partitions: partitions.into_iter().collect() })
}
