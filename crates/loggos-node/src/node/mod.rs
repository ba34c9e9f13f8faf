//! One replica of one group: joins the consensus core, the durable log, the state machine and the
//! peers' connections. It feeds I/O completions to the core, and submits the resulting I/O. No rule
//! of the protocol is decided here.
//!
//! `server/` owns a [`Node`] and drives it once per turn; the simulator drives the same code.
//! Guarantee: a reply that [`loggos_paxos::Effect::Persist`] holds back is sent only after the log
//! has reported its write durable, and positions are returned only for slots that are chosen and
//! applied.

mod apply;
mod catch_up;
mod commit;
mod error;
mod limits;
mod membership;
mod options;
mod peers;
mod proposer;
mod replica;
mod requests;
mod room;
mod seam;
mod startup;
mod tiering;
mod upkeep;

pub use apply::audit::{Audit, RecoveredState};
pub use apply::cache::AppliedSlot;
pub use catch_up::gaps::Gaps;
pub(crate) use commit::stage_latency::CommitStage;
pub use error::NodeFailure;
pub(crate) use limits::NodeCounters;
pub use limits::NodeLimits;
pub use membership::changes::{ChangeRefusal, ChangeStep};
pub use membership::identity::NodeIdentity;
pub use options::NodeOptions;
pub use options::{CLOCK_JUMP_HOLD, COMPACTION_SLACK_BYTES};
pub use peers::dial::redial_time_max;
pub use peers::duplicates::ALREADY_RUNNING;
pub use peers::member_coverage::Holdings;
pub(crate) use peers::send_queue::{SPARE_BUFFER_BYTES_MAX, SendQueue};
pub use replica::{KeptSlots, Node, NodeProbe, NodeReport, Watermarks};
pub(crate) use requests::{CommandFailure, InitFailure};
pub use requests::{Rejection, Reply, RequestHandle};
#[cfg(feature = "mutants")]
pub use seam::{Decorators, decorate};
pub use tiering::TieringOptions;
pub(crate) use tiering::{JobOwner, required_silence};
