//! The phases of a run: safety, in which nearly everything may fail; liveness, in which a quorum is
//! healed, the rest stays broken, and progress is required; and settling, in which all nodes are
//! healed, and the cluster must come to rest.
//!
//! With [`Fault::NoMercy`] progress cannot be required, and the run ends with its safety phase.

mod liveness;
mod settling;
mod standstill;

pub(crate) use standstill::Standstill;

use std::time::Duration;

use crate::checks::Violation;
use crate::machines::cluster::{Cluster, Phase, SimEvent};
use crate::machines::node::SimNode;
use crate::parts::fault_class::Fault;
use crate::plan::Plan;
use liveness::Liveness;
use loggos_base::MemberChange;
use settling::Settling;

/// How long a client of a healed cluster waits for a reply.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);
/// How often progress is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Default)]
enum State {
    #[default]
    Safety,
    Liveness(Liveness),
    Settling(Settling),
}

#[derive(Debug, Default)]
pub(crate) struct Phases {
    state: State,
    /// The longest time that the clients took to complete their checklists.
    progress_after: Option<Duration>,
}

impl Phases {
    /// Schedules the end of the safety phase.
    pub(crate) fn schedule(cluster: &mut Cluster) {
        let safety = cluster.plan().safety;
        cluster.after(safety, SimEvent::Phase);
    }

    pub(crate) fn progress_after(&self) -> Option<Duration> {
        self.progress_after
    }

    /// The safety phase ends, or the progress of a later phase is checked.
    ///
    /// # Errors
    /// When the progress takes too long, or the first violation at the end of the run.
    pub(crate) fn advance(
        &mut self,
        cluster: &mut Cluster,
        pending: Option<&MemberChange>,
    ) -> Result<(), Violation> {
        if cluster.phase() == Phase::Over {
            return Ok(());
        }
        let state = match std::mem::take(&mut self.state) {
            State::Safety if cluster.plan().faults.has(Fault::NoMercy) => {
                super::faults::wrong_disks::restore_all(cluster);
                cluster.set_phase(Phase::Over);
                cluster.check_end()?;
                cluster.hit(Fault::NoMercy);
                return Ok(());
            }
            State::Safety => State::Liveness(Liveness::begin(cluster)?),
            State::Liveness(mut liveness) => {
                let is_done = liveness.check(cluster)?;
                self.progress_after = self.progress_after.max(liveness.progress_after());
                if is_done {
                    State::Settling(Settling::begin(cluster))
                } else {
                    State::Liveness(liveness)
                }
            }
            State::Settling(mut settling) => {
                if settling.check(cluster, pending)? {
                    cluster.set_phase(Phase::Over);
                    return cluster.check_end();
                }
                State::Settling(settling)
            }
        };
        self.state = state;
        cluster.after(CHECK_INTERVAL, SimEvent::Phase);
        Ok(())
    }
}

/// The number of segments on the running nodes that neither startup nor the scrub has verified.
fn unverified_segments<'a>(nodes: impl Iterator<Item = &'a SimNode>) -> u64 {
    let groups = nodes.filter_map(SimNode::process).flat_map(|process| process.groups());
    groups.map(|group| group.node().log().stats().unverified_segments).sum()
}

/// How long a healed quorum may take to make progress.
fn liveness_bound(plan: &Plan) -> Duration {
    let core = &plan.core;
    // A leader whose disk was left stalled must notice that, and step down.
    let has_stalls = plan.faults.has(Fault::LeftStalled) || plan.faults.has(Fault::DiskStall);
    let stall = if has_stalls { core.disk_stall_timeout } else { Duration::ZERO };
    // Several campaigns may fail in a row, each after a longer wait: votes are split, and a replica
    // that lacks something campaigns first.
    let elections = core.election_timeout * 12;
    // Leases of a dead leader must run out, by clocks that drift; and those that a replica may have
    // granted before its restart.
    let leases = core.lease * 2 + core.lease / 5;
    // A dead connection blocks its sender until the send timeout.
    let connections = plan.net.send_timeout;
    // Catching up takes at most as long as the safety phase took to choose the slots.
    let catch_up = plan.safety;
    // A client may be connected to a node that stays broken, and then to another one.
    let clients = CLIENT_TIMEOUT * 2;
    stall + elections + leases + connections + catch_up + clients
}
