//! The state machine of one connection, without its socket: it encodes requests, interprets
//! responses, and resolves the operations in flight when the connection is lost.
//!
//! Driven by `worker`, which feeds it received bytes and clock readings, and sends the bytes from
//! [`Link::take_output`]. Nothing here waits or allocates per append. Every operation ends exactly
//! once, as ok, failed or unknown:
//!
//! - After a retryable rejection (not the leader, overloaded), the operation is resent with its
//!   original start time until [`OPERATION_TIMEOUT_NS`] expires.
//! - With sessions, such a rejection leaves a gap in the sequence numbers: the connection opens a
//!   new session before it sends anything more (`session_sequencer`).
//! - A lost connection makes every operation sent on it unknown: it is never sent again, since it
//!   may have been chosen.
//!
//! Appends that are due together are merged into runs by the client library's rules. Each is still
//! counted and timed individually.

mod blocks;
mod open_run;
mod shared;

use std::time::Duration;

use loggos_base::records::{FramedRecord, RECORD_PREFIX_SIZE, Records};
use loggos_base::{GroupId, Position, SessionId};
use loggos_client::runs::{AppendShape, RunOffset};
use loggos_client::send_window::SendWindow;
use loggos_client::{
    ClientConnection, ConnectionError, ErrorCode, Incoming, ReadRequest, Response, SubmitError,
};
use loggos_protocol::spanning;

use super::clock::Nanos;
use super::history::{Kind, Operation, Outcome, ValueId};
use super::schedule::Schedule;
use super::session_sequencer::SessionSequencer;
use super::stats::{Loss, Phases};
use super::workload::{Pacing, Workload};
use blocks::{fill_stamps, fill_values};
use open_run::OpenRun;

pub(crate) use shared::{Shared, group_of};

/// How long an operation is retried before it fails. Also how long a reply may take before the
/// connection is considered lost.
pub(crate) const OPERATION_TIMEOUT_NS: u64 = 10_000_000_000;
/// The grace period after the measured phase in which an open loop still sends overdue operations.
pub(crate) const GRACE_NS: u64 = 100_000_000;
/// Encoding pauses once this much output is waiting for the socket.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The most bytes that one read asks for.
const READ_BYTES_MAX: u32 = 1 << 20;
/// The tag of the request that opens a session. Operations use their index as the tag.
const OPEN_TAG: u32 = u32::MAX;
/// The tag of the request that closes a session.
const CLOSE_TAG: u32 = u32::MAX - 1;
/// The tag of the probe that checks whether runs may span logs.
const PROBE_TAG: u32 = u32::MAX - 2;
/// The maximum number of probes, sent one per tick. The first may raise the feature level.
const PROBES_MAX: u32 = 16;

#[derive(Debug, thiserror::Error)]
pub(crate) enum LinkError {
    /// The received bytes violate the protocol.
    #[error(transparent)]
    Protocol(#[from] ConnectionError),
    /// The workload exceeds the node's limits.
    #[error("the node cannot accept this workload: {0}")]
    Submit(#[from] SubmitError),
    #[error("no answer for {} s", OPERATION_TIMEOUT_NS / 1_000_000_000)]
    Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum What {
    Append { value: u64 },
    Read { from: Position },
}

/// The state of an entry in the table of operations. The entry's index is the request's tag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Free,
    Sent,
    /// Rejected without effect, and waiting to be resent.
    Retry,
    /// Failed. The entry is freed only at the next tick, so that failures cannot cause a busy loop.
    Parked,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    state: State,
    what: What,
    /// The log, by its index.
    log: u32,
    /// The session that its request was sent in last. Only the first append of a run has it.
    session: SessionId,
    /// The next append of its run.
    next: Option<u32>,
    /// The append's offset within its run, used if the run spans logs.
    place: RunOffset,
    process: u32,
    /// The start time for latency measurement. In an open loop, this is the scheduled time.
    started: Nanos,
    /// The invocation time for the history, taken before the first byte was sent.
    invoked: Nanos,
    /// When the request was last encoded.
    sent: Nanos,
}

impl InFlight {
    /// Converts the operation to a history entry.
    fn operation(&self, outcome: Outcome, kind: Kind, logs: usize) -> Operation {
        let log = (logs > 1).then_some(self.log);
        Operation { process: self.process, invoke: self.invoked, outcome, log, kind }
    }
}

/// The operations of one connection.
#[derive(Debug)]
pub(crate) struct Link {
    /// The group that its connections go to.
    group: GroupId,
    workload: Workload,
    phases: Phases,
    schedule: Option<Schedule>,
    /// The protocol state, or `None` while disconnected.
    connection: Option<Box<ClientConnection<u32>>>,
    flights: Vec<InFlight>,
    free: Vec<u32>,
    retry: Vec<u32>,
    parked: Vec<u32>,
    sent_count: usize,
    /// The total size of the appends that await a reply.
    sent_bytes: usize,
    window: SendWindow,
    /// The node is not the leader, so the link stops sending and drains its outstanding replies.
    redirected: bool,
    /// Nothing is sent before the next tick (the node is overloaded).
    paused: bool,
    append_credit: u32,
    sequencer: SessionSequencer,
    /// The run being built, which is empty outside [`Link::fill`].
    run: OpenRun,
    /// The indices in `flights` of the first and last append of the open run.
    run_ends: Option<(u32, u32)>,
    probes_left: u32,
    is_probe_due: bool,
}

impl Link {
    /// Creates the link for the workload's connection `index`.
    pub(crate) fn new(
        workload: &Workload,
        phases: Phases,
        index: usize,
        shared: &mut Shared,
    ) -> Link {
        let workload = &workload.of_connection(index);
        let schedule = match workload.pacing {
            Pacing::Closed => None,
            Pacing::Open { rate_per_s } => {
                let operations_per_s = rate_per_s / workload.records_per_append as f64;
                let (start, count) = (phases.start, workload.connections);
                Some(Schedule::new(start, operations_per_s, index, count))
            }
        };
        let group = group_of(&shared.logs, index);
        let would_span = workload.has_runs()
            && workload.inflight > 1
            && workload.compression.is_none()
            && shared.logs.iter().filter(|log| log.group() == group).nth(1).is_some();
        let flight = || InFlight {
            state: State::Free,
            what: What::Append { value: 0 },
            log: 0,
            session: SessionId::NONE,
            next: None,
            place: RunOffset::default(),
            process: shared.new_process(),
            started: Nanos(0),
            invoked: Nanos(0),
            sent: Nanos(0),
        };
        Link {
            group,
            flights: std::iter::repeat_with(flight).take(workload.inflight).collect(),
            // Popped from the end: the lowest numbers first.
            free: (0..workload.inflight as u32).rev().collect(),
            retry: Vec::with_capacity(workload.inflight),
            parked: Vec::with_capacity(workload.inflight),
            sequencer: SessionSequencer::new(workload),
            run: OpenRun::default(),
            run_ends: None,
            probes_left: if would_span { PROBES_MAX } else { 0 },
            is_probe_due: true,
            workload: workload.clone(),
            phases,
            schedule,
            connection: None,
            sent_count: 0,
            sent_bytes: 0,
            window: SendWindow::new(Duration::from_nanos(OPERATION_TIMEOUT_NS)),
            redirected: false,
            paused: false,
            append_credit: 0,
        }
    }

    /// Called when a new connection has been established.
    pub(crate) fn connected(&mut self, mut connection: ClientConnection<u32>) {
        connection.set_compression(self.workload.compression);
        self.run.planner.set_limits(connection.limits());
        self.connection = Some(Box::new(connection));
        self.sequencer.reconnected();
        self.redirected = false;
        self.paused = false;
    }

    /// Whether the connection can be closed: no replies are outstanding, and either the node is not
    /// the leader or the run is over.
    pub(crate) fn is_done_here(&self, now: Nanos) -> bool {
        self.sent_count == 0 && (self.redirected || self.is_finished(now))
    }

    /// Whether nothing is left to do in this run.
    pub(crate) fn is_finished(&self, now: Nanos) -> bool {
        let sending_ends = match self.schedule {
            None => self.phases.measure_end,
            Some(_) => self.phases.measure_end.plus(GRACE_NS),
        };
        now >= sending_ends && self.sent_count == 0 && self.retry.is_empty()
    }

    /// The open loop's next send time, or `None` if the link cannot send or has nothing scheduled.
    pub(crate) fn next_wake(&self) -> Option<Nanos> {
        let schedule = self.schedule.as_ref()?;
        let end = self.phases.measure_end;
        let can_send = self.can_send() && !self.free.is_empty();
        (can_send && schedule.next_due() < end).then(|| schedule.next_wake().min(end))
    }

    fn output_size(&self) -> usize {
        self.connection.as_ref().map_or(0, |connection| connection.output_size())
    }

    pub(crate) fn has_output(&self) -> bool {
        self.output_size() > 0
    }

    /// Takes the bytes to send, and uses `spare` as the next output buffer.
    pub(crate) fn take_output(&mut self, spare: Vec<u8>) -> Vec<u8> {
        match &mut self.connection {
            Some(connection) => connection.take_output(spare),
            None => Vec::new(),
        }
    }

    fn can_send(&self) -> bool {
        self.may_submit() && self.sequencer.is_ready() && self.window.has_room(self.sent_bytes)
    }

    fn may_submit(&self) -> bool {
        let takes = self.connection.as_ref().is_some_and(|connection| connection.can_submit());
        takes && !self.redirected && !self.paused && self.output_size() < OUTPUT_BYTES_MAX
    }

    /// Closes the abandoned session, if any, and requests a new one.
    fn open_session(&mut self, now: Nanos) -> Result<(), LinkError> {
        if self.may_submit()
            && let Some(left) = self.sequencer.take_abandoned()
        {
            let connection = self.connection.as_mut().expect("`may_submit` has seen it");
            connection.close_session(CLOSE_TAG, left).map_err(|(_, error)| error)?;
        }
        if self.may_submit() {
            let config = self.sequencer.session_config();
            let connection = self.connection.as_mut().expect("`may_submit` has seen it");
            connection.open_session(OPEN_TAG, config).map_err(|(_, error)| error)?;
            self.sequencer.asked(now);
        }
        Ok(())
    }

    /// Encodes what may be sent at `now`.
    ///
    /// # Errors
    /// [`LinkError::Submit`] when the node's limits are below the workload's.
    pub(crate) fn fill(&mut self, now: Nanos, shared: &mut Shared) -> Result<(), LinkError> {
        if self.sequencer.is_wanted() {
            self.open_session(now)?;
        }
        if self.probes_left > 0 && self.can_send() && std::mem::take(&mut self.is_probe_due) {
            self.probes_left -= 1;
            let connection = self.connection.as_mut().expect("`can_send` has seen it");
            connection.probe_spanning(PROBE_TAG).map_err(|(_, error)| error)?;
        }
        while self.can_send()
            && let Some(slot) = self.retry.pop()
        {
            self.send(slot, now, shared)?;
        }
        while self.can_send()
            && let Some(&slot) = self.free.last()
            && let Some(started) = self.next_start(now)
        {
            self.free.pop();
            if self.schedule.is_some() && self.phases.measures(started) {
                shared.lag.record(now.since(started));
            }
            let (what, log) = self.next_operation(shared);
            let flight = &mut self.flights[slot as usize];
            flight.what = what;
            flight.log = log;
            flight.started = started;
            flight.invoked = now;
            self.send(slot, now, shared)?;
        }
        self.close_run(shared)
    }

    /// Returns the next operation's nominal start time, if it may be sent at `now`.
    fn next_start(&mut self, now: Nanos) -> Option<Nanos> {
        let end = self.phases.measure_end;
        match &mut self.schedule {
            None => (self.phases.start <= now && now < end).then_some(now),
            Some(schedule) if schedule.next_due() < end && now < end.plus(GRACE_NS) => {
                schedule.take_due(now)
            }
            Some(_) => None,
        }
    }

    /// Chooses the next operation and its log, mixing appends and reads in the configured ratio.
    fn next_operation(&mut self, shared: &mut Shared) -> (What, u32) {
        let log = shared.next_log(self.group);
        self.append_credit += u32::from(self.workload.append_percent);
        if self.append_credit < 100 {
            return (What::Read { from: shared.read_from(log) }, log);
        }
        self.append_credit -= 100;
        let value = shared.value_next;
        shared.value_next += self.workload.records_per_append as u64;
        (What::Append { value }, log)
    }

    /// Adds an operation to the open run, begins a run with it, or submits it alone.
    fn send(&mut self, slot: u32, now: Nanos, shared: &mut Shared) -> Result<(), LinkError> {
        let flight = &mut self.flights[slot as usize];
        (flight.state, flight.sent, flight.next) = (State::Sent, now, None);
        self.sent_count += 1;
        let mut shape = None;
        if let What::Append { value } = flight.what {
            self.sent_bytes += self.workload.block_bytes();
            let block = shared.blocks.advance();
            if self.workload.history {
                fill_values(block, &self.workload, shared.worker, value);
            }
            if let Some(at) = self.workload.stamp_at() {
                fill_stamps(block, &self.workload, at, flight.started);
            }
            let log = shared.logs[flight.log as usize];
            shape = self.workload.has_runs().then(|| AppendShape::new(log, None, None, block));
        }
        if self.run_ends.is_some() && self.join_run(slot, shape, shared) {
            return Ok(());
        }
        let closed = self.close_run(shared);
        if closed.is_err() || !self.may_submit() {
            self.release(slot, State::Retry);
            return closed;
        }
        if self.join_run(slot, shape, shared) { Ok(()) } else { self.submit(slot, shared) }
    }

    /// Adds an append to the open run, which may be empty. Returns whether it has joined.
    #[inline(always)]
    fn join_run(&mut self, slot: u32, shape: Option<AppendShape>, shared: &Shared) -> bool {
        let place = shape.and_then(|shape| self.run.try_add(shape, shared.blocks.current()));
        let Some(place) = place else { return false };
        self.flights[slot as usize].place = place;
        match &mut self.run_ends {
            Some((_, last)) => {
                self.flights[std::mem::replace(last, slot) as usize].next = Some(slot)
            }
            none => *none = Some((slot, slot)),
        }
        true
    }

    /// Submits the open run, if there is one.
    fn close_run(&mut self, shared: &Shared) -> Result<(), LinkError> {
        let Some((first, _)) = self.run_ends.take() else { return Ok(()) };
        let submitted = self.submit(first, shared);
        self.run.clear();
        submitted
    }

    /// Encodes the request for an operation, or for the run that it begins.
    fn submit(&mut self, slot: u32, shared: &Shared) -> Result<(), LinkError> {
        let connection = self.connection.as_mut().expect("`can_send` has seen a connection");
        let flight = &mut self.flights[slot as usize];
        let log = shared.logs[flight.log as usize];
        let records = self.workload.records_per_append as u32;
        let submitted = match flight.what {
            What::Append { .. } => {
                let single = shared.blocks.current();
                let block = if self.run.records().is_empty() { single } else { self.run.records() };
                let appends = (block.len() / single.len()) as u32;
                let conditions = self.sequencer.next_conditions(connection.inflight_count());
                flight.session = conditions.session;
                match self.run.spanning_block() {
                    Some(block) => {
                        connection.append_spanning(slot, conditions, appends * records, &block)
                    }
                    None => {
                        connection.append_block(slot, log, conditions, appends * records, block)
                    }
                }
            }
            What::Read { from } => {
                let ask = ReadRequest {
                    log,
                    from,
                    records_max: records,
                    bytes_max: READ_BYTES_MAX,
                    level: self.workload.level.into(),
                    wait_ms: 0,
                };
                connection.read(slot, &ask)
            }
        };
        match submitted {
            Ok(_) => Ok(()),
            Err((slot, error)) => {
                // The request was not sent, so retry it on another connection.
                self.for_each_in_run(slot, |link, slot| link.release(slot, State::Retry));
                Err(error.into())
            }
        }
    }

    /// Visits the operations of the request that begins with `first`, in order.
    fn for_each_in_run(&mut self, first: u32, mut visit: impl FnMut(&mut Link, u32)) {
        let mut next = Some(first);
        while let Some(slot) = next {
            next = self.flights[slot as usize].next;
            visit(self, slot);
        }
    }

    /// Processes bytes that were received at `now`.
    ///
    /// # Errors
    /// When the bytes are not valid replies. The caller must close the connection.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        now: Nanos,
        shared: &mut Shared,
    ) -> Result<(), LinkError> {
        let mut connection = self.connection.take().expect("bytes come on a connection");
        let received = connection.receive(bytes, |incoming| {
            if let Incoming::Reply { tag, response } = incoming {
                match tag {
                    OPEN_TAG => self.session_answered(&response, shared),
                    // The result is irrelevant: a session that is not closed expires.
                    CLOSE_TAG => {}
                    PROBE_TAG => {
                        if let Response::Keys { .. } = response {
                            (self.run.may_span, self.probes_left) = (true, 0);
                        }
                    }
                    slot => self.complete(slot, &response, now, shared),
                }
            }
        });
        self.connection = Some(connection);
        Ok(received?)
    }

    fn session_answered(&mut self, response: &Response<'_>, shared: &mut Shared) {
        match *response {
            Response::SessionOpened { session, .. } => self.sequencer.opened(session),
            Response::Failed { error, text, .. } => {
                self.sequencer.refused();
                let elsewhere = matches!(error, ErrorCode::NotLeader | ErrorCode::Unavailable);
                self.redirected |= elsewhere;
                self.paused |= !elsewhere;
                if !error.is_retryable() && shared.first_error.is_none() {
                    shared.first_error = Some(format!("no session: {error:?}: {text}"));
                }
            }
            _ => unreachable!("the connection checks that an answer is of its request's kind"),
        }
    }

    /// Handles a reply. The connection has already checked that it matches its request.
    fn complete(&mut self, slot: u32, response: &Response<'_>, now: Nanos, shared: &mut Shared) {
        let flight = self.flights[slot as usize];
        assert_eq!(flight.state, State::Sent, "only what was sent is answered");
        let unanswered = self.sent_bytes;
        match (*response, flight.what) {
            (Response::Appended { mut first, .. }, What::Append { .. }) => {
                self.for_each_in_run(slot, |link, slot| {
                    first = link.appended(slot, first, now, shared)
                });
                shared.saw_tail(flight.log, first.0);
            }
            (Response::Keys { reply, .. }, What::Append { .. }) => {
                self.for_each_in_run(slot, |link, slot| {
                    link.complete_part(slot, reply, now, shared)
                });
            }
            (Response::Records { first, records, tail, block, .. }, What::Read { from }) => {
                let prefixes = u64::from(records) * RECORD_PREFIX_SIZE as u64;
                let bytes = (block.len() as u64).saturating_sub(prefixes);
                shared.reads.ok(&self.phases, flight.started, now, u64::from(records), bytes);
                shared.saw_tail(flight.log, tail.0);
                let eof = first.0.saturating_add(u64::from(records)) >= tail.0;
                self.note_read(&flight, from, Outcome::Ok(now), block, eof, shared);
                self.release(slot, State::Free);
            }
            (Response::Failed { error, text, .. }, what) => {
                if let What::Append { .. } = what {
                    self.sequencer.has_gap(flight.session);
                }
                self.for_each_in_run(slot, |link, slot| {
                    link.refused(slot, error, text, now, shared)
                });
            }
            _ => unreachable!("the connection checks that an answer is of its request's kind"),
        }
        if let Response::Appended { .. } | Response::Keys { .. } = response {
            let took = Duration::from_nanos(now.since(flight.sent));
            self.window.on_answer(unanswered - self.sent_bytes, took, unanswered);
        }
    }

    #[inline]
    fn complete_part(&mut self, slot: u32, results: &[u8], now: Nanos, shared: &mut Shared) {
        let InFlight { place, log, .. } = self.flights[slot as usize];
        match spanning::result_of(results, place.part.into()) {
            Ok(first) => {
                let first = Position(first.0.saturating_add(place.records_before.into()));
                let end = self.appended(slot, first, now, shared);
                shared.saw_tail(log, end.0);
            }
            Err((error, _)) => self.refused(slot, error, "a log has refused it", now, shared),
        }
    }

    /// Completes an append whose records start at `first`. Returns the position after them.
    #[inline(always)]
    fn appended(
        &mut self,
        slot: u32,
        first: Position,
        now: Nanos,
        shared: &mut Shared,
    ) -> Position {
        let flight = &self.flights[slot as usize];
        let What::Append { value } = flight.what else { unreachable!("a run consists of appends") };
        let records = self.workload.records_per_append as u64;
        let bytes = records * self.workload.record_bytes as u64;
        shared.appends.ok(&self.phases, flight.started, now, records, bytes);
        self.note_append(flight, value, Outcome::Ok(now), Some(first), shared);
        self.release(slot, State::Free);
        Position(first.0.saturating_add(records))
    }

    fn refused(
        &mut self,
        slot: u32,
        error: ErrorCode,
        text: &str,
        now: Nanos,
        shared: &mut Shared,
    ) {
        let flight = self.flights[slot as usize];
        let in_time = now.since(flight.started) < OPERATION_TIMEOUT_NS;
        let is_append = matches!(flight.what, What::Append { .. });
        let was_left = is_append && self.workload.sessions && is_of_session(error);
        if was_left && in_time {
            // Retry the append in the next session, never in the abandoned one.
            return self.release(slot, State::Retry);
        }
        if error.is_retryable() {
            // After an overload, retry this node later. Otherwise drain replies and switch nodes.
            self.paused |= error == ErrorCode::Overloaded;
            self.redirected |= error != ErrorCode::Overloaded;
            if in_time {
                return self.release(slot, State::Retry);
            }
        }
        if shared.first_error.is_none() {
            shared.first_error = Some(format!("{error:?}: {text}"));
        }
        // A read has no effect, so its outcome is never unknown.
        let loss =
            if is_append && !error.append_had_no_effect() { Loss::Unknown } else { Loss::Failed };
        self.lose(slot, loss, now, shared);
    }

    /// Records a sent or retrying operation as failed or unknown.
    fn lose(&mut self, slot: u32, loss: Loss, now: Nanos, shared: &mut Shared) {
        let flight = self.flights[slot as usize];
        let outcome = match loss {
            Loss::Failed => Outcome::Failed(now),
            Loss::Unknown => Outcome::Unknown,
        };
        let tally = match flight.what {
            What::Append { .. } => &mut shared.appends,
            What::Read { .. } => &mut shared.reads,
        };
        tally.lost(&self.phases, flight.started, loss, 1);
        match flight.what {
            What::Append { value } => self.note_append(&flight, value, outcome, None, shared),
            What::Read { from } => self.note_read(&flight, from, outcome, &[], false, shared),
        }
        if loss == Loss::Unknown {
            // The operation may still take effect, so later ones need a new history process id.
            self.flights[slot as usize].process = shared.new_process();
        }
        self.release(slot, State::Parked);
    }

    fn release(&mut self, slot: u32, state: State) {
        let flight = &mut self.flights[slot as usize];
        if flight.state == State::Sent {
            self.sent_count -= 1;
            if let What::Append { .. } = flight.what {
                self.sent_bytes -= self.workload.block_bytes();
            }
        }
        flight.state = state;
        match state {
            State::Free => self.free.push(slot),
            State::Retry => self.retry.push(slot),
            State::Parked => self.parked.push(slot),
            State::Sent => unreachable!("an operation is sent by `send`"),
        }
    }

    fn note_append(
        &self,
        flight: &InFlight,
        value: u64,
        outcome: Outcome,
        position: Option<Position>,
        shared: &mut Shared,
    ) {
        let Some(recorder) = &mut shared.recorder else { return };
        let kind = Kind::Append {
            value: ValueId { worker: shared.worker, number: value },
            records: self.workload.records_per_append as u32,
            record_bytes: self.workload.value_bytes() as u32,
            position,
        };
        recorder.note(flight.operation(outcome, kind, shared.logs.len()));
    }

    fn note_read(
        &self,
        flight: &InFlight,
        from: Position,
        outcome: Outcome,
        block: &[u8],
        eof: bool,
        shared: &mut Shared,
    ) {
        let Some(recorder) = &mut shared.recorder else { return };
        let value_of = |record: FramedRecord<'_>| {
            let body = record.parts().ok()?.body;
            let value = &body[..body.len().min(self.workload.value_bytes())];
            Some(String::from_utf8_lossy(value).into_owned())
        };
        let values = Records::new(block).flatten().filter_map(value_of).collect();
        let to = Some(from.plus(self.workload.records_per_append as u64));
        let kind = Kind::Read { from, to, values, eof, level: self.workload.level };
        recorder.note(flight.operation(outcome, kind, shared.logs.len()));
    }

    /// Periodic housekeeping: frees failed entries, ends an overload pause and checks timeouts.
    ///
    /// # Errors
    /// [`LinkError::Timeout`] when an answer has been due for too long.
    pub(crate) fn tick(&mut self, now: Nanos) -> Result<(), LinkError> {
        (self.paused, self.is_probe_due) = (false, true);
        while let Some(slot) = self.parked.pop() {
            self.release(slot, State::Free);
        }
        let overdue =
            |f: &InFlight| f.state == State::Sent && now.since(f.sent) > OPERATION_TIMEOUT_NS;
        let opening_since = self.sequencer.opening_since().filter(|_| self.connection.is_some());
        if opening_since.is_some_and(|since| now.since(since) > OPERATION_TIMEOUT_NS) {
            return Err(LinkError::Timeout);
        }
        if self.sent_count > 0 && self.flights.iter().any(overdue) {
            Err(LinkError::Timeout)
        } else {
            Ok(())
        }
    }

    /// Called when the connection is lost. All unanswered operations get an unknown outcome.
    pub(crate) fn disconnected(&mut self, now: Nanos, shared: &mut Shared) {
        self.connection = None;
        for slot in 0..self.flights.len() as u32 {
            if self.flights[slot as usize].state == State::Sent {
                self.lose(slot, Loss::Unknown, now, shared);
            }
        }
        assert_eq!(self.sent_count, 0, "every operation sent is free, kept or lost");
    }

    /// Ends the run. Pending retries count as failed, as do operations that were due in the
    /// measured phase but never sent. Returns the number that were never sent.
    pub(crate) fn finish(&mut self, now: Nanos, shared: &mut Shared) -> u64 {
        self.disconnected(now, shared);
        while let Some(slot) = self.retry.pop() {
            self.lose(slot, Loss::Failed, now, shared);
        }
        let Phases { measure_begin, measure_end, .. } = self.phases;
        let unsent = self
            .schedule
            .as_ref()
            .map_or(0, |schedule| schedule.untaken_between(measure_begin, measure_end.min(now)));
        let appends = unsent * u64::from(self.workload.append_percent) / 100;
        shared.appends.lost(&self.phases, measure_begin, Loss::Failed, appends);
        shared.reads.lost(&self.phases, measure_begin, Loss::Failed, unsent - appends);
        unsent
    }
}

/// Whether the error means that the session is unusable and must be replaced.
fn is_of_session(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::OutOfOrder | ErrorCode::SessionExpired)
}
