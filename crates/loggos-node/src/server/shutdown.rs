//! Graceful shutdown: the steps that a server takes before it leaves its loop.
//!
//! Driven by the loop of [`super::service`], at the beginning of each turn. In this order: the node
//! transfers its leadership, if it leads and another member can take over; it takes a last
//! checkpoint, if that is worthwhile; and its last replies are sent. Each step is bounded in time,
//! and a second request to stop ends all of them at once. Meanwhile the node keeps serving,
//! eventually as a follower. So clients get their replies, or learn who leads now, before their
//! connections close.

use std::time::Duration;

use loggos_base::Instant;
use tracing::info;

use crate::node::Node;

/// The longest that a shutdown waits for another member to take over the leadership. All groups
/// wait at the same time.
const TRANSFER_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest that a shutdown waits for a checkpoint to be written.
const CHECKPOINT_WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StopStage {
    /// The server was not asked to stop.
    #[default]
    Serving,
    /// The leadership is being transferred to another member, with this deadline.
    Transferring(Instant),
    /// The last checkpoint is being written, with this deadline.
    Checkpointing(Instant),
    /// The last replies are being sent; the next turn is the last one.
    Leaving,
}

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    stage: StopStage,
}

impl Shutdown {
    pub(super) fn stage(&self) -> StopStage {
        self.stage
    }

    /// The time at which the current stage times out.
    pub(super) fn deadline(&self) -> Option<Instant> {
        match self.stage {
            StopStage::Transferring(until) | StopStage::Checkpointing(until) => Some(until),
            StopStage::Serving | StopStage::Leaving => None,
        }
    }

    /// Begins the shutdown. Returns `true` on a second request, when the server must stop at once.
    pub(super) fn request(&mut self, now: Instant, node: &mut Node) -> bool {
        if self.stage != StopStage::Serving {
            return true;
        }
        node.resign();
        self.stage = StopStage::Transferring(now + TRANSFER_WAIT_MAX);
        false
    }

    /// Begins the next stage, if the current one is done.
    pub(super) fn advance(&mut self, now: Instant, node: &mut Node) {
        if !self.is_stage_done(now, node) {
            return;
        }
        self.stage = match self.stage {
            StopStage::Transferring(_) if node.prepare_stop() => {
                StopStage::Checkpointing(now + CHECKPOINT_WAIT_MAX)
            }
            _ => StopStage::Leaving,
        };
        if self.stage == StopStage::Leaving && node.log().has_unfinished_checkpoint() {
            info!("abandoning an unfinished checkpoint: the next start replays more of the log");
        }
    }

    /// Whether the next stage can begin.
    pub(super) fn is_stage_done(&self, now: Instant, node: &Node) -> bool {
        match self.stage {
            StopStage::Serving => false,
            StopStage::Transferring(until) => until <= now || node.gate().has_resigned(),
            // Check the leadership again, because a successor may have connected in the meantime.
            StopStage::Checkpointing(until) => {
                until <= now
                    || !node.log().has_unfinished_checkpoint() && node.gate().has_resigned()
            }
            StopStage::Leaving => true,
        }
    }
}
