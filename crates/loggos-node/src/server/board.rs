//! The state of placement that a node's threads share: its map, its inventory, and the condition of
//! each replica.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use loggos_base::{GroupId, NodeId};
use loggos_log::{Identity, ReplicaStage};
use loggos_protocol::placement::{ClusterMap, LocalReplica, ReplicaCondition, Seed};

use super::errand::Errand;

type Courier = Box<dyn Fn(Errand) -> bool + Send + Sync>;

struct State {
    identity: Identity,
    map: Option<Arc<ClusterMap>>,
    /// The cluster's members, for the courier of a node without a map.
    members: Vec<(NodeId, String)>,
    /// Whether an errand has found no courier.
    wants_courier: bool,
    /// Whether a peer has reached this process at the node's address.
    was_dialled: bool,
    /// The first seed that an operator has sent.
    seed: Option<Seed>,
    /// For each group, the last replica that was opened or found to be lost.
    conditions: BTreeMap<GroupId, (NodeId, ReplicaCondition)>,
}

impl State {
    fn condition(&self, group: GroupId, id: NodeId) -> Option<ReplicaCondition> {
        self.conditions.get(&group).filter(|(known, _)| *known == id).map(|(_, found)| *found)
    }
}

struct Shared {
    state: Mutex<State>,
    generation: AtomicU64,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
    courier: OnceLock<Courier>,
}

/// A handle to the shared state. Every node has one, also with placement off.
#[derive(Clone)]
pub struct Board(Arc<Shared>);

impl Board {
    pub(crate) fn new(identity: Identity) -> Board {
        let (map, members, wants_courier, was_dialled, seed, conditions) = Default::default();
        let state = State { identity, map, members, wants_courier, was_dialled, seed, conditions };
        let (generation, wake, courier) = Default::default();
        Board(Arc::new(Shared { state: Mutex::new(state), generation, wake, courier }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.0.generation.fetch_add(1, Ordering::SeqCst);
        self.0.wake.get().inspect(|wake| wake());
    }

    /// Sets the function that wakes the serving threads after a change. Only the first call counts.
    pub fn on_change(&self, wake: impl Fn() + Send + Sync + 'static) {
        self.0.wake.get_or_init(|| Box::new(wake));
    }

    /// Sets the function that queues an errand without blocking. Only the first call counts.
    pub fn set_courier(&self, queue: impl Fn(Errand) -> bool + Send + Sync + 'static) {
        self.0.courier.get_or_init(|| Box::new(queue));
    }

    /// Returns whether the courier has taken the errand.
    pub(super) fn dispatch(&self, errand: Errand) -> bool {
        let Some(queue) = self.0.courier.get() else {
            self.change(|state| state.wants_courier = true);
            return false;
        };
        queue(errand)
    }

    /// Whether a courier must be started. Without placement, only transactions need one.
    pub fn wants_courier(&self) -> bool {
        self.state().wants_courier && self.0.courier.get().is_none()
    }

    pub(super) fn set_members(&self, members: &[(NodeId, String)]) {
        let mut state = self.state();
        if state.members != members {
            state.members = members.to_vec();
        }
    }

    /// The members' addresses, as a group with mail has last reported them. This node's is first.
    pub fn member_addresses(&self) -> Vec<String> {
        let state = self.state();
        let mut members = Vec::from_iter(&state.members);
        members.sort_by_key(|(node, _)| *node != state.identity.node);
        members.into_iter().map(|(_, address)| address.clone()).collect()
    }

    /// A number that grows whenever the lanes must be reviewed.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.0.generation.load(Ordering::SeqCst)
    }

    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.state().map.clone()
    }

    /// The identity of the data directory, with its inventory.
    pub fn identity(&self) -> Identity {
        self.state().identity.clone()
    }

    /// Whether placement is on, or is being turned on.
    pub fn is_placed(&self) -> bool {
        let state = self.state();
        state.map.is_some() || state.seed.is_some()
    }

    /// The replicas that exist or are being created.
    pub fn replicas(&self) -> Vec<LocalReplica> {
        let state = self.state();
        let stored = state.identity.replicas.iter().flatten();
        let held = stored.filter(|replica| replica.stage != ReplicaStage::Deleted);
        held.map(|of| LocalReplica {
            group: of.group,
            id: of.id,
            incarnation: of.incarnation,
            condition: state.condition(of.group, of.id).unwrap_or(ReplicaCondition::Opening),
        })
        .collect()
    }

    /// Whether placement is on, and the log of some replica has yet to open.
    pub fn is_opening(&self) -> bool {
        self.replicas().iter().any(|replica| replica.condition == ReplicaCondition::Opening)
    }

    pub(super) fn note_dialled(&self) {
        self.state().was_dialled = true;
    }

    /// Whether this process may be a copy of the node, which its peers have yet to reject.
    pub fn may_be_copy(&self) -> bool {
        use ReplicaCondition::{Opening, Serving};
        let has_peers = self.replicas().iter().any(|of| matches!(of.condition, Opening | Serving));
        has_peers && !self.state().was_dialled
    }

    pub(crate) fn offer(&self, seed: Seed) {
        self.change(|state| _ = state.seed.get_or_insert(seed));
    }

    pub(crate) fn seed(&self) -> Option<Seed> {
        self.state().seed.clone()
    }

    pub(crate) fn set_map(&self, map: ClusterMap) {
        self.change(|state| state.map = Some(Arc::new(map)));
    }

    pub(crate) fn set_identity(&self, identity: Identity) {
        self.change(|state| state.identity = identity);
    }

    /// Returns the identity of the group's replica if that should be opened now, once.
    pub(crate) fn claim(&self, group: GroupId) -> Option<Identity> {
        let mut state = self.state();
        let mut replica = state.identity.of_replica(group)?;
        if state.condition(group, replica.node).is_some() {
            return None;
        }
        state.conditions.insert(group, (replica.node, ReplicaCondition::Opening));
        if let Some((map, reachability)) = state.map.as_ref().zip(replica.reachability.as_mut()) {
            reachability.has_only_learners = map.group(group).is_some_and(|of| of.nodes.len() == 1);
        }
        Some(replica)
    }

    pub(crate) fn is_retired(&self, group: GroupId) -> bool {
        let state = self.state();
        state.identity.stored_replica(group).is_some_and(|of| of.stage != ReplicaStage::Live)
    }

    /// Whether a thread is opening the group's log, which cannot be interrupted.
    pub(crate) fn is_claimed(&self, group: GroupId) -> bool {
        matches!(self.state().conditions.get(&group), Some((_, ReplicaCondition::Opening)))
    }

    /// Whether a thread may still use files in the group's folder.
    pub(crate) fn is_in_use(&self, group: GroupId) -> bool {
        use ReplicaCondition::{Opening, Serving};
        matches!(self.state().conditions.get(&group), Some((_, Opening | Serving)))
    }

    pub(crate) fn set_condition(&self, group: GroupId, id: NodeId, condition: ReplicaCondition) {
        self.change(|state| _ = state.conditions.insert(group, (id, condition)));
    }
}
