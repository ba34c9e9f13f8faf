//! Formats and opens a simulated node as `loggos format` and `loggos serve` do, with the options
//! that the seed selected.

use loggos_base::rng::Rng;
use loggos_base::{BlockPool, GroupId, Incarnation, NodeId};
use loggos_log::{
    DataDir, FormatRequest, Identity as DiskIdentity, LogSync, Member, SCRUB_BYTES_PER_S,
};
use loggos_node::node::{Node, NodeFailure, NodeOptions};
use loggos_paxos::Config;

use super::DownReason;
use crate::machines::sim_io::SimIo;
use crate::mutants;
use crate::parts::host::{HostId, address_of, name_of};
use crate::plan::{Plan, Stream};

/// The cluster's name in every simulation.
pub(crate) const CLUSTER: &str = "simulated";
/// Slots between two comparisons of the replicas' states: far fewer than a run has.
const STATE_HASH_INTERVAL: u64 = 16;
/// Returned buffers that each group keeps for reuse.
const POOL_IDLE_BYTES_MAX: usize = 8 << 20;

pub(crate) fn format_request(plan: &Plan, id: NodeId, incarnation: Incarnation) -> FormatRequest {
    let member = |index: usize| Member {
        node: NodeId(index as u16 + 1),
        address: if plan.named {
            name_of(HostId(index as u16))
        } else {
            address_of(HostId(index as u16)).to_string()
        },
    };
    FormatRequest {
        cluster: CLUSTER.to_owned(),
        incarnation,
        node: id,
        members: (0..plan.nodes)
            .filter(|index| *index < plan.founders() || index + 1 == usize::from(id.0))
            .map(member)
            .collect(),
        group_count: plan.groups as u16,
        segment_bytes: plan.log.segment_bytes,
        entry_bytes_max: plan.log.entry_bytes_max,
        preallocate_bytes: plan.log.formatted_segments
            * plan.log.segment_bytes
            * plan.groups as u64,
    }
}

pub(crate) fn draw_incarnation(rng: &mut Rng) -> Incarnation {
    Incarnation(u128::from(rng.next_u64()) << 64 | u128::from(rng.next_u64()))
}

/// Opens the identity first, then the log of each group. `life` counts the starts of the node.
pub(super) fn open(
    io: &mut SimIo,
    plan: &Plan,
    life: u64,
) -> Result<Vec<(Node, BlockPool)>, DownReason> {
    let identity = DataDir::open(io).map_err(|error| DownReason::Refused(error.to_string()))?;
    let groups = (0..identity.group_count).map(GroupId);
    let open = |group| {
        let pool = new_pool();
        let options = options(plan, identity.clone(), group, life, pool.clone());
        io.group = group;
        let node = Node::open(io, options).map_err(|failure| match failure {
            NodeFailure::NewerVersion { slot, .. } => DownReason::NeedsNewer(slot),
            failure => DownReason::Refused(failure.to_string()),
        })?;
        Ok((node, pool))
    };
    groups.map(open).collect()
}

/// Opens one group without auditing, for checks that need only the recovered state.
pub(crate) fn open_unaudited(
    io: &mut SimIo,
    plan: &Plan,
    group: GroupId,
    pool: BlockPool,
) -> Result<Node, NodeFailure> {
    open_adjusted(io, plan, group, pool, |_| {})
}

/// As [`open_unaudited`], with changes to the plan's options.
pub(crate) fn open_adjusted(
    io: &mut SimIo,
    plan: &Plan,
    group: GroupId,
    pool: BlockPool,
    adjust: impl FnOnce(&mut NodeOptions),
) -> Result<Node, NodeFailure> {
    let identity = DataDir::open(io).map_err(NodeFailure::Founding)?;
    let mut options = NodeOptions { audit: false, ..options(plan, identity, group, 0, pool) };
    adjust(&mut options);
    io.group = group;
    Node::open(io, options)
}

pub(crate) fn new_pool() -> BlockPool {
    BlockPool::new(POOL_IDLE_BYTES_MAX)
}

fn options(
    plan: &Plan,
    disk: DiskIdentity,
    group: GroupId,
    life: u64,
    pool: BlockPool,
) -> NodeOptions {
    let (id, segment_bytes) = (disk.node, disk.segment_bytes);
    let stream = usize::from(id.0) + 100 * life as usize + 40_000_000 * usize::from(group.0);
    let seed = Stream::Node.seed(plan.seed, stream);
    let mut options = NodeOptions::of_disk(&disk, group, pool, seed);
    let Config { id, members, abandonment, .. } = options.paxos;
    options.paxos = Config { id, members, abandonment, ..plan.core.clone() };
    options.spreads_leaders = plan.groups > 1;
    let log = &plan.log;
    options.log.entry_bytes_max = log.entry_bytes_max;
    options.log.spare_segments = log.spare_segments;
    options.log.preallocate_bytes = log.preallocated_segments * segment_bytes;
    options.log.sync_entry_after = log.sync_entry_after;
    options.log.second_write_bytes_min = log.second_write_bytes_min;
    options.log.fill_write_bytes_max = log.fill_write_bytes_max;
    options.log.checkpoint_bytes_min = log.checkpoint_bytes_min;
    options.log.checkpoint_factor = log.checkpoint_factor;
    options.log.held_bytes_max = log.held_segments_max * segment_bytes;
    options.log.verify_at_start = log.verify_at_start;
    options.log.scrub_interval = log.scrub_interval;
    options.log.scrub_bytes_per_s = SCRUB_BYTES_PER_S / plan.groups as u64;
    options.log.reads = plan.environment.limits.reads;
    options.log.reads.scan_bytes_per_s = log.scan_bytes_per_s;
    options.log.recycle_bytes_max = log.recycled_segments_max * segment_bytes;
    // Entries span chunks, and the largest ones are too large for a scan.
    options.log.reads.chunk_bytes = 3 * loggos_base::limits::BLOCK_SIZE;
    if log.write_then_fsync {
        options.log.log_sync = LogSync::WriteThenFsync;
    }
    options.compaction_slack_bytes = log.compaction_slack_segments * segment_bytes;
    options.compaction_round_bytes = log.compaction_round_bytes;
    options.limits = plan.environment.limits.node;
    options.logs_max = plan.environment.limits.logs_max;
    options.session_limits = plan.session_limits;
    options.state_hash_interval = STATE_HASH_INTERVAL;
    let host = plan.host(usize::from(id.0) - 1);
    options.cache_bytes_max = host.cache_bytes_max;
    options.log.reads.footers_cached_max = host.footers_cached_max;
    // Two appends of the largest size always fit one batch.
    options.append_bytes_max = log.entry_bytes_max / 2;
    options.audit = true;
    options.checkpoint_at_every_stop = true;
    mutants::options::node(&mut options);
    options
}
