//! Measures append latency across three datacentres, by the locations of the client and the leader.
//!
//! Called by `loggos sim --datacentres`. Each datacentre has one node with production timeouts,
//! nothing fails, and all checkers run. It also checks the latency that the protocol promises: an
//! append takes one round trip to the leader, one from there to the nearest other node, and one
//! durable write.

use std::time::Duration;

use loggos_base::NodeId;
use loggos_base::limits::MIB;
use loggos_paxos::Config;
use loggos_testkit::disk::DiskTiming;

use crate::checks::Violation;
use crate::driver::scenarios::median_append;
use crate::driver::simulator::Simulator;
use crate::machines::cluster::{Cluster, FaultTarget, Phase, pairs};
use crate::machines::network::NetOptions;
use crate::parts::fault_class::FaultSet;
use crate::parts::time;
use crate::plan::{Environment, Limits, Plan, Workload};

pub const SITES: [&str; 3] = ["A", "B", "C"];
/// The longest round trip that the default election timeout allows.
pub const ROUND_TRIP_MS_MAX: u64 = 200;

/// The latency within a datacentre, which is added to every message.
const LOCAL_LATENCY: Duration = Duration::from_micros(125);
/// The duration of one disk write, and of one flush.
pub const DISK_STEP: Duration = Duration::from_micros(250);
/// The tolerance on an append's latency: three node wake-ups of up to 60 us each, and the transfer
/// of a block. It is too small to hide an extra round trip or flush.
const WAKES_MAX: Duration = Duration::from_micros(200);
/// For how long the client appends.
const LOAD_TIME: Duration = Duration::from_secs(5);

const NAME: &str = "round trips";

/// The round trips between the datacentres: A and B, A and C, B and C.
#[derive(Clone, Copy, Debug)]
pub struct Distances(pub [Duration; 3]);

impl Distances {
    fn between(&self, a: usize, b: usize) -> Duration {
        if a == b { Duration::ZERO } else { self.0[a + b - 1] }
    }

    fn round_trip(&self, a: usize, b: usize) -> Duration {
        self.between(a, b) + LOCAL_LATENCY * 2
    }
}

/// The appends of one client to one leader. Both are given by their index in [`SITES`].
#[derive(Clone, Copy, Debug)]
pub struct Commits {
    pub leader: usize,
    pub client: usize,
    /// The round trip from the client to the leader.
    pub to_leader: Duration,
    /// The round trip from the leader to the nearest other node.
    pub to_quorum: Duration,
    /// The sum of both round trips and one durable write.
    pub expected: Duration,
    /// The median append, as the client saw it.
    pub measured: Duration,
}

/// Runs a cluster for each combination of leader and client datacentre.
///
/// # Errors
/// The first violation.
pub fn run(seed: u64, distances: &Distances) -> Result<Vec<Commits>, Violation> {
    let sites = || 0..SITES.len();
    let cases = sites().flat_map(|leader| sites().map(move |client| (leader, client)));
    let all = cases.map(|(leader, client)| measure(plan(seed), distances, leader, client));
    let all = all.collect();
    time::forget_of_thread();
    all
}

/// Plans three nodes with constant disk and network latency, and one client with one append in
/// flight.
pub fn plan(seed: u64) -> Plan {
    let mut plan = Plan::draw(seed, &Limits { faults: FaultSet::NONE, ..Limits::default() });
    (plan.nodes, plan.groups, plan.clients, plan.library_clients) = (SITES.len(), 1, 1, 0);
    (plan.safety, plan.operations_max) = (LOAD_TIME, u64::MAX);
    plan.core = Config::new(NodeId(1), vec![NodeId(1)]);
    plan.environment = Environment::default();
    plan.net = NetOptions {
        latency_min: LOCAL_LATENCY,
        latency_max: LOCAL_LATENCY,
        chunk_max: MIB,
        capacity: MIB,
        loss_ppm: 0,
        refuse_ppm: 0,
        ..plan.net
    };
    let step = (DISK_STEP, DISK_STEP);
    plan.disk_timing =
        DiskTiming { write: step, flush: step, stragglers: 0, ..DiskTiming::MEASURED };
    // With larger segments, few appends hit a segment boundary.
    plan.log.segment_bytes += MIB as u64;
    plan.workload = Workload {
        inflight: 1,
        think_max: Duration::from_millis(100),
        session_timeout: None,
        logs: 0,
        if_tail_percent: 0,
        fenced_log: false,
        follows: false,
        transfers: false,
        append_percent: 100,
        record_bytes_max: 256,
        records_max: 1,
        timeout: LOAD_TIME,
        ..plan.workload
    };
    plan
}

pub fn measure(
    plan: Plan,
    distances: &Distances,
    leader: usize,
    client: usize,
) -> Result<Commits, Violation> {
    let mut simulator = Simulator::new(plan);
    simulator
        .run_until(|cluster| cluster.checkers().operations() > 0 && cluster.leader().is_some())?;
    let since = simulator.cluster_mut().now();
    move_apart(simulator.cluster_mut(), distances, leader, client)?;
    simulator.run_until(|cluster| cluster.phase() != Phase::Safety)?;
    let cluster = simulator.cluster_mut();
    let measured = median_append(cluster, since, cluster.now())
        .ok_or_else(|| Violation::new(NAME, "no append was acknowledged"))?;
    simulator.run()?;

    let to_leader = distances.round_trip(client, leader);
    let to_peer = |step| distances.round_trip(leader, (leader + step) % SITES.len());
    let to_quorum = to_peer(1).min(to_peer(2));
    let expected = to_leader + to_quorum + DISK_STEP * 2;
    if !(expected..=expected + WAKES_MAX).contains(&measured) {
        let (from, to) = (SITES[client], SITES[leader]);
        let text = format!("an append from {from} to {to} takes {measured:?}, not {expected:?}");
        return Err(Violation::new(NAME, text));
    }
    Ok(Commits { leader, client, to_leader, to_quorum, expected, measured })
}

/// Puts the node that was elected into the datacentre `leader`, and the others around it.
fn move_apart(
    cluster: &mut Cluster,
    distances: &Distances,
    leader: usize,
    client: usize,
) -> Result<(), Violation> {
    let elected = cluster.leader().ok_or_else(|| Violation::new(NAME, "nobody leads"))?;
    let nodes = SITES.len();
    let site = |host| if host < nodes { (host + nodes - elected + leader) % nodes } else { client };
    for (from, to) in pairs(cluster.plan().hosts(), |from, to| site(from) != site(to)) {
        let one_way = distances.between(site(from.0.into()), site(to.0.into())) / 2;
        cluster.begin_lasting_fault(FaultTarget::Link(from, to), one_way.as_nanos() as u64);
    }
    Ok(())
}
