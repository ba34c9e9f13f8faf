//! One node of the simulated cluster: its disk, its clock, and its process while it runs.
//!
//! The process is the production server on simulated `io`, opened by the production code from
//! whatever the disk holds. [`crate::machines::cluster::Cluster`] owns the nodes; faults reach them
//! only through it.

mod disk_health;
mod process;
mod startup;
mod turns;
mod wrong_disk;

pub(crate) use disk_health::{DiskHealth, corruption_flags, error_count, file_of_group};
pub(crate) use process::{GroupServer, Process, StopProgress};
pub(crate) use startup::{
    CLUSTER, draw_incarnation, format_request, new_pool, open_adjusted, open_unaudited,
};
pub(crate) use turns::Turns;
pub(crate) use wrong_disk::{OwnDisk, WrongDisk};

use loggos_base::rng::Rng;
use loggos_base::{BlockPool, GroupId, Instant, NodeId, Slot};
use loggos_io::{Event, Net};
use loggos_log::DataDir;
use loggos_node::node::{Node, NodeFailure};

use super::clock::{Assumed, NodeClock};
use super::network::{Chunk, Port};
use super::sim_io::SimIo;
use crate::checks::Violation;
use crate::parts::coverage::Coverage;
use crate::parts::host::{HostId, address_of};
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};
use loggos_testkit::disk::{DiskFaults, DiskOptions, Region, SimDisk};

/// Why a node has no process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DownReason {
    /// It was never started, or it stopped or was killed.
    Stopped,
    /// A write or a flush failed, and the process ended itself.
    DiskFailed(String),
    /// The node has rejected the contents of its disk.
    Refused(String),
    /// This slot holds a command of a newer version.
    NeedsNewer(Slot),
    /// The node must not be started: its disk has silently lost acknowledged data, it was left
    /// powered off, or it is a spare that waits for the founding.
    Evicted,
}

pub(crate) struct SimNode {
    id: NodeId,
    host: HostId,
    clock: NodeClock,
    turns: Turns,
    process: Option<Process>,
    /// Disk and network port, while there is no process.
    idle: Option<(SimDisk, Port)>,
    down: DownReason,
    starts: u64,
    disk_health: DiskHealth,
    wrong_disk: Option<WrongDisk>,
    /// For each group, the last entry that the disk has acknowledged. The node may vote only if it
    /// recovers all entries up to it.
    durable_entries: Vec<u64>,
    /// By group: the checkpoint of the last clean stop, if nothing was done to the disk since.
    stop_checkpoints: Vec<Slot>,
    /// The group that was being opened when the power failed during a start.
    interrupted_group: GroupId,
    /// The product's counters of all processes that have ended.
    coverage: Coverage,
    events: Vec<Event<Chunk>>,
    /// Buffers for the checks that open a copy of the disk. Allocating new ones would cost more
    /// than the check itself.
    copy_pool: BlockPool,
}

impl SimNode {
    /// A node with a freshly formatted disk, not started.
    pub(crate) fn new(plan: &Plan, index: usize, rng: &mut Rng) -> SimNode {
        let id = NodeId(index as u16 + 1);
        let host = HostId(index as u16);
        let faults = DiskFaults { slow_factor: plan.disk_slow_factor, ..DiskFaults::NONE };
        let drift_ppm_max = u64::from(plan.core.clock_drift_ppm_max);
        let assumed = Assumed { drift_ppm_max, lease: plan.core.lease };
        let options =
            DiskOptions { timing: plan.host(index).disk_timing, faults, ..DiskOptions::default() };
        let mut disk = SimDisk::new(Stream::Disk.seed(plan.seed, index), options);
        DataDir::format(&mut disk, &format_request(plan, id, draw_incarnation(rng)))
            .expect("an empty disk without faults is formatted");
        SimNode {
            copy_pool: new_pool(),
            id,
            host,
            clock: NodeClock::new(Time::default(), rng.below(1 << 40), assumed),
            turns: Turns::default(),
            process: None,
            idle: Some((disk, Port::new(host))),
            down: if index < plan.founders() { DownReason::Stopped } else { DownReason::Evicted },
            starts: 0,
            disk_health: DiskHealth::new(plan.groups),
            wrong_disk: None,
            durable_entries: vec![0; plan.groups],
            stop_checkpoints: vec![Slot::NONE; plan.groups],
            interrupted_group: GroupId(0),
            coverage: Coverage::default(),
            events: Vec::new(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    pub(crate) fn host(&self) -> HostId {
        self.host
    }

    pub(crate) fn clock(&self) -> &NodeClock {
        &self.clock
    }

    pub(crate) fn clock_mut(&mut self) -> &mut NodeClock {
        &mut self.clock
    }

    pub(crate) fn turns(&self) -> &Turns {
        &self.turns
    }

    pub(crate) fn turns_mut(&mut self) -> &mut Turns {
        &mut self.turns
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    pub(crate) fn process_mut(&mut self) -> Option<&mut Process> {
        self.process.as_mut()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Whether the node runs and lacks its vote in any group.
    pub(crate) fn has_lost_vote(&self) -> bool {
        let process = self.process().into_iter();
        process.flat_map(|process| process.groups()).any(|group| !group.node().core().has_vote())
    }

    /// The reason why the node is down, if it has no process.
    pub(crate) fn down(&self) -> &DownReason {
        &self.down
    }

    pub(crate) fn set_down(&mut self, reason: DownReason) {
        self.down = reason;
    }

    pub(crate) fn starts(&self) -> u64 {
        self.starts
    }

    pub(crate) fn interrupted_group(&self) -> GroupId {
        self.interrupted_group
    }

    // ---- the disk ---------------------------------------------------------------------------

    pub(crate) fn disk(&self) -> &SimDisk {
        match (&self.process, &self.idle) {
            (Some(process), _) => &process.io.disk,
            (None, Some((disk, _))) => disk,
            (None, None) => unreachable!("the disk is in the process or beside it"),
        }
    }

    pub(crate) fn disk_mut(&mut self) -> &mut SimDisk {
        match (&mut self.process, &mut self.idle) {
            (Some(process), _) => &mut process.io.disk,
            (None, Some((disk, _))) => disk,
            (None, None) => unreachable!("the disk is in the process or beside it"),
        }
    }

    pub(crate) fn disk_health(&self) -> &DiskHealth {
        &self.disk_health
    }

    pub(crate) fn disk_health_mut(&mut self) -> &mut DiskHealth {
        &mut self.disk_health
    }

    /// Records injected damage. `flipped` lists the regions with single bit flips, and is empty for
    /// worse damage.
    pub(crate) fn note_damage(&mut self, flipped: &[Region]) {
        self.disk_health.note_damage(flipped, self.process.is_some());
    }

    /// Whether the disk has shown a fault since the last start began.
    pub(crate) fn has_disk_failed(&self) -> bool {
        self.disk_health.has_failed(self.disk())
    }

    pub(crate) fn wrong_disk(&self) -> Option<&WrongDisk> {
        self.wrong_disk.as_ref()
    }

    pub(crate) fn wrong_disk_mut(&mut self) -> Option<&mut WrongDisk> {
        self.wrong_disk.as_mut()
    }

    pub(crate) fn set_wrong_disk(&mut self, wrong: Option<WrongDisk>) {
        self.wrong_disk = wrong;
    }

    pub(crate) fn durable_entries(&self) -> &[u64] {
        &self.durable_entries
    }

    pub(crate) fn set_durable_entry(&mut self, group: usize, entry: u64) {
        self.durable_entries[group] = entry;
    }

    /// Called after tampering with the disk, so that the next start is not required to use the last
    /// checkpoint.
    pub(crate) fn forget_stop_checkpoints(&mut self) {
        self.stop_checkpoints.fill(Slot::NONE);
    }

    pub(crate) fn set_stop_checkpoint(&mut self, group: usize, slot: Slot) {
        self.stop_checkpoints[group] = slot;
    }

    pub(crate) fn take_stop_checkpoint(&mut self, group: usize) -> Slot {
        std::mem::take(&mut self.stop_checkpoints[group])
    }

    // ---- the process ------------------------------------------------------------------------

    /// Starts the process from what the disk holds.
    ///
    /// # Errors
    /// The reason why startup failed, or [`DownReason::Stopped`] if the power was cut during it.
    pub(crate) fn start(
        &mut self,
        plan: &Plan,
        now: Time,
        rng: &mut Rng,
    ) -> Result<(), DownReason> {
        let (disk, mut port) = self.idle.take().expect("only a node without a process is started");
        port.reset();
        self.starts += 1;
        self.disk_health.begin_start(&disk);
        let mut io = SimIo::new(disk, port, self.clock.read(now));
        io.time_of_day_offset_ms = time_of_day_offset_ms(plan.seed, self.id, self.starts);
        let opened = startup::open(&mut io, plan, self.starts);
        let opened = if io.disk.take_power_failure() { Err(DownReason::Stopped) } else { opened };
        match opened {
            Ok(nodes) => {
                let listening = Net::listen(&mut io, address_of(self.host));
                listening.expect("the simulated network listens on every address");
                let serve = |(node, pool)| process::serve(node, pool, plan, now, &self.clock);
                let groups = nodes.into_iter().map(serve).collect();
                self.disk_health.end_start(&io.disk);
                let threads = 1 + (plan.seed ^ u64::from(self.host.0)) as usize % plan.groups;
                self.process = Some(Process::new(groups, io, threads));
                Ok(())
            }
            Err(reason) => {
                self.interrupted_group = io.group;
                self.idle = Some((io.disk, io.port));
                match reason {
                    DownReason::Stopped => self.disk_mut().power_loss(rng),
                    _ => self.disk_mut().kill(rng),
                }
                self.down = reason.clone();
                Err(reason)
            }
        }
    }

    /// Opens a group on a copy of the data that would survive a power cut now.
    ///
    /// # Errors
    /// Why the start is refused.
    pub(crate) fn open_copy(&self, plan: &Plan, group: GroupId) -> Result<Node, NodeFailure> {
        let _span = tracing::info_span!("copy", node = self.id.0).entered();
        open_unaudited(&mut self.copy_io(), plan, group, self.copy_pool.clone())
    }

    /// A separate host whose disk holds the data that would survive a power cut now.
    pub(crate) fn copy_io(&self) -> SimIo {
        SimIo::new(self.disk().after_power_cut(), Port::new(self.host), Instant(0))
    }

    /// Ends the process, with or without a loss of power. Returns whether there was one.
    pub(crate) fn end(&mut self, reason: DownReason, power_lost: bool, rng: &mut Rng) -> bool {
        let Some(Process { groups, io, .. }) = self.process.take() else { return false };
        groups.iter().for_each(|group| group.count_product_counters(&mut self.coverage));
        drop(groups);
        self.idle = Some((io.disk, io.port));
        if power_lost {
            self.disk_mut().power_loss(rng);
        } else {
            self.disk_mut().kill(rng);
        }
        self.down = reason;
        self.turns.clear();
        true
    }

    /// Runs each thread's ready groups, rotating which thread goes first.
    ///
    /// # Errors
    /// When the process must end.
    pub(crate) fn turn(&mut self, now: Time) -> Result<(), NodeFailure> {
        let _span = tracing::info_span!("node", id = self.id().0).entered();
        let process = self.process.as_mut().expect("only a running node takes turns");
        process.turn(now, &self.clock, self.turns.scheduled() as usize, &mut self.events)
    }

    /// When the next turn is due if no network event arrives first.
    pub(crate) fn next_turn_at(&self, now: Time) -> Time {
        let process = self.process.as_ref().expect("only a running node takes turns");
        process.next_turn_at(now, &self.clock)
    }

    /// Checks after a turn that the process has ended if a write or flush has failed.
    ///
    /// # Errors
    /// When the process is still serving.
    pub(crate) fn check_stops_after_failure(&self) -> Result<(), Violation> {
        let Some(process) = &self.process else { return Ok(()) };
        // A stopping group may no longer process its write completions.
        let serves = |group: &GroupServer| group.stop_progress() == StopProgress::Serving;
        if !process.groups.iter().all(serves) || !self.disk_health.must_stop(self.disk()) {
            return Ok(());
        }
        let text = format!("node {} goes on after a write or flush has failed", self.id);
        Err(Violation::new("disk", text))
    }

    /// The node's clock now.
    pub(crate) fn clock_time(&self, now: Time) -> Instant {
        self.clock.read(now)
    }

    /// The product's counters of all its processes, and the counters of its disk.
    pub(crate) fn add_counters(&mut self, coverage: &mut Coverage) {
        if let Some(process) = &self.process {
            process
                .groups
                .iter()
                .for_each(|group| group.count_product_counters(&mut self.coverage));
        }
        coverage.merge(&self.coverage);
        for (name, count) in self.disk().counters().iter() {
            coverage.add_disk(name, count);
        }
    }
}

/// How far the host's time of day is off during one process: by seconds, or by days.
fn time_of_day_offset_ms(seed: u64, node: NodeId, start: u64) -> i64 {
    let mut rng = Rng::new(seed ^ u64::from(node.0) << 40 ^ start << 48);
    let most = if rng.below(6) == 0 { 3 * 24 * 3600 * 1000 } else { 3000 };
    rng.below(2 * most) as i64 - most as i64
}
