//! One node: its disk and its clock, and its serving threads and agent while it runs.

use std::sync::Arc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, Instant, NodeId};
use loggos_log::{DataDir, IdentityError};
use loggos_node::node::Node;
use loggos_node::placement::{Board, Keeper};
use loggos_testkit::disk::{DiskOptions, SimDisk};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;

use super::plan::{ENTRY_BYTES_MAX, Plan, endpoints};
use super::process::Process;
use crate::machines::clock::{Assumed, NodeClock, RATE_TRUE};
use crate::machines::library::network::HostNet;
use crate::machines::network::Port;
use crate::machines::node::Turns;
use crate::machines::sim_io::SimIo;
use crate::parts::time::Time;
use crate::plan::pick;

const DRIFT_PPM_MAX: u64 = 500;

pub(super) struct SimNode {
    pub id: NodeId,
    pub io: SimIo,
    pub clock: NodeClock,
    pub turns: Turns,
    pub process: Option<Process>,
    /// The keeper, until the agent starts and takes it.
    pub keeper: Option<Keeper>,
    pub agent: Option<JoinHandle<()>>,
    pub agent_net: Arc<HostNet>,
    /// Whether the process is paused. Dropping the sender ends the agent.
    pub paused: watch::Sender<bool>,
    /// The board's generation and the map's version when this process was last checked.
    pub checked: (Option<u64>, u64),
    pub is_destroyed: bool,
    /// Whether the node is destroyed or was ever asked to drain, so that others must do without it.
    pub may_leave: bool,
}

impl SimNode {
    /// A node with an empty disk.
    pub(super) fn new(id: NodeId, rng: &mut Rng, wake: Arc<Notify>) -> SimNode {
        let [serving, agent] = endpoints(id);
        let assumed = Assumed { drift_ppm_max: DRIFT_PPM_MAX, lease: Duration::ZERO };
        let mut clock = NodeClock::new(Time(0), rng.below(1 << 40), assumed);
        clock.set_rate(Time(0), RATE_TRUE - DRIFT_PPM_MAX + rng.below(2 * DRIFT_PPM_MAX));
        let disk = SimDisk::new(rng.next_u64(), DiskOptions::default());
        SimNode {
            id,
            io: SimIo::new(disk, Port::new(serving), Instant(0)),
            clock,
            turns: Turns::default(),
            process: None,
            keeper: None,
            agent: None,
            agent_net: Arc::new(HostNet::new(agent, wake)),
            paused: watch::Sender::new(false),
            checked: (None, 0),
            is_destroyed: false,
            may_leave: false,
        }
    }

    pub(super) fn board(&self) -> Option<&Board> {
        self.process.as_ref().map(|process| &process.board)
    }

    pub(super) fn replica(&self, group: GroupId) -> Option<&Node> {
        self.process.as_ref()?.replica(group)
    }

    pub(super) fn start(&mut self, rng: &mut Rng, wake: Arc<Notify>) -> Result<(), IdentityError> {
        let identity = DataDir::open(&mut self.io)?;
        let keeper = Keeper::open(&mut self.io, &identity, Vec::new(), ENTRY_BYTES_MAX)?;
        let board = keeper.board().clone();
        board.on_change(move || wake.notify_one());
        self.process = Some(Process::new(board, &mut self.io, pick(rng, &[1, 1, 2, 3])));
        (self.keeper, self.checked) = (Some(keeper), (None, 0));
        Ok(())
    }

    pub(super) fn end(&mut self, loses_power: bool, rng: &mut Rng) {
        (self.process, self.keeper, self.agent) = (None, None, None);
        self.paused = watch::Sender::new(false);
        self.agent_net = Arc::new(self.agent_net.successor());
        self.io.inbox.clear();
        self.io.port.reset();
        if loses_power { self.io.disk.power_loss(rng) } else { self.io.disk.kill(rng) }
    }

    /// Opens the group's replica on a copy of the data that would survive a power cut now.
    pub(super) fn open_copy(&self, plan: &Plan, group: GroupId) -> Result<Node, String> {
        let _span = tracing::info_span!("copy", node = self.id.0).entered();
        let (disk, port) = (self.io.disk.after_power_cut(), Port::new(self.io.port.host));
        let mut io = SimIo::new(disk, port, Instant(0));
        let directory = DataDir::load(&mut io).map_err(|error| error.to_string())?;
        let replica = directory.of_replica(group).ok_or("it has no live replica")?;
        Node::open(&mut io, plan.options(&replica, group, 0)).map_err(|error| error.to_string())
    }

    pub(super) fn has_files(&self, group: GroupId) -> bool {
        let folder = DataDir::group_folder(group);
        self.io.disk.file_names().iter().any(|name| name.starts_with(&folder))
    }

    /// The node's state, for the report of a failure.
    pub(super) fn describe(&self) -> Vec<String> {
        let state = match self.board() {
            None if self.is_destroyed => "destroyed".to_owned(),
            None => "down".to_owned(),
            Some(board) => format!("runs with map {:?}", board.map().map(|map| map.version)),
        };
        let mut lines = vec![format!("node {}: {state}", self.id)];
        let held = self.board().map(Board::replicas).unwrap_or_default();
        let directory = DataDir::load(&mut self.io.disk.after_power_cut()).ok();
        for stored in directory.and_then(|of| of.replicas).unwrap_or_default() {
            let (group, id, stage) = (stored.group, stored.id, stored.stage);
            let condition = held.iter().find(|of| of.group == group).map(|of| of.condition);
            lines.push(format!("  group {group}: replica {id}, {stage:?}, {condition:?}"));
            lines.extend(self.replica(group).map(|replica| {
                let (role, epoch) = (replica.role(), replica.machine().epoch());
                let (applied, kept) = (replica.watermarks().applied, replica.kept_slots());
                let (held, missing) = (kept.holdings().held, kept.missing_slots());
                format!("    {role:?}, epoch {epoch}, held {held}, slot {applied}, lacks {missing}")
            }));
        }
        lines
    }
}
