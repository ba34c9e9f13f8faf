//! The requests that a client sends: operations, session appends, log management, transfers and
//! subscriptions.

use std::time::Duration;

use bytes::Bytes;
use loggos_base::records::push_record_parts;
use loggos_base::rng::Rng;
use loggos_base::{
    AppendConditions, FenceToken, GroupId, LogConfig, LogId, NodeId, Position, Retention,
};
use loggos_client::{AppendRequest, AsRecord, ReadRequest, ToSend};
use loggos_node::wire::ReadLevel;

use super::checklist::{Demand, POLL_WAIT_MS, log_of_checklist};
use super::follower::Follower;
use super::habits::Habit;
use super::logs::KnownLog;
use super::session::{Queued, SessionQueue, fence_at, records};
use super::{Call, Context, LogsQuery, RETRY_PAUSE, SimClient, Tag};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::history::{Kind, Outcome};
use crate::parts::record::ValueId;
use crate::parts::time::Time;

/// The maximum number of records per read.
const READ_RECORDS_MAX: u64 = 40;
/// The longest time between two requests for a leadership transfer.
const TRANSFER_PAUSE_MAX: Duration = Duration::from_secs(4);
/// How many deadlines an append may miss before the client gives it up.
const TRIES_MAX: u32 = 4;
/// The checklist's subscriber starts this many records before the tail.
const FOLLOWED_RECORDS: u64 = 5;

impl SimClient {
    pub(super) fn submit(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        if self.moving || !self.link.as_ref().is_some_and(|link| link.protocol.is_ready()) {
            return;
        }
        let inflight_max = if self.is_throttled() { 1 } else { self.workload.inflight };
        for slot in 0..self.slots.len() {
            let state = &self.slots[slot];
            if state.deadline.is_some() {
                continue;
            }
            let due = state.call.as_ref().map_or(state.next_at, |call| call.not_before);
            let is_idle = self.operations_left == 0 || slot >= inflight_max;
            if due > now || (state.call.is_none() && is_idle) {
                continue;
            }
            if !self.link.as_ref().is_some_and(|link| link.protocol.can_submit()) {
                return;
            }
            if self.slots[slot].call.is_none() {
                self.operations_left -= 1;
                // Sometimes refresh the tail first, since a poll at a stale tail would return at
                // once.
                let demand = match self.checklist.draw(&mut self.rng) {
                    Some(Demand::LongPoll) if self.rng.below(2) == 0 => Some(Demand::Tail),
                    demand => demand,
                };
                let index = self.invent(slot, demand, context);
                self.slots[slot].call = Some(Call {
                    index,
                    not_before: now,
                    sent_at: now,
                    tries: 0,
                    queued: false,
                    demand,
                });
            }
            if !self.enqueue(slot, context) {
                self.send(slot, context);
            }
        }
    }

    /// Draws the next operation of a process, and adds it to the history.
    fn invent(&mut self, slot: usize, demand: Option<Demand>, context: &mut Context<'_>) -> usize {
        let index = self.rng.below(self.logs.count() as u64) as usize;
        let id = self.logs.get(index).id;
        // Fall back to log 0 if the chosen log does not exist yet.
        let log = id.unwrap_or(LogId(0));
        let KnownLog { tail_seen, first_seen, .. } = self.logs.get(id.map_or(0, |_| index));
        let wanted = demand.and_then(|demand| self.kind_for(demand, first_seen, tail_seen));
        let rng = &mut self.rng;
        let kind = if let Some(kind) = wanted {
            kind
        } else if demand.is_some() || rng.below(100) < self.workload.append_percent {
            let records = 1 + rng.below(self.workload.records_max) as u32;
            let size = 1 + rng.below(self.workload.record_bytes_max as u64) as usize;
            let first = ValueId { client: self.id, number: self.next_value };
            self.next_value += records;
            let (mut if_tail, mut fence) = (None, None);
            if rng.below(100) < self.workload.if_tail_percent {
                if_tail = Some(Position(tail_seen + rng.below(2)));
            }
            // The last log is fenced. Its writers present an increasing fencing token, and
            // occasionally a stale one.
            if self.workload.fenced_log && log != LogId(0) && index + 1 == self.logs.count() {
                let token = fence_at(context.now);
                fence = Some(FenceToken(token.0.saturating_sub(rng.below(4) / 3)));
            }
            let (position, moved_to) = (None, None);
            Kind::Append { first, records, size, if_tail, fence, position, moved_to }
        } else if rng.below(4) == 0 {
            Kind::Tail { level: pick_level(rng), tail: Position(0) }
        } else {
            // Old records, recent ones, and ones that do not exist yet.
            let tail = tail_seen;
            let from = match rng.below(4) {
                0 => rng.below(tail + 1),
                1 => tail.saturating_sub(rng.below(20)),
                _ => tail + rng.below(2),
            };
            let records_max = 1 + rng.below(READ_RECORDS_MAX) as u32;
            let (from, tail) = (Position(from), Position(0));
            let level = pick_level(rng);
            Kind::Read { from, records_max, level, values: Vec::new(), tail }
        };
        let process = u32::from(self.id) * 1000 + slot as u32;
        context.history.invoke(process, context.now, log, kind)
    }

    /// Builds the read or tail operation that fulfils `demand`. `None` tells the caller to append
    /// instead.
    pub(super) fn kind_for(
        &mut self,
        demand: Demand,
        first_seen: u64,
        tail_seen: u64,
    ) -> Option<Kind> {
        let tail = Position(0);
        let read = |from, level| {
            Some(Kind::Read { from: Position(from), records_max: 10, level, values: vec![], tail })
        };
        match demand {
            Demand::Read(level) => read(tail_seen.saturating_sub(1).max(first_seen), level),
            Demand::LongPoll => read(tail_seen.max(first_seen), ReadLevel::ReadIndex),
            Demand::Tail => Some(Kind::Tail { level: ReadLevel::ReadIndex, tail }),
            Demand::Append
            | Demand::Follow
            | Demand::CreateLog
            | Demand::GroupCommits
            | Demand::Transaction => None,
        }
    }

    fn send(&mut self, slot: usize, context: &mut Context<'_>) {
        let call = self.slots[slot].call.as_mut().expect("the caller has made it");
        (call.tries, call.sent_at) = (call.tries + 1, context.now);
        let operation = &context.history.operations[call.index];
        let link = self.link.as_mut().expect("the caller has looked");
        let (log, tag) = (LogId::of_group(self.location.group, operation.log), Tag::Process(slot));
        let sent = match &operation.kind {
            Kind::Append { if_tail, fence, .. } => {
                let conditions = AppendConditions {
                    if_tail: *if_tail,
                    fence: *fence,
                    ..AppendConditions::default()
                };
                link.protocol.append(tag, log, conditions, &records(operation))
            }
            Kind::Read { from, records_max, level, .. } => {
                let wait_ms = if self.rng.below(2) == 0 { 0 } else { self.rng.below(300) as u32 };
                let polls = call.demand == Some(Demand::LongPoll);
                let wait_ms = if polls { POLL_WAIT_MS } else { wait_ms };
                let bytes_max = if self.rng.below(3) == 0 { 500 } else { 0 };
                let (from, records_max) = (*from, *records_max);
                let level = *level;
                let request = ReadRequest { log, from, records_max, bytes_max, level, wait_ms };
                if wait_ms > 0 {
                    context.coverage.hit(Branch::LongPoll);
                }
                link.protocol.read(tag, &request)
            }
            Kind::Tail { level, .. } => link.protocol.tail(tag, log, *level),
        };
        let timeout = match operation.kind {
            Kind::Append { .. } => self.workload.timeout,
            _ => self.workload.timeout.max(self.habits.read_timeout_min()),
        };
        match sent {
            Ok(_) => self.slots[slot].deadline = Some(context.now + timeout),
            Err((_, error)) => {
                self.complaint.get_or_insert(format!("a request is not taken: {error}"));
            }
        }
    }

    // ---- appends of the session -------------------------------------------------------------

    /// Puts an append of a process into the queue of the session, if there is one.
    pub(super) fn enqueue(&mut self, slot: usize, context: &mut Context<'_>) -> bool {
        let (Some(session), Some(call)) = (&mut self.session, &self.slots[slot].call) else {
            return false;
        };
        let operation = &context.history.operations[call.index];
        let Kind::Append { records: count, if_tail, fence, .. } = operation.kind else {
            return false;
        };
        if !session.queue.has_room() {
            // Abandoned appends fill the window. This one was never sent, so it has failed.
            context.history.operations[call.index].outcome = Outcome::Failed(context.now);
            self.end_call(slot, context.now, context);
            return true;
        }
        let mut block = Vec::new();
        for record in records(operation) {
            push_record_parts(&mut block, &record.as_record());
        }
        let (log, block) = (operation.log, Bytes::from(block));
        let queued = Queued { slot, operation: call.index };
        session.queue.push(queued, AppendRequest { log, if_tail, fence, records: count, block });
        self.slots[slot].deadline = Some(context.now + self.workload.timeout);
        self.slots[slot].call.as_mut().expect("looked at above").queued = true;
        true
    }

    /// Leaves the session after a number of appends, once all are answered: closes it, or forgets
    /// it as a client that crashes does.
    pub(super) fn end_session(&mut self, context: &mut Context<'_>) {
        let Some(life) = self.workload.session_life else { return };
        let (Some(session), Some(link)) = (&self.session, &mut self.link) else { return };
        let Some(id) = session.queue.session().filter(|_| session.queue.is_empty()) else { return };
        if session.ended() < life || !link.protocol.can_submit() {
            return;
        }
        if self.rng.below(2) == 0 {
            let closed = link.protocol.close_session(Tag::CloseSession(id), id);
            closed.expect("it can submit");
        }
        context.coverage.hit(Fault::ShortLivedClients);
        self.session = SessionQueue::draw(&self.workload, &mut self.rng);
    }

    pub(super) fn send_appends(&mut self, context: &mut Context<'_>) {
        let Some(session) = &mut self.session else { return };
        session.rewind_if_due(context.now);
        let Some(link) = self.link.as_mut().filter(|_| !self.moving) else { return };
        while link.protocol.can_submit()
            && let Some(next) = session.queue.next_to_send()
        {
            let sent = match next {
                ToSend::OpenSession(config) => {
                    link.protocol.open_session(Tag::Session(config.nonce), config)
                }
                ToSend::Append { log, conditions, records, block } => {
                    let log = LogId::of_group(self.location.group, log);
                    let tag = Tag::Append(conditions.session, conditions.sequence);
                    link.protocol.append_block(tag, log, conditions, records, &block)
                }
            };
            if let Err((_, error)) = sent {
                self.complaint.get_or_insert(format!("an append is not taken: {error}"));
            }
        }
    }

    /// Disconnects from a node that does not reply, and gives up appends that have waited too long.
    pub(super) fn give_up_appends(&mut self, context: &mut Context<'_>) {
        let (now, timeout) = (context.now, self.workload.timeout);
        let mut late = false;
        for slot in self.slots.iter_mut().filter(|slot| slot.is_queued()) {
            if slot.deadline.is_some_and(|due| due <= now) {
                slot.deadline = Some(now + timeout);
                slot.call.as_mut().expect("it is queued").tries += 1;
                late = true;
            }
        }
        // Like the library, disconnect only on total silence. Resending everything while slow
        // replies are still arriving would slow them further.
        if late && self.link.as_ref().is_some_and(|link| now.since(link.heard) >= timeout) {
            self.disconnect(context);
        }
        while let Some(queued) = self.oldest_append() {
            if !self.is_waited_for(queued) {
                // An abandoned append has no process left to time it out.
                break;
            }
            let slot = queued.slot;
            let call = self.slots[slot].call.as_ref().expect("a queued append has its call");
            if call.tries < TRIES_MAX {
                break;
            }
            let index = call.index;
            let given_up = self.session.as_mut().and_then(|session| session.queue.give_up_oldest());
            context.coverage.hit(Branch::AppendGivenUp);
            if let Some((_, true)) = given_up {
                context.history.operations[index].outcome = Outcome::Failed(now);
            }
            self.end_call(slot, now, context);
        }
    }

    fn oldest_append(&self) -> Option<Queued> {
        self.session.as_ref()?.queue.oldest().copied()
    }

    // ---- everything else --------------------------------------------------------------------

    /// Creates the client's logs ahead of its appends. Queued behind hundreds of slow appends, the
    /// request would be lost every time one of them timed out and closed the connection.
    pub(super) fn create_logs(&mut self, now: Time) {
        let is_due = !self.creating && self.create_at <= now;
        // A client with no operations left needs no logs, and each request would use up a slot.
        let Some(link) = self.link.as_mut().filter(|_| is_due && self.operations_left > 0) else {
            return;
        };
        if !link.protocol.can_submit() {
            return;
        }
        let number = self.checklist.number();
        // The client needs one log for its appends before the limit of logs is reached.
        let has_log = self.logs.get(0).id.is_some();
        let (tag, name) = if has_log && self.checklist.wants(Demand::CreateLog) {
            let (group, group_count) = (self.location.group, self.location.group_count);
            let name = log_of_checklist(self.id, number, group, group_count);
            (Tag::CreateForChecklist(number), name)
        } else if let Some(index) = self.logs.missing() {
            (Tag::Create(index), self.logs.name(index))
        } else {
            return;
        };
        self.creating = link.protocol.create_log(tag, &LogConfig::named(&name)).is_ok();
    }

    /// Sends leadership transfers, requests for another group's logs, credit and subscriptions.
    pub(super) fn submit_others(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let Some(link) = self.link.as_mut().filter(|link| link.protocol.can_submit()) else {
            return;
        };
        let wanted = self.transfer_to.take();
        let due = self.workload.transfers && self.transfer_at <= now;
        if (due || wanted.is_some()) && link.protocol.can_submit() {
            let drawn = NodeId(1 + self.rng.below(self.location.nodes as u64) as u16);
            let node = wanted.unwrap_or(drawn);
            if link.protocol.transfer_leadership(Tag::TransferLeadership, node).is_ok() {
                context.coverage.hit(Branch::TransferRequested);
            }
            self.transfer_at = now + self.rng.between(RETRY_PAUSE, TRANSFER_PAUSE_MAX);
        }
        if self.location.group_count > 1 && self.foreign_at <= now && link.protocol.can_submit() {
            let other = GroupId((self.location.group.0 + 1) % self.location.group_count);
            let log = LogId::of_group(other, LogId(1 + self.rng.below(3) as u32));
            let asked = link.protocol.tail(Tag::ForeignLog, log, ReadLevel::Local);
            asked.expect("it can submit");
            self.foreign_at = now + self.rng.between(RETRY_PAUSE, TRANSFER_PAUSE_MAX / 4);
        }
        if let (Some(follower), Some(link)) = (&mut self.follower, &mut self.link) {
            follower.give_credit(&mut link.protocol, now);
        }
        self.start_following(now);
    }

    fn start_following(&mut self, now: Time) {
        let is_demanded = self.checklist.wants(Demand::Follow);
        let follows = self.workload.follows || is_demanded;
        if !follows || self.follower.is_some() || self.follow_at > now {
            return;
        }
        let drawn = self.rng.below(self.logs.count() as u64) as usize;
        let from_start = self.rng.below(4) == 0;
        let (known, next, goal) = if is_demanded {
            // Subscribe to the longest log, starting shortly before its tail.
            let (_, log) = self.logs.longest();
            let next = log.tail_seen.saturating_sub(FOLLOWED_RECORDS).max(log.first_seen);
            let is_left =
                |(of, to, _): &(_, Position, _)| log.id == Some(*of) && to.0 >= log.first_seen;
            match self.followed_to.filter(is_left) {
                Some((_, to, goal)) => (log, to.0, Some(goal)),
                None => (log, next, Some(Position(log.tail_seen.max(next + 1)))),
            }
        } else {
            let log = self.logs.get(drawn);
            (log, if from_start { 0 } else { log.tail_seen }, None)
        };
        let (Some(log), Some(link)) = (known.id, &mut self.link) else { return };
        if link.protocol.can_submit() {
            let (log, range) = ((self.location.group, log), (Position(next), goal));
            self.follower = Follower::start(&mut link.protocol, log, range, now);
        }
    }

    pub(super) fn act_by_habit(&mut self, context: &mut Context<'_>) {
        if self.habits.resume_reading(context.now)
            && let Some(link) = &self.link
        {
            self.port.resume(link.conn);
        }
        match self.habits.take_due(context.now) {
            Some(Habit::AbandonAppend) => {
                self.abandon_append(context);
                self.repeat_append(context);
            }
            Some(Habit::TrimLog) if self.habits.trims_all() => {
                (0..self.logs.count()).for_each(|index| self.trim_log(index, context.now));
            }
            Some(Habit::TrimLog) => {
                let index = self.habits.rng().below(self.logs.count() as u64) as usize;
                self.trim_log(index, context.now);
            }
            Some(Habit::ManageLogs) => self.manage_logs(context.now),
            None => {}
        }
    }

    /// A process goes on to its next operation. Its append stays in the queue.
    fn abandon_append(&mut self, context: &mut Context<'_>) {
        let waiting: Vec<usize> =
            (0..self.slots.len()).filter(|slot| self.slots[*slot].is_queued()).collect();
        if !waiting.is_empty() {
            let drawn = self.habits.rng().below(waiting.len() as u64) as usize;
            context.coverage.hit(Fault::AppendAbandoned);
            self.end_call(waiting[drawn], context.now, context);
        }
    }

    /// Resends an answered append, like a message that was delayed on an older connection.
    fn repeat_append(&mut self, context: &mut Context<'_>) {
        let Some(link) = self.link.as_mut().filter(|link| link.protocol.can_submit()) else {
            return;
        };
        let Some((session, sequence)) = self.habits.take_answered() else { return };
        let unanswered = u16::try_from(sequence.0 - 1).unwrap_or(u16::MAX);
        let conditions =
            AppendConditions { session, sequence, unanswered, ..AppendConditions::default() };
        let log = LogId::of_group(self.location.group, LogId(0));
        if link
            .protocol
            .append_block(Tag::Repeated(session, sequence), log, conditions, 0, &[])
            .is_ok()
        {
            context.coverage.hit(Branch::AppendRepeated);
        }
    }

    /// Trims a log near its tail, at a random position or completely. Sometimes sets a retention
    /// policy instead.
    fn trim_log(&mut self, index: usize, now: Time) {
        let Some(link) = self.link.as_mut().filter(|link| link.protocol.can_submit()) else {
            return;
        };
        let rng = self.habits.rng();
        let KnownLog { id: Some(log), tail_seen, .. } = self.logs.get(index) else { return };
        let before = Position(match rng.below(6) {
            0 => tail_seen + rng.below(3),
            1 => rng.below(tail_seen + 1),
            _ => tail_seen.saturating_sub(rng.below(40)),
        });
        let is_fenced = self.workload.fenced_log && index > 0 && index + 1 == self.logs.count();
        let fence = (is_fenced && rng.below(4) > 0).then(|| fence_at(now));
        let numbered = LogId::of_group(self.location.group, log);
        if rng.below(4) == 0 {
            let limit = |limit| Some(1 + limit);
            let retention = match rng.below(4) {
                0 => Retention::default(),
                1 => Retention { age_s: limit(rng.below(3)), ..Retention::default() },
                2 => Retention { bytes: limit(rng.below(20_000)), ..Retention::default() },
                _ => Retention { records: limit(rng.below(100)), ..Retention::default() },
            };
            let sent = link.protocol.set_retention(Tag::SetRetention(log), numbered, retention);
            sent.expect("it can submit");
            return;
        }
        let sent = link.protocol.trim(Tag::Trim(log, before), numbered, before, fence);
        sent.expect("it can submit");
    }

    fn manage_logs(&mut self, now: Time) {
        let Some(link) = self.link.as_mut().filter(|link| link.protocol.can_submit()) else {
            return;
        };
        let rng = self.habits.rng();
        let index = rng.below(self.logs.count() as u64) as usize;
        let level = [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease];
        let query = LogsQuery { level: level[rng.below(3) as usize], invoked: now };
        let kind = rng.below(4);
        let deletes = index > 0 && self.habits.deletes_logs();
        let known = self.logs.get(index).id.filter(|_| deletes);
        let sent = match (kind, known) {
            (0, Some(log)) => {
                let numbered = LogId::of_group(self.location.group, log);
                link.protocol.delete_log(Tag::DeleteLog(log), numbered)
            }
            (0 | 1, _) => {
                let logs_max = 1 + self.habits.rng().below(9) as u32;
                let tag = Tag::ListLogs(logs_max, query);
                link.protocol.list_logs(tag, "", logs_max, query.level)
            }
            _ => {
                let name = self.logs.name(index);
                link.protocol.find_log(Tag::FindLog(index, query), &name, query.level)
            }
        };
        sent.expect("it can submit");
    }
}

pub(crate) fn pick_level(rng: &mut Rng) -> ReadLevel {
    [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease][rng.below(3) as usize]
}
