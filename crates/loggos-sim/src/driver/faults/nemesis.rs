//! The nemesis injects faults of the plan's classes at random times, and ends most of them after a
//! while.
//!
//! Network, process and clock faults are here. Disk faults are in `disks` and `wrong_disks`.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_testkit::disk::Region;

use super::{Strike, disks, draw_interval, wrong_disks};
use crate::checks::Violation;
use crate::machines::clock::RATE_TRUE;
use crate::machines::cluster::{Cluster, FaultStep, FaultTarget, Injector, Phase, SimEvent, pairs};
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::plan::{Plan, Stream};

/// The classes that a strike chooses from, besides those of `disks` and `wrong_disks`. A repeated
/// class strikes more often.
const STRIKES: &[Fault] = &[
    Fault::PartitionOneWay,
    Fault::PartitionPair,
    Fault::PartitionGroups,
    Fault::PartitionIsolate,
    Fault::PartitionChain,
    Fault::LinkFlap,
    Fault::LinkSlow,
    Fault::FarAway,
    Fault::FarAway,
    Fault::TransferDelayed,
    Fault::TransferDelayed,
    Fault::ConnectionReset,
    Fault::ConnectionResetMidFrame,
    Fault::Succession,
    Fault::LeftBehind,
    Fault::LeftBehind,
    Fault::LeftBehind,
    Fault::Kill,
    Fault::Kill,
    Fault::PowerCut,
    Fault::PowerCutAll,
    Fault::PowerCutAllBitRot,
    Fault::PowerCutAllBitRot,
    Fault::PowerCutAllBitRot,
    Fault::PowerCutMinority,
    Fault::Pause,
    Fault::Pause,
    Fault::ClockDrift,
    Fault::ClockRate,
    Fault::ClockJump,
    Fault::ClientDies,
    Fault::AwayForLong,
    Fault::AwayForLong,
];

/// The minimum and maximum duration of [`Fault::AwayForLong`].
const AWAY: (Duration, Duration) = (Duration::from_millis(1500), Duration::from_millis(5000));

/// The number of attempts to find bytes in transit for a mid-frame reset, and the pause between
/// them.
const RESET_TRIES_MAX: u32 = 400;
const RESET_RETRY: Duration = Duration::from_micros(500);

pub(super) struct Nemesis {
    rng: Rng,
}

impl Nemesis {
    pub(super) fn new(plan: &Plan) -> Nemesis {
        Nemesis { rng: Stream::Faults.rng(plan.seed) }
    }

    /// Draws a strike with one of the plan's classes, if it has any.
    fn draw(&mut self, plan: &Plan) -> Option<Strike> {
        let rng = &mut self.rng;
        let classes = plan.drawn.union(plan.faults);
        let all = STRIKES.iter().chain(disks::STRIKES).chain(wrong_disks::STRIKES);
        let all: Vec<Fault> = all.copied().filter(|fault| classes.has(*fault)).collect();
        if all.is_empty() {
            return None;
        }
        let fault = all[rng.below(all.len() as u64) as usize];
        let is_aimed = rng.below(3) == 0;
        let node = rng.below(plan.nodes as u64) as usize;
        let other = (node + 1 + rng.below(plan.nodes.max(2) as u64 - 1) as usize) % plan.nodes;
        let client = rng.below(plan.clients as u64) as usize;
        // Usually about as long as an election, but sometimes much longer or shorter.
        let scale = [1, 20, 200, 1000, 5000][rng.below(5) as usize];
        let span = rng.between(Duration::from_millis(1), Duration::from_millis(scale));
        Some(Strike { class: fault, is_aimed, node, other, client, span, more: rng.next_u64() })
    }

    pub(super) fn strike(
        &mut self,
        cluster: &mut Cluster,
        is_founded: bool,
    ) -> Result<(), Violation> {
        let next = draw_interval(&mut self.rng, cluster.plan().strike_every);
        cluster.after(next, SimEvent::Strike(Injector::Nemesis));
        let Some(strike) = self.draw(cluster.plan()) else { return Ok(()) };
        let strike = aim(cluster, strike);
        if !cluster.may_strike(strike.class) {
            return Ok(());
        }
        let Strike { class: fault, node, other, span, .. } = strike;
        let numbers = [node as u64, other as u64, span.as_nanos() as u64];
        cluster.note(HostId(node as u16), fault.name(), numbers);
        let has_struck = inject(cluster, &strike, is_founded)?;
        tracing::debug!(?has_struck, ?numbers, "{}", fault.name());
        cluster.count(fault, u64::from(has_struck));
        Ok(())
    }
}

/// Redirects aimed strikes, and half of the other pauses, to the leader.
fn aim(cluster: &Cluster, mut strike: Strike) -> Strike {
    let is_pause = strike.class == Fault::Pause;
    let is_aimed = strike.is_aimed || is_pause && strike.more & 1 == 0;
    let Some(leader) = cluster.leader().filter(|_| is_aimed) else { return strike };
    strike.node = leader;
    if is_pause {
        // Long enough for another leader to be elected, and for clients to ask the old one
        // meanwhile.
        strike.span = cluster.plan().core.election_timeout * (1 + (strike.more >> 1) as u32 % 5);
    }
    if strike.other == leader {
        strike.other = (leader + 1) % cluster.plan().nodes;
    }
    strike
}

/// Injects the fault. Returns whether there was anything to strike.
fn inject(cluster: &mut Cluster, strike: &Strike, is_founded: bool) -> Result<bool, Violation> {
    let Strike { class: fault, node, other, client, span, more, .. } = *strike;
    let (here, there) = (HostId(node as u16), HostId(other as u16));
    let (nodes, hosts) = (cluster.plan().nodes, cluster.plan().hosts());
    let has_struck = match fault {
        Fault::PartitionOneWay => cluster.cut(vec![(here, there)], span),
        Fault::PartitionPair => cluster.cut(vec![(here, there), (there, here)], span),
        Fault::PartitionGroups => {
            let side = |host: usize| more >> host & 1;
            cluster.cut(pairs(hosts, |a, b| side(a) != side(b)), span)
        }
        Fault::PartitionIsolate => {
            // Half of the time, also isolate the node from the clients.
            let reach = if more & 1 == 0 { nodes } else { hosts };
            let is_apart = |a: usize, b: usize| (a == node || b == node) && a < reach && b < reach;
            cluster.cut(pairs(hosts, is_apart), span)
        }
        Fault::PartitionChain => {
            let is_apart = |a: usize, b: usize| a < nodes && b < nodes && a.abs_diff(b) > 1;
            cluster.cut(pairs(hosts, is_apart), span)
        }
        Fault::LinkFlap => {
            flap(cluster, (here, there), false, 4 + (more % 20) as u32);
            nodes > 1
        }
        Fault::LinkSlow => {
            let extra = Duration::from_micros(more % 200_000);
            cluster.begin_fault(FaultTarget::Link(here, there), span, extra.as_nanos() as u64);
            nodes > 1
        }
        Fault::TransferDelayed => {
            // By the time the TimeoutNow arrives, the old leader has resumed and renewed its lease.
            // The fault is counted when the message is sent.
            let delay = cluster.plan().core.election_timeout * (5 + more as u32 % 8) / 4;
            cluster.delay_next_transfer(delay);
            cluster.clients_mut().request_transfer(client, other);
            false
        }
        Fault::FarAway => move_away(cluster, node, span, more),
        Fault::ConnectionReset => cluster.reset_connection(false),
        Fault::ConnectionResetMidFrame => {
            // Counted when it happens.
            reset_mid_frame(cluster, RESET_TRIES_MAX);
            false
        }
        Fault::Succession => begin_succession(cluster, other, span, more),
        Fault::LeftBehind => leave_leader_behind(cluster, more)?,
        Fault::FormattedAgain
        | Fault::MajorityFormattedAgain
        | Fault::DisksSwapped
        | Fault::ForeignDisk => is_founded && wrong_disks::strike(cluster, strike),
        Fault::AwayForLong => {
            let span = Rng::new(more).between(AWAY.0, AWAY.1);
            match more % 3 {
                0 => cluster.cut(pairs(nodes, |a, b| a == node || b == node), span),
                kind => cluster.stop_node(node, kind == 1, span),
            }
        }
        Fault::Kill => cluster.stop_node(node, false, span),
        Fault::PowerCut => cluster.stop_node(node, true, span),
        Fault::PowerCutAll => cut_power(cluster, 0, nodes, span),
        Fault::PowerCutAllBitRot => {
            let Some(node) = cluster.corruptible_near(node) else { return Ok(false) };
            let has_cut = cut_power(cluster, 0, nodes, span);
            let struck = cluster.node_mut(node);
            struck.disk_mut().set_check_overwrites(false);
            let flipped = struck.disk_mut().flip_bit(Region::Tail, &mut Rng::new(more)).is_some();
            if flipped {
                struck.note_damage(&[Region::Tail]);
            }
            has_cut && flipped
        }
        Fault::PowerCutMinority => cut_power(cluster, node, nodes.saturating_sub(1) / 2, span),
        Fault::Pause => cluster.pause_node(node, span),
        Fault::ClockDrift => {
            let bound = u64::from(cluster.plan().core.clock_drift_ppm_max);
            let ppm = [0, bound / 2, bound, 3 * bound / 2, 2 * bound][(more % 5) as usize];
            cluster.begin_lasting_fault(FaultTarget::Clock(node), RATE_TRUE - bound + ppm);
            true
        }
        Fault::ClockRate => {
            let rate = [20, 300, 700, 990, 1010, 1500, 3000][(more % 7) as usize];
            cluster.begin_fault(FaultTarget::Clock(node), span, rate * RATE_TRUE / 1000);
            true
        }
        Fault::ClockJump => {
            let now = cluster.now();
            let by = Duration::from_millis(1 + more % 5_000);
            cluster.node_mut(node).clock_mut().jump(now, by);
            cluster.schedule_turn(node, now);
            true
        }
        Fault::ClientDies => {
            cluster.with_clients(|clients, env| clients.drop_connection(env, client, None))?
        }
        _ => disks::strike(cluster, strike),
    };
    Ok(has_struck)
}

/// Cuts the power of `count` nodes from `first` on. Returns whether any was running.
fn cut_power(cluster: &mut Cluster, first: usize, count: usize, span: Duration) -> bool {
    let nodes = cluster.plan().nodes;
    let struck = (0..count).map(|step| (first + step) % nodes);
    struck.filter(|node| cluster.stop_node(*node, true, span)).count() > 0
}

/// Adds a random delay to each link of a node. Replies then arrive after their requests were
/// retried, and a leader's leases begin well before its followers' grants.
fn move_away(cluster: &mut Cluster, node: usize, span: Duration, more: u64) -> bool {
    let nodes = cluster.plan().nodes;
    let rng = &mut Rng::new(more);
    let extra_max = Duration::from_millis([50, 300, 1000, 2000][rng.below(4) as usize]);
    for (from, to) in pairs(nodes, |a, b| a != b && (a == node || b == node)) {
        let extra = rng.between(Duration::ZERO, extra_max).as_nanos() as u64;
        cluster.begin_fault(FaultTarget::Link(from, to), span + extra_max * 4, extra);
    }
    nodes > 1
}

/// Begins a succession: a follower is cut off until it is behind; then it alone reaches the leader,
/// which proposes while the follower catches up; then the leader dies. This leaves values that only
/// a minority holds, with holes before them.
fn begin_succession(cluster: &mut Cluster, follower: usize, span: Duration, more: u64) -> bool {
    let Some(leader) = cluster.leader() else { return false };
    let nodes = cluster.plan().nodes;
    let follower = if follower == leader { (leader + 1) % nodes } else { follower };
    if nodes < 3 {
        return false;
    }
    let away = Duration::from_millis(20 + more % 700);
    let has_cut = cluster.cut(pairs(nodes, |a, b| (a == follower) != (b == follower)), away);
    let next = FaultStep::IsolateWithFollower { leader, follower, span };
    cluster.after(away, SimEvent::FaultStep(next));
    has_cut
}

/// The second step of a succession.
pub(super) fn isolate_with_follower(
    cluster: &mut Cluster,
    leader: usize,
    follower: usize,
    span: Duration,
) {
    if cluster.leader() != Some(leader) {
        return;
    }
    let alone_max = cluster.plan().core.election_timeout.min(Duration::from_millis(300));
    let alone = cluster.rng().between(Duration::from_millis(1), alone_max);
    let is_apart =
        |a: usize, b: usize| (a == leader && b != follower) || (b == leader && a != follower);
    cluster.cut(pairs(cluster.plan().nodes, is_apart), alone);
    let next = FaultStep::CrashLeader { leader, span };
    cluster.after(alone, SimEvent::FaultStep(next));
}

/// Cuts the leader off from its peers but not from clients, so that it is deposed without knowing.
/// Either a slow clock hides the silence, or the leader is paused and wakes up to pending reads.
/// The nodes that granted its lease may also restart. Some clients stay with it, and the rest move
/// to another node.
fn leave_leader_behind(cluster: &mut Cluster, more: u64) -> Result<bool, Violation> {
    let nodes = cluster.plan().nodes;
    let Some(leader) = cluster.leader().filter(|_| nodes > 2) else { return Ok(false) };
    for client in (0..cluster.plan().clients).filter(|client| more >> (34 + client) & 1 == 0) {
        cluster.with_clients(|clients, env| {
            clients.drop_connection(env, client, Some((leader + 1) % nodes))
        })?;
    }
    let span = cluster.plan().core.election_timeout * (4 + more as u32 % 12) / 2;
    cluster.cut(pairs(nodes, |a, b| (a == leader) != (b == leader)), span);
    match more >> 32 & 3 {
        0 => cluster.begin_fault(FaultTarget::Clock(leader), span, RATE_TRUE / 50),
        how => {
            cluster.pause_node(leader, span * 3 / 4);
            for other in (0..nodes).filter(|other| *other != leader && how == 1) {
                cluster.stop_node(other, false, Duration::from_millis(5));
            }
        }
    }
    Ok(true)
}

/// Toggles a flapping link, and schedules the next toggle while `left` is above zero.
pub(super) fn flap(cluster: &mut Cluster, (from, to): (HostId, HostId), is_cut: bool, left: u32) {
    if is_cut {
        cluster.heal_cut(from, to);
    }
    if left == 0 || from == to || cluster.phase() != Phase::Safety {
        return;
    }
    if !is_cut {
        cluster.cut_until_healed(from, to);
    }
    let span = cluster.rng().between(Duration::ZERO, Duration::from_millis(150));
    let next = FaultStep::Flap { from, to, is_cut: !is_cut, left: left - 1 };
    cluster.after(span, SimEvent::FaultStep(next));
}

/// Resets a connection partway through its bytes in transit, or retries soon if there are none.
pub(super) fn reset_mid_frame(cluster: &mut Cluster, tries: u32) {
    if cluster.reset_connection(true) {
        cluster.hit(Fault::ConnectionResetMidFrame);
    } else if tries > 0 {
        let next = FaultStep::ResetMidFrame { tries: tries - 1 };
        cluster.after(RESET_RETRY, SimEvent::FaultStep(next));
    }
}
