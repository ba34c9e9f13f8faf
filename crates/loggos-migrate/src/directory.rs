//! Locks and identifies the old nodes' data directories, and checks that they form a quorum of one
//! cluster.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use loggos_base::Checksum;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::Deserialize;

use super::error::MigrateError;

/// The io_uring of a killed node keeps the lock until its last writes have finished.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(3);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// The contents of `identity.toml`.
#[derive(Debug, Deserialize)]
pub(crate) struct Identity {
    pub cluster: String,
    pub node: u16,
    pub group_count: u16,
    pub segment_bytes: u64,
    pub members: Vec<Member>,
}

#[derive(Debug, Deserialize, PartialEq, Eq)]
pub(crate) struct Member {
    node: u16,
    address: String,
}

/// One node's directory. The node cannot start while this value lives.
#[derive(Debug)]
pub(crate) struct Directory {
    pub path: PathBuf,
    pub identity: Identity,
    _lock: Option<File>,
}

impl Directory {
    /// Opens the directories, which must belong to a majority of the members of one cluster.
    pub(crate) fn open_quorum(paths: &[PathBuf]) -> Result<Vec<Directory>, MigrateError> {
        let mut opened: Vec<Directory> = Vec::new();
        for path in paths {
            let identity = read_identity(path)?;
            let directory = Directory { path: path.clone(), identity, _lock: lock(path)? };
            opened.iter().try_for_each(|other| other.check_peer(&directory))?;
            opened.push(directory);
        }
        let members = opened.first().map_or(0, |first| first.identity.members.len());
        if opened.len() <= members / 2 {
            return Err(MigrateError::NoQuorum { given: opened.len(), members });
        }
        Ok(opened)
    }

    fn check_peer(&self, peer: &Directory) -> Result<(), MigrateError> {
        let (ours, theirs) = (&self.identity, &peer.identity);
        let (first, second) = (self.path.clone(), peer.path.clone());
        let why = if ours.cluster != theirs.cluster {
            format!("their names are {:?} and {:?}", ours.cluster, theirs.cluster)
        } else if ours.members != theirs.members {
            "their member lists differ".to_owned()
        } else if ours.group_count != theirs.group_count {
            format!("they have {} and {} groups", ours.group_count, theirs.group_count)
        } else if ours.node == theirs.node {
            return Err(MigrateError::SameNode { first, second, node: ours.node });
        } else {
            return Ok(());
        };
        Err(MigrateError::DifferentClusters { first, second, why })
    }

    /// The digest of the cluster's name (FNV-1a), which every header carries.
    pub(crate) fn cluster_digest(&self) -> u64 {
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.identity.cluster.bytes().fold(0xcbf2_9ce4_8422_2325, mix)
    }

    pub(crate) fn group_folder(&self, group: u16) -> PathBuf {
        self.path.join(format!("group-{group:04}"))
    }

    pub(crate) fn segment_path(&self, group: u16, segment: u64) -> PathBuf {
        self.group_folder(group).join(format!("segment-{segment:016x}.log"))
    }
}

/// Takes a shared lock, which needs no write access. A copy of a directory may lack the file.
fn lock(directory: &Path) -> Result<Option<File>, MigrateError> {
    let path = directory.join("LOCK");
    let file = match File::open(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(MigrateError::io(&path))?,
    };
    let began = Instant::now();
    loop {
        match flock(&file, FlockOperation::NonBlockingLockShared) {
            Ok(()) => return Ok(Some(file)),
            Err(Errno::WOULDBLOCK) if began.elapsed() >= LOCK_WAIT_MAX => {
                return Err(MigrateError::InUse(directory.to_owned()));
            }
            Err(Errno::WOULDBLOCK | Errno::INTR) => std::thread::sleep(LOCK_RETRY),
            Err(error) => return Err(MigrateError::io(&path)(error.into())),
        }
    }
}

/// The file is a line with a checksum, a TOML document, and newlines as padding.
fn read_identity(directory: &Path) -> Result<Identity, MigrateError> {
    #[derive(Deserialize)]
    struct Version {
        format: u32,
    }

    let path = directory.join("identity.toml");
    let bytes = fs::read(&path).map_err(MigrateError::io(&path))?;
    let text = String::from_utf8_lossy(&bytes);
    let (first, rest) = text.split_once('\n').unwrap_or_default();
    let body = format!("{}\n", rest.trim_end_matches('\n'));
    if first != format!("# checksum {:08x}", Checksum::of(body.as_bytes()).0) {
        return Err(MigrateError::damaged(&path, "its checksum does not match"));
    }
    let malformed = |error: toml::de::Error| MigrateError::damaged(&path, error.message());
    match toml::from_str::<Version>(&body).map_err(malformed)?.format {
        2 => toml::from_str(&body).map_err(malformed),
        found => Err(MigrateError::OtherFormat { path: directory.to_owned(), found }),
    }
}
