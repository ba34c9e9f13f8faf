//! The replicas that a directory holds once placement is on, and its cached map.
//!
//! The inventory is part of the identity file, so one write turns placement on and locks older
//! versions out. An entry is written before its folder is filled or emptied. A crash therefore
//! never leaves a partial log that counts as a replica, and files that no entry covers are never
//! deleted.

use loggos_base::{Abandonment, BlockPool, Founding, GroupId, Incarnation, NodeId};
use loggos_io::Storage;
use loggos_protocol::placement::ClusterMap;
use serde::{Deserialize, Serialize};

use super::copies::{BadCopy, TextFile, verified};
use super::{
    DataDir, FormatRequest, Identity, IdentityError, Member, check_empty, check_request, io_error,
    write_identity,
};
use crate::options::LogOptions;
use crate::write::create::create_log;

pub(crate) const MAP_FILES: [&str; 2] = ["map.toml", "map.copy.toml"];
const MAP_TEXT: TextFile = TextFile { names: MAP_FILES, damaged: IdentityError::MapDamaged };

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaStage {
    /// The folder is being filled. The replica has never run, so it may be created again.
    Creating,
    Live,
    /// The folder is being emptied.
    Retired,
    /// The entry remains only so that the replica's id is not used again.
    Deleted,
}

/// The newest replica that the directory has had of one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    pub group: GroupId,
    pub id: NodeId,
    pub incarnation: Incarnation,
    pub stage: ReplicaStage,
    pub segment_bytes: u64,
    /// The replicas that it knows before it has a configuration, itself included, sorted by id.
    /// Empty if those are the directory's members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<(NodeId, String)>,
    /// The group's founders. Empty if those are the cluster's.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub founders: Vec<(NodeId, Incarnation)>,
    /// The last decision of `loggos recover` about this group, in replica ids.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abandoned: Vec<NodeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub survivors: Vec<NodeId>,
}

impl StoredReplica {
    /// The entry for a replica with the directory's own id and incarnation, as `format` makes them.
    pub fn inherited(directory: &Identity, group: GroupId) -> StoredReplica {
        StoredReplica {
            group,
            id: directory.node,
            incarnation: directory.incarnation,
            stage: ReplicaStage::Live,
            segment_bytes: directory.segment_bytes,
            members: Vec::new(),
            founders: Vec::new(),
            abandoned: directory.abandonment.abandoned.clone(),
            survivors: directory.abandonment.survivors.clone(),
        }
    }

    /// The entry for this node's first replica of the control group, if it is one of the founders.
    pub fn of_control_founder(directory: &Identity, map: &ClusterMap) -> Option<StoredReplica> {
        let replica = StoredReplica::of_founder(directory, map, map.control_group())?;
        let segment_bytes = directory.segment_bytes.min(CONTROL_SEGMENT_BYTES);
        Some(StoredReplica { segment_bytes, ..replica })
    }

    /// The entry for this node's first replica of a group, if the map lists it as a founder.
    pub fn of_founder(
        directory: &Identity,
        map: &ClusterMap,
        group: GroupId,
    ) -> Option<StoredReplica> {
        let founders = map.founders_of(group);
        let own = founders.iter().find(|founder| founder.node == directory.node)?;
        Some(StoredReplica {
            incarnation: own.incarnation,
            stage: ReplicaStage::Creating,
            members: founders.iter().map(|of| (of.node, of.address.clone())).collect(),
            founders: founders.iter().map(|of| (of.node, of.incarnation)).collect(),
            abandoned: Vec::new(),
            survivors: Vec::new(),
            ..StoredReplica::inherited(directory, group)
        })
    }
}

/// The control group stores little, so its segments are small.
const CONTROL_SEGMENT_BYTES: u64 = 4 << 20;

impl Identity {
    pub fn stored_replica(&self, group: GroupId) -> Option<&StoredReplica> {
        self.replicas.iter().flatten().find(|replica| replica.group == group)
    }

    /// The identity under which the group's log is opened, with replica ids in place of node ids.
    /// `None` unless the directory holds a live replica of the group.
    pub fn of_replica(&self, group: GroupId) -> Option<Identity> {
        if self.replicas.is_none() {
            return (group.0 < self.group_count).then(|| self.clone());
        }
        let stored =
            self.stored_replica(group).filter(|of| of.stage == ReplicaStage::Live)?.clone();
        let mut identity = Identity {
            node: stored.id,
            incarnation: stored.incarnation,
            segment_bytes: stored.segment_bytes,
            abandonment: Abandonment { abandoned: stored.abandoned, survivors: stored.survivors },
            reachability: Some(self.placed_reachability(self.address())),
            ..self.clone()
        };
        if !stored.members.is_empty() {
            let members = stored.members.into_iter();
            identity.members = members.map(|(node, address)| Member { node, address }).collect();
        }
        if let Some(founding) = identity.founding.as_mut().filter(|_| !stored.founders.is_empty()) {
            founding.members = stored.founders;
        }
        Some(identity)
    }

    /// The reachability of a node with placement on, whose groups all have or had peers.
    pub fn placed_reachability(&self, address: &str) -> super::Reachability {
        let address = address.to_owned();
        super::Reachability { address, has_peers: true, has_only_learners: false }
    }

    /// Adds or replaces an entry, in memory only.
    pub fn set_replica(&mut self, replica: StoredReplica) {
        let replicas = self.replicas.get_or_insert_default();
        replicas.retain(|other| other.group != replica.group);
        replicas.push(replica);
        replicas.sort_unstable_by_key(|replica| replica.group);
    }
}

impl DataDir {
    /// Formats a directory without replicas, for a node that `map` already lists.
    ///
    /// # Errors
    /// The same as for [`DataDir::format`].
    pub fn format_placed(
        storage: &mut dyn Storage,
        request: &FormatRequest,
        founding: Founding,
        map: &ClusterMap,
    ) -> Result<Identity, IdentityError> {
        let identity = check_request(request)?;
        check_empty(storage)?;
        DataDir::adopt(storage, &founding)?;
        DataDir::write_map(storage, map)?;
        let identity =
            Identity { founding: Some(founding), replicas: Some(Vec::new()), ..identity };
        write_identity(storage, &identity).map(|()| identity)
    }

    /// Durably replaces the identity file, which includes the inventory.
    ///
    /// # Errors
    /// The next startup may find the old file or the new one.
    pub fn store(storage: &mut dyn Storage, identity: &Identity) -> Result<(), IdentityError> {
        write_identity(storage, identity)
    }

    /// # Errors
    /// The next startup may find the old map or the new one.
    pub fn write_map(storage: &mut dyn Storage, map: &ClusterMap) -> Result<(), IdentityError> {
        MAP_TEXT.write(storage, map)
    }

    /// The cached map, or `None` if placement is off.
    ///
    /// # Errors
    /// When neither copy is intact, or the map belongs to another cluster.
    pub fn read_map(
        storage: &mut dyn Storage,
        identity: &Identity,
    ) -> Result<Option<ClusterMap>, IdentityError> {
        Ok(DataDir::read_map_copies(storage, identity)?.map(|(map, _)| map))
    }

    /// Like [`DataDir::read_map`], but also tries to restore a bad copy from the intact one. The
    /// caller must hold the directory's lock.
    ///
    /// # Errors
    /// The same as for [`DataDir::read_map`].
    pub fn open_map(
        storage: &mut dyn Storage,
        identity: &Identity,
    ) -> Result<Option<ClusterMap>, IdentityError> {
        let (map, bad_copy) = DataDir::read_map_copies(storage, identity)?.unzip();
        if let Some(Err(error)) = bad_copy.flatten().map(|copy| copy.rewrite(storage)) {
            tracing::warn!(%error, "failed to restore a damaged copy of the map");
        }
        Ok(map)
    }

    pub(crate) fn read_map_copies(
        storage: &mut dyn Storage,
        identity: &Identity,
    ) -> Result<Option<(ClusterMap, Option<BadCopy>)>, IdentityError> {
        if identity.replicas.is_none() {
            return Ok(None);
        }
        let damaged = |why: &str| IdentityError::MapDamaged(why.to_owned());
        let parse = |text: &str| {
            let body = verified(text).map_err(IdentityError::MapDamaged)?;
            let map: ClusterMap = toml::from_str(&body).map_err(|why| damaged(why.message()))?;
            let is_own = identity.founding.as_ref().is_some_and(|of| of.cluster == map.cluster);
            if is_own { Ok(map) } else { Err(damaged("it belongs to another cluster")) }
        };
        let names = storage.list("").map_err(io_error("listing the directory"))?;
        let found = MAP_TEXT.read(storage, &names, parse)?;
        Ok(Some(found.ok_or_else(|| damaged("it is missing"))?))
    }

    /// The files in the group's folder, which need not exist.
    ///
    /// # Errors
    /// When a folder cannot be listed.
    pub fn files_of(
        storage: &mut dyn Storage,
        group: GroupId,
    ) -> Result<Vec<String>, IdentityError> {
        let folder = DataDir::group_folder(group);
        if !storage.list("").map_err(io_error("listing the directory"))?.contains(&folder) {
            return Ok(Vec::new());
        }
        let names = storage.list(&folder).map_err(io_error(&folder))?;
        Ok(names.iter().map(|name| format!("{folder}/{name}")).collect())
    }

    /// Durably deletes the files of the group's replica. The empty folder stays.
    ///
    /// # Errors
    /// Some files may remain.
    pub fn delete_replica(storage: &mut dyn Storage, group: GroupId) -> Result<(), IdentityError> {
        let folder = DataDir::group_folder(group);
        for file in DataDir::files_of(storage, group)? {
            storage.remove(&file).map_err(io_error(&file))?;
        }
        storage.create_folder(&folder).map_err(io_error(&folder))?;
        storage.sync_folder(&folder).map_err(io_error(&folder))
    }

    /// Durably creates a blank log for the replica, in place of any files in its folder.
    ///
    /// # Errors
    /// The folder may hold a part of the log.
    pub fn create_replica(
        storage: &mut dyn Storage,
        replica: &StoredReplica,
        entry_bytes_max: usize,
    ) -> Result<(), IdentityError> {
        let StoredReplica { group, id, incarnation, segment_bytes, .. } = *replica;
        DataDir::delete_replica(storage, group)?;
        let options = LogOptions::new(incarnation, id, group, BlockPool::new(0));
        let options = LogOptions { segment_bytes, entry_bytes_max, ..options };
        // With its first segment, the log also opens if the disk fills up meanwhile.
        create_log(storage, &DataDir::group_folder(group), &options, 1)?;
        storage.sync_folder("").map_err(io_error("syncing the directory"))
    }
}
