//! Random runs of small clusters: agreement under loss, duplication, reordering, crashes and
//! stalls, then required progress once a quorum is healed; and the partial partitions known to have
//! stopped other systems.
//!
//! This is separate from the simulator, which runs whole nodes over connections that can lose a
//! suffix of their messages but never duplicate one. Here each message may be lost, duplicated or
//! reordered, which the protocol must survive as well, and a run takes a hundredth of the time. The
//! golden scripts (`golden`) cover selected schedules, the explorer (`explore` in `loggos-sim`)
//! covers all short ones, and these tests sample long ones.
//!
//! `LOGGOS_CHAOS_SEED=n` replays one seed with a trace, `LOGGOS_CHAOS_RUNS=n` runs more of them.

mod cluster;

use std::time::Duration;

use self::cluster::{Cluster, Coverage};
use crate::testkit::Text;
use crate::{Input, Role};
use loggos_base::NodeId;
use loggos_base::rng::Rng;

const MS: u64 = 1_000_000;
const RUNS: u64 = 5000;
const LEASE_RUNS: u64 = 500;
const TRANSFER_RUNS: u64 = 200;
/// The simulated time in which a cluster must make progress again after its faults end.
const HEALED_WITHIN_MS: u64 = 20_000;
/// How many values must be chosen after the cluster is healed.
const HEALED_VALUES: u64 = 12;

/// Proposes a new value on this node if it can propose, and returns the value.
fn propose(cluster: &mut Cluster, proposed: &mut u64, node: usize) -> Option<Text> {
    if !cluster.can_propose(node) {
        return None;
    }
    *proposed += 1;
    let value = Text { text: format!("v{proposed}"), size: 300_000 };
    cluster.step(node, Input::Propose(value.clone()));
    Some(value)
}

fn inject_fault(cluster: &mut Cluster) {
    let count = cluster.count() as u64;
    let mut node = cluster.rng.below(count) as usize;
    // Prefer the leader, where faults do the most harm.
    if cluster.rng.below(2) == 0 {
        node = (0..cluster.count()).find(|node| cluster.can_propose(*node)).unwrap_or(node);
    }
    let peer = cluster.rng.below(count) as usize;
    match cluster.rng.below(19) {
        0..=2 if cluster.is_up(node) => cluster.crash(node),
        0..=4 if !cluster.is_up(node) => cluster.start(node),
        5 => cluster.blocked[node][peer] = true,
        6 => {
            for other in 0..cluster.count() {
                cluster.blocked[node][other] = true;
                cluster.blocked[other][node] = true;
            }
        }
        7 | 8 => {
            for from in 0..cluster.count() {
                for to in 0..cluster.count() {
                    let was = std::mem::take(&mut cluster.blocked[from][to]);
                    if was && from != to && cluster.rng.below(2) == 0 {
                        cluster.connect(from, to);
                    }
                }
            }
        }
        9 => {
            let time = Duration::from_millis(cluster.rng.below(3000));
            cluster.stall_disk(node, time);
        }
        12 | 13 => {
            let time = Duration::from_millis(cluster.rng.below(2000));
            cluster.pause(node, time);
            // Sometimes isolate the node too, after letting messages in flight arrive.
            if cluster.rng.below(2) == 0 {
                let soon = cluster.rng.below(60) * MS;
                cluster.run_until(cluster.now + soon);
                for other in 0..cluster.count() {
                    cluster.blocked[node][other] = true;
                    cluster.blocked[other][node] = true;
                }
            }
        }
        14 => {
            // Isolate one node and restart the others, while any leases they granted it are still
            // valid.
            for other in (0..cluster.count()).filter(|other| *other != node) {
                cluster.blocked[node][other] = true;
                cluster.blocked[other][node] = true;
                if cluster.is_up(other) {
                    cluster.crash(other);
                }
                cluster.start(other);
            }
        }
        // Start a transfer, and sometimes cancel it with a transfer to the leader itself.
        15..=18 => {
            cluster.step(node, Input::TransferTo(NodeId(peer as u16 + 1)));
            if cluster.rng.below(3) == 0 {
                let soon = cluster.rng.below(60) * MS;
                cluster.run_until(cluster.now + soon);
                cluster.step(node, Input::TransferTo(NodeId(node as u16 + 1)));
            }
        }
        10 if node != peer => cluster.connect(node, peer),
        11 if node != peer => {
            cluster.step(node, Input::PeerLost(NodeId(peer as u16 + 1)));
        }
        _ => {}
    }
}

/// Ends all faults within a random majority, and returns it. Other nodes may stay faulty.
fn heal(cluster: &mut Cluster) -> Vec<usize> {
    let count = cluster.count();
    let size = count / 2 + 1 + cluster.rng.below((count - count / 2) as u64) as usize;
    let first = cluster.rng.below(count as u64) as usize;
    let healed: Vec<usize> = (0..size).map(|step| (first + step) % count).collect();
    cluster.faults.loss_percent = 0;
    cluster.faults.delay_max = cluster.faults.delay_max.min(Duration::from_millis(10));
    let mode = cluster.rng.below(4);
    for (from, links) in cluster.blocked.iter_mut().enumerate().take(count) {
        for (to, blocked) in links.iter_mut().enumerate().take(count) {
            let (inside_from, inside_to) = (healed.contains(&from), healed.contains(&to));
            *blocked = match (inside_from, inside_to) {
                (true, true) => false,
                (false, true) => mode != 1,
                (true, false) => mode != 2,
                (false, false) => mode == 3,
            };
        }
    }
    for node in 0..count {
        cluster.stall_disk(node, Duration::ZERO);
        cluster.resume(node);
        if healed.contains(&node) && !cluster.is_up(node) {
            cluster.start(node);
        }
        for peer in 0..count {
            if node != peer && !cluster.blocked[node][peer] {
                cluster.connect(node, peer);
            }
        }
    }
    healed
}

fn run(seed: u64, trace: bool) -> Coverage {
    let mut rng = Rng::new(seed ^ 0x5eed);
    let count = [1, 3, 3, 5][rng.below(4) as usize];
    let mut cluster = Cluster::new(seed, count, trace);
    let mut proposed = 0;
    let faults_until = (1000 + rng.below(4000)) * MS;
    while cluster.now < faults_until {
        let pause = (1 + rng.below(60)) * MS;
        cluster.run_until(cluster.now + pause);
        for node in 0..count {
            for _ in 0..rng.below(5) {
                propose(&mut cluster, &mut proposed, node);
            }
            for _ in 0..rng.below(3) {
                cluster.read(node, rng.below(2) == 0);
            }
        }
        if rng.below(3) == 0 {
            inject_fault(&mut cluster);
        }
    }
    let healed = heal(&mut cluster);
    let round = cluster.round_max();
    require_progress(&mut cluster, &mut proposed, &healed, &healed);
    cluster.check_values_once();
    let rounds = cluster.round_max() - round;
    assert!(rounds <= 40, "{rounds} rounds after the healing:\n{}", cluster.describe());
    cluster.coverage.clone()
}

/// Tests leases by repeatedly isolating or pausing the leader while it serves reads. The other
/// nodes are notified of its loss immediately, or are restarted.
fn run_leases(seed: u64, trace: bool) -> Coverage {
    let mut rng = Rng::new(seed ^ 0x1ea5e);
    let count = [3, 3, 5][rng.below(3) as usize];
    let percent = 50 + rng.below(150) as u32;
    let mut cluster = Cluster::with(seed, count, trace, |config| {
        let lease = config.election_timeout * percent / 100;
        config.lease = Duration::from_millis(lease.as_millis() as u64);
    });
    let lease_ms = 3 * cluster.lease().as_millis() as u64;
    cluster.faults.loss_percent = 0;
    // Keep delays far below the timeouts, or all leases would expire before a new leader is
    // elected.
    cluster.faults.delay_max = Duration::from_millis(1);
    cluster.faults.disk_delay_max = Duration::from_millis(1);
    let mut proposed = 0;
    for round in 0..8 {
        let restart_percent = [0, 50, 100][rng.below(3) as usize];
        let leader = (0..count).find(|node| cluster.can_propose(*node)).unwrap_or(0);
        for other in (0..count).filter(|other| *other != leader) {
            cluster.blocked[leader][other] = true;
            cluster.blocked[other][leader] = rng.below(4) != 0;
            if round > 0 && rng.below(100) < restart_percent {
                cluster.crash(other);
                cluster.start(other);
            } else {
                cluster.step(other, Input::PeerLost(NodeId(leader as u16 + 1)));
            }
        }
        if rng.below(3) == 0 {
            cluster.pause(leader, Duration::from_millis(rng.below(lease_ms)));
        }
        let until = cluster.now + (1 + rng.below(lease_ms)) * MS;
        while cluster.now < until {
            cluster.run_until(cluster.now + 2 * MS);
            for node in 0..count {
                propose(&mut cluster, &mut proposed, node);
                cluster.read(node, true);
            }
        }
        for from in 0..count {
            for to in (0..count).filter(|to| *to != from) {
                if std::mem::take(&mut cluster.blocked[from][to]) {
                    cluster.connect(from, to);
                }
            }
        }
        let until = cluster.now + lease_ms * MS;
        while cluster.now < until {
            cluster.run_until(cluster.now + 10 * MS);
            for node in 0..count {
                cluster.read(node, true);
            }
        }
    }
    cluster.coverage.clone()
}

/// Transfers the leadership repeatedly while all nodes serve lease reads. `TimeoutNow` arrives on
/// time, late or never, and the old leader may not learn the outcome.
fn run_transfers(seed: u64, trace: bool) -> Coverage {
    let mut rng = Rng::new(seed ^ 0x7a4e);
    let count = [3, 3, 5][rng.below(3) as usize];
    let mut cluster = with_long_leases(seed, count, trace);
    let lease_ms = cluster.lease().as_millis() as u64;
    let mut proposed = 0;
    for _ in 0..30 {
        // Sometimes delay and reorder messages, so that `TimeoutNow` can arrive late.
        let slow = rng.below(2) == 0;
        cluster.faults.reorder = slow;
        cluster.faults.delay_max = Duration::from_millis(if slow { lease_ms / 2 } else { 1 });
        let leader = (0..count).find(|node| cluster.can_propose(*node)).unwrap_or(0);
        let to = NodeId(rng.below(count as u64) as u16 + 1);
        cluster.step(leader, Input::TransferTo(to));
        // Sometimes block all messages to the leader, so that it does not learn the outcome.
        let deaf = rng.below(2) == 0;
        if deaf {
            let soon = rng.below(4 * MS);
            cluster.run_until(cluster.now + soon);
            (0..count).for_each(|other| cluster.blocked[other][leader] = other != leader);
        }
        propose_and_read(&mut cluster, &mut proposed, 1 + rng.below(lease_ms));
        for other in (0..count).filter(|other| deaf && *other != leader) {
            cluster.blocked[other][leader] = false;
            cluster.connect(other, leader);
            cluster.connect(leader, other);
        }
        if rng.below(2) == 0 {
            cluster.step(leader, Input::TransferTo(NodeId(leader as u16 + 1)));
        }
        if rng.below(8) == 0 {
            let node = rng.below(count as u64) as usize;
            cluster.crash(node);
            cluster.start(node);
        }
    }
    cluster.coverage.clone()
}

/// Tests a stale transfer. The target is paused until the leader has given up the transfer and
/// obtained new leases. It then campaigns against the isolated leader with the old lease release.
fn run_late_transfer(seed: u64, trace: bool) -> Coverage {
    let mut cluster = with_long_leases(seed, 3, trace);
    cluster.faults.delay_max = Duration::from_millis(1);
    let (mut proposed, lease_ms) = (0, cluster.lease().as_millis() as u64);
    propose_and_read(&mut cluster, &mut proposed, 5 * lease_ms);
    cluster.run_until(cluster.now + 20 * MS);
    let leader = (0..3).find(|node| cluster.can_propose(*node)).unwrap_or(0);
    let target = (leader + 1) % 3;
    cluster.pause(target, Duration::from_millis(2 * lease_ms));
    cluster.step(leader, Input::TransferTo(NodeId(target as u16 + 1)));
    propose_and_read(&mut cluster, &mut proposed, 2 * lease_ms - 1);
    keep_only(&mut cluster, &[(target, (leader + 2) % 3)]);
    propose_and_read(&mut cluster, &mut proposed, 2 * lease_ms);
    cluster.coverage.clone()
}

/// A cluster without message loss, whose leases outlast an election timeout.
fn with_long_leases(seed: u64, count: usize, trace: bool) -> Cluster {
    let mut cluster = Cluster::with(seed, count, trace, |config| {
        config.heartbeat_interval = Duration::from_millis(5);
        config.election_timeout = Duration::from_millis(30);
        config.lease = Duration::from_millis(40);
    });
    cluster.faults.loss_percent = 0;
    cluster.faults.disk_delay_max = Duration::from_millis(1);
    cluster
}

/// For `span_ms`, attempts a proposal and a lease read on every node in each millisecond.
fn propose_and_read(cluster: &mut Cluster, proposed: &mut u64, span_ms: u64) {
    for _ in 0..span_ms {
        cluster.run_until(cluster.now + MS);
        for node in 0..cluster.count() {
            propose(cluster, proposed, node);
            cluster.read(node, true);
        }
    }
}

/// Asserts that new values are chosen, and that every node in `all` learns them.
fn require_progress(cluster: &mut Cluster, proposed: &mut u64, proposers: &[usize], all: &[usize]) {
    let until = cluster.now + HEALED_WITHIN_MS * MS;
    let mut missing = HEALED_VALUES;
    let mut waiting: Option<Text> = None;
    while missing > 0 {
        assert!(
            cluster.now < until,
            "no progress: {missing} values missing, {waiting:?} in flight\n{}",
            cluster.describe()
        );
        if let Some(value) = &waiting
            && all.iter().all(|node| cluster.has_chosen(*node, value))
        {
            missing -= 1;
            waiting = None;
        }
        // Occasionally propose another value, because a leader change may have lost the last one.
        if waiting.is_none() || cluster.rng.below(200) == 0 {
            for node in proposers {
                if let Some(value) = propose(cluster, proposed, *node) {
                    waiting = Some(value);
                }
            }
        }
        cluster.run_until(cluster.now + 5 * MS);
    }
    cluster.run_until(cluster.now + HEALED_WITHIN_MS * MS);
    assert!(cluster.reads_ended(), "reads wait for ever:\n{}", cluster.describe());
}

#[test]
fn clusters_agree_under_faults_and_recover() {
    let number = |name| std::env::var(name).ok().and_then(|text: String| text.parse().ok());
    if let Some(seed) = number("LOGGOS_CHAOS_SEED") {
        println!("{:?}", run(seed, true));
        return;
    }
    let runs = number("LOGGOS_CHAOS_RUNS").unwrap_or(RUNS);
    let mut total = Coverage::default();
    for seed in 0..runs {
        let coverage = std::panic::catch_unwind(|| run(seed, false));
        let Ok(coverage) = coverage else {
            panic!("seed {seed} failed: replay it with LOGGOS_CHAOS_SEED={seed}");
        };
        total.add(&coverage);
    }
    println!("{runs} runs: {total:?}");
    for (what, count) in total.all() {
        assert!(count >= runs / 100, "{what} was hit {count} times only in {runs} runs");
    }
}

#[test]
fn leases_hold_at_the_bound_of_the_clocks() {
    let mut total = Coverage::default();
    for seed in 0..LEASE_RUNS {
        let coverage = std::panic::catch_unwind(|| run_leases(seed, false));
        total.add(&coverage.unwrap_or_else(|_| panic!("seed {seed} failed")));
    }
    println!("{LEASE_RUNS} runs: {total:?}");
    assert!(total.lease_reads > LEASE_RUNS * 10, "{} reads by lease", total.lease_reads);
}

#[test]
fn leases_end_before_a_transfer() {
    let mut total = Coverage::default();
    for seed in 0..TRANSFER_RUNS {
        let coverage = std::panic::catch_unwind(|| run_transfers(seed, false));
        total.add(&coverage.unwrap_or_else(|_| panic!("seed {seed} failed")));
    }
    println!("{TRANSFER_RUNS} runs: {total:?}");
    assert!(total.lease_reads > TRANSFER_RUNS * 10, "{} reads by lease", total.lease_reads);
    assert!(total.taken_over > TRANSFER_RUNS && total.kept > TRANSFER_RUNS, "{total:?}");
}

#[test]
fn late_transfer_ends_no_later_lease() {
    let kept: u64 = (0..TRANSFER_RUNS).map(|seed| run_late_transfer(seed, false).kept).sum();
    assert!(kept > TRANSFER_RUNS / 2, "{kept} leaders went on");
}

#[cfg(feature = "mutants")]
#[test]
fn read_lease_and_transfer_mutants_are_caught() {
    use loggos_mutants::{Mutant, plant};
    let transfers = [Mutant::TransferToReplicaBehind];
    let reads = Mutant::ALL.iter().filter(|mutant| mutant.family() == 2);
    for mutant in reads.chain(&transfers) {
        plant(Some(*mutant));
        let fails = |run: fn(u64, bool) -> Coverage, seed| {
            std::panic::catch_unwind(|| run(seed, false)).is_err()
        };
        let runs = [run, run_leases, run_transfers, run_late_transfer];
        let caught = (0..RUNS).find(|seed| runs.iter().any(|run| fails(*run, *seed)));
        plant(None);
        let caught = caught.unwrap_or_else(|| panic!("{} survives", mutant.name()));
        println!("{} is caught by seed {caught}", mutant.name());
    }
}

#[test]
fn same_seed_gives_same_run() {
    for seed in 0..20 {
        assert_eq!(format!("{:?}", run(seed, false)), format!("{:?}", run(seed, false)));
    }
}

impl Coverage {
    fn all(&self) -> [(&'static str, u64); 16] {
        [
            ("crash", self.crashes),
            ("new leader", self.leaders),
            ("nack", self.nacks),
            ("no-op chosen", self.noops_chosen),
            ("value fetched", self.values_fetched),
            ("slot learnt", self.learnt),
            ("chosen slot accepted again", self.accepted_again),
            ("slot chosen", self.chosen),
            ("message lost", self.lost_messages),
            ("write lost", self.lost_writes),
            ("pause", self.pauses),
            ("read answered", self.reads_ready),
            ("read given up", self.reads_failed),
            ("read by lease", self.lease_reads),
            ("leadership taken over", self.taken_over),
            ("leadership kept", self.kept),
        ]
    }

    fn add(&mut self, other: &Coverage) {
        self.crashes += other.crashes;
        self.leaders += other.leaders;
        self.nacks += other.nacks;
        self.noops_chosen += other.noops_chosen;
        self.values_fetched += other.values_fetched;
        self.learnt += other.learnt;
        self.accepted_again += other.accepted_again;
        self.chosen += other.chosen;
        self.lost_messages += other.lost_messages;
        self.lost_writes += other.lost_writes;
        self.pauses += other.pauses;
        self.reads_ready += other.reads_ready;
        self.reads_failed += other.reads_failed;
        self.lease_reads += other.lease_reads;
        self.taken_over += other.taken_over;
        self.kept += other.kept;
    }
}

// ---- lasting partial partitions ----

/// Builds a cluster without message loss, and runs it until a leader has chosen some values.
fn settled(seed: u64, count: usize) -> (Cluster, u64, usize) {
    let mut cluster = Cluster::new(seed, count, false);
    cluster.faults.loss_percent = 0;
    cluster.faults.delay_max = Duration::from_millis(1);
    cluster.faults.disk_delay_max = Duration::from_millis(2);
    let all: Vec<usize> = (0..count).collect();
    let mut proposed = 0;
    require_progress(&mut cluster, &mut proposed, &all, &all);
    let is_leader = |node: &usize| {
        let core = cluster.nodes[*node].core.as_ref();
        core.is_some_and(|core| core.role() == Role::Leader)
    };
    let leader = all.iter().copied().find(is_leader).expect("somebody leads");
    (cluster, proposed, leader)
}

fn keep_only(cluster: &mut Cluster, links: &[(usize, usize)]) {
    for from in 0..cluster.count() {
        for to in 0..cluster.count() {
            let kept = links.contains(&(from, to)) || links.contains(&(to, from));
            cluster.blocked[from][to] = !kept;
        }
    }
}

/// Asserts that the cluster makes progress and does not keep holding elections.
fn require_calm(cluster: &mut Cluster, proposed: &mut u64, nodes: &[usize]) {
    let everybody: Vec<usize> = (0..cluster.count()).collect();
    require_progress(cluster, proposed, &everybody, nodes);
    let round = cluster.round_max();
    cluster.run_until(cluster.now + 20_000 * MS);
    require_progress(cluster, proposed, &everybody, nodes);
    let rounds = cluster.round_max() - round;
    assert!(rounds <= 2, "the rounds ran away by {rounds}\n{}", cluster.describe());
}

#[test]
fn only_the_links_of_one_follower_stay() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 5);
        let hub = (leader + 1) % 5;
        let links: Vec<_> = (0..5).map(|node| (hub, node)).collect();
        keep_only(&mut cluster, &links);
        require_calm(&mut cluster, &mut proposed, &[0, 1, 2, 3, 4]);
    }
}

#[test]
fn only_electable_replica_is_behind() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 5);
        let hub = (leader + 1) % 5;
        // Isolate `hub` first, so that it misses some slots.
        for node in 0..5 {
            cluster.blocked[node][hub] = true;
            cluster.blocked[hub][node] = true;
        }
        let others: Vec<_> = (0..5).filter(|node| *node != hub).collect();
        require_progress(&mut cluster, &mut proposed, &others, &others);
        // Then isolate the old leader, and let the other nodes reach only `hub`.
        let links: Vec<_> = (0..5).filter(|node| *node != leader).map(|node| (hub, node)).collect();
        keep_only(&mut cluster, &links);
        let reached: Vec<_> = (0..5).filter(|node| *node != leader).collect();
        require_calm(&mut cluster, &mut proposed, &reached);
    }
}

#[test]
fn leader_and_one_follower_lose_their_link() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 3);
        let (middle, end) = ((leader + 1) % 3, (leader + 2) % 3);
        keep_only(&mut cluster, &[(leader, middle), (middle, end)]);
        require_calm(&mut cluster, &mut proposed, &[leader, middle]);
    }
}

#[test]
fn leader_that_hears_nobody_steps_down() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 3);
        let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
        for node in &others {
            cluster.blocked[*node][leader] = true;
        }
        require_calm(&mut cluster, &mut proposed, &others);
    }
}

#[test]
fn returning_replica_does_not_depose_the_leader() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 3);
        let (round, node) = (cluster.round_max(), (leader + 1) % 3);
        keep_only(&mut cluster, &[(leader, (leader + 2) % 3)]);
        cluster.run_until(cluster.now + 5_000 * MS);
        keep_only(&mut cluster, &[(0, 1), (1, 2), (0, 2)]);
        require_progress(&mut cluster, &mut proposed, &[leader], &[node]);
        assert_eq!(cluster.round_max(), round);
    }
}

#[test]
fn leader_with_a_stalled_disk_steps_down() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 3);
        cluster.stall_disk(leader, Duration::from_secs(1000));
        let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
        for _ in 0..20 {
            propose(&mut cluster, &mut proposed, leader);
        }
        cluster.run_until(cluster.now + 6_000 * MS);
        require_calm(&mut cluster, &mut proposed, &others);
        let core = cluster.nodes[leader].core.as_ref().unwrap();
        assert_ne!(core.role(), Role::Leader);
    }
}

#[test]
fn leader_with_a_full_disk_needs_a_successor() {
    for seed in 0..20 {
        let (mut cluster, mut proposed, leader) = settled(seed, 3);
        let others: Vec<_> = (0..3).filter(|node| *node != leader).collect();
        cluster.nodes[leader].disk_full = true;
        cluster.run_until(cluster.now + 6_000 * MS);
        require_calm(&mut cluster, &mut proposed, &others);
        let core = cluster.nodes[leader].core.as_ref().unwrap();
        assert_ne!(core.role(), Role::Leader);

        // If every disk is full, the leader stays, so that it can report the error and serve reads.
        others.iter().for_each(|node| cluster.nodes[*node].disk_full = true);
        let round = cluster.round_max();
        for _ in 0..100 {
            cluster.run_until(cluster.now + 200 * MS);
            let mut cores = cluster.nodes.iter().filter_map(|node| node.core.as_ref());
            assert!(cores.any(|core| core.role() == Role::Leader));
        }
        assert_eq!(cluster.round_max(), round);
    }
}
