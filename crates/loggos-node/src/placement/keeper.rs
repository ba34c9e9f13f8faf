//! Creates and deletes a node's replicas, and stores its map. Every call may block.
//!
//! Guarantees: a directory never has two replicas of a group with the same id. A replica is deleted
//! only after its group's leader has confirmed that nothing depends on it, or the map has abandoned
//! the group, and after its lane has finished all I/O.

use loggos_base::{FEATURE_LEVEL_MAX, GroupId, Incarnation, NodeId};
use loggos_io::Storage;
use loggos_log::{DataDir, Identity, IdentityError, ReplicaStage, StoredReplica};
use loggos_protocol::placement::{ClusterMap, GroupState, LocalReplica, ReplicaCondition};
use tracing::{info, warn};

use super::Board;

/// The only writer of the directory's identity and map while placement is on.
pub struct Keeper {
    board: Board,
    entry_bytes_max: usize,
    /// The addresses of `--addresses` and the node's own, which override those in every map.
    addresses: Vec<(NodeId, String)>,
    /// Whether the board's map has yet to be written.
    is_map_dirty: bool,
}

impl Keeper {
    /// Reads the directory's map, and notes the replicas whose files are gone.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn open(
        storage: &mut dyn Storage,
        identity: &Identity,
        mut addresses: Vec<(NodeId, String)>,
        entry_bytes_max: usize,
    ) -> Result<Keeper, IdentityError> {
        if identity.replicas.is_some() {
            // The control group may not have heard of this node's last move yet.
            addresses.push((identity.node, identity.address().to_owned()));
        }
        let board = Board::new(identity.clone());
        let mut keeper = Keeper { board, entry_bytes_max, addresses, is_map_dirty: false };
        let Some(mut map) = DataDir::read_map(storage, identity)? else { return Ok(keeper) };
        keeper.is_map_dirty = keeper.override_addresses(&mut map);
        keeper.board.set_map(map);
        for &StoredReplica { group, id, stage, .. } in identity.replicas.iter().flatten() {
            if stage == ReplicaStage::Live && DataDir::files_of(storage, group)?.is_empty() {
                warn!(%group, "the replica's files are gone, so the cluster will replace it");
                keeper.board.set_condition(group, id, ReplicaCondition::Lost);
            }
        }
        Ok(keeper)
    }

    pub fn board(&self) -> &Board {
        &self.board
    }

    /// Applies the known addresses to a map, and returns whether that has changed it.
    fn override_addresses(&self, map: &mut ClusterMap) -> bool {
        let mut has_changed = false;
        for node in &mut map.nodes {
            if let Some((_, address)) = self.addresses.iter().find(|(id, _)| *id == node.id) {
                has_changed |= node.address != *address;
                node.move_to(address);
            }
        }
        has_changed
    }

    /// Adopts a map of this cluster if it is newer. [`Keeper::settle`] stores it.
    pub fn learn(&mut self, mut map: ClusterMap) {
        let Some(known) = self.board.map() else { return };
        let is_own = map.cluster == known.cluster && map.homes == known.homes;
        if is_own && map.version > known.version {
            self.override_addresses(&mut map);
            self.board.set_map(map);
            self.is_map_dirty = true;
        }
    }

    /// Does the work that is outstanding, also after a crash.
    ///
    /// # Errors
    /// When a part of it has failed. The next call tries that part again.
    pub fn settle(&mut self, storage: &mut dyn Storage) -> Result<(), IdentityError> {
        if self.board.map().is_none() {
            self.turn_on(storage)?;
        }
        let mut result = Ok(());
        for replica in self.board.identity().replicas.into_iter().flatten() {
            result = result.and(self.finish(storage, replica));
        }
        result.and(self.store_map(storage))
    }

    fn turn_on(&mut self, storage: &mut dyn Storage) -> Result<(), IdentityError> {
        let Some(seed) = self.board.seed() else { return Ok(()) };
        // The founding and the address may have been written since the node started.
        let mut identity = DataDir::load(storage)?;
        let map = ClusterMap::first(seed, identity.group_count);
        let inherit = |group| StoredReplica::inherited(&identity, GroupId(group));
        let homes = (0..identity.group_count).map(inherit);
        let replicas = homes.chain(StoredReplica::of_control_founder(&identity, &map)).collect();
        identity.replicas = Some(replicas);
        DataDir::write_map(storage, &map)?;
        self.store(storage, identity)?;
        self.board.set_map(map);
        info!("placement is on");
        Ok(())
    }

    fn store_map(&mut self, storage: &mut dyn Storage) -> Result<(), IdentityError> {
        let Some(map) = self.board.map().filter(|_| self.is_map_dirty) else { return Ok(()) };
        let mut identity = self.board.identity();
        if let Some(own) = map.node(identity.node).filter(|own| own.address != identity.address()) {
            identity.reachability = Some(identity.placed_reachability(&own.address));
            self.store(storage, identity)?;
        }
        DataDir::write_map(storage, &map)?;
        self.is_map_dirty = false;
        Ok(())
    }

    fn store(&self, storage: &mut dyn Storage, identity: Identity) -> Result<(), IdentityError> {
        DataDir::store(storage, &identity)?;
        self.board.set_identity(identity);
        Ok(())
    }

    fn record(&self, storage: &mut dyn Storage, of: StoredReplica) -> Result<(), IdentityError> {
        let mut identity = self.board.identity();
        identity.set_replica(of);
        self.store(storage, identity)
    }

    /// Fills or empties the replica's folder, if its entry asks for that.
    fn finish(&self, storage: &mut dyn Storage, of: StoredReplica) -> Result<(), IdentityError> {
        let StoredReplica { group, id, .. } = of;
        let map = self.board.map();
        let is_abandoned =
            map.is_some_and(|map| map.group(group).is_some_and(|of| !of.stage.is_founded()));
        let stage = match of.stage {
            ReplicaStage::Creating | ReplicaStage::Live
                if is_abandoned && !self.board.is_claimed(group) =>
            {
                ReplicaStage::Retired
            }
            ReplicaStage::Creating => {
                // After a failed write, the disk may already call the replica live.
                self.record(storage, of.clone())?;
                DataDir::create_replica(storage, &of, self.entry_bytes_max)?;
                info!(%group, replica = %id, "created a replica");
                ReplicaStage::Live
            }
            ReplicaStage::Retired if !self.board.is_in_use(group) => {
                DataDir::delete_replica(storage, group)?;
                info!(%group, replica = %id, "deleted a replica");
                ReplicaStage::Deleted
            }
            _ => return Ok(()),
        };
        self.record(storage, StoredReplica { stage, ..of })
    }

    /// The first replicas of added groups that the map expects here, and that were never created.
    fn awaited_founders(&self) -> Vec<StoredReplica> {
        let (Some(map), directory) = (self.board.map(), self.board.identity()) else {
            return Vec::new();
        };
        let added = map.placements().filter(|(group, placement)| {
            *group > map.control_group()
                && placement.nodes.contains(&directory.node)
                && directory.stored_replica(*group).is_none()
        });
        added.filter_map(|(group, _)| StoredReplica::of_founder(&directory, &map, group)).collect()
    }

    /// Plans the first replica of each added group that names `incarnation` as a founder. That must
    /// have been drawn by this process: a replica of an earlier one may have voted, even if the
    /// disk has no trace of it.
    ///
    /// # Errors
    /// The same as for [`Keeper::create`].
    pub fn found(
        &mut self,
        storage: &mut dyn Storage,
        incarnation: Incarnation,
    ) -> Result<(), IdentityError> {
        let mut result = Ok(());
        for replica in self.awaited_founders() {
            if replica.incarnation == incarnation {
                result = result.and(self.record_new(storage, replica));
            }
        }
        result
    }

    /// The replicas that [`Keeper::found`] will never create, so that the cluster replaces them.
    pub fn missed_founders(&self, own: Incarnation) -> Vec<LocalReplica> {
        let missed = self.awaited_founders().into_iter().filter(|of| of.incarnation != own);
        let lost = |StoredReplica { group, id, incarnation, .. }| LocalReplica {
            group,
            id,
            incarnation,
            condition: ReplicaCondition::Lost,
        };
        missed.map(lost).collect()
    }

    /// The groups whose replica is lost, and whose folder is empty now.
    pub fn emptied(&self, storage: &mut dyn Storage) -> Vec<GroupId> {
        let replicas = self.board.replicas().into_iter();
        let lost = replicas.filter(|replica| replica.condition == ReplicaCondition::Lost);
        let is_empty = |group: &GroupId| {
            DataDir::files_of(storage, *group).is_ok_and(|files| files.is_empty())
        };
        lost.map(|replica| replica.group).filter(is_empty).collect()
    }

    fn record_new(
        &mut self,
        storage: &mut dyn Storage,
        replica: StoredReplica,
    ) -> Result<(), IdentityError> {
        if let Some(file) = DataDir::files_of(storage, replica.group)?.pop() {
            let text = format!("{file} belongs to no replica: move that folder away");
            return Err(IdentityError::Request(text));
        }
        // After a restart, only the groups of the stored map are opened.
        self.store_map(storage)?;
        self.record(storage, replica)
    }

    /// Whether the directory has no replica of the group, and has never had one with this id.
    pub fn may_create(&self, group: GroupId, id: NodeId) -> bool {
        let identity = self.board.identity();
        let is_past = |old: &StoredReplica| old.stage == ReplicaStage::Deleted && old.id < id;
        identity.stored_replica(group).is_none_or(is_past)
    }

    /// Plans a blank replica with the group's next id, which [`Keeper::settle`] then creates. Its
    /// incarnation is made from `random`.
    ///
    /// # Errors
    /// When the plan cannot be written, or the folder holds files of unknown origin.
    pub fn create(
        &mut self,
        storage: &mut dyn Storage,
        (group, state): (GroupId, &GroupState),
        random: u128,
    ) -> Result<(), IdentityError> {
        let (id, directory) = (state.next_id, self.board.identity());
        let Some(map) = self.board.map().filter(|_| self.may_create(group, id)) else {
            return Ok(());
        };
        let Some(leader) = state.member(state.leader).and_then(|of| map.node(of.node)) else {
            return Ok(());
        };
        let founders = map.founders_of(group).iter();
        let replica = StoredReplica {
            group,
            id,
            incarnation: Incarnation::of_replica(random, directory.node, FEATURE_LEVEL_MAX),
            stage: ReplicaStage::Creating,
            segment_bytes: state.segment_bytes,
            members: vec![(state.leader, leader.address.clone()), (id, directory.address().into())],
            founders: founders.map(|founder| (founder.node, founder.incarnation)).collect(),
            abandoned: Vec::new(),
            survivors: Vec::new(),
        };
        self.record_new(storage, replica)
    }

    /// Marks the group's replica for deletion if `state`, which the group's leader has just
    /// confirmed, proves that it is not needed. Absence from the map would prove nothing.
    ///
    /// If this node `is_target` of a move, the epoch may never be established without the new
    /// replica. The leader's rules for a removal are then proof enough.
    ///
    /// # Errors
    /// When the mark cannot be written.
    pub fn retire(
        &mut self,
        storage: &mut dyn Storage,
        (group, state): (GroupId, &GroupState),
        is_target: bool,
    ) -> Result<(), IdentityError> {
        if self.board.is_claimed(group) {
            return Ok(());
        }
        let identity = self.board.identity();
        let Some(replica) = identity.stored_replica(group) else { return Ok(()) };
        let is_proved = identity.founding.as_ref().is_some_and(|of| of.cluster == state.cluster)
            && (state.is_established || is_target)
            && state.has_retired(replica.id, replica.incarnation);
        if is_proved && matches!(replica.stage, ReplicaStage::Creating | ReplicaStage::Live) {
            self.record(
                storage,
                StoredReplica { stage: ReplicaStage::Retired, ..replica.clone() },
            )?;
        }
        Ok(())
    }
}
