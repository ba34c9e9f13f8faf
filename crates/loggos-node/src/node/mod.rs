//! One replica of one group: joins the consensus core, the durable log, the state machine and the
//! peers' connections. Completions come in, the core steps, submissions go out. No rule of the
//! protocol is decided here.
//!
//! `server/` owns a [`Node`] and drives it once per turn; the simulator drives the same code.
//! Guarantee: a reply that [`loggos_paxos::Effect::Persist`] holds back is sent only after the log
//! has reported its write durable, and positions are returned only for slots that are chosen and
//! applied.

mod append_batcher;
mod applier;
mod audit;
mod backfill;
mod cache;
mod changes;
mod checkpoints;
mod compaction;
mod connection;
mod dial;
mod divergence;
mod error;
mod founding;
mod identity;
mod layout_table;
mod limits;
mod log_reader;
mod log_time;
mod member_clocks;
mod member_coverage;
mod member_file;
mod options;
mod peer_durability;
mod peer_events;
mod peers;
mod pending_writes;
mod read_index;
mod replica;
mod requests;
mod retention;
mod seam;
mod send_queue;
mod snapshots;
mod stage_latency;
mod startup;
mod ticker;
mod transfers;

pub use audit::RecoveredState;
pub use cache::AppliedSlot;
pub use changes::{ChangeRefusal, ChangeStep};
pub use dial::redial_time_max;
pub use error::NodeFailure;
pub use identity::NodeIdentity;
pub(crate) use limits::NodeCounters;
pub use limits::NodeLimits;
pub use member_coverage::Holdings;
pub use options::COMPACTION_SLACK_BYTES;
pub use options::NodeOptions;
pub use replica::Node;
pub use replica::Watermarks;
pub(crate) use requests::{CommandFailure, InitFailure};
pub use requests::{Rejection, Reply, RequestHandle};
#[cfg(feature = "mutants")]
pub use seam::{Decorators, decorate};
pub(crate) use send_queue::{SPARE_BUFFER_BYTES_MAX, SendQueue};
pub(crate) use stage_latency::CommitStage;
