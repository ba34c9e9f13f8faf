//! The simulated cluster: nodes, clients and the network between them on one queue of events, and
//! the checkers that watch them.
//!
//! The simulator owns it, takes the events from its queue and decides what happens. Faults,
//! scenarios and phases reach the machines only through the methods here. `nodes` has the methods
//! for nodes, and `tier` those for the object store. [`Clients`] runs the clients.

mod active_faults;
mod checkers;
mod client_checks;
mod clients;
pub(crate) mod deliveries;
mod env;
pub(crate) mod event;
mod holdings;
mod nodes;
mod observer;
mod recovery;
mod refusals;
mod tier;
mod votes;

pub(crate) use event::{FaultStep, FaultTarget, Injector, SimEvent};
pub(crate) use nodes::RESTART_MAX;
pub(crate) use refusals::had_no_room;
pub(crate) use tier::TierStep;

use std::time::Duration;

use active_faults::{ActiveFaults, UNTIL_HEALED};
use checkers::Checkers;
use clients::Clients;
use env::ClientEnv;
use observer::Observer;

use super::clock::RATE_TRUE;
use super::network::{Chunk, Delivery, NetEvent, Network};
use super::node::SimNode;
use super::store::SimStore;
use crate::checks::Violation;
use crate::parts::coverage::{Counter, Coverage};
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::parts::time::{Schedule, Time};
use crate::parts::trace::Trace;
use crate::plan::{Plan, Stream};
use loggos_base::rng::Rng;
use loggos_io::Event;
use loggos_paxos::Role;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Nearly everything may fail.
    Safety,
    /// A quorum is healed, and must make progress.
    Liveness,
    /// All nodes are healed, and must come to rest.
    Settling,
    Over,
}

pub(crate) struct Cluster {
    plan: Plan,
    schedule: Schedule<SimEvent>,
    network: Network,
    store: SimStore,
    nodes: Vec<SimNode>,
    /// The nodes whose disks may lie and be corrupted: a minority.
    corruptible: Vec<bool>,
    clients: Clients,
    checkers: Checkers,
    observer: Observer,
    faults: ActiveFaults,
    phase: Phase,
    coverage: Coverage,
    trace: Trace,
    /// Randomness for decisions that have no dedicated stream.
    rng: Rng,
    /// A scratch buffer, kept to avoid allocations.
    sent: Vec<u8>,
}

impl Cluster {
    /// The cluster of a plan. Its nodes start within the first moments.
    pub(crate) fn new(plan: Plan) -> Cluster {
        let seed = plan.seed;
        let mut rng = Stream::Hosts.rng(seed);
        let corruptible = draw_corruptible(&plan, &mut rng);
        let nodes = (0..plan.nodes).map(|index| SimNode::new(&plan, index, &mut rng)).collect();
        let mut schedule = Schedule::default();
        for node in 0..plan.nodes {
            let delay = rng.between(Duration::ZERO, Duration::from_millis(50));
            schedule.after(delay, SimEvent::StartNode(node));
        }
        let (net, names) = (Stream::Net.seed(seed, 0), Stream::Names.seed(seed, 2));
        let mut network = Network::new(plan.net.clone(), plan.nodes, plan.hosts(), net, names);
        network.set_lookup_faults(plan.faults);
        Cluster {
            schedule,
            network,
            store: SimStore::new(&plan),
            nodes,
            corruptible,
            clients: Clients::new(&plan),
            checkers: Checkers::new(&plan),
            observer: Observer::new(&plan),
            faults: ActiveFaults::default(),
            phase: Phase::Safety,
            coverage: Coverage::default(),
            trace: Trace::new(plan.hosts()),
            rng,
            sent: Vec::new(),
            plan,
        }
    }

    pub(crate) fn plan(&self) -> &Plan {
        &self.plan
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn set_phase(&mut self, phase: Phase) {
        self.phase = phase;
    }

    pub(crate) fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    // ---- events -----------------------------------------------------------------------------

    pub(crate) fn now(&self) -> Time {
        self.schedule.now()
    }

    pub(crate) fn after(&mut self, delay: Duration, event: SimEvent) {
        self.schedule.after(delay, event);
    }

    pub(crate) fn schedule_mut(&mut self) -> &mut Schedule<SimEvent> {
        &mut self.schedule
    }

    pub(crate) fn on_net_event(&mut self, event: NetEvent) {
        self.network.on_event(&mut self.schedule, event, &mut self.coverage);
    }

    /// Dispatches the network's deliveries to their hosts.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn deliver(&mut self) -> Result<(), Violation> {
        loop {
            let mut deliveries = self.network.take_deliveries();
            if deliveries.is_empty() {
                self.network.recycle(deliveries);
                return Ok(());
            }
            for Delivery { host, event } in deliveries.drain(..) {
                self.deliver_to(host, event)?;
            }
            self.network.recycle(deliveries);
        }
    }

    fn deliver_to(&mut self, host: HostId, event: Event<Chunk>) -> Result<(), Violation> {
        deliveries::record(&mut self.trace, self.schedule.now(), host, &event);
        let index = usize::from(host.0);
        let Some(client) = index.checked_sub(self.plan.nodes) else {
            if let Some(process) = self.nodes[index].process_mut() {
                process.io_mut().inbox.push(event);
                self.wake_node(index);
            }
            return Ok(());
        };
        self.with_clients(|clients, env| clients.on_event(env, client, event))
    }

    // ---- clients ----------------------------------------------------------------------------

    pub(crate) fn clients(&self) -> &Clients {
        &self.clients
    }

    pub(crate) fn clients_mut(&mut self) -> &mut Clients {
        &mut self.clients
    }

    /// Lets the clients act on the rest of the cluster.
    pub(crate) fn with_clients<T>(
        &mut self,
        act: impl FnOnce(&mut Clients, &mut ClientEnv<'_>) -> T,
    ) -> T {
        let Cluster { plan, nodes, store, schedule, network, checkers, coverage, trace, .. } = self;
        let mut env =
            ClientEnv { plan, nodes, store, schedule, network, checkers, coverage, trace };
        act(&mut self.clients, &mut env)
    }

    // ---- what a run reports -----------------------------------------------------------------

    pub(crate) fn hit(&mut self, counter: impl Into<Counter>) {
        self.coverage.hit(counter);
    }

    pub(crate) fn count(&mut self, counter: impl Into<Counter>, count: u64) {
        self.coverage.add(counter, count);
    }

    pub(crate) fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// The coverage of the whole run, with the counters of nodes, disks and network.
    pub(crate) fn take_coverage(&mut self) -> Coverage {
        self.nodes.iter_mut().for_each(|node| node.add_counters(&mut self.coverage));
        self.coverage.merge(&self.network.take_coverage());
        std::mem::take(&mut self.coverage)
    }

    pub(crate) fn note(&mut self, host: HostId, what: &'static str, numbers: [u64; 3]) {
        self.trace.add(self.schedule.now(), host, what, numbers);
    }

    pub(crate) fn trace(&self) -> &Trace {
        &self.trace
    }

    pub(crate) fn checkers(&self) -> &Checkers {
        &self.checkers
    }

    pub(crate) fn checkers_mut(&mut self) -> &mut Checkers {
        &mut self.checkers
    }

    /// Checks the whole run.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn check_end(&mut self) -> Result<(), Violation> {
        self.inspect_disks()?;
        let clocks = self.nodes.iter().flat_map(|node| node.clock().unreliable_spans());
        let mut clocks: Vec<(Time, Time)> = clocks.collect();
        clocks.sort_unstable();
        let coverage = &mut self.coverage;
        self.checkers.iter_mut().try_for_each(|checker| checker.end(&clocks, coverage))
    }

    // ---- faults -----------------------------------------------------------------------------

    /// Counts a strike, and returns whether this fault may strike now.
    pub(crate) fn may_strike(&mut self, fault: Fault) -> bool {
        self.faults.count_strike() <= self.plan.strikes_max && self.plan.faults.has(fault)
    }

    /// The leader of the targeted group. If several nodes claim to lead, returns the one with the
    /// highest ballot.
    pub(crate) fn leader(&self) -> Option<usize> {
        let group = self.plan.targeted_group();
        let ballot = |node: &usize| {
            let node = self.nodes[*node].process()?.group(group).node();
            (node.role() == Role::Leader).then(|| node.watermarks().promised)
        };
        (0..self.plan.nodes).filter(|node| ballot(node).is_some()).max_by_key(ballot)
    }

    /// Whether this node's disk may lie and be corrupted.
    pub(crate) fn is_corruptible(&self, node: usize) -> bool {
        self.corruptible[node]
    }

    /// The node itself if its disk may be corrupted, or else the next one whose disk may.
    pub(crate) fn corruptible_near(&self, node: usize) -> Option<usize> {
        let nodes = self.plan.nodes;
        (0..nodes).map(|step| (node + step) % nodes).find(|node| self.corruptible[*node])
    }

    /// Cuts these directions for a while. Returns whether there are any.
    pub(crate) fn cut(&mut self, pairs: Vec<(HostId, HostId)>, span: Duration) -> bool {
        let pairs: Vec<_> = pairs.into_iter().filter(|(from, to)| from != to).collect();
        if pairs.is_empty() {
            return false;
        }
        pairs.iter().for_each(|(from, to)| self.cut_until_healed(*from, *to));
        self.after(span, SimEvent::FaultStep(FaultStep::Heal(pairs)));
        true
    }

    /// Cuts a direction until it is healed.
    pub(crate) fn cut_until_healed(&mut self, from: HostId, to: HostId) {
        self.network.cut(from, to);
        self.faults.add_cut(from, to);
    }

    /// Heals a cut, if it is still in force.
    pub(crate) fn heal_cut(&mut self, from: HostId, to: HostId) {
        if self.faults.remove_cut(from, to) {
            self.network.heal(&mut self.schedule, from, to);
        }
    }

    /// Heals the cuts that `heals` selects.
    pub(crate) fn heal_cuts(&mut self, heals: impl Fn(HostId, HostId) -> bool) {
        for (from, to) in self.faults.take_cuts() {
            if heals(from, to) {
                self.network.heal(&mut self.schedule, from, to);
            } else {
                self.faults.add_cut(from, to);
            }
        }
    }

    /// Begins a fault of this amount, which ends after the span.
    pub(crate) fn begin_fault(&mut self, target: FaultTarget, span: Duration, amount: u64) {
        self.faults.begin(target, self.schedule.now() + span, amount);
        self.after(span, SimEvent::FaultStep(FaultStep::End(target)));
        self.apply_faults(target);
    }

    /// Begins a fault that lasts until the target is healed.
    pub(crate) fn begin_lasting_fault(&mut self, target: FaultTarget, amount: u64) {
        self.faults.begin(target, UNTIL_HEALED, amount);
        self.apply_faults(target);
    }

    pub(crate) fn end_faults(&mut self, target: FaultTarget) {
        self.faults.heal(target);
        self.apply_faults(target);
    }

    /// Updates the target's latency, rate or capacity to reflect its active faults.
    pub(crate) fn apply_faults(&mut self, target: FaultTarget) {
        let now = self.now();
        let amount = self.faults.amount(target, now);
        match target {
            FaultTarget::Link(from, to) => {
                self.network.set_extra_latency(from, to, Duration::from_nanos(amount.unwrap_or(0)));
            }
            FaultTarget::Clock(node) => {
                self.nodes[node].clock_mut().set_rate(now, amount.unwrap_or(RATE_TRUE));
                self.schedule_turn(node, now);
            }
            FaultTarget::Capacity(node) => {
                self.nodes[node].disk_mut().set_capacity(amount.unwrap_or(u64::MAX));
            }
        }
    }

    /// Delays the next TimeoutNow message, and slows its link.
    pub(crate) fn delay_next_transfer(&mut self, delay: Duration) {
        self.faults.delay_next_transfer(delay);
    }

    /// Resets a connection; with `mid_frame`, within the bytes in transit. Returns whether there
    /// was one.
    pub(crate) fn reset_connection(&mut self, mid_frame: bool) -> bool {
        self.network.reset_connection(&mut self.schedule, mid_frame)
    }

    /// Moves a node to another address. Returns its new subnet.
    pub(crate) fn move_node(&mut self, node: usize) -> u8 {
        self.network.move_host(&mut self.schedule, self.nodes[node].host())
    }

    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    /// Use the methods above for cuts and extra latency, so that healing finds them.
    pub(crate) fn network_mut(&mut self) -> &mut Network {
        &mut self.network
    }
}

/// Every ordered pair of hosts that `is_apart` separates.
pub(crate) fn pairs(
    hosts: usize,
    is_apart: impl Fn(usize, usize) -> bool,
) -> Vec<(HostId, HostId)> {
    let all = (0..hosts).flat_map(|from| (0..hosts).map(move |to| (from, to)));
    all.filter(|(from, to)| is_apart(*from, *to))
        .map(|(from, to)| (HostId(from as u16), HostId(to as u16)))
        .collect()
}

/// Draws the nodes whose disks may lie and be corrupted: always a minority.
fn draw_corruptible(plan: &Plan, rng: &mut Rng) -> Vec<bool> {
    if plan.faults.has(Fault::MembersChanged) {
        // One corruptible node is a safe minority only if every epoch has at least three voters.
        return (0..plan.nodes).map(|node| node == 0 && plan.keeps_three_voters()).collect();
    }
    let nodes = plan.nodes;
    let mut chosen = vec![false; nodes];
    let count = ((nodes as u64 - 1) / 2).min(rng.below(4).max(plan.environment.corruptible_min));
    for _ in 0..count {
        chosen[rng.below(nodes as u64) as usize] = true;
    }
    chosen
}
