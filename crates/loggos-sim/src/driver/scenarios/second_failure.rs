//! The scenario of a second failure: while one of three replicas is down, the others choose far
//! more slots than they keep for it. At the moment of its return the leader dies. Clients append
//! all the time, and the disk that the replica learns from reads more slowly than it writes.
//!
//! Properties:
//!
//! - *Two of three replicas make progress even if one lags*: an append made after the failure is
//!   acknowledged within a few election timeouts and a second. In about one run in six, disk reads
//!   are too slow to fill the gap in that time. That variant is skipped if in-flight appends could
//!   use up the replica's room above its gap, or if it was already catching up and may have used
//!   that room, since nothing could then be chosen until the gap is filled.
//! - *Catching up is faster than production*: a while later, only a fraction of the gap is left.

use std::time::Duration;

use loggos_base::Slot;
use loggos_base::limits::KIB;

use crate::checks::Violation;
use crate::machines::cluster::{Cluster, SimEvent};
use crate::parts::coverage::Check;
use crate::parts::fault_class::Fault;
use crate::parts::history::{Kind, Operation};
use crate::parts::time::Time;
use crate::plan::Plan;
use crate::plan::scenario::{AWAY_MAX, CATCH_UP_MAX, progress_bound};

const NAME: &str = "second failure";

/// The replica stays down until its lag exceeds its peers' retained slots by this number.
const BEHIND_SLOTS: u64 = 200;
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// After catching up, at most the gap divided by this may remain.
const LEFT_DIVISOR: u64 = 4;
/// The minimum and maximum duration of a read, as multiples of a durable write.
const READ_FACTORS: (u32, u32) = (5, 10);
/// An upper bound on the overhead of a batch with one record.
const BATCH_BYTES_MORE: usize = KIB;
/// The dead leader does not return before the liveness phase.
const FOR_GOOD: Duration = Duration::from_hours(1);

#[derive(Debug, Default)]
pub(crate) enum SecondFailure {
    #[default]
    NotStarted,
    /// The replica is down. `knew` is its last chosen watermark. It `had_gap` if it lacked more
    /// slots than the clients have appends in flight.
    Away {
        follower: usize,
        since: Time,
        knew: Slot,
        had_gap: bool,
    },
    /// The replica has returned `lacked` slots behind, and the leader is dead.
    Failed {
        follower: usize,
        at: Time,
        lacked: u64,
        fills_gap: bool,
    },
    /// Appends go on, and the replica catches up.
    CatchingUp {
        follower: usize,
        since: Time,
        lacked: u64,
    },
    Over,
}

impl SecondFailure {
    /// Runs the next step of the scenario.
    ///
    /// # Errors
    /// When a property does not hold.
    pub(crate) fn step(self, cluster: &mut Cluster) -> Result<SecondFailure, Violation> {
        let next = match self {
            SecondFailure::NotStarted => leave_one_behind(cluster),
            SecondFailure::Away { follower, since, knew, had_gap } => {
                await_gap(cluster, follower, since, knew, had_gap)
            }
            SecondFailure::Failed { follower, at, lacked, fills_gap } => {
                await_append(cluster, follower, at, lacked, fills_gap)?
            }
            SecondFailure::CatchingUp { follower, since, lacked } => {
                await_catch_up(cluster, follower, since, lacked)?
            }
            SecondFailure::Over => SecondFailure::Over,
        };
        if matches!(next, SecondFailure::Over) {
            let (least, most) = cluster.plan().disk_timing.read;
            for node in 0..cluster.plan().nodes {
                cluster.node_mut(node).disk_mut().set_read_time(least, most);
            }
            super::end(cluster);
        } else {
            cluster.after(CHECK_INTERVAL, SimEvent::Scenario);
        }
        Ok(next)
    }
}

/// A node's chosen watermark, or `None` if it is down.
fn chosen_at(cluster: &Cluster, node: usize) -> Option<Slot> {
    Some(cluster.node(node).process()?.group(0).node().watermarks().chosen)
}

fn leave_one_behind(cluster: &mut Cluster) -> SecondFailure {
    let Some(leader) = cluster.leader() else { return SecondFailure::Over };
    let follower = (leader + 1 + cluster.rng().below(2) as usize) % 3;
    let Some(knew) = chosen_at(cluster, follower) else { return SecondFailure::Over };
    let in_flight = cluster.plan().clients * cluster.plan().workload.inflight;
    let had_gap = cluster.checkers().slots() > knew.0 as usize + in_flight;
    cluster.stop_node(follower, false, FOR_GOOD);
    SecondFailure::Away { follower, since: cluster.now(), knew, had_gap }
}

fn await_gap(
    cluster: &mut Cluster,
    follower: usize,
    since: Time,
    knew: Slot,
    had_gap: bool,
) -> SecondFailure {
    let lacked = (cluster.checkers().slots() as u64).saturating_sub(knew.0);
    let is_far = lacked >= cluster.plan().core.retained_slots_max + BEHIND_SLOTS;
    match cluster.leader() {
        Some(leader) if is_far => {
            let other = (0..3).find(|node| *node != leader && *node != follower);
            let fills_gap = slow_reads_down(cluster, other.expect("there are three"), had_gap);
            cluster.after(Duration::ZERO, SimEvent::StartNode(follower));
            cluster.stop_node(leader, false, FOR_GOOD);
            cluster.hit(Fault::SecondFailure);
            SecondFailure::Failed { follower, at: cluster.now(), lacked, fills_gap }
        }
        _ if cluster.now().since(since) > AWAY_MAX => SecondFailure::Over,
        _ => SecondFailure::Away { follower, since, knew, had_gap },
    }
}

/// Makes the node's disk reads several times slower than a durable write, or even slower than the
/// fetch timeout. Returns whether the gap can still be filled in time.
fn slow_reads_down(cluster: &mut Cluster, node: usize, had_gap: bool) -> bool {
    let timing = cluster.plan().disk_timing;
    let (durable, fetch_wait) =
        (timing.write.1 + timing.flush.1, cluster.plan().core.resend_timeout);
    let fills_gap = cluster.rng().below(6) > 0 || had_gap || !has_room_above_gap(cluster.plan());
    let (least, most) = if fills_gap {
        (durable * READ_FACTORS.0, durable * READ_FACTORS.1)
    } else {
        (fetch_wait, fetch_wait * 2)
    };
    cluster.node_mut(node).disk_mut().set_read_time(least, most);
    fills_gap
}

/// Whether a replica with a gap always has room to accept another append. Above the gap it may hold
/// the appends that were in flight when it stopped, and those in flight when the leader died.
fn has_room_above_gap(plan: &Plan) -> bool {
    let batch = plan.workload.record_bytes_max + BATCH_BYTES_MORE;
    let in_flight = plan.clients * plan.workload.inflight * batch;
    plan.core.accept_ahead_bytes_max >= in_flight * 2 + batch
}

fn await_append(
    cluster: &mut Cluster,
    follower: usize,
    at: Time,
    lacked: u64,
    fills_gap: bool,
) -> Result<SecondFailure, Violation> {
    let is_new = |operation: &Operation| {
        let is_append = matches!(operation.kind, Kind::Append { .. });
        is_append && operation.invoked >= at && operation.acknowledged().is_some()
    };
    let now = cluster.now();
    if cluster.checkers()[0].history().operations.iter().rev().any(is_new) {
        return Ok(if fills_gap {
            SecondFailure::CatchingUp { follower, since: now, lacked }
        } else {
            SecondFailure::Over
        });
    }
    let took = now.since(at);
    if took > progress_bound(cluster.plan()) {
        let id = cluster.node(follower).id();
        let text = format!("no append for {took:?} since the leader died");
        let text = format!("{text}; node {id} is back and lacked {lacked} slots");
        return Err(Violation::new(NAME, text));
    }
    Ok(SecondFailure::Failed { follower, at, lacked, fills_gap })
}

fn await_catch_up(
    cluster: &mut Cluster,
    follower: usize,
    since: Time,
    lacked: u64,
) -> Result<SecondFailure, Violation> {
    let Some(knows) = chosen_at(cluster, follower) else { return Ok(SecondFailure::Over) };
    let left = (cluster.checkers().slots() as u64).saturating_sub(knows.0);
    if left <= lacked / LEFT_DIVISOR {
        cluster.hit(Check::LagShrunk);
        return Ok(SecondFailure::Over);
    }
    if cluster.now().since(since) > CATCH_UP_MAX {
        let id = cluster.node(follower).id();
        let text = format!("node {id} lacked {lacked} slots, and {CATCH_UP_MAX:?} after appends");
        return Err(Violation::new(NAME, format!("{text} went on it lacks {left}")));
    }
    Ok(SecondFailure::CatchingUp { follower, since, lacked })
}
