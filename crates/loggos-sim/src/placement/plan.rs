//! The sizes and settings that a seed draws, and the layout of the simulated hosts.

use std::time::Duration;

use loggos_base::limits::{BLOCK_SIZE, KIB, MIB};
use loggos_base::rng::Rng;
use loggos_base::{BlockPool, FEATURE_LEVEL_MAX, GroupId, Incarnation, NodeId, Secret};
use loggos_log::{FormatRequest, Identity, Member, segment_bytes_min};
use loggos_node::node::NodeOptions;
use loggos_node::server::{AccessOptions, hash_secret};
use loggos_protocol::placement::Settings;

use crate::machines::network::NetOptions;
use crate::machines::node::{CLUSTER, draw_incarnation};
use crate::parts::host::{HostId, address_of};
use crate::plan::{Stream, millis, pick};

pub(super) const NODES_MAX: u16 = 12;
pub(super) const ZONES: u16 = 3;
/// The network has an endpoint for each node, then one for each agent, and then the clients' one.
pub(super) const CLIENT_ENDPOINT: HostId = HostId(2 * NODES_MAX);
/// Half of an entry must hold the largest map.
pub(super) const ENTRY_BYTES_MAX: usize = 16 * KIB;
const SEEDS_PER_CALM_RUN: u64 = 10;
/// Far longer than the round trips and writes of an orderly change of leader.
const CALM_ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The endpoints of a node's serving threads and of its agent.
pub(super) fn endpoints(node: NodeId) -> [HostId; 2] {
    [HostId(node.0 - 1), HostId(NODES_MAX + node.0 - 1)]
}

pub(super) fn address(node: NodeId) -> String {
    address_of(endpoints(node)[0]).to_string()
}

pub(super) fn zone(node: NodeId) -> String {
    format!("zone-{}", node.0 % ZONES)
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub seed: u64,
    pub founders: u16,
    /// The number of nodes once all have joined.
    pub nodes: u16,
    /// The number of homes: the groups that are formatted.
    pub groups: u16,
    /// How many further groups the cluster should have in the end.
    pub added_groups: u16,
    pub settings: Settings,
    /// How long the operator and the faults go on.
    pub duration: Duration,
    /// The most crashes that are aimed at the keepers' disk calls.
    pub keeper_crashes: u64,
    /// Whether the run has no faults, so that only the operator's changes can delay an append.
    pub is_calm: bool,
    /// Whether further clients run transactions while the faults go on.
    pub has_transactions: bool,
    requires_tokens: bool,
    has_shared_hosts: bool,
    pub segment_bytes: u64,
    held_segments: u64,
    election_timeout: Duration,
    latency_max: Duration,
}

impl Plan {
    pub(super) fn draw(seed: u64) -> Plan {
        let rng = &mut Stream::Plan.rng(seed);
        let (founders, replicas) = pick(rng, &[(3, 3), (3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
        let repair_after_ms = pick(rng, &[2_000, 6_000, 12_000]);
        let added_groups: u16 = pick(rng, &[0, 0, 0, 0, 1, 2, 2, 3]);
        let groups: u16 =
            pick(rng, if added_groups > 0 { &[1, 1, 2, 2, 3] } else { &[1, 2, 2, 3, 4] });
        let plan = Plan {
            seed,
            founders,
            nodes: NODES_MAX.min(founders + pick(rng, &[0, 1, 2, 3, 3, 4, 6, 9])),
            groups,
            added_groups,
            settings: Settings {
                replicas,
                repair_after_ms,
                // Faults can delay later additions until the end, so most runs begin with one.
                groups: Some(groups + added_groups.min(pick(rng, &[0, 1, 1]))),
                spreads_logs: rng.below(4) == 0,
                ..Settings::default()
            },
            duration: millis(rng, 20_000, 50_000),
            keeper_crashes: pick(rng, &[0, 2, 4, 8]),
            requires_tokens: added_groups > 0 && rng.below(4) > 0,
            has_shared_hosts: pick(rng, &[false, true]),
            segment_bytes: segment_bytes_min(ENTRY_BYTES_MAX)
                + pick(rng, &[12, 30, 60]) * BLOCK_SIZE as u64,
            held_segments: pick(rng, &[0, 2, 1000]),
            election_timeout: millis(rng, 450, 800),
            latency_max: pick(rng, &[1, 3, 15].map(Duration::from_millis)),
            is_calm: seed.is_multiple_of(SEEDS_PER_CALM_RUN),
            has_transactions: Stream::Transactions.rng(seed).below(2) == 0,
        };
        if plan.is_calm {
            return Plan {
                keeper_crashes: 0,
                has_transactions: false,
                election_timeout: CALM_ELECTION_TIMEOUT,
                ..plan
            };
        }
        plan
    }

    pub(super) fn fault_duration(&self) -> Duration {
        if self.is_calm { Duration::ZERO } else { self.duration }
    }

    /// The time within which every append must succeed. It is short enough to notice a group that
    /// waits for an election timeout, even if the append arrives during that wait.
    pub(super) fn append_time_max(&self) -> Option<Duration> {
        self.is_calm.then_some(self.election_timeout * 3 / 4)
    }

    pub(super) fn control_group(&self) -> GroupId {
        GroupId(self.groups)
    }

    pub(super) fn root_token(&self) -> Option<Secret> {
        Secret::new("root-secret").filter(|_| self.requires_tokens)
    }

    pub(super) fn access(&self) -> AccessOptions {
        let root = self.root_token().iter().map(hash_secret).collect();
        AccessOptions { root, ..AccessOptions::default() }
    }

    pub(super) fn founder_ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.founders).map(NodeId)
    }

    /// The node's host label. Nodes 7 to 9 may share the hosts of nodes 4 to 6.
    pub(super) fn host(&self, NodeId(node): NodeId) -> String {
        let is_second = self.has_shared_hosts && (7..=9).contains(&node);
        format!("host-{}", if is_second { node - ZONES } else { node })
    }

    /// The incarnation of the node's data directory.
    pub(super) fn incarnation(&self, node: NodeId) -> Incarnation {
        let rng = &mut Rng::new(Stream::Node.seed(self.seed, node.0.into()));
        Incarnation::generate(draw_incarnation(rng).0, FEATURE_LEVEL_MAX)
    }

    pub(super) fn format_request(&self, node: NodeId) -> FormatRequest {
        let ids = if node.0 <= self.founders { self.founder_ids().collect() } else { vec![node] };
        FormatRequest {
            cluster: CLUSTER.to_owned(),
            incarnation: self.incarnation(node),
            node,
            members: ids.into_iter().map(|node| Member { node, address: address(node) }).collect(),
            group_count: self.groups,
            segment_bytes: self.segment_bytes,
            entry_bytes_max: ENTRY_BYTES_MAX,
            preallocate_bytes: 0,
        }
    }

    pub(super) fn options(&self, replica: &Identity, group: GroupId, seed: u64) -> NodeOptions {
        let mut options = NodeOptions::of_disk(replica, group, BlockPool::new(2 * MIB), seed);
        options.spreads_leaders = self.groups > 1;
        options.paxos.election_timeout = self.election_timeout;
        options.paxos.heartbeat_interval =
            self.election_timeout / if self.is_calm { 10 } else { 3 };
        options.log.entry_bytes_max = ENTRY_BYTES_MAX;
        options.log.spare_segments = 1;
        options.log.checkpoint_bytes_min = Some(32 * KIB as u64);
        options.log.checkpoint_factor = 1;
        options.log.held_bytes_max = self.held_segments * self.segment_bytes;
        options.log.reads.chunk_bytes = 3 * BLOCK_SIZE;
        options.append_bytes_max = ENTRY_BYTES_MAX / 2;
        options.cache_bytes_max = 64 * KIB;
        options.state_hash_interval = 16;
        options
    }

    pub(super) fn network(&self) -> NetOptions {
        NetOptions {
            latency_min: self.latency_max / 10,
            latency_max: self.latency_max,
            chunk_max: 16 * KIB,
            capacity: 256 * KIB,
            send_timeout: Duration::from_secs(10),
            loss_ppm: 0,
            refuse_ppm: 0,
            bytes_per_s: 0,
            distance_max: Duration::ZERO,
            flips_ppm: 0,
        }
    }
}
