//! Encodes the state after one slot a slice at a time, while later slots are applied.
//!
//! The node takes checkpoints this way, because encoding tens of thousands of logs and sessions at
//! once would block a group's thread for longer than a commit takes. Before each slot, the logs and
//! sessions that it may change are encoded out of turn and put aside. Unchanged data is never
//! copied, and there is no cost between checkpoints. Key spaces, producers, pointers and
//! transactions are encoded from clones.
//!
//! Guarantee: the bytes are the same however they were sliced, and whatever was applied meanwhile.

use std::collections::{BTreeMap, VecDeque};

use loggos_base::{LogId, SessionConfig, SessionId};
use loggos_protocol::mail::{MailChange, Message};

use super::batch::{BatchView, CommandKind};
use super::kv::KeysEncoding;
use super::mail::{Mail, PointersEncoding};
use super::producers::ProducersEncoding;
use super::snapshot::{Encoder, Parts};
use super::state::StateMachine;
use super::tier::Tier;
use super::tier_change::TierChange;
use super::transactions::TransactionsEncoding;

/// A generous estimate of the encoded size of an access token with a few patterns.
const TOKEN_BYTES_ESTIMATE: usize = 1024;

/// The progress of encoding one table: either the logs or the sessions.
#[derive(Debug)]
struct Table<Id> {
    /// The table's header, until it is written.
    head: Encoder,
    /// The ids of the rows still to encode, in order.
    ids: VecDeque<Id>,
    /// The original encodings of the remaining rows that may have changed since encoding began.
    preserved: BTreeMap<Id, Encoder>,
}

impl<Id: Copy + Ord> Table<Id> {
    fn new(encode_head: impl FnOnce(&mut Encoder) -> Vec<Id>) -> Table<Id> {
        let mut head = Encoder::default();
        let ids = encode_head(&mut head).into();
        Table { head, ids, preserved: BTreeMap::new() }
    }

    fn preserve(&mut self, id: Id, encode: impl FnOnce(Id, &mut Encoder)) {
        if self.ids.binary_search(&id).is_ok() && !self.preserved.contains_key(&id) {
            encode(id, self.preserved.entry(id).or_default());
        }
    }

    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    fn advance(
        &mut self,
        out: &mut Encoder,
        until: usize,
        encode: impl Fn(Id, &mut Encoder),
    ) -> bool {
        out.put_and_fold(std::mem::take(&mut self.head).bytes());
        while out.bytes().len() < until
            && let Some(id) = self.ids.pop_front()
        {
            match self.preserved.remove(&id) {
                Some(row) => out.put_and_fold(row.bytes()),
                None => encode(id, out),
            }
        }
        self.ids.is_empty()
    }
}

/// An incremental encoding of the state. Every method must be given the same state machine.
#[derive(Debug)]
pub struct StateEncoding {
    out: Encoder,
    producers: Option<ProducersEncoding>,
    logs: Table<LogId>,
    sessions: Table<SessionId>,
    keys: Option<KeysEncoding>,
    pointers: Option<PointersEncoding>,
    transactions: Option<TransactionsEncoding>,
}

impl StateEncoding {
    /// Starts encoding the state as of the last applied slot.
    pub fn begin(machine: &StateMachine) -> StateEncoding {
        let (logs, sessions) = (machine.logs(), machine.session_table());
        let mut out = machine.encode_head();
        // Reserve generously: untouched memory is free, while growing would copy everything in one
        // step.
        out.reserve(machine.tables_bytes_max());
        let keys = Some(machine.keys()).filter(|keys| keys.is_used());
        let has_producers = machine.parts() >= Parts::Producers;
        let producers = has_producers.then(|| machine.producers().begin_encoding(&mut out));
        StateEncoding {
            out,
            producers,
            logs: Table::new(|head| logs.encode_head(head)),
            sessions: Table::new(|head| sessions.encode_head(head)),
            keys: keys.map(|keys| keys.begin_encoding()),
            pointers: machine.mail().map(|mail| mail.pointers().begin_encoding()),
            transactions: machine
                .coordinator()
                .map(|home| TransactionsEncoding::begin(home, logs.transactions())),
        }
    }

    /// Saves the rows that the next slot's `value` may change. Call this before applying the slot.
    pub fn preserve(&mut self, machine: &StateMachine, value: &[u8]) {
        // An invalid batch is never applied, so there is nothing to save.
        let Ok(batch) = BatchView::parse(value) else { return };
        let (logs, sessions) = (machine.logs(), machine.session_table());
        let mut preserve_session =
            |id| self.sessions.preserve(id, |id, out| sessions.encode(id, out));
        let mut opens = false;
        for command in batch.commands() {
            self.logs.preserve(command.log, |log, out| logs.encode(log, out));
            preserve_session(command.conditions.session);
            if command.kind == CommandKind::ResetTime {
                for log in logs.ids() {
                    self.logs.preserve(log, |log, out| logs.encode(log, out));
                }
            }
            if let Some(TierChange::Commit(commit)) = TierChange::of(&command) {
                for eviction in commit.evictions {
                    self.logs.preserve(eviction.log, |log, out| logs.encode(log, out));
                }
            }
            if let Some(MailChange::Receive(parcel, _)) = command.mail().map(|mail| mail.change) {
                for message in parcel.messages {
                    if let Message::NameTaken(_, log) = message {
                        self.logs.preserve(log, |log, out| logs.encode(log, out));
                    }
                }
            }
            if command.kind == CommandKind::OpenSession {
                let config = SessionConfig::decode(command.block);
                let found = config.and_then(|config| sessions.of_nonce(config.nonce));
                found.into_iter().for_each(&mut preserve_session);
                opens = true;
            }
        }
        // Opening a session may evict another. Each command accounts for at most one candidate.
        let evictions_max = if opens { batch.commands().count() } else { 0 };
        let now_ms = machine.time_ms().max(batch.log_time_ms());
        sessions.may_end(now_ms, evictions_max).for_each(preserve_session);
    }

    /// Encodes roughly `bytes` more. Returns the whole state after the last slice.
    pub fn advance(&mut self, machine: &StateMachine, bytes: usize) -> Option<Vec<u8>> {
        let (logs, sessions, out) = (machine.logs(), machine.session_table(), &mut self.out);
        let until = out.bytes().len().saturating_add(bytes);
        let is_done = self.producers.as_mut().is_none_or(|rows| rows.advance(out, until))
            && self.logs.advance(out, until, |log, out| logs.encode(log, out))
            && self.sessions.advance(out, until, |id, out| sessions.encode(id, out))
            && self.keys.as_mut().is_none_or(|keys| out.put_with(|out| keys.advance(out, until)));
        self.keys.take_if(|_| is_done);
        let pointers = self.pointers.as_mut();
        let is_done =
            is_done && pointers.is_none_or(|rows| out.put_with(|out| rows.advance(out, until)));
        self.pointers.take_if(|_| is_done);
        let transactions = self.transactions.as_mut();
        let is_done =
            is_done && transactions.is_none_or(|rows| out.put_with(|out| rows.advance(out, until)));
        is_done.then(|| std::mem::take(out).end())
    }
}

impl StateMachine {
    /// An upper bound on the size of the encoded logs, sessions, producers and key spaces. Takes
    /// constant time.
    fn tables_bytes_max(&self) -> usize {
        let keys = if self.keys().is_used() { self.keys().encoded_bytes_max() } else { 0 };
        self.logs().encoded_bytes_max()
            + self.session_table().encoded_bytes()
            + keys
            + self.producers().encoded_bytes_max()
            + self.mail().map_or(0, Mail::encoded_bytes_estimate)
            + self.coordinator().map_or(0, |home| {
                home.encoded_bytes_max() + self.logs().transactions().encoded_bytes_estimate()
            })
    }

    /// An approximate upper bound on the size of [`StateMachine::encode`]'s result. Takes constant
    /// time.
    pub fn encoded_bytes_estimate(&self) -> usize {
        self.tables_bytes_max()
            + self.tokens().count() * TOKEN_BYTES_ESTIMATE
            + self.tier_or_presets().map_or(0, Tier::encoded_bytes_max)
    }

    /// The encoded state, for [`StateMachine::decode`]. Every replica that has applied the same
    /// slots gets the same bytes, whatever its history. The time is proportional to the logs, the
    /// sessions and their results, which all are bounded.
    pub fn encode(&self) -> Vec<u8> {
        StateEncoding::begin(self).advance(self, usize::MAX).expect("one slice takes everything")
    }
}

#[cfg(test)]
mod tests {
    use loggos_base::rng::Rng;
    use loggos_base::{AppendConditions, Batch, BlockPool, LogConfig, Sequence};

    use super::*;
    use crate::{BatchBuilder, Command, SessionLimits};

    /// A few random commands, for logs and sessions that are likely to exist at this slot.
    fn random_batch(rng: &mut Rng, slot: u64) -> Batch {
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        for _ in 0..1 + rng.below(4) {
            let (timeout_ms, nonce) = (1000 + rng.below(3000) as u32, rng.below(30).into());
            let (kind, block) = match rng.below(10) {
                0..4 => {
                    let config = SessionConfig { timeout_ms, window: 4, nonce };
                    (CommandKind::OpenSession, config.encode().to_vec())
                }
                4 => (CommandKind::CloseSession, Vec::new()),
                5 => (CommandKind::CreateLog, LogConfig::named(&format!("l{slot}")).encode()),
                6 => (CommandKind::DeleteLog, Vec::new()),
                7 => (CommandKind::Trim, rng.below(3).to_le_bytes().to_vec()),
                _ => (CommandKind::Append, vec![0; 4]),
            };
            let (session, sequence) = (SessionId(rng.below(slot)), Sequence(1 + rng.below(2)));
            let conditions = AppendConditions { session, sequence, ..AppendConditions::default() };
            let log = LogId(rng.below(1 + slot / 4) as u32);
            let records = u32::from(kind == CommandKind::Append);
            builder.push(&Command { conditions, records, ..Command::new(kind, log, &block) });
        }
        builder.seal(slot * 200)
    }

    #[test]
    fn slices_ignore_later_slots() {
        let (mut expired, mut evicted, mut compared) = (0, 0, 0);
        for seed in 0..300 {
            let (mut rng, mut machine) = (Rng::new(seed), StateMachine::new());
            machine.set_session_limits(SessionLimits {
                sessions_max: 8,
                results_max: 100,
                ..Default::default()
            });
            let (mut expected, mut encoding) = (machine.encode(), StateEncoding::begin(&machine));
            for slot in 1..60 {
                let batch = random_batch(&mut rng, slot);
                encoding.preserve(&machine, batch.value());
                let applied =
                    machine.apply(machine.applied().next(), batch.value(), &mut Vec::new());
                applied.expect("it is a batch");
                if let Some(sliced) = encoding.advance(&machine, rng.below(100) as usize) {
                    assert_eq!(sliced, expected, "seed {seed}, slot {slot}");
                    (expected, encoding) = (machine.encode(), StateEncoding::begin(&machine));
                    compared += 1;
                }
            }
            expired += machine.session_counters().expired;
            evicted += machine.session_counters().evicted;
        }
        assert!(expired.min(evicted).min(compared) > 300, "{expired} {evicted} {compared}");
    }
}
