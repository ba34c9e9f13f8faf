//! The simulator: it owns the cluster and everything that acts on it, takes one event after the
//! other, and decides what happens.
//!
//! Called by `run`. The first violation ends the run. With library clients the events run within a
//! `tokio` runtime, as its tasks do.

use std::time::Duration;

use loggos_node::node::NodeFailure;
use tokio::time::{Instant, sleep_until};

use super::faults::{Faults, start_waits_until, stops, wrong_disks};
use super::founding::Founding;
use super::operator::{self, Operator};
use super::phases::{Phases, Standstill};
use super::recovery_drill::RecoveryDrill;
use super::scenarios::Scenario;
use super::take_over_drill::TakeoverDrill;
use super::tier_operator::TierOperator;
use crate::checks::Violation;
use crate::machines::cluster::{Cluster, Phase, SimEvent};
use crate::machines::node::DownReason;
use crate::parts::coverage::Branch;
use crate::parts::time::Time;
use crate::plan::Plan;

/// The limit on events per run. The busiest runs use a tenth of it.
const EVENTS_MAX: u64 = 40_000_000;
/// The longest sleep of a run with library clients when no event is due.
const IDLE_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Simulator {
    cluster: Cluster,
    founding: Founding,
    operator: Operator,
    tier_operator: TierOperator,
    faults: Faults,
    drill: RecoveryDrill,
    take_over_drill: TakeoverDrill,
    scenario: Scenario,
    phases: Phases,
    standstill: Standstill,
    events: u64,
}

impl Simulator {
    pub(crate) fn new(plan: Plan) -> Simulator {
        let (founding, faults) = (Founding::new(&plan), Faults::new(&plan));
        let mut cluster = Cluster::new(plan);
        Founding::schedule(&mut cluster);
        Simulator {
            operator: Operator::new(cluster.plan()),
            tier_operator: TierOperator::new(cluster.plan()),
            drill: RecoveryDrill::new(cluster.plan()),
            take_over_drill: TakeoverDrill::new(cluster.plan()),
            cluster,
            founding,
            faults,
            scenario: Scenario::default(),
            phases: Phases::default(),
            standstill: Standstill::default(),
            events: 0,
        }
    }

    pub(crate) fn cluster_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }

    /// How long a healed quorum took until every client had its checklist done.
    pub(crate) fn progress_after(&self) -> Option<Duration> {
        self.phases.progress_after()
    }

    /// The longest time without an acknowledged append under a healthy quorum.
    pub(crate) fn standstill(&self) -> Duration {
        self.standstill.longest()
    }

    // ---- the loop ---------------------------------------------------------------------------

    /// Runs to the end.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn run(&mut self) -> Result<(), Violation> {
        if self.cluster.clients().library().is_empty() {
            return self.run_until(|_| false);
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without sockets needs nothing of the host");
        runtime.block_on(self.run_beside_library())
    }

    /// Runs a plan without library clients until `is_reached`, or to the end.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn run_until(
        &mut self,
        is_reached: impl Fn(&Cluster) -> bool,
    ) -> Result<(), Violation> {
        while self.cluster.phase() != Phase::Over && !is_reached(&self.cluster) {
            self.step()?;
        }
        Ok(())
    }

    /// Runs to the end beside the tasks of the library clients.
    async fn run_beside_library(&mut self) -> Result<(), Violation> {
        let began = Instant::now();
        let library = self.cluster.clients().library();
        let wake = library.wake();
        library.spawn(began);
        while self.cluster.phase() != Phase::Over {
            let now = Time(began.elapsed().as_nanos() as u64);
            if self.cluster.schedule_mut().next_at().is_some_and(|next| next <= now) {
                self.step()?;
                continue;
            }
            self.cluster.schedule_mut().pass_until(now);
            self.cluster.with_clients(|clients, env| clients.poll_library(env))?;
            self.cluster.deliver()?;
            let idle = now + IDLE_MAX;
            let next = self.cluster.schedule_mut().next_at().unwrap_or(idle).min(idle);
            tokio::select! {
                biased;
                () = wake.notified() => {}
                () = sleep_until(began + Duration::from_nanos(next.0)) => {}
            }
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        let Some(event) = self.cluster.schedule_mut().pop() else {
            return Err(Violation::new("liveness", "no event is left"));
        };
        self.events += 1;
        if self.events > EVENTS_MAX {
            return Err(Violation::new("bounds", format!("{EVENTS_MAX} events are no end")));
        }
        self.handle(event)?;
        self.cluster.deliver()
    }

    fn handle(&mut self, event: SimEvent) -> Result<(), Violation> {
        let cluster = &mut self.cluster;
        match event {
            SimEvent::Network(event) => cluster.on_net_event(event),
            SimEvent::NodeTurn { node, number } => self.take_turn(node, number)?,
            SimEvent::NodeOutput { node, start } => {
                let node_state = cluster.node(node);
                if node_state.is_running() && node_state.starts() == start {
                    cluster.send_output(node)?;
                }
            }
            SimEvent::StartNode(node) => self.start_node(node)?,
            SimEvent::ClientTurn { client, number } => {
                cluster.with_clients(|clients, env| clients.take_turn(env, client, number))?
            }
            SimEvent::ChangeMembers => self.operator.act(cluster)?,
            SimEvent::ChangeTier => self.tier_operator.act(cluster),
            SimEvent::Store(event) => {
                if let Some(node) = cluster.on_store_event(*event)? {
                    self.run_tier_workers(node);
                }
            }
            SimEvent::InitCluster => self.founding.request(cluster)?,
            SimEvent::Strike(injector) => {
                self.faults.strike(cluster, injector, self.founding.is_complete())?;
            }
            SimEvent::FaultStep(step) => self.faults.step(cluster, step)?,
            SimEvent::CheckSilentFailures => self.faults.silent_failures.check(cluster)?,
            SimEvent::Scenario => self.scenario.step(cluster)?,
            SimEvent::CheckStandstill => self.standstill.check(cluster),
            SimEvent::Phase => self.phases.advance(cluster, self.operator.pending())?,
        }
        Ok(())
    }

    /// The cluster is founded: clients and faults begin.
    fn begin(&mut self) {
        let cluster = &mut self.cluster;
        self.operator.begin(cluster);
        self.tier_operator.begin(cluster);
        cluster.with_clients(|clients, env| clients.start(env));
        self.faults.begin(cluster);
        self.scenario = Scenario::new(cluster);
        Phases::schedule(cluster);
        cluster.after(Duration::ZERO, SimEvent::CheckStandstill);
        self.faults.begin_targeted(cluster);
    }

    // ---- nodes ------------------------------------------------------------------------------

    /// Starts a node, if it has no process and may come back.
    fn start_node(&mut self, node: usize) -> Result<(), Violation> {
        let cluster = &mut self.cluster;
        if cluster.node(node).is_running() || *cluster.node(node).down() == DownReason::Evicted {
            return Ok(());
        }
        wrong_disks::forget_older_copies(cluster, node);
        if let Some(until) = start_waits_until(cluster, node) {
            cluster.schedule_mut().at(until, SimEvent::StartNode(node));
            return Ok(());
        }
        let has_wrong_disk = cluster.node(node).wrong_disk().is_some();
        if !has_wrong_disk {
            self.faults.targeted.before_start(cluster, node);
        }
        match cluster.start_process(node) {
            Err(DownReason::Stopped) => self.faults.targeted.on_start_crashed(cluster, node),
            Err(reason) => {
                // The fault that prevented startup may also have destroyed a checkpoint.
                cluster.node_mut(node).forget_stop_checkpoints();
                if let DownReason::NeedsNewer(slot) = reason {
                    return self.faults.newer_version.on_stopped(cluster, node, slot);
                }
                cluster.hit(Branch::OpenRefused);
                return cluster.check_refused_start(node, &format!("{reason:?}"));
            }
            Ok(()) if has_wrong_disk => {
                wrong_disks::on_started(cluster, node);
                cluster.listen(node);
                cluster.schedule_turn(node, cluster.now());
            }
            Ok(()) => {
                let Some(found) = cluster.check_recovery(node)? else { return Ok(()) };
                stops::check_restart(cluster, node, &found)?;
                self.founding.check_restart(cluster, node)?;
                cluster.listen(node);
                cluster.observe_node(node)?;
                self.faults.targeted.after_start(cluster, node);
                cluster.schedule_turn(node, cluster.now());
            }
        }
        Ok(())
    }

    /// Runs a node's turn, unless the turn has been rescheduled.
    fn take_turn(&mut self, node: usize, number: u64) -> Result<(), Violation> {
        let cluster = &mut self.cluster;
        let now = cluster.now();
        let turns = cluster.node_mut(node).turns_mut();
        if !turns.begin(number) {
            return Ok(());
        }
        if let Some(until) = turns.paused_until().filter(|until| *until > now) {
            cluster.schedule_turn(node, until);
            return Ok(());
        }
        if let Err(failure) = cluster.node_mut(node).turn(now) {
            return self.on_failed(node, &failure);
        }
        if cluster.node(node).wrong_disk().is_some() {
            wrong_disks::check_turn(cluster, node)?;
            cluster.send_unchecked_output(node);
        } else {
            cluster.node(node).check_stops_after_failure()?;
            cluster.observe_node(node)?;
            self.drill.after_turn(cluster, node)?;
            self.take_over_drill.after_turn(cluster, node)?;
            if self.founding.after_turn(cluster, node)? {
                self.begin();
            }
            self.end_turn(node)?;
            self.faults.targeted.after_turn(&mut self.cluster, node);
        }
        let cluster = &mut self.cluster;
        match cluster.node(node).process() {
            None => Ok(()),
            Some(process) if process.has_stopped() => stops::on_stopped(cluster, node),
            Some(_) => {
                cluster.schedule_next_turn(node);
                self.run_tier_workers(node);
                Ok(())
            }
        }
    }

    fn run_tier_workers(&mut self, node: usize) {
        for step in self.cluster.run_tier_workers(node) {
            self.faults.tiering.after_step(&mut self.cluster, node, step);
        }
    }

    /// Sends a turn's output, after the turn's simulated duration if it has one.
    fn end_turn(&mut self, node: usize) -> Result<(), Violation> {
        let cluster = &mut self.cluster;
        let takes = self.faults.targeted.draw_turn_time(cluster.plan())
            / cluster.plan().host(node).cpu_speed;
        let has_stopped = cluster.node(node).process().is_some_and(|process| process.has_stopped());
        if takes.is_zero() || has_stopped {
            return cluster.send_output(node);
        }
        let until = cluster.now() + takes;
        cluster.node_mut(node).turns_mut().set_busy(until);
        let start = cluster.node(node).starts();
        cluster.schedule_mut().at(until, SimEvent::NodeOutput { node, start });
        Ok(())
    }

    /// Handles a process that has exited with a failure.
    fn on_failed(&mut self, node: usize, failure: &NodeFailure) -> Result<(), Violation> {
        let cluster = &mut self.cluster;
        cluster.note(cluster.node(node).host(), "failed", [0; 3]);
        if let NodeFailure::Removed { group } = failure {
            return operator::on_removed(cluster, node, usize::from(group.0));
        }
        let newer = match failure {
            NodeFailure::NewerVersion { slot, .. } => Some(*slot),
            _ => None,
        };
        let reason = match newer {
            Some(slot) => DownReason::NeedsNewer(slot),
            None => DownReason::DiskFailed(failure.to_string()),
        };
        cluster.end_process(node, reason, false);
        if let Some(slot) = newer {
            return self.faults.newer_version.on_stopped(cluster, node, slot);
        }
        cluster.hit(Branch::DiskFailed);
        cluster.check_failure(node, failure)
    }
}
