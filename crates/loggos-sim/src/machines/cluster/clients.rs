//! The clients of the cluster: their workloads, turns and faults, and the events that reach them.
//!
//! The driver calls them through `Cluster::with_clients`. A simulated client has at most one valid
//! turn in the queue, and its network commands are executed after each of its steps.

use std::time::Duration;

use loggos_base::{ClusterDigest, GroupId};
use loggos_io::{Event, SendPart};

use super::env::ClientEnv;
use super::event::{FaultStep, SimEvent};
use super::{client_checks, deliveries};
use crate::checks::Violation;
use crate::machines::client::checklist::Demand;
use crate::machines::client::{ClientLocation, Context, SimClient};
use crate::machines::library::LibraryClients;
use crate::machines::network::{Chunk, NetCommand};
use crate::machines::node::CLUSTER;
use crate::parts::fault_class::Fault;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::parts::trace::digest;
use crate::plan::{Plan, Stream, Workload};

pub(crate) struct Clients {
    simulated: Vec<SimClient>,
    /// The time and number of each simulated client's next turn.
    turns: Vec<(Time, u64)>,
    library: LibraryClients,
}

impl Clients {
    pub(super) fn new(plan: &Plan) -> Clients {
        Clients {
            simulated: make_clients(plan),
            turns: vec![(Time::default(), 0); plan.clients],
            library: LibraryClients::new(plan),
        }
    }

    pub(crate) fn simulated(&self) -> &[SimClient] {
        &self.simulated
    }

    pub(crate) fn library(&self) -> &LibraryClients {
        &self.library
    }

    /// Gives all clients a new workload, with up to `operations_max` operations each.
    pub(crate) fn set_workload(&mut self, workload: &Workload, operations_max: u64) {
        for client in &mut self.simulated {
            client.set_workload(workload.clone(), operations_max);
        }
        self.library.set_going(operations_max > 0);
    }

    /// Starts new checklists, except for library clients that cannot find a healed node.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn begin_checklists(
        &mut self,
        env: &mut ClientEnv<'_>,
        appends: usize,
        healed: &[usize],
    ) -> Result<(), Violation> {
        self.simulated.iter_mut().for_each(|client| client.begin_checklist(appends));
        self.library.begin_checklists(appends, healed);
        let now = env.schedule.now();
        (0..env.plan.clients).try_for_each(|client| self.finish_step(env, client, now))
    }

    /// The remaining checklist entries of each simulated client, followed by each library client.
    pub(crate) fn missing(&self) -> Vec<Vec<Demand>> {
        let own = self.simulated.iter().map(|client| client.missing().to_vec());
        own.chain(self.library.missing()).collect()
    }

    /// Makes every client request a leadership transfer, so that a request is likely to reach the
    /// current leader. `draw` picks each client's target.
    pub(crate) fn request_transfers(&mut self, mut draw: impl FnMut() -> usize) {
        self.simulated.iter_mut().for_each(|client| client.request_transfer(draw()));
    }

    /// Makes one client request a leadership transfer to `target`.
    pub(crate) fn request_transfer(&mut self, client: usize, target: usize) {
        self.simulated[client].request_transfer(target);
    }

    // ---- turns ------------------------------------------------------------------------------

    /// Schedules the first turn of every client.
    pub(crate) fn start(&self, env: &mut ClientEnv<'_>) {
        for client in 0..env.plan.clients {
            let turn = SimEvent::ClientTurn { client, number: 0 };
            env.schedule.after(Duration::from_millis(1), turn);
        }
    }

    /// Runs a client's turn, unless the turn has been rescheduled.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn take_turn(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
        number: u64,
    ) -> Result<(), Violation> {
        if self.turns[client].1 != number {
            return Ok(());
        }
        self.turns[client].0 = Time(u64::MAX);
        if self.simulated[client].is_paused() { Ok(()) } else { self.step(env, client) }
    }

    /// Lets `act` use a client, and returns its result.
    fn with_client<T>(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
        act: impl FnOnce(&mut SimClient, &mut Context<'_>) -> T,
    ) -> T {
        let now = env.schedule.now();
        let history = env.checkers[client % env.plan.groups].history_mut();
        let mut context = Context { now, history, coverage: env.coverage };
        act(&mut self.simulated[client], &mut context)
    }

    fn step(&mut self, env: &mut ClientEnv<'_>, client: usize) -> Result<(), Violation> {
        // Check first, because the step abandons overdue reads.
        client_checks::check_read(env, client, &self.simulated[client])?;
        let next = self.with_client(env, client, |client, context| client.step(context));
        client_checks::check_push(env, client, &mut self.simulated[client])?;
        self.finish_step(env, client, next)
    }

    /// Executes a client's network commands, and schedules its next turn.
    fn finish_step(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
        next: Time,
    ) -> Result<(), Violation> {
        let host = env.plan.client_host(client);
        let commands = self.simulated[client].port_mut().take_commands();
        send_output(env, host, commands);
        if let Some(complaint) = self.simulated[client].take_complaint() {
            let text = format!("client {}: {complaint}", client + 1);
            return Err(Violation::new("client", text));
        }
        let (due, number) = &mut self.turns[client];
        // Only move the pending turn earlier. That turn will schedule any later one.
        if next < *due {
            *due = next;
            *number += 1;
            env.schedule.at(next, SimEvent::ClientTurn { client, number: *number });
        }
        Ok(())
    }

    // ---- faults -----------------------------------------------------------------------------

    /// A client drops its connection, and turns to the node `to` if one is given. Returns whether
    /// it was connected.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn drop_connection(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
        to: Option<usize>,
    ) -> Result<bool, Violation> {
        let (was_connected, next) = self.with_client(env, client, |client, context| {
            let was_connected = client.drop_connection(to, context);
            (was_connected, client.step(context))
        });
        self.finish_step(env, client, next)?;
        Ok(was_connected)
    }

    /// Pauses a client, and queues its events. Overlapping pauses last until the latest one ends.
    pub(crate) fn pause(&mut self, env: &mut ClientEnv<'_>, client: usize, span: Duration) {
        let until = env.schedule.now() + span;
        if self.simulated[client].pause(until) {
            env.coverage.hit(Fault::ClientPaused);
            let host = env.plan.client_host(client);
            env.network.set_paused(env.schedule, host, true);
        }
        env.schedule.at(until, SimEvent::FaultStep(FaultStep::ResumeClient(client)));
    }

    /// Lets a paused client go on.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn resume(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
    ) -> Result<(), Violation> {
        let Some(waiting) = self.simulated[client].resume() else { return Ok(()) };
        let host = env.plan.client_host(client);
        env.network.power_on(env.schedule, host);
        env.network.set_paused(env.schedule, host, false);
        waiting.into_iter().try_for_each(|event| {
            deliveries::record(env.trace, env.schedule.now(), host, &event);
            self.on_event(env, client, event)
        })?;
        self.step(env, client)
    }

    /// The host of a client loses power for a while.
    pub(crate) fn power_off(&mut self, env: &mut ClientEnv<'_>, client: usize, span: Duration) {
        let host = env.plan.client_host(client);
        env.network.power_lost(env.schedule, host);
        self.with_client(env, client, |client, context| client.lose_power(context));
        self.pause(env, client, span);
    }

    // ---- deliveries -------------------------------------------------------------------------

    /// Passes an event to a client. Library clients are numbered after the simulated ones.
    pub(super) fn on_event(
        &mut self,
        env: &mut ClientEnv<'_>,
        client: usize,
        event: Event<Chunk>,
    ) -> Result<(), Violation> {
        if let Some(client) = client.checked_sub(env.plan.clients) {
            self.library.on_event(client, event);
            return Ok(());
        }
        let Some(event) = self.simulated[client].hold(event) else { return Ok(()) };
        if let Event::Received { conn, .. } = &event {
            self.simulated[client].set_corrupted(env.network.was_corrupted(*conn));
        }
        let next = self.with_client(env, client, |client, context| {
            client.on_event(event, context);
            client.step(context)
        });
        let group = client % env.plan.groups;
        client_checks::check_replies(env, group)?;
        env.checkers[group].check_acknowledged(env.coverage)?;
        self.finish_step(env, client, next)
    }

    // ---- library clients --------------------------------------------------------------------

    /// Collects the library clients' reports, and executes their network commands.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn poll_library(&mut self, env: &mut ClientEnv<'_>) -> Result<(), Violation> {
        let now = env.schedule.now();
        for index in 0..self.library.count() {
            let checker = &mut env.checkers[self.library.group(index)];
            let (history, coverage) = (checker.history_mut(), &mut *env.coverage);
            let has_reported = self.library.write_reports(index, now, history, coverage)?;
            let (host, commands) = (self.library.host(index), self.library.take_commands(index));
            send_output(env, host, commands);
            if has_reported {
                env.checkers[self.library.group(index)].check_acknowledged(env.coverage)?;
            }
        }
        Ok(())
    }
}

fn send_output(env: &mut ClientEnv<'_>, host: HostId, commands: Vec<NetCommand>) {
    for command in commands {
        if let NetCommand::Send(conn, parts) = &command {
            let size: usize = parts.iter().map(|part| part.bytes().len()).sum();
            let first = parts.first().map_or(0, |part| digest(SendPart::bytes(part)));
            env.trace.add(env.schedule.now(), host, "send", [conn.0, size as u64, first]);
        }
        env.network.command(env.schedule, host, command);
    }
}

fn make_clients(plan: &Plan) -> Vec<SimClient> {
    let make = |index: usize| {
        let location = ClientLocation {
            host: plan.client_host(index),
            cluster: ClusterDigest::of_name(CLUSTER),
            group: GroupId((index % plan.groups) as u16),
            group_count: plan.groups as u16,
            nodes: plan.nodes,
        };
        let seed = Stream::Client.seed(plan.seed, index);
        let workload = plan.workload.clone();
        let mut client = SimClient::new(index, location, workload, plan.operations_max, seed);
        // Make one client read-only, since the others may block on appends while all disks are
        // full.
        if index == 1 && plan.faults.has(Fault::AllDisksFull) {
            let workload = Workload { append_percent: 0, ..plan.workload.clone() };
            client.set_workload(workload, u64::MAX);
        }
        client.set_habits(plan, index);
        client
    };
    (0..plan.clients).map(make).collect()
}
