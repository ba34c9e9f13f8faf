//! The handshake: the first frame in each direction, which identifies the sender so that the two
//! sides can check their compatibility.
//!
//! FROZEN: the layout of both frames (and of the frame header) never changes, so that any two
//! versions can report an incompatibility to each other. Later versions may add fields at the end.
//! These are the only frames in which readers ignore unknown bytes.
//!
//! ```text
//! Hello       protocol u16, role u8 (1 peer, 2 client), cluster name known u8, its digest u64,
//!             node u16, to u16, members digest u64, group count u16
//!                              (0 for clients, which may set `to`: see `routing.rs`),
//!             group u16        (a client leaves it out when it is 0 and nothing follows)
//!   client:   its token's secret as a text (empty: none), the codecs that it reads u8,
//!             its origin, if a member relays the connection
//!                                            (each left out when it is none and nothing follows)
//!   peer:     standing, founding it has accepted (length u16, bytes),
//!             configuration (length u16, bytes; empty in epoch 0), highest feature level u16
//!                                            (both left out when they are empty and 0)
//! HelloReply  protocol u16, verdict u8 (0 welcome, 1 refused), 0 u8, then
//!   welcome:  node u16, leader u16 (0 none), cluster name's digest u64, group count u16,
//!             5 limits u32, member count u16, members (node u16, address text), cluster name text,
//!             standing, founding it has accepted (length u16, bytes)
//!   refused:  reason u16, text
//! text        length u16, UTF-8
//! standing    cluster u128 (0: it is blank), its own incarnation u128, the other's as it was
//!             founded u128 (0: not known), whether it is blank and holds entries u8, the extent of
//!             its own directory, and of the other's as it is remembered
//! extent      life u64 (0: not known), losses u32, promises u64, entries u64
//! ```

use crate::compression::Codecs;
use crate::configuration::Configuration;
use crate::decoder::{Frame, PayloadBuffer};
use crate::error::WireError;
use crate::extent::Extent;
use crate::fields::{FieldReader, FieldWriter};
use crate::founding::Founding;
use crate::frame::{FrameEncoder, PayloadStamp};
use crate::ids::{ClusterDigest, ClusterId, GroupId, Incarnation, NodeId};
use crate::kind::FrameKind;
use crate::limits::{
    ADDRESS_BYTES_MAX, APPEND_BYTES_MAX, APPEND_RECORDS_MAX, MEMBERS_MAX, META_SIZE_MAX,
    PAYLOAD_SIZE_MAX, RECORD_BYTES_MAX,
};
use crate::routing::{Origin, Routing};
use crate::tokens::Secret;

/// The version of the protocol that follows the handshake. It must match on both sides.
pub const PROTOCOL_VERSION: u16 = 10;
/// The longest cluster name in bytes.
pub const CLUSTER_NAME_BYTES_MAX: usize = 255;
/// The maximum length of an error message, in bytes. Longer messages are truncated.
pub(crate) const TEXT_BYTES_MAX: usize = 512;

/// An upper bound on the size of a welcome, excluding its member list and the cluster name.
const WELCOME_FIXED_SIZE: usize = 192 + Founding::BYTES_MAX;

const _: () = assert!(
    WELCOME_FIXED_SIZE + MEMBERS_MAX * (4 + ADDRESS_BYTES_MAX) + CLUSTER_NAME_BYTES_MAX
        <= META_SIZE_MAX
);

const _: () = assert!(WELCOME_FIXED_SIZE + Configuration::BYTES_MAX <= META_SIZE_MAX);

/// The first message sent by the connecting side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The [`PROTOCOL_VERSION`] that the sender speaks.
    pub protocol_version: u16,
    /// The digest of the expected cluster's name. A client may omit it.
    pub cluster: Option<ClusterDigest>,
    /// Whether the connecting side is a peer or a client.
    pub role: HelloRole,
    /// The group that all later messages on the connection belong to.
    pub group: GroupId,
    /// A client's access token. Peers authenticate with certificates instead.
    pub token: Option<Secret>,
}

/// Whether the connecting side is a peer or a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one for each handshake, and never kept")]
pub enum HelloRole {
    /// A replica. It must name the cluster.
    Peer {
        /// The node that sends this.
        node: NodeId,
        /// The node that the sender intends to reach.
        to: NodeId,
        /// The [`members_digest`] of the sender's member list.
        members_digest: u64,
        /// The number of groups that the sender has.
        group_count: u16,
        /// The sender's cluster and data directory.
        standing: Standing,
        /// A founding record that the sender has accepted but does not know to be chosen.
        pending: Option<Founding>,
        /// The newest configuration that the sender knows to be chosen, or `None` in epoch 0.
        configuration: Option<Configuration>,
        /// The sender's [`crate::FEATURE_LEVEL_MAX`]: the highest feature level that it supports.
        feature_level_max: u16,
    },
    /// A client of the cluster.
    Client,
}

/// The cluster that a node belongs to, and the data directory that it runs from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// The node's cluster, or `None` if the node is blank.
    pub cluster: Option<ClusterId>,
    /// The incarnation of its directory.
    pub incarnation: Incarnation,
    /// The incarnation that the sender expects the receiver to have, if known.
    pub expects: Option<Incarnation>,
    /// The node is blank, but holds entries from a cluster whose identity it has not yet learnt.
    pub is_used: bool,
    /// The extent of the sender's directory when the sender last started.
    pub holds: Extent,
    /// The extent of the receiver's directory, as the sender remembers it.
    pub remembers: Extent,
}

/// The answer to a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "one for each handshake, and never kept")]
pub enum HelloReply {
    /// The connection is established, and requests may be submitted.
    Welcome(Welcome),
    /// The connection is refused, and is closed after this message.
    Refused {
        /// The refusing side's [`PROTOCOL_VERSION`].
        protocol_version: u16,
        /// The reason, in machine-readable form.
        reason: RefuseReason,
        /// The reason, in human-readable form.
        text: String,
    },
}

/// Describes the node that accepted a hello.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The answering side's [`PROTOCOL_VERSION`].
    pub protocol_version: u16,
    /// The node that answers.
    pub node: NodeId,
    /// The digest of its cluster's name.
    pub cluster: ClusterDigest,
    /// The name of the node's cluster.
    pub cluster_name: String,
    /// The number of groups in the cluster.
    pub group_count: u16,
    /// All members and their addresses (`host:port`).
    pub members: Vec<(NodeId, String)>,
    /// The leader, as far as the node knows.
    pub leader: Option<NodeId>,
    /// The limits that the node imposes on each client.
    pub limits: Limits,
    /// The sender's cluster and data directory.
    pub standing: Standing,
    /// A founding record that the sender has accepted but does not know to be chosen.
    pub pending: Option<Founding>,
}

/// The limits that the node imposes on each client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest record in bytes.
    pub record_bytes_max: u32,
    /// The maximum number of records in one append.
    pub append_records_max: u32,
    /// The largest record block in one append, in bytes.
    pub append_bytes_max: u32,
    /// The largest record block in one read's answer, in bytes.
    pub read_bytes_max: u32,
    /// The maximum number of unanswered requests per connection. Above it, the node stops reading.
    pub inflight_max: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            record_bytes_max: RECORD_BYTES_MAX as u32,
            append_records_max: APPEND_RECORDS_MAX as u32,
            append_bytes_max: APPEND_BYTES_MAX as u32,
            read_bytes_max: PAYLOAD_SIZE_MAX as u32,
            inflight_max: 4096,
        }
    }
}

/// Why a hello is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RefuseReason {
    /// The sender expects a different cluster.
    OtherCluster,
    /// The sender speaks a different protocol version.
    OtherVersion,
    /// The sender dialled one node and reached another, which cannot relay the connection.
    WrongNode,
    /// The sender has a different member list.
    MembersMismatch,
    /// The sender has a different number of groups.
    GroupCountMismatch,
    /// The sender is not a member.
    NotMember,
    /// The hello cannot be read.
    Malformed,
    /// The node has reached its connection limit.
    TooManyConnections,
    /// The cluster has no such group.
    NoSuchGroup,
    /// The node is blank: its cluster is not founded, or it has not yet learnt of the founding.
    NotFounded,
    /// One of the two nodes is not running from its original data directory.
    OtherIncarnation,
    /// The sender holds less than it previously reported: it runs from an older copy of its
    /// directory.
    OlderCopy,
    /// The node that answers runs from an older copy of its own directory.
    RunsFromOlderCopy,
    /// The node is still opening the requested group's log.
    Starting,
    /// The sender was a member, and has been removed.
    Removed,
    /// The node accepts only TLS connections.
    TlsRequired,
    /// The sender has no certificate, or one that does not match its claimed identity.
    WrongCertificate,
    /// The sender has no token, or one that is unknown, revoked or expired.
    Unauthenticated,
    /// A reason added in a later version.
    Other(u16),
}

impl RefuseReason {
    fn number(self) -> u16 {
        match self {
            RefuseReason::OtherCluster => 1,
            RefuseReason::OtherVersion => 2,
            RefuseReason::WrongNode => 3,
            RefuseReason::MembersMismatch => 4,
            RefuseReason::GroupCountMismatch => 5,
            RefuseReason::NotMember => 6,
            RefuseReason::Malformed => 7,
            RefuseReason::TooManyConnections => 8,
            RefuseReason::NoSuchGroup => 9,
            RefuseReason::NotFounded => 10,
            RefuseReason::OtherIncarnation => 11,
            RefuseReason::OlderCopy => 12,
            RefuseReason::RunsFromOlderCopy => 13,
            RefuseReason::Starting => 14,
            RefuseReason::Removed => 15,
            RefuseReason::TlsRequired => 16,
            RefuseReason::WrongCertificate => 17,
            RefuseReason::Unauthenticated => 18,
            RefuseReason::Other(number) => number,
        }
    }

    fn from_number(number: u16) -> RefuseReason {
        match number {
            1 => RefuseReason::OtherCluster,
            2 => RefuseReason::OtherVersion,
            3 => RefuseReason::WrongNode,
            4 => RefuseReason::MembersMismatch,
            5 => RefuseReason::GroupCountMismatch,
            6 => RefuseReason::NotMember,
            7 => RefuseReason::Malformed,
            8 => RefuseReason::TooManyConnections,
            9 => RefuseReason::NoSuchGroup,
            10 => RefuseReason::NotFounded,
            11 => RefuseReason::OtherIncarnation,
            12 => RefuseReason::OlderCopy,
            13 => RefuseReason::RunsFromOlderCopy,
            14 => RefuseReason::Starting,
            15 => RefuseReason::Removed,
            16 => RefuseReason::TlsRequired,
            17 => RefuseReason::WrongCertificate,
            18 => RefuseReason::Unauthenticated,
            other => RefuseReason::Other(other),
        }
    }
}

/// A digest of a member list, the same on every node with the same list (FNV-1a, 64 bits, over
/// the members sorted by node).
pub fn members_digest(members: &[(NodeId, String)]) -> u64 {
    let mut sorted: Vec<_> = members.iter().collect();
    sorted.sort_unstable();
    let texts: Vec<_> = sorted.iter().map(|(node, address)| format!("{node}={address}")).collect();
    ClusterDigest::of_name(&texts.join(",")).0
}

const ROLE_PEER: u8 = 1;
const ROLE_CLIENT: u8 = 2;

/// Adds the frame of `hello` to the end of `out`.
pub fn encode_hello(hello: &Hello, encoder: &mut FrameEncoder, out: &mut Vec<u8>) {
    encode_hello_with_codecs(hello, Codecs::default(), encoder, out);
}

/// Like [`encode_hello`], for a client that accepts replies with records compressed in these codecs
/// (see [`crate::decompress_records`]).
pub fn encode_hello_with_codecs(
    hello: &Hello,
    codecs: Codecs,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) {
    encode_routed_hello(hello, codecs, &Routing::default(), encoder, out);
}

/// Like [`encode_hello_with_codecs`], for a client whose connection may be relayed.
pub fn encode_routed_hello(
    hello: &Hello,
    codecs: Codecs,
    routing: &Routing,
    encoder: &mut FrameEncoder,
    out: &mut Vec<u8>,
) {
    let start = FrameEncoder::begin(out);
    out.put_u16(hello.protocol_version);
    let role = match hello.role {
        HelloRole::Peer { .. } => ROLE_PEER,
        HelloRole::Client => ROLE_CLIENT,
    };
    out.put_u8(role);
    out.put_u8(u8::from(hello.cluster.is_some()));
    out.put_u64(hello.cluster.unwrap_or_default().0);
    let (node, to, digest, group_count) = match hello.role {
        HelloRole::Peer { node, to, members_digest, group_count, .. } => {
            (node, to, members_digest, group_count)
        }
        HelloRole::Client => (NodeId(0), routing.to.unwrap_or_default(), 0, 0),
    };
    out.put_u16(node.0);
    out.put_u16(to.0);
    out.put_u64(digest);
    out.put_u16(group_count);
    if let HelloRole::Peer { standing, pending, configuration, feature_level_max, .. } = &hello.role
    {
        out.put_u16(hello.group.0);
        put_standing(standing, pending.as_ref(), out);
        if configuration.is_some() || *feature_level_max > 0 {
            out.put_bytes(&configuration.as_ref().map(Configuration::encode).unwrap_or_default());
            out.put_u16(*feature_level_max);
        }
    } else if codecs != Codecs::default() || routing.origin.is_some() {
        out.put_u16(hello.group.0);
        out.put_text(hello.token.as_ref().map_or("", Secret::expose), Secret::ENCODED_BYTES_MAX);
        let [lower, upper] = codecs.0.to_le_bytes();
        out.put_u8(lower);
        routing.origin.iter().for_each(|origin| origin.write(out));
        out.extend((upper != 0).then_some(upper));
    } else if hello.group != GroupId(0) || hello.token.is_some() {
        out.put_u16(hello.group.0);
        hello
            .token
            .iter()
            .for_each(|token| out.put_text(token.expose(), Secret::ENCODED_BYTES_MAX));
    }
    let meta_end = out.len();
    encoder.finish(FrameKind::Hello, GroupId(0), start..meta_end, PayloadStamp::NONE, out);
}

/// Decodes the hello in `frame`. Any protocol version is accepted, so the caller must check it.
///
/// # Errors
/// [`WireError::UnexpectedKind`] if the frame is not a hello, or [`WireError::Malformed`] if it
/// cannot be decoded.
pub fn decode_hello<B: PayloadBuffer>(frame: &Frame<'_, B>) -> Result<Hello, WireError> {
    decode_hello_with_codecs(frame).map(|(hello, _)| hello)
}

/// Like [`decode_hello`], and also returns the codecs that a client can decompress.
///
/// # Errors
/// See [`decode_hello`].
pub fn decode_hello_with_codecs<B: PayloadBuffer>(
    frame: &Frame<'_, B>,
) -> Result<(Hello, Codecs), WireError> {
    decode_routed_hello(frame).map(|(hello, codecs, _)| (hello, codecs))
}

/// Like [`decode_hello_with_codecs`], and also returns a client's routing.
///
/// # Errors
/// See [`decode_hello`].
pub fn decode_routed_hello<B: PayloadBuffer>(
    frame: &Frame<'_, B>,
) -> Result<(Hello, Codecs, Routing), WireError> {
    let kind = frame.kind;
    if kind != FrameKind::Hello {
        return Err(WireError::UnexpectedKind { kind, expected: "a hello" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let protocol_version = fields.u16()?;
    let role = fields.u8()?;
    let cluster_known = fields.flag()?;
    let digest = ClusterDigest(fields.u64()?);
    let cluster = cluster_known.then_some(digest);
    let node = NodeId(fields.u16()?);
    let to = NodeId(fields.u16()?);
    let members_digest = fields.u64()?;
    let group_count = fields.u16()?;
    let group = if fields.end().is_ok() { GroupId(0) } else { GroupId(fields.u16()?) };
    let role = match role {
        ROLE_PEER if cluster.is_none() => return Err(fields.malformed("a peer names no cluster")),
        ROLE_PEER => {
            let (standing, pending) = standing(protocol_version, &mut fields)?;
            let is_known = protocol_version == PROTOCOL_VERSION;
            let configuration =
                fields.bytes().ok().filter(|_| is_known).and_then(Configuration::decode);
            HelloRole::Peer {
                node,
                to,
                members_digest,
                group_count,
                standing,
                pending,
                configuration,
                feature_level_max: fields.u16().ok().filter(|_| is_known).unwrap_or(0),
            }
        }
        ROLE_CLIENT => HelloRole::Client,
        _ => return Err(fields.malformed("an unknown role")),
    };
    let is_known_client = role == HelloRole::Client && protocol_version == PROTOCOL_VERSION;
    let token = Secret::read(&mut fields).ok().filter(|_| is_known_client);
    let lower = fields.u8().unwrap_or(0);
    let to = Some(to).filter(|to| is_known_client && *to != NodeId(0));
    let mut after_origin = fields.clone();
    let origin = to.and_then(|_| Origin::read(&mut after_origin).ok());
    let mut rest = if origin.is_some() { after_origin } else { fields };
    let upper = rest.u8().ok().filter(|_| rest.end().is_ok()).unwrap_or(0);
    let codecs = Codecs(if is_known_client { u16::from_le_bytes([lower, upper]) } else { 0 });
    Ok((Hello { protocol_version, cluster, role, group, token }, codecs, Routing { to, origin }))
}

/// Adds the frame of `reply` to the end of `out`.
///
/// # Panics
/// When a welcome has more than [`MEMBERS_MAX`] members.
pub fn encode_hello_reply(reply: &HelloReply, encoder: &mut FrameEncoder, out: &mut Vec<u8>) {
    let start = FrameEncoder::begin(out);
    match reply {
        HelloReply::Welcome(welcome) => put_welcome(welcome, out),
        HelloReply::Refused { protocol_version, reason, text } => {
            out.put_u16(*protocol_version);
            out.put_u8(1);
            out.put_u8(0);
            out.put_u16(reason.number());
            out.put_text(text, TEXT_BYTES_MAX);
        }
    }
    let meta_end = out.len();
    encoder.finish(FrameKind::HelloReply, GroupId(0), start..meta_end, PayloadStamp::NONE, out);
}

fn put_welcome(welcome: &Welcome, out: &mut Vec<u8>) {
    assert!(welcome.members.len() <= MEMBERS_MAX, "{} members", welcome.members.len());
    out.put_u16(welcome.protocol_version);
    out.put_u8(0);
    out.put_u8(0);
    out.put_u16(welcome.node.0);
    out.put_u16(welcome.leader.unwrap_or_default().0);
    out.put_u64(welcome.cluster.0);
    out.put_u16(welcome.group_count);
    let limits = &welcome.limits;
    out.put_u32(limits.record_bytes_max);
    out.put_u32(limits.append_records_max);
    out.put_u32(limits.append_bytes_max);
    out.put_u32(limits.read_bytes_max);
    out.put_u32(limits.inflight_max);
    out.put_u16(welcome.members.len() as u16);
    for (node, address) in &welcome.members {
        out.put_u16(node.0);
        out.put_text(address, ADDRESS_BYTES_MAX);
    }
    out.put_text(&welcome.cluster_name, CLUSTER_NAME_BYTES_MAX);
    put_standing(&welcome.standing, welcome.pending.as_ref(), out);
}

fn put_standing(standing: &Standing, pending: Option<&Founding>, out: &mut Vec<u8>) {
    out.put_u128(standing.cluster.unwrap_or_default().0);
    out.put_u128(standing.incarnation.0);
    out.put_u128(standing.expects.unwrap_or_default().0);
    out.put_u8(u8::from(standing.is_used));
    standing.holds.write(out);
    standing.remembers.write(out);
    out.put_bytes(&pending.map(Founding::encode).unwrap_or_default());
}

/// Decodes the fields written by [`put_standing`]. Returns defaults for any other protocol version,
/// because these fields are outside the frozen part of the layout.
fn standing(
    protocol_version: u16,
    fields: &mut FieldReader<'_>,
) -> Result<(Standing, Option<Founding>), WireError> {
    if protocol_version != PROTOCOL_VERSION {
        return Ok((Standing::default(), None));
    }
    let cluster = Some(ClusterId(fields.u128()?)).filter(|id| id.0 != 0);
    let incarnation = Incarnation(fields.u128()?);
    let expects = Some(Incarnation(fields.u128()?)).filter(|at| *at != Incarnation::NONE);
    let is_used = fields.flag()?;
    let (holds, remembers) = (Extent::read(fields)?, Extent::read(fields)?);
    let pending = match fields.bytes()? {
        [] => None,
        bytes => match Founding::decode(bytes) {
            Some(founding) => Some(founding),
            None => return Err(fields.malformed("its founding record is invalid")),
        },
    };
    Ok((Standing { cluster, incarnation, expects, is_used, holds, remembers }, pending))
}

/// Decodes the hello reply in `frame`. Any protocol version is accepted.
///
/// # Errors
/// See [`decode_hello`].
pub fn decode_hello_reply<B: PayloadBuffer>(frame: &Frame<'_, B>) -> Result<HelloReply, WireError> {
    let kind = frame.kind;
    if kind != FrameKind::HelloReply {
        return Err(WireError::UnexpectedKind { kind, expected: "the answer to a hello" });
    }
    let mut fields = FieldReader::new(kind, frame.meta);
    let protocol_version = fields.u16()?;
    let refused = fields.flag()?;
    fields.u8()?;
    if refused {
        let reason = RefuseReason::from_number(fields.u16()?);
        let text = fields.text()?.to_owned();
        return Ok(HelloReply::Refused { protocol_version, reason, text });
    }
    welcome(protocol_version, &mut fields).map(HelloReply::Welcome)
}

fn welcome(protocol_version: u16, fields: &mut FieldReader<'_>) -> Result<Welcome, WireError> {
    let node = NodeId(fields.u16()?);
    let leader = fields.node_option()?;
    let cluster = ClusterDigest(fields.u64()?);
    let group_count = fields.u16()?;
    let limits = Limits {
        record_bytes_max: fields.u32()?,
        append_records_max: fields.u32()?,
        append_bytes_max: fields.u32()?,
        read_bytes_max: fields.u32()?,
        inflight_max: fields.u32()?,
    };
    let member_count = fields.u16()? as usize;
    if member_count > MEMBERS_MAX {
        return Err(fields.malformed("it has too many members"));
    }
    let mut members = Vec::with_capacity(member_count);
    for _ in 0..member_count {
        members.push((NodeId(fields.u16()?), fields.text()?.to_owned()));
    }
    let cluster_name = fields.text()?.to_owned();
    let (standing, pending) = standing(protocol_version, fields)?;
    Ok(Welcome {
        standing,
        pending,
        protocol_version,
        node,
        cluster,
        cluster_name,
        group_count,
        members,
        leader,
        limits,
    })
}
