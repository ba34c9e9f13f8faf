//! The clients of the cluster: their turns, the events that reach hosts, and the checks of what
//! clients receive.

use std::sync::Arc;
use std::time::Duration;

use loggos_base::{NodeId, Position};
use loggos_io::{CloseReason, ConnId, Event, SendPart};
use tokio::sync::Notify;

use super::Cluster;
use super::event::{FaultStep, SimEvent};
use super::refusals::{self, PUSH_MAX, RefusalContext};
use crate::checks::Violation;
use crate::machines::client::checklist::Demand;
use crate::machines::client::{AwaitedPush, AwaitedRead, Context, SimClient};
use crate::machines::network::{Chunk, Delivery, NetCommand};
use crate::model::Decision;
use crate::parts::coverage::Check;
use crate::parts::fault_class::Fault;
use crate::parts::history::Request;
use crate::parts::host::HostId;
use crate::parts::time::Time;
use crate::parts::trace::digest;
use crate::plan::Workload;

impl Cluster {
    pub(crate) fn clients(&self) -> &[SimClient] {
        &self.clients
    }

    fn client_host(&self, client: usize) -> HostId {
        HostId((self.plan.nodes + client) as u16)
    }

    /// Gives all clients a new workload, with up to `operations_max` operations each.
    pub(crate) fn set_workload(&mut self, workload: &Workload, operations_max: u64) {
        for client in &mut self.clients {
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
        appends: usize,
        healed: &[usize],
    ) -> Result<(), Violation> {
        self.clients.iter_mut().for_each(|client| client.begin_checklist(appends));
        self.library.begin_checklists(appends, healed);
        let now = self.now();
        (0..self.plan.clients).try_for_each(|client| self.finish_client_step(client, now))
    }

    /// The remaining checklist entries of each simulated client, followed by each library client.
    pub(crate) fn missing(&self) -> Vec<Vec<Demand>> {
        let own = self.clients.iter().map(|client| client.missing().to_vec());
        own.chain(self.library.missing()).collect()
    }

    /// Makes every client request a leadership transfer, so that a request is likely to reach the
    /// current leader. `draw` picks each client's target.
    pub(crate) fn request_transfers(&mut self, mut draw: impl FnMut() -> usize) {
        self.clients.iter_mut().for_each(|client| client.request_transfer(draw()));
    }

    /// Makes one client request a leadership transfer to `target`.
    pub(crate) fn request_transfer(&mut self, client: usize, target: usize) {
        self.clients[client].request_transfer(target);
    }

    // ---- turns ------------------------------------------------------------------------------

    /// Schedules the first turn of every client.
    pub(crate) fn start_clients(&mut self) {
        for client in 0..self.plan.clients {
            let turn = SimEvent::ClientTurn { client, number: 0 };
            self.after(Duration::from_millis(1), turn);
        }
    }

    /// Runs a client's turn, unless the turn has been rescheduled.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn client_turn(&mut self, client: usize, number: u64) -> Result<(), Violation> {
        if self.client_turns[client].1 != number {
            return Ok(());
        }
        self.client_turns[client].0 = Time(u64::MAX);
        if self.clients[client].is_paused() { Ok(()) } else { self.step_client(client) }
    }

    /// Lets `act` use a client, and returns its result.
    fn with_client<T>(
        &mut self,
        client: usize,
        act: impl FnOnce(&mut SimClient, &mut Context<'_>) -> T,
    ) -> T {
        let now = self.schedule.now();
        let history = self.checkers[client % self.plan.groups].history_mut();
        let mut context = Context { now, history, coverage: &mut self.coverage };
        act(&mut self.clients[client], &mut context)
    }

    fn step_client(&mut self, client: usize) -> Result<(), Violation> {
        // Check first, because the step abandons overdue reads.
        self.check_read(client)?;
        let next = self.with_client(client, |client, context| client.step(context));
        self.check_push(client)?;
        self.finish_client_step(client, next)
    }

    /// Executes a client's network commands, and schedules its next turn.
    fn finish_client_step(&mut self, client: usize, next: Time) -> Result<(), Violation> {
        let host = self.client_host(client);
        let commands = self.clients[client].port_mut().take_commands();
        self.send_client_output(host, commands);
        if let Some(complaint) = self.clients[client].take_complaint() {
            let text = format!("client {}: {complaint}", client + 1);
            return Err(Violation::new("client", text));
        }
        let (due, number) = &mut self.client_turns[client];
        // Only move the pending turn earlier. That turn will schedule any later one.
        if next < *due {
            *due = next;
            *number += 1;
            self.schedule.at(next, SimEvent::ClientTurn { client, number: *number });
        }
        Ok(())
    }

    fn send_client_output(&mut self, host: HostId, commands: Vec<NetCommand>) {
        for command in commands {
            if let NetCommand::Send(conn, parts) = &command {
                let size: usize = parts.iter().map(|part| part.bytes().len()).sum();
                let first = parts.first().map_or(0, |part| digest(SendPart::bytes(part)));
                self.trace.add(self.schedule.now(), host, "send", [conn.0, size as u64, first]);
            }
            self.network.command(&mut self.schedule, host, command);
        }
    }

    // ---- faults -----------------------------------------------------------------------------

    /// A client drops its connection, and turns to the node `to` if one is given. Returns whether
    /// it was connected.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn drop_client(
        &mut self,
        client: usize,
        to: Option<usize>,
    ) -> Result<bool, Violation> {
        let (was_connected, next) = self.with_client(client, |client, context| {
            let was_connected = client.drop_connection(to, context);
            (was_connected, client.step(context))
        });
        self.finish_client_step(client, next)?;
        Ok(was_connected)
    }

    /// Pauses a client, and queues its events. Overlapping pauses last until the latest one ends.
    pub(crate) fn pause_client(&mut self, client: usize, span: Duration) {
        let until = self.now() + span;
        if self.clients[client].pause(until) {
            self.coverage.hit(Fault::ClientPaused);
            let host = self.client_host(client);
            self.network.set_paused(&mut self.schedule, host, true);
        }
        self.schedule.at(until, SimEvent::FaultStep(FaultStep::ResumeClient(client)));
    }

    /// Lets a paused client go on.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn resume_client(&mut self, client: usize) -> Result<(), Violation> {
        let Some(waiting) = self.clients[client].resume() else { return Ok(()) };
        let host = self.client_host(client);
        self.network.power_on(&mut self.schedule, host);
        self.network.set_paused(&mut self.schedule, host, false);
        waiting.into_iter().try_for_each(|event| self.deliver_to(host, event))?;
        self.step_client(client)
    }

    /// The host of a client loses power for a while.
    pub(crate) fn power_off_client(&mut self, client: usize, span: Duration) {
        let host = self.client_host(client);
        self.network.power_lost(&mut self.schedule, host);
        self.with_client(client, |client, context| client.lose_power(context));
        self.pause_client(client, span);
    }

    // ---- deliveries -------------------------------------------------------------------------

    /// Dispatches the network's deliveries to their hosts.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn deliver(&mut self) -> Result<(), Violation> {
        loop {
            let mut deliveries = self.network.take_deliveries();
            if deliveries.is_empty() {
                self.network.recycle(deliveries);
                return Ok(());
            }
            for Delivery { host, event } in deliveries.drain(..) {
                self.deliver_to(host, event)?;
            }
            self.network.recycle(deliveries);
        }
    }

    fn deliver_to(&mut self, host: HostId, event: Event<Chunk>) -> Result<(), Violation> {
        let (what, numbers) = describe(&event);
        self.trace.add(self.schedule.now(), host, what, numbers);
        tracing::debug!(host = host.0, what, ?numbers, "delivered");
        let index = usize::from(host.0);
        let Some(client) = index.checked_sub(self.plan.nodes) else {
            if let Some(process) = self.nodes[index].process_mut() {
                process.io_mut().inbox.push(event);
                self.wake_node(index);
            }
            return Ok(());
        };
        if let Some(client) = client.checked_sub(self.plan.clients) {
            self.library.on_event(client, event);
            return Ok(());
        }
        let Some(event) = self.clients[client].hold(event) else { return Ok(()) };
        if let Event::Received { conn, .. } = &event {
            self.clients[client].set_corrupted(self.network.was_corrupted(*conn));
        }
        let next = self.with_client(client, |client, context| {
            client.on_event(event, context);
            client.step(context)
        });
        let group = client % self.plan.groups;
        self.check_replies(group)?;
        self.checkers[group].check_acknowledged()?;
        self.finish_client_step(client, next)
    }

    // ---- checks -----------------------------------------------------------------------------

    /// Checks the replies that clients of a group got since the last call.
    fn check_replies(&mut self, group: usize) -> Result<(), Violation> {
        let followers_max = self.plan.environment.limits.server.followers_max;
        for reply in self.checkers[group].take_replies(&mut self.coverage)? {
            let Decision::Refused { code, detail } = reply.decided else { continue };
            let checker = &self.checkers[group];
            let (has_log, was_first) = match reply.request {
                Request::Read(log, _) | Request::Follow(log) => {
                    (checker.has_log(log), checker.was_first(log, Position(detail)))
                }
                _ => (false, false),
            };
            let is_of_tier = detail == loggos_protocol::tier::ERROR_DETAIL;
            let misread_at = self.store.misread_at(reply.node).filter(|_| is_of_tier);
            let had_no_room = self.nodes.iter().any(refusals::had_no_room);
            let context = RefusalContext {
                group,
                has_log,
                was_first,
                followers_max,
                misread_at,
                had_no_room,
            };
            let has_cause = refusals::check(&reply, code, &self.nodes[reply.node], &context)?;
            self.coverage.add(Check::RefusalJustified, u64::from(has_cause));
        }
        Ok(())
    }

    /// Checks that a subscriber does not wait too long for a record that its node could push.
    fn check_push(&mut self, client: usize) -> Result<(), Violation> {
        let now = self.now();
        let Some(push) = self.clients[client].awaited_push() else { return Ok(()) };
        let AwaitedPush { node, conn, connected_at, log, next } = push;
        let group = client % self.plan.groups;
        let sender = &self.nodes[node];
        let is_due = refusals::is_prompt(sender, group, connected_at, now)
            && self.network.is_calm()
            && !self.network.is_silenced(conn)
            && self.network.is_connected(sender.host(), self.client_host(client))
            && sender.process().is_some_and(|process| {
                let logs = process.group(group).node().machine().logs();
                let is_tiered = logs.first_local(log).is_some_and(|first| next < first);
                logs.tail(log).is_some_and(|tail| tail > next)
                    && !(is_tiered && self.store.was_slow_within(PUSH_MAX, now))
            });
        let id = sender.id();
        let waits = self.clients[client].note_push_due(is_due.then_some(now));
        if waits.is_none_or(|since| now.since(since) <= PUSH_MAX) {
            self.coverage.add(Check::PushAwaited, u64::from(is_due));
            return Ok(());
        }
        let text = format!("client {} waits for record {next} of log {log}", client + 1);
        let text = format!("{text}, which node {id} has had for more than {PUSH_MAX:?}");
        Err(Violation::new("pushes", text))
    }

    /// Checks that a client's linearizable reads are answered in time, unless a fault excuses the
    /// delay.
    fn check_read(&mut self, client: usize) -> Result<(), Violation> {
        let now = self.now();
        let group = client % self.plan.groups;
        let read = self.clients[client].awaited_read(self.checkers[group].history());
        let Some(AwaitedRead { node, conn, connected_at, sent_at }) = read else { return Ok(()) };
        let waits = now.since(sent_at);
        if waits < self.plan.core.election_timeout {
            return Ok(());
        }
        let (asked, host) = (&self.nodes[node], self.client_host(client));
        let is_undisturbed = refusals::has_fast_hosts(&self.plan)
            && refusals::is_prompt(asked, group, connected_at, now)
            && refusals::has_no_pending_replies(asked, group, sent_at, now)
            && self.network.is_calm()
            && self.network.is_idle(conn)
            && !self.network.was_corrupted(conn)
            && self.network.was_clear_since(host, asked.host(), sent_at)
            && self.network.was_clear_since(asked.host(), host, sent_at);
        if !is_undisturbed {
            return Ok(());
        }
        if waits <= refusals::read_max(&self.plan) {
            self.coverage.hit(Check::ReadAwaited);
            return Ok(());
        }
        let text = format!("node {} has not answered a linearizable read", asked.id());
        let text = format!("{text} of client {} for {waits:?}, and nothing delays it", client + 1);
        Err(Violation::new("reads", text))
    }

    /// Checks that a node never closes an established client connection, unless the network has
    /// corrupted it.
    pub(super) fn check_close(&self, id: NodeId, conn: ConnId) -> Result<(), Violation> {
        let Some((host, other)) = self.network.other_end(conn) else { return Ok(()) };
        let Some(client) = usize::from(host.0).checked_sub(self.plan.nodes) else { return Ok(()) };
        let is_served = self.clients.get(client).is_some_and(|client| client.is_served_by(other));
        if is_served && !self.network.was_corrupted(conn) {
            let text = format!("node {id} ends the connection of client {}", client + 1);
            return Err(Violation::new("refusals", text));
        }
        Ok(())
    }

    // ---- library clients --------------------------------------------------------------------

    /// The notifier with which library clients wake the simulator, or `None` if there are none.
    pub(crate) fn library_wake(&self) -> Option<Arc<Notify>> {
        (!self.library.is_empty()).then(|| self.library.wake())
    }

    pub(crate) fn spawn_library_clients(&self, began: tokio::time::Instant) {
        self.library.spawn(began);
    }

    /// Collects the library clients' reports, and executes their network commands.
    ///
    /// # Errors
    /// The first violation.
    pub(crate) fn poll_library_clients(&mut self) -> Result<(), Violation> {
        let now = self.now();
        for index in 0..self.library.count() {
            let checker = &mut self.checkers[self.library.group(index)];
            let (history, coverage) = (checker.history_mut(), &mut self.coverage);
            let has_reported = self.library.write_reports(index, now, history, coverage)?;
            let (host, commands) = (self.library.host(index), self.library.take_commands(index));
            self.send_client_output(host, commands);
            if has_reported {
                self.checkers[self.library.group(index)].check_acknowledged()?;
            }
        }
        self.deliver()
    }
}

/// The entry of the trace for an event.
fn describe(event: &Event<Chunk>) -> (&'static str, [u64; 3]) {
    match event {
        Event::Disk(event) => ("disk", [event.token.0, u64::from(event.result.is_ok()), 0]),
        Event::Accepted { conn, from } => ("accepted", [conn.0, u64::from(from.port()), 0]),
        Event::Migrated { conn, from, received } => {
            ("migrated", [conn.0, u64::from(from.port()), received.len() as u64])
        }
        Event::Connected { conn } => ("connected", [conn.0, 0, 0]),
        Event::Received { conn, chunk } => {
            ("received", [conn.0, chunk.len() as u64, digest(chunk)])
        }
        Event::Sent { conn, .. } => ("sent", [conn.0, 0, 0]),
        Event::Closed { conn, reason } => {
            let has_failed = matches!(reason, CloseReason::Failed(_));
            ("closed", [conn.0, u64::from(has_failed), 0])
        }
        Event::LookedUp { lookup, addresses } => {
            let count = addresses.as_ref().map_or(0, |addresses| addresses.len() as u64);
            ("looked up", [lookup.0, count, 0])
        }
        Event::Woken => ("woken", [0; 3]),
    }
}
