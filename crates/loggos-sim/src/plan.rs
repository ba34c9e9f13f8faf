//! The plan of a run: everything that a seed draws before it begins.
//!
//! [`Plan::draw`] makes it from the seed and the [`Limits`] of the command line or of shrinking.
//! Disabling a fault class or lowering a size does not change the rest ([`Stream`]).

mod environment;
mod focus;
mod host;
mod replica;
pub(super) mod scenario;
mod stream;
mod tier;
mod workload;

pub(super) use environment::CONSTANT_FAULTS;
pub use environment::Environment;
pub use focus::Focus;
pub(super) use replica::LogPlan;
pub(super) use stream::Stream;
pub(super) use tier::TierPlan;
pub(super) use workload::Workload;

use std::time::Duration;

use crate::machines::network::NetOptions;
use crate::parts::fault_class::{Fault, FaultSet};
use crate::parts::host::HostId;
use loggos_base::limits::{KIB, MIB};
use loggos_base::rng::Rng;
use loggos_mutants::Mutant;
use loggos_paxos::Config;
use loggos_state::SessionLimits;
use loggos_testkit::disk::DiskTiming;
use replica::draw_core;

pub(super) const NODES_MAX: usize = 7;
pub(super) const CLIENTS_MAX: usize = 5;

/// The minimum disk stall timeout, in worst-case write times. It allows for a straggler, which can
/// take ten times as long as other writes.
const STALL_WRITES: u32 = 12;

/// The mean interval between repeated faults, short enough that they often interrupt a recovery.
const REPEATED_EVERY: Duration = Duration::from_millis(400);

/// Restrictions on what a seed draws. Shrinking tightens them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Only these fault classes strike.
    pub faults: FaultSet,
    /// If not empty, only these classes strike, and they do so frequently in every run.
    pub repeated: FaultSet,
    /// Every plan has this focus.
    pub focus: Option<Focus>,
    pub nodes_max: usize,
    pub clients_max: usize,
    /// The maximum number of operations per client in the safety phase.
    pub operations_max: u64,
    pub strikes_max: u64,
    /// The known bug to run with, in builds with the feature `mutants`.
    pub mutant: Option<Mutant>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            faults: FaultSet::all(),
            repeated: FaultSet::NONE,
            focus: None,
            nodes_max: NODES_MAX,
            clients_max: CLIENTS_MAX,
            operations_max: u64::MAX,
            strikes_max: u64::MAX,
            mutant: None,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    pub groups: usize,
    /// Simulated clients. Each uses one group, and every group has one at least.
    pub clients: usize,
    /// Further clients, which run the client library itself.
    pub library_clients: usize,
    /// The duration of the safety phase, in which nearly everything may fail.
    pub safety: Duration,
    /// The core's windows and timeouts. Its members are placeholders.
    pub core: Config,
    pub log: LogPlan,
    pub cache_bytes_max: usize,
    pub net: NetOptions,
    /// The nodes know each other by names, not by addresses.
    pub named: bool,
    /// How many times longer a slow disk takes.
    pub disk_slow_factor: u32,
    pub disk_timing: DiskTiming,
    pub workload: Workload,
    pub session_limits: SessionLimits,
    pub faults: FaultSet,
    /// The faults that the seed drew, before the limits left some out. Strikes choose among these,
    /// so that leaving out a class does not change the other strikes.
    pub drawn: FaultSet,
    /// The mean time between two strikes.
    pub strike_every: Duration,
    pub strikes_max: u64,
    /// The maximum number of operations per client.
    pub operations_max: u64,
    pub environment: Environment,
    /// Applies if the plan has [`Fault::Tiered`].
    pub tier: TierPlan,
}

pub(crate) fn pick<T: Copy>(rng: &mut Rng, values: &[T]) -> T {
    values[rng.below(values.len() as u64) as usize]
}

pub(crate) fn millis(rng: &mut Rng, low: u64, high: u64) -> Duration {
    rng.between(Duration::from_millis(low), Duration::from_millis(high))
}

impl Plan {
    pub fn draw(seed: u64, limits: &Limits) -> Plan {
        let rng = &mut Stream::Plan.rng(seed);
        let nodes = pick(rng, &[1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 5, 6, 7]);
        let clients = 1 + rng.below(CLIENTS_MAX as u64) as usize;
        let groups = pick(&mut Stream::Groups.rng(seed), &[1, 1, 1, 1, 2, 2, 3]);
        let groups = groups.min(limits.clients_max);
        let library_clients = pick(&mut Stream::Library.rng(seed), &[0, 0, 0, 0, 0, 1, 1, 2]);
        let library_clients = library_clients.min(limits.clients_max);
        let clients = clients.max(groups);
        let safety = millis(rng, 2_000, 12_000);
        let mut core = draw_core(rng, &mut Stream::AcceptAhead.rng(seed));
        let log = LogPlan::draw(rng, &mut Stream::Checkpoints.rng(seed));
        // With room for one entry only, each slot would wait for the one before, and a slow disk
        // could not keep up with the clients.
        core.accept_ahead_bytes_max = core.accept_ahead_bytes_max.max(2 * log.entry_bytes_max);
        let operations = pick(rng, &[100, 300, 1000, 2500]);
        let mut workload = Workload::draw(rng, &log, safety, operations);
        let net = draw_net(rng);
        let cache_bytes_max = pick(rng, &[4 * KIB, 64 * KIB, MIB, 8 * MIB]);
        let disk_timing = draw_disk(rng);
        let disk_slow_factor = pick(rng, &[20, 100, 1000, 20_000]);
        let drawn = draw_faults(rng).union(draw_stops(seed)).union(draw_newer(seed));
        let drawn = drawn.union(draw_silent_failures(seed));
        let (named, of_names) = draw_names(seed);
        let drawn = drawn.union(of_names);
        let sessions = &mut Stream::Sessions.rng(seed);
        let mut session_limits = SessionLimits::default();
        let mut drawn = drawn;
        if workload.session_timeout.is_some() && sessions.below(3) == 0 {
            drawn = drawn.with(Fault::ShortLivedClients);
            if limits.faults.has(Fault::ShortLivedClients) {
                session_limits =
                    workload.draw_short_lives(sessions, (clients + library_clients) as u64);
            }
        }
        // A leader steps down when its disk completes nothing for this long. With less than the
        // time of a single write no leader would last.
        let bytes =
            Duration::from_secs(log.entry_bytes_max as u64) / disk_timing.bytes_per_s as u32;
        let write = disk_timing.write.1 + disk_timing.flush.1 + bytes;
        core.disk_stall_timeout = core.disk_stall_timeout.max(write * STALL_WRITES);
        let mut plan = Plan {
            seed,
            nodes: nodes.min(limits.nodes_max),
            groups,
            clients: clients.min(limits.clients_max),
            library_clients,
            safety,
            core,
            log,
            cache_bytes_max,
            net,
            named,
            disk_timing,
            disk_slow_factor,
            workload,
            session_limits,
            faults: drawn.intersection(limits.faults),
            drawn,
            strike_every: millis(rng, 40, 700),
            strikes_max: limits.strikes_max,
            operations_max: limits.operations_max.min(operations),
            environment: Environment::default(),
            tier: TierPlan::draw(seed),
        };
        plan.widen_network();
        match scenario::class_of(seed, limits.faults).filter(|_| limits.focus.is_none()) {
            _ if limits.repeated.has(Fault::UnequalDisks) => {
                scenario::shape(&mut plan, Fault::UnequalDisks, limits);
            }
            _ if limits.repeated != FaultSet::NONE => {
                (plan.drawn, plan.faults) = (limits.repeated, limits.repeated);
                plan.strike_every = REPEATED_EVERY;
                if tier::CLASSES.iter().any(|class| limits.repeated.has(*class)) {
                    plan.faults = plan.faults.with(Fault::Tiered);
                }
            }
            Some(class) => scenario::shape(&mut plan, class, limits),
            None => {
                environment::shape(&mut plan, limits);
                let of_hosts = host::draw_class(seed);
                plan.drawn = plan.drawn.union(of_hosts);
                plan.faults = plan.faults.union(of_hosts.intersection(limits.faults));
                let of_tier = tier::draw_classes(seed, limits.focus == Some(Focus::Tiering));
                plan.drawn = plan.drawn.union(of_tier);
                plan.faults = plan.faults.union(of_tier.intersection(limits.faults));
            }
        }
        plan
    }

    pub(crate) fn has_tier(&self) -> bool {
        self.faults.has(Fault::Tiered)
    }

    /// An upper bound on the bytes that the clients have in flight.
    fn bytes_in_flight(&self) -> usize {
        let appends = self.clients * self.workload.inflight * (self.log.entry_bytes_max / 2);
        appends.min(self.core.window_bytes_max + self.log.entry_bytes_max)
    }

    /// A connection must carry all that the clients have in flight within a fraction of an election
    /// timeout: heartbeats queue behind it, and late heartbeats unseat the leader.
    fn widen_network(&mut self) {
        let share = (self.core.election_timeout / 8).as_nanos();
        let needed = self.bytes_in_flight() as u128 * self.net.latency_max.as_nanos() / share;
        self.net.capacity = self.net.capacity.max(needed as usize);
    }

    /// The number of nodes, counted from the first, that found the cluster. The others may join
    /// later.
    pub fn founders(&self) -> usize {
        if !self.faults.has(Fault::MembersChanged) {
            return self.nodes;
        }
        if self.environment.replaces_founders {
            return self.nodes.div_ceil(2);
        }
        let drawn = pick(&mut Rng::new(Stream::Members.seed(self.seed, 1)), &[1, 2, 3, 3, 3, 4, 5]);
        self.nodes.min(if self.keeps_three_voters() { drawn.max(3) } else { drawn })
    }

    /// Whether membership changes must keep three voters, so that every epoch survives one damaged
    /// disk.
    pub(crate) fn keeps_three_voters(&self) -> bool {
        let damages = [Fault::PowerCutAllBitRot, Fault::DamageSealed];
        self.nodes >= 3 && damages.into_iter().any(|class| self.drawn.has(class))
    }

    /// The number of hosts: nodes, then clients, then library clients.
    pub fn hosts(&self) -> usize {
        self.nodes + self.clients + self.library_clients
    }

    /// The host of a simulated client. Client hosts follow those of the nodes.
    pub(crate) fn client_host(&self, client: usize) -> HostId {
        HostId((self.nodes + client) as u16)
    }

    /// Whether the plan includes the fault, even if the limits then disabled it.
    pub(crate) fn has_drawn(&self, fault: Fault) -> bool {
        self.drawn.union(self.faults).has(fault)
    }

    /// The group whose leader faults are aimed at.
    pub(crate) fn targeted_group(&self) -> usize {
        (self.seed % self.groups as u64) as usize
    }
}

fn draw_net(rng: &mut Rng) -> NetOptions {
    let latency_min = pick(rng, &[10, 50, 500].map(Duration::from_micros));
    let factor = pick(rng, &[2, 10, 40]);
    NetOptions {
        latency_min,
        latency_max: latency_min * factor,
        chunk_max: pick(rng, &[61, 512, 1448, 32 * KIB, 256 * KIB]),
        capacity: pick(rng, &[2 * KIB, 64 * KIB, MIB]),
        send_timeout: pick(rng, &[1000, 4000, 10_000].map(Duration::from_millis)),
        loss_ppm: pick(rng, &[0, 0, 100, 3_000, 30_000]),
        refuse_ppm: pick(rng, &[0, 0, 10_000, 200_000]),
        bytes_per_s: 0,
        distance_max: Duration::ZERO,
        flips_ppm: 0,
    }
}

/// Draws disk timings: the measured ones or much slower ones, with a random share of stragglers.
fn draw_disk(rng: &mut Rng) -> DiskTiming {
    let slower = pick(rng, &[1, 1, 1, 1, 5, 5, 30, 300]);
    let stretch = |(low, high): (Duration, Duration)| (low, high * slower);
    let measured = DiskTiming::MEASURED;
    DiskTiming {
        read: stretch(measured.read),
        write: stretch(measured.write),
        flush: stretch(measured.flush),
        name: stretch(measured.name),
        bytes_per_s: pick(rng, &[1_000_000_000, 20_000_000]),
        stragglers: pick(rng, &[0, 10_000, 100_000]),
    }
}

/// Clean stops are in half of all plans, also in those without other faults.
fn draw_stops(seed: u64) -> FaultSet {
    match Stream::Stops.rng(seed).below(2) {
        0 => FaultSet::NONE,
        _ => FaultSet::NONE.with(Fault::StoppedCleanly),
    }
}

/// A quarter of the plans has a command of a newer version: such a run ends before its liveness
/// phase.
fn draw_newer(seed: u64) -> FaultSet {
    match Stream::Newer.rng(seed).below(4) {
        0 => FaultSet::NONE.with(Fault::NewerCommand),
        _ => FaultSet::NONE,
    }
}

fn draw_lookup_faults(rng: &mut Rng) -> FaultSet {
    let classes = [Fault::NodeMoved, Fault::LookupFailed, Fault::LookupHangs, Fault::LookupWrong];
    classes.into_iter().fold(FaultSet::NONE, |drawn, class| match rng.below(3) {
        0 => drawn,
        _ => drawn.with(class),
    })
}

/// In half of all plans the nodes have names, and most of these have failing look-ups.
fn draw_names(seed: u64) -> (bool, FaultSet) {
    let rng = &mut Stream::Names.rng(seed);
    match rng.below(2) {
        0 => (false, FaultSet::NONE),
        _ => (true, draw_lookup_faults(rng)),
    }
}

/// Silent connection failures are in half of all plans, also in those without other faults.
fn draw_silent_failures(seed: u64) -> FaultSet {
    match Stream::SilentFailures.rng(seed).below(2) {
        0 => FaultSet::NONE,
        _ => FaultSet::NONE.with(Fault::FlowSilenced),
    }
}

/// Each class is in about half of all plans; some plans have none, and some have all. The permanent
/// ones are always permitted.
fn draw_faults(rng: &mut Rng) -> FaultSet {
    let mode = rng.below(12);
    let mut drawn = FaultSet::NONE;
    // These are drawn from streams of their own.
    let own_streams = [
        Fault::StoppedCleanly,
        Fault::NewerCommand,
        Fault::FlowSilenced,
        Fault::NodeMoved,
        Fault::LookupFailed,
        Fault::LookupHangs,
        Fault::LookupWrong,
        Fault::ShortLivedClients,
        Fault::LeaderDiskSlow,
        Fault::AllDisksFull,
        Fault::UnequalHosts,
        Fault::UnequalDisks,
        Fault::RecordsIndexed,
        Fault::MembersChanged,
        Fault::GatewayPaused,
        Fault::LateCopies,
        Fault::Transactions,
    ];
    let own_streams = own_streams.into_iter().chain(environment::classes()).chain(tier::CLASSES);
    for fault in own_streams.fold(FaultSet::all(), FaultSet::without).iter() {
        let coin = rng.below(100);
        let chance = match mode {
            0 => 0,
            1 => 100,
            _ if fault.is_permanent() => 100,
            2..=4 => 20,
            _ => 50,
        };
        if coin < chance {
            drawn = drawn.with(fault);
        }
    }
    drawn
}
