//! Notices a learner that answers its leader, but does not catch up.

use std::time::Duration;

use loggos_client::NodeId;
use loggos_protocol::placement::GroupState;
use tokio::time::Instant;

/// How long a learner may go without gaining on its leader.
const STALL_MAX: Duration = Duration::from_mins(1);
/// A learner that has come this close may still be fetching the records of a snapshot. The leader
/// cannot see that progress, so the learner gets the time of a slow copy in addition.
const CLOSE_SLOTS: u64 = 1000;
const SLOW_BYTES_PER_S: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct CatchUp {
    /// The learner, its lowest lag so far, and when it reached that.
    best: Option<(NodeId, u64, Instant)>,
}

impl CatchUp {
    /// Notes the progress of the new replica `id`, and returns an obstacle if it has stalled.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        id: NodeId,
        state: &GroupState,
    ) -> Option<String> {
        let learner = state.member(id).filter(|member| !member.votes && member.answers)?;
        let (node, lag) = (learner.node, learner.lag_slots);
        self.best.take_if(|(known, lowest, _)| *known != id || lag < *lowest);
        let (_, lowest, since) = *self.best.get_or_insert((id, lag, now));
        let may_fetch = lowest <= CLOSE_SLOTS && !learner.holds_all;
        let copy_s = if may_fetch { state.bytes / SLOW_BYTES_PER_S } else { 0 };
        (now - since > STALL_MAX + Duration::from_secs(copy_s)).then(|| {
            format!("node {node} is not catching up: check its disk and link, or reduce the load")
        })
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::placement::ReplicaProgress;

    use super::*;

    #[test]
    fn only_a_learner_that_stops_gaining_is_an_obstacle() {
        let (mut catch_up, began, id) = (CatchUp::default(), Instant::now(), NodeId(4));
        let seen = [(0, 9000), (100, 8000), (200, 8500), (201, 0), (300, 0), (400, 0)];
        let stalls = seen.map(|(seconds, lag_slots)| {
            let learner = ReplicaProgress { id, answers: true, lag_slots, ..Default::default() };
            let state =
                GroupState { members: vec![learner], bytes: 100 << 20, ..Default::default() };
            catch_up.observe(began + Duration::from_secs(seconds), id, &state).is_some()
        });
        assert_eq!(stalls, [false, false, true, false, false, true]);
    }
}
