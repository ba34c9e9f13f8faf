//! The options of a node, and their validation.

use std::time::Duration;

use loggos_base::limits::{APPEND_BYTES_MAX, LARGE_APPEND_BYTES_MAX, MIB};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::sectors::value_bytes_max;
use loggos_base::{BlockPool, ClusterId, GroupId, NodeId};
use loggos_log::{Identity, LogOptions, Reachability};
use loggos_paxos::{Config, ConfigError};
use loggos_protocol::placement::ClusterMap;
use loggos_protocol::{FenceGuard, ProducerBatch};
use loggos_state::{
    BATCH_HEADER_SIZE, LOGS_MAX, Relocation, STATE_HASH_INTERVAL, SessionLimits, command_size_max,
};

use super::catch_up::gaps::Restorable;
use super::{NodeIdentity, NodeLimits};

/// The default of [`NodeOptions::cache_bytes_max`].
const CACHE_BYTES_MAX: usize = 32 * MIB;
/// The default of [`NodeOptions::compaction_slack_bytes`], for all groups together.
pub const COMPACTION_SLACK_BYTES: u64 = 512 * MIB as u64;
/// The default of [`NodeOptions::clock_jump_hold`].
pub const CLOCK_JUMP_HOLD: Duration = Duration::from_hours(1);
/// The default of [`NodeOptions::compaction_round_bytes`].
const COMPACTION_ROUND_BYTES: usize = 8 * MIB;

/// The largest overhead that a command adds to its records: either a relocation header, or a fence
/// guard plus a producer header.
const BLOCK_OVERHEAD_BYTES: usize =
    Relocation::OVERHEAD_BYTES + FenceGuard::ENCODED_SIZE + ProducerBatch::ENCODED_SIZE;

/// The parameters of one replica of one group.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The cluster, this node, and the members.
    pub identity: NodeIdentity,
    /// This node's address and whether it has peers, if the data directory has recorded a change.
    pub reachability: Option<Reachability>,
    /// Member addresses from `--addresses`. They take precedence over those in `identity`, and the
    /// leader writes them to the configuration.
    pub new_addresses: Vec<(NodeId, String)>,
    /// With placement on, the nodes' addresses in the newest known map.
    pub map_addresses: Vec<(NodeId, String)>,
    /// The group that this replica belongs to.
    pub group: GroupId,
    /// The parameters of the consensus core.
    pub paxos: Config,
    /// Whether each membership change resets the leader priority from
    /// [`NodeIdentity::preferred_leader`].
    pub spreads_leaders: bool,
    /// The parameters of the durable log.
    pub log: LogOptions,
    /// The pool from which all batches are allocated.
    pub pool: BlockPool,
    /// Memory that the cache of recently applied slots may keep alive, in bytes.
    pub cache_bytes_max: usize,
    /// The size limit in bytes of an ordinary append, for which the open batch always keeps room.
    /// Must be the same on every replica, because clients retry unchanged at the next leader.
    pub append_bytes_max: usize,
    /// The number of slots between comparisons of the state hash. Must be the same on every
    /// replica.
    pub state_hash_interval: u64,
    /// The bounds of the session table. Must be the same on every replica.
    pub session_limits: SessionLimits,
    /// The maximum number of logs of the group. Must be the same on every replica.
    pub logs_max: usize,
    /// The log is compacted when it exceeds 1.5 times the size of its retained records by this many
    /// bytes.
    pub compaction_slack_bytes: u64,
    /// Roughly how many bytes of records a compaction round sorts in memory before proposing them
    /// again.
    pub compaction_round_bytes: usize,
    /// How long a forward jump of the clocks must persist before retention by age follows it.
    pub clock_jump_hold: Duration,
    /// Whether a survivor of `loggos recover` truncates its log at a damaged entry of a chosen
    /// slot, instead of waiting for another survivor to send it.
    pub discards_damaged: bool,
    /// Where the process serves the etcd API. The node only reports it in its status.
    pub etcd_url: Option<String>,
    /// The bounds of the queues towards clients and peers.
    pub limits: NodeLimits,
    /// Records all applied slots and the recovered state in the [`super::Audit`], for the
    /// simulator's checkers.
    pub audit: bool,
    /// Whether every shutdown takes a checkpoint, even if it barely speeds up the next start. The
    /// simulator sets this, because its logs are small.
    pub checkpoint_at_every_stop: bool,
    /// The seed of election jitter and reconnect back-off.
    pub seed: u64,
    /// The random id that the cluster gets if this node founds it.
    pub fresh_cluster: ClusterId,
}

impl NodeOptions {
    /// The defaults for the first group of `identity`.
    pub fn new(identity: NodeIdentity, pool: BlockPool, seed: u64) -> NodeOptions {
        let group = GroupId(0);
        let mut log = LogOptions::new(identity.incarnation, identity.node, group, pool.clone());
        log.has_peers = identity.members.len() > 1;
        NodeOptions {
            paxos: Config::new(identity.node, identity.member_ids()),
            spreads_leaders: false,
            reachability: None,
            new_addresses: Vec::new(),
            map_addresses: Vec::new(),
            log,
            identity,
            group,
            pool,
            cache_bytes_max: CACHE_BYTES_MAX,
            append_bytes_max: APPEND_BYTES_MAX,
            state_hash_interval: STATE_HASH_INTERVAL,
            session_limits: SessionLimits::default(),
            logs_max: LOGS_MAX,
            compaction_slack_bytes: COMPACTION_SLACK_BYTES,
            compaction_round_bytes: COMPACTION_ROUND_BYTES,
            clock_jump_hold: CLOCK_JUMP_HOLD,
            discards_damaged: false,
            etcd_url: None,
            limits: NodeLimits::default(),
            audit: false,
            checkpoint_at_every_stop: false,
            seed,
            fresh_cluster: ClusterId(u128::from(seed) << 64 | 1),
        }
    }

    /// The defaults for a group of this data directory.
    pub fn of_disk(disk: &Identity, group: GroupId, pool: BlockPool, seed: u64) -> NodeOptions {
        let mut options =
            NodeOptions::new(NodeIdentity::of_disk(disk), pool, seed).for_group(group);
        options.log.segment_bytes = disk.segment_bytes;
        if let Some(reachability) = &disk.reachability {
            // Older versions cleared `has_peers` if `loggos recover` left only one member.
            let has_lost_peers = !reachability.has_peers && !disk.abandonment.abandoned.is_empty();
            options.log.has_peers = reachability.has_peers || has_lost_peers;
            options.log.has_only_learners = reachability.has_only_learners || has_lost_peers;
            options.reachability = Some(reachability.clone());
        }
        options.paxos.abandonment.clone_from(&disk.abandonment);
        options
    }

    /// The same parameters for another group.
    pub fn for_group(mut self, group: GroupId) -> NodeOptions {
        self.group = group;
        self.log.group = group;
        self
    }

    /// The largest value of a slot that fits an entry of the log.
    pub(super) fn value_bytes_max(&self) -> usize {
        value_bytes_max(self.log.entry_bytes_max)
    }

    /// The payload limit in bytes that clients are told in the handshake. It exceeds
    /// `append_bytes_max` only if the node runs with the default limits.
    pub(crate) fn large_append_bytes_max(&self) -> usize {
        let has_default_limits = self.append_bytes_max == APPEND_BYTES_MAX
            && self.log.entry_bytes_max == BUFFER_BYTES_MAX;
        if has_default_limits { LARGE_APPEND_BYTES_MAX } else { self.append_bytes_max }
    }

    /// The payload limit of a huge append (one oversized record or Kafka batch). It leaves room for
    /// the headers that a command may add.
    pub(crate) fn huge_append_bytes_max(&self) -> usize {
        self.log
            .huge_value_bytes_max()
            .map_or(0, |bytes| bytes - BATCH_HEADER_SIZE - command_size_max(BLOCK_OVERHEAD_BYTES))
    }

    pub(super) fn validate(&self) -> Result<(), ConfigError> {
        // An entry must hold the largest append plus the largest headers that a command may add.
        let block_bytes = self.append_bytes_max
            + Relocation::OVERHEAD_BYTES
                .max(FenceGuard::ENCODED_SIZE + ProducerBatch::ENCODED_SIZE);
        let needed = BATCH_HEADER_SIZE + command_size_max(block_bytes);
        if self.append_bytes_max > APPEND_BYTES_MAX || needed > self.value_bytes_max() {
            return Err(ConfigError::Range("append_bytes_max must fit an entry of the log"));
        }
        Ok(())
    }

    /// The folder of the group's log within the data directory.
    pub fn folder(&self) -> String {
        format!("group-{:04}", self.group.0)
    }

    /// The address that the operator has given for this member, if any.
    pub(crate) fn new_address_of(&self, replica: NodeId) -> Option<&String> {
        let node = self.identity.node_of(replica);
        self.new_addresses.iter().find(|(id, _)| *id == node).map(|(_, address)| address)
    }

    /// The members, with the addresses at which they are reached.
    pub(crate) fn addresses(&self) -> Vec<(NodeId, String)> {
        let reached =
            |(id, at): &(NodeId, String)| (*id, self.new_address_of(*id).unwrap_or(at).clone());
        self.identity.members.iter().map(reached).collect()
    }

    /// Like [`NodeOptions::addresses`], but prefers the map, in which a node that has moved
    /// publishes its address.
    pub(crate) fn peer_addresses(&self) -> Vec<(NodeId, String)> {
        let mut members = self.addresses();
        for (replica, address) in &mut members {
            let node = self.identity.node_of(*replica);
            if let Some((_, newer)) = self.map_addresses.iter().find(|(id, _)| *id == node) {
                address.clone_from(newer);
            }
        }
        members
    }

    /// The members' nodes and addresses, for clients. Nodes that `loggos recover` has given up are
    /// omitted: in a copy of a cluster, their addresses lead to the original.
    pub(crate) fn node_addresses(&self, map: Option<&ClusterMap>) -> Vec<(NodeId, String)> {
        let has_left = |node| {
            map.is_some_and(|map| {
                node < map.next_node && !map.skipped.contains(&node) && map.node(node).is_none()
            })
        };
        let mut nodes = self.peer_addresses();
        nodes.retain(|(replica, _)| {
            let is_gone = self.paxos.abandonment.abandoned.contains(replica)
                || has_left(self.identity.node_of(*replica));
            *replica == self.identity.node || !is_gone
        });
        nodes.iter_mut().for_each(|(id, _)| *id = self.identity.node_of(*id));
        nodes.sort_unstable();
        nodes
    }

    /// Whether this is group 0 of a blank node, whose first slot decides the founding.
    pub(super) fn is_founding_group(&self) -> bool {
        self.group == GroupId(0) && self.identity.is_blank()
    }

    /// This replica's priority for the leadership. It is 0 if the node cannot use the tier's store.
    /// While no member has some records, the one that can restore them from older copies must lead.
    pub(super) fn priority(
        &self,
        lacks_store: bool,
        restorable: Option<Restorable>,
        map: Option<&ClusterMap>,
    ) -> u8 {
        match restorable {
            _ if lacks_store => 0,
            Some(Restorable::Now) => u8::MAX,
            Some(Restorable::AfterLost) => u8::MAX - 1,
            Some(Restorable::Nothing) => self.usual_priority(map).min(u8::MAX - 2),
            None => self.usual_priority(map),
        }
    }

    fn usual_priority(&self, map: Option<&ClusterMap>) -> u8 {
        if let Some(placement) = map.and_then(|map| map.group(self.group)) {
            u8::from(placement.leader == self.identity.own_node())
        } else if self.spreads_leaders {
            u8::from(self.identity.preferred_leader(self.group) == Some(self.identity.node))
        } else {
            self.paxos.priority
        }
    }
}
