//! The identity of a data directory: which cluster, which node, which members.
//!
//! `loggos format` creates it once ([`DataDir::format`]), and it is read whenever the directory is
//! opened. A directory without an identity is never served: a blank disk is not a member.
//!
//! `identity.toml` is human-readable, but must not be edited by hand. `founding.toml` is added once
//! the node learns its cluster's founding ([`DataDir::adopt`]); until then the directory is blank.
//! Each file has a second copy ([`copies`]). Startup uses the intact copy and rewrites the other.

mod copies;

use std::cmp::Ordering;
use std::io;

use serde::{Deserialize, Serialize};
use tracing::warn;

use loggos_base::limits::{BLOCK_SIZE, GROUPS_MAX, MEMBERS_MAX};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{Abandonment, BlockPool, ClusterId, Founding, GroupId, Incarnation, NodeId};
use loggos_io::{Storage, is_full, is_out_of_files};

use super::error::LogError;
use super::format::headers as format;
use super::options::{LogOptions, PREALLOCATED_SEGMENTS_MAX};
use crate::write::create::create_log;
use copies::{BadCopy, TextFile, verified};

const FILE: &str = "identity.toml";
const FOUNDING: &str = "founding.toml";
/// Which directory this is, and the second copy of that.
pub(super) const IDENTITY_FILES: [&str; 2] = [FILE, "identity.copy.toml"];
/// The founding of the cluster, and the second copy of that.
pub(super) const FOUNDING_FILES: [&str; 2] = [FOUNDING, "founding.copy.toml"];
const IDENTITY_TEXT: TextFile = TextFile { names: IDENTITY_FILES, damaged: IdentityError::Damaged };
const FOUNDING_TEXT: TextFile =
    TextFile { names: FOUNDING_FILES, damaged: IdentityError::FoundingDamaged };
/// Locked by the process that works on the directory, `format` included; it is empty.
const FILE_LOCK: &str = "LOCK";
/// Made by mkfs in the root of a fresh file system.
const LOST_AND_FOUND: &str = "lost+found";
/// The version of the directory's layout and of every format in it.
const FORMAT_VERSION: u32 = format::FORMAT_VERSION as u32;

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The id, which is never used again.
    pub node: NodeId,
    /// Where it serves peers and clients, `host:port`.
    pub address: String,
}

/// What a start must know of the present members before it has read the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reachability {
    /// Where the others reach this node, `host:port`.
    pub address: String,
    /// Whether there are or were other members, which can repair damage or may have done so.
    pub has_peers: bool,
    /// Whether none of those members votes now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_only_learners: bool,
}

/// The owner of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name that people gave the cluster.
    pub cluster: String,
    /// The random number of this very directory. A digest of it is in every header.
    pub incarnation: Incarnation,
    /// The id of the node that owns the directory.
    pub node: NodeId,
    /// The members that it was formatted with, sorted by id. The log has the later ones.
    pub members: Vec<Member>,
    /// None while it follows from `members`.
    pub reachability: Option<Reachability>,
    /// How many groups the node serves; each has its folder.
    pub group_count: u16,
    /// The size of a segment file in bytes.
    pub segment_bytes: u64,
    /// The founding of the cluster; none while the directory is blank.
    pub founding: Option<Founding>,
    /// What `loggos recover` has decided last.
    pub abandonment: Abandonment,
}

impl Identity {
    /// Where the others reach this node.
    pub fn address(&self) -> &str {
        let own = self.members.iter().find(|member| member.node == self.node);
        let formatted = &own.expect("an identity lists its node").address;
        self.reachability.as_ref().map_or(formatted, |reachability| &reachability.address)
    }
}

/// The parameters of `format`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatRequest {
    /// The name that people gave the cluster.
    pub cluster: String,
    /// Drawn at random by the caller, for this call only.
    pub incarnation: Incarnation,
    /// The id of the node that owns the directory.
    pub node: NodeId,
    /// All members, the node included, in any order.
    pub members: Vec<Member>,
    /// How many groups the node serves.
    pub group_count: u16,
    /// The size of a segment file in bytes.
    pub segment_bytes: u64,
    /// The largest entry that will ever be appended, in bytes. A segment must hold one.
    pub entry_bytes_max: usize,
    /// How many bytes of segments are preallocated, over all groups, in whole segments.
    pub preallocate_bytes: u64,
}

/// Why a data directory cannot be formatted or used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// There is no identity, so the directory was never formatted.
    #[error("it is not formatted (no {FILE}): run `loggos format` first")]
    Unformatted,
    /// Formatting would destroy existing files.
    #[error("it is not empty (it holds `{0}`): a directory is formatted once, and only when empty")]
    NotEmpty(String),
    /// The identity is damaged.
    #[error("{FILE} is damaged: {0}")]
    Damaged(String),
    /// The founding is damaged.
    #[error("{FOUNDING} is damaged: {0}")]
    FoundingDamaged(String),
    /// An older version wrote the directory.
    #[error(
        "it has format {found}, which an older version wrote, and this one reads {FORMAT_VERSION} \
         only. To keep the records, start a new cluster with this version in other directories. {}",
        migration_advice(*found)
    )]
    OlderVersion {
        /// The format that the file states.
        found: u32,
    },
    /// A newer version wrote the directory.
    #[error(
        "it has format {found}, which a newer version wrote, and this one reads {FORMAT_VERSION} \
         only"
    )]
    OtherVersion {
        /// The format that the file states.
        found: u32,
    },
    /// The request is invalid.
    #[error("{0}")]
    Request(String),
    /// The system refused an operation.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its file.
        what: String,
        /// The error that the system returned.
        source: io::Error,
    },
    /// A group's log could not be created.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// How to copy the records out of a directory of an older format.
fn migration_advice(format: u32) -> &'static str {
    if format == 2 {
        "Then stop all old nodes and run `loggos migrate --from DIR… --target HOST:PORT` with \
         their directories; see docs/upgrading.md"
    } else {
        "Then, for each log, pipe the output of the old version's `loggos read` into this \
         version's `loggos append`. That loses fences, and splits records that contain newlines"
    }
}

impl IdentityError {
    /// Whether there was no room on the disk, or no file could be opened: whoever runs can try
    /// again.
    pub fn is_shortage(&self) -> bool {
        let Self::Io { source, .. } = self else { return false };
        is_full(source) || is_out_of_files(source)
    }
}

/// The part that every version's file has.
#[derive(Debug, Deserialize)]
struct DocumentFormat {
    format: u32,
}

/// The file's content: only numbers and texts, since people and later versions read it.
#[derive(Debug, Serialize, Deserialize)]
struct Document {
    format: u32,
    cluster: String,
    incarnation: String,
    node: u16,
    group_count: u16,
    segment_bytes: u64,
    members: Vec<DocumentMember>,
    reachability: Option<Reachability>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FoundingDocument {
    format: u32,
    cluster_id: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    abandoned: Vec<u16>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    survivors: Vec<u16>,
    members: Vec<FoundingMember>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FoundingMember {
    node: u16,
    incarnation: String,
}

#[derive(Debug, Serialize, Deserialize)]
struct DocumentMember {
    node: u16,
    address: String,
}

/// Creates and reads the identity of a data directory.
#[derive(Debug)]
pub struct DataDir;

impl DataDir {
    /// The folder of a group's log.
    pub fn group_folder(group: GroupId) -> String {
        format!("group-{:04}", group.0)
    }

    /// Formats the directory behind `storage`: the groups' logs first, the identity last, so that a
    /// crash half way leaves a directory that is not taken for a member.
    ///
    /// # Errors
    /// The directory is not empty (except for the lock file, and what mkfs creates), or the request
    /// is invalid.
    pub fn format(
        storage: &mut dyn Storage,
        request: &FormatRequest,
    ) -> Result<Identity, IdentityError> {
        DataDir::format_for(storage, request, None)
    }

    /// As [`DataDir::format`]. With a `founding`, the node is to join that cluster.
    ///
    /// # Errors
    /// As there.
    pub fn format_for(
        storage: &mut dyn Storage,
        request: &FormatRequest,
        founding: Option<Founding>,
    ) -> Result<Identity, IdentityError> {
        let identity = Identity { founding, ..check_request(request)? };
        let names = storage.list("").map_err(io_error("listing the directory"))?;
        if let Some(name) =
            names.into_iter().find(|name| name != FILE_LOCK && name != LOST_AND_FOUND)
        {
            return Err(IdentityError::NotEmpty(name));
        }
        let pool = BlockPool::new(0);
        let segments = segments_per_group(request);
        for group in (0..identity.group_count).map(GroupId) {
            let folder = DataDir::group_folder(group);
            storage.create_folder(&folder).map_err(io_error(&folder))?;
            let options = LogOptions::new(identity.incarnation, identity.node, group, pool.clone());
            let entry_bytes_max = request.entry_bytes_max;
            let segment_bytes = identity.segment_bytes;
            let options = LogOptions { segment_bytes, entry_bytes_max, ..options };
            options.validate()?;
            create_log(storage, &folder, &options, segments)?;
        }
        // The folders' names must be durable before the identity is.
        storage.sync_folder("").map_err(io_error("syncing the directory"))?;
        if let Some(founding) = &identity.founding {
            DataDir::adopt(storage, founding)?;
        }
        write_identity(storage, &identity)?;
        Ok(identity)
    }

    /// Writes down what has changed since `format` that a start needs before it has read the log.
    /// Blocks.
    ///
    /// # Errors
    /// The next start may find the old reachability or the new one.
    pub fn set_reachability(
        storage: &mut dyn Storage,
        reachability: Reachability,
    ) -> Result<(), IdentityError> {
        let identity = Identity { reachability: Some(reachability), ..DataDir::load(storage)? };
        write_identity(storage, &identity)
    }

    /// The identity of a formatted directory. Changes nothing.
    ///
    /// # Errors
    /// The directory is not formatted, or both copies of a file are damaged.
    pub fn load(storage: &mut dyn Storage) -> Result<Identity, IdentityError> {
        DataDir::read(storage).map(|(identity, _)| identity)
    }

    /// As [`DataDir::load`], for a start, which holds the directory's lock: writes a copy that is
    /// damaged or missing again from the other one.
    ///
    /// # Errors
    /// As there, or the copy cannot be written. A lack of room is no error: the next start tries
    /// again.
    pub fn open(storage: &mut dyn Storage) -> Result<Identity, IdentityError> {
        let (identity, bad_copies) = DataDir::read(storage)?;
        for copy in bad_copies {
            let (file, why) = (copy.name, copy.reason());
            match copy.rewrite(storage) {
                Ok(()) => {
                    warn!(file, %why, "restoring a damaged copy of a file from its intact copy")
                }
                Err(error) if error.is_shortage() => {
                    warn!(file, %why, %error, "failed to restore a damaged copy of a file from its intact copy");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(identity)
    }

    /// As [`DataDir::load`], with the copies that [`DataDir::open`] writes again.
    pub(super) fn read(
        storage: &mut dyn Storage,
    ) -> Result<(Identity, Vec<BadCopy>), IdentityError> {
        let names = storage.list("").map_err(io_error("listing the directory"))?;
        let found = IDENTITY_TEXT.read(storage, &names, parse)?;
        let (mut identity, bad_copy) = found.ok_or(IdentityError::Unformatted)?;
        let mut bad_copies = Vec::from_iter(bad_copy);
        let founding_of = |text: &str| {
            let (founding, abandonment) =
                parse_founding(text).map_err(IdentityError::FoundingDamaged)?;
            // A node that has joined later is not listed.
            if founding.incarnation_of(identity.node).is_some_and(|at| at != identity.incarnation) {
                let why = "it belongs to another directory: it does not contain this incarnation";
                return Err(IdentityError::FoundingDamaged(why.to_owned()));
            }
            Ok((founding, abandonment))
        };
        let has_file = names.iter().any(|name| name == FOUNDING);
        let found = match FOUNDING_TEXT.read(storage, &names, founding_of) {
            // The file is written last. A crash has come before that, so nothing relies on the
            // copy, and the node learns the founding again.
            Err(IdentityError::FoundingDamaged(_)) if !has_file => None,
            found => found?,
        };
        if let Some(((founding, abandonment), bad_copy)) = found {
            (identity.founding, identity.abandonment) = (Some(founding), abandonment);
            bad_copies.extend(bad_copy);
        }
        Ok((identity, bad_copies))
    }

    /// Writes the founding of the cluster. It is durable in both copies when this returns; after an
    /// earlier crash the directory is blank or has the whole founding. Blocks, once in a
    /// directory's life.
    ///
    /// # Errors
    /// The founding may not be durable: nothing may rely on it. After a shortage
    /// ([`IdentityError::is_shortage`]) it may be tried again, which begins with a new file.
    pub fn adopt(storage: &mut dyn Storage, founding: &Founding) -> Result<(), IdentityError> {
        DataDir::write_founding(storage, founding, &Abandonment::default())
    }

    /// As [`DataDir::adopt`], also for a cluster that goes on under a new id without some members.
    ///
    /// # Errors
    /// As there.
    pub fn write_founding(
        storage: &mut dyn Storage,
        founding: &Founding,
        decision: &Abandonment,
    ) -> Result<(), IdentityError> {
        let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
        let document = FoundingDocument {
            format: FORMAT_VERSION,
            cluster_id: founding.cluster.to_string(),
            abandoned: numbers(&decision.abandoned),
            survivors: numbers(&decision.survivors),
            members: founding
                .members
                .iter()
                .map(|(node, at)| FoundingMember { node: node.0, incarnation: at.to_string() })
                .collect(),
        };
        FOUNDING_TEXT.write(storage, &document)
    }
}

/// How many segments each group preallocates.
fn segments_per_group(request: &FormatRequest) -> u64 {
    let share = request.preallocate_bytes.div_ceil(u64::from(request.group_count).max(1));
    share.div_ceil(request.segment_bytes.max(1))
}

fn io_error(what: &str) -> impl FnOnce(io::Error) -> IdentityError {
    let what = what.to_owned();
    move |source| IdentityError::Io { what, source }
}

fn check_request(request: &FormatRequest) -> Result<Identity, IdentityError> {
    let mut members = request.members.clone();
    members.sort_unstable_by_key(|member| member.node);
    let distinct = members.windows(2).all(|pair| pair[0].node < pair[1].node);
    let named = members.iter().any(|member| member.node == request.node);
    let unnamed = members.iter().any(|member| member.node == NodeId(0));
    let problem = if request.cluster.is_empty() {
        "the cluster needs a name"
    } else if !distinct || unnamed {
        "the members need distinct ids of at least 1"
    } else if !named {
        "the node is not among the members"
    } else if request.incarnation == Incarnation::NONE {
        "the incarnation must not be zero"
    } else if members.len() > MEMBERS_MAX {
        "there are too many members"
    } else if segments_per_group(request) > PREALLOCATED_SEGMENTS_MAX {
        "too many segments would be preallocated: give fewer bytes, or larger segments"
    } else if !(1..=GROUPS_MAX).contains(&usize::from(request.group_count)) {
        "the number of groups must be from 1 to 64"
    } else {
        return Ok(Identity {
            cluster: request.cluster.clone(),
            incarnation: request.incarnation,
            node: request.node,
            members,
            group_count: request.group_count,
            segment_bytes: request.segment_bytes,
            founding: None,
            reachability: None,
            abandonment: Abandonment::default(),
        });
    };
    Err(IdentityError::Request(problem.to_owned()))
}

fn write_identity(storage: &mut dyn Storage, identity: &Identity) -> Result<(), IdentityError> {
    let document = Document {
        format: FORMAT_VERSION,
        cluster: identity.cluster.clone(),
        incarnation: identity.incarnation.to_string(),
        node: identity.node.0,
        group_count: identity.group_count,
        segment_bytes: identity.segment_bytes,
        reachability: identity.reachability.clone(),
        members: identity
            .members
            .iter()
            .map(|member| DocumentMember { node: member.node.0, address: member.address.clone() })
            .collect(),
    };
    IDENTITY_TEXT.write(storage, &document)
}

fn parse_founding(text: &str) -> Result<(Founding, Abandonment), String> {
    let document: FoundingDocument =
        toml::from_str(&verified(text)?).map_err(|error| error.message().to_owned())?;
    if document.format != FORMAT_VERSION {
        return Err(format!("it has format {}, not {FORMAT_VERSION}", document.format));
    }
    let number = |text: &str| u128::from_str_radix(text, 16).map_err(|error| error.to_string());
    let member = |member: &FoundingMember| {
        Ok((NodeId(member.node), Incarnation(number(&member.incarnation)?)))
    };
    let members = document.members.iter().map(member).collect::<Result<_, String>>()?;
    let founding = Founding { cluster: ClusterId(number(&document.cluster_id)?), members };
    // The same checks as for a founding from the log.
    let founding = Founding::decode(&founding.encode()).ok_or("its members are invalid")?;
    if document.survivors.is_empty() != document.abandoned.is_empty() {
        return Err("its survivors are invalid".to_owned());
    }
    let ids = |numbers: Vec<u16>| numbers.into_iter().map(NodeId).collect();
    Ok((
        founding,
        Abandonment { abandoned: ids(document.abandoned), survivors: ids(document.survivors) },
    ))
}

fn parse(text: &str) -> Result<Identity, IdentityError> {
    let damaged = |why: String| IdentityError::Damaged(why);
    let body = verified(text).map_err(damaged)?;
    let garbled = |error: toml::de::Error| damaged(error.message().to_owned());
    let DocumentFormat { format: found } = toml::from_str(&body).map_err(garbled)?;
    match found.cmp(&FORMAT_VERSION) {
        Ordering::Less => return Err(IdentityError::OlderVersion { found }),
        Ordering::Greater => return Err(IdentityError::OtherVersion { found }),
        Ordering::Equal => {}
    }
    let document: Document = toml::from_str(&body).map_err(garbled)?;
    let incarnation = u128::from_str_radix(&document.incarnation, 16)
        .map_err(|_| damaged("the incarnation is not a number".to_owned()))?;
    let members = document
        .members
        .into_iter()
        .map(|member| Member { node: NodeId(member.node), address: member.address })
        .collect();
    let request = FormatRequest {
        cluster: document.cluster,
        incarnation: Incarnation(incarnation),
        node: NodeId(document.node),
        members,
        group_count: document.group_count,
        segment_bytes: document.segment_bytes,
        entry_bytes_max: BUFFER_BYTES_MAX,
        preallocate_bytes: 0,
    };
    let identity = Identity { reachability: document.reachability, ..check_request(&request)? };
    if !identity.segment_bytes.is_multiple_of(BLOCK_SIZE as u64) {
        return Err(damaged("segment_bytes is not a whole number of blocks".to_owned()));
    }
    Ok(identity)
}

#[cfg(test)]
mod tests {
    use super::copies::with_checksum;
    use super::*;

    fn text() -> String {
        let body = toml::to_string(&Document {
            reachability: None,
            format: FORMAT_VERSION,
            cluster: "demo".to_owned(),
            incarnation: Incarnation(0x1234).to_string(),
            node: 2,
            group_count: 1,
            segment_bytes: 64 << 20,
            members: (1..=3)
                .map(|node| DocumentMember { node, address: format!("host-{node}:7400") })
                .collect(),
        })
        .unwrap();
        with_checksum(&body)
    }

    #[test]
    fn identity_round_trip() {
        let identity = parse(&text()).unwrap();
        assert_eq!((identity.node, identity.members.len()), (NodeId(2), 3));
        assert_eq!(parse(&(text() + "\n\n\n\n")).unwrap(), identity);
    }

    #[test]
    fn rejects_every_flipped_bit() {
        let good = text().into_bytes();
        for index in 0..good.len() {
            for bit in 0..8 {
                let mut bad = good.clone();
                bad[index] ^= 1 << bit;
                let Ok(bad) = String::from_utf8(bad) else { continue };
                assert!(parse(&bad).is_err(), "bit {bit} of byte {index}");
            }
        }
    }

    #[test]
    fn older_format_names_the_migration() {
        // As the version before wrote it.
        let body = "format = 2\ncluster = \"demo\"\ncluster_id = \"8594\"\nnode = 1\n\
                    group_count = 1\nsegment_bytes = 67108864\n\n\
                    [[members]]\nnode = 1\naddress = \"host:1\"\n";
        let text = with_checksum(body);
        let why = parse(&text).unwrap_err().to_string();
        assert!(why.contains("format 2") && why.contains("`loggos migrate --from"), "{why}");
        // `loggos migrate` cannot read the other formats.
        let text = with_checksum(&body.replace("format = 2", "format = 3"));
        let why = parse(&text).unwrap_err().to_string();
        assert!(why.contains("`loggos read`") && why.contains("`loggos append`"), "{why}");
    }

    #[test]
    fn newer_format_is_not_damage() {
        let stated = format!("format = {FORMAT_VERSION}");
        for version in [FORMAT_VERSION + 1, FORMAT_VERSION + 9] {
            let other = format!("format = {version}");
            let body = text().split_once('\n').unwrap().1.replace(&stated, &other);
            let found = parse(&with_checksum(&body));
            assert!(
                matches!(found, Err(IdentityError::OtherVersion { found }) if found == version),
                "{found:?}"
            );
        }
    }

    #[test]
    fn founding_round_trip() {
        let document = FoundingDocument {
            abandoned: Vec::new(),
            survivors: Vec::new(),
            format: FORMAT_VERSION,
            cluster_id: ClusterId(9).to_string(),
            members: (1..=3)
                .map(|node| FoundingMember { node, incarnation: format!("{:032x}", node) })
                .collect(),
        };
        let body = toml::to_string(&document).unwrap();
        let text = with_checksum(&body);
        let (founding, _) = parse_founding(&text).unwrap();
        assert_eq!(founding.cluster, ClusterId(9));
        assert_eq!(founding.incarnation_of(NodeId(3)), Some(Incarnation(3)));
        for index in text.find('\n').unwrap()..text.len() {
            let mut bad = text.clone().into_bytes();
            bad[index] ^= 1;
            assert!(parse_founding(&String::from_utf8(bad).unwrap()).is_err(), "byte {index}");
        }
    }

    #[test]
    fn rejects_invalid_requests() {
        let member = |node| Member { node: NodeId(node), address: format!("host:{node}") };
        let request = FormatRequest {
            cluster: "demo".to_owned(),
            incarnation: Incarnation(1),
            node: NodeId(1),
            members: vec![member(2), member(1)],
            group_count: 1,
            segment_bytes: 64 << 20,
            entry_bytes_max: BUFFER_BYTES_MAX,
            preallocate_bytes: 0,
        };
        assert_eq!(check_request(&request).unwrap().members[0].node, NodeId(1));
        let bad = [
            FormatRequest { cluster: String::new(), ..request.clone() },
            FormatRequest { incarnation: Incarnation::NONE, ..request.clone() },
            FormatRequest { node: NodeId(3), ..request.clone() },
            FormatRequest { members: vec![member(1), member(1)], ..request.clone() },
            FormatRequest { members: vec![member(0), member(1)], ..request.clone() },
            FormatRequest { group_count: 0, ..request.clone() },
            FormatRequest { preallocate_bytes: 129 * (64 << 20), ..request.clone() },
        ];
        for request in bad {
            assert!(matches!(check_request(&request), Err(IdentityError::Request(_))));
        }
    }
}
