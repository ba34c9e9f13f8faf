//! A writer of transactions, in both generations of Kafka's protocol. It commits, aborts, stalls
//! beyond its timeout, disappears, takes over the ids of others, and sends old requests again.
//! Half of its ids have sequence numbers, and repeat batches as a Kafka producer does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::rng::Rng;
use loggos_client::{AppendError, AppendOptions, AsRecord, Client, LogId, Position, ProduceError};
use loggos_protocol::push_record_parts;
use loggos_protocol::transaction::{
    Claim, Ending, GroupSet, KAFKA_PREFIX, ProducerHeader, Standing, TransactionChange,
    TransactionRejection, Transactor,
};
use tokio::time::sleep;

use super::{Host, Log};
use crate::machines::library::batches;
use crate::machines::library::workload::Report;
use crate::parts::changelog;
use crate::parts::history::TransactionEvent;
use crate::parts::record::{ENVELOPED_SIZE_MIN, Record, ValueId};
use crate::plan::{millis, pick};

/// The number of ids for which all writers compete.
const SHARED_IDS: u64 = 3;
const RECORDS_MAX: usize = 4;
/// Keeps the records apart from those of the host's producer of Kafka batches.
const CLIENT_OFFSET: u16 = ValueId::KAFKA_CLIENTS.start + 50;

/// Acknowledged records, each with its log and position.
type Written = Vec<(LogId, Position, Record)>;

struct ClaimedId {
    name: String,
    user: Transactor,
    timeout_ms: u64,
    /// Whether its endings name their transaction. Otherwise they raise the epoch.
    uses_numbers: bool,
    last_ending: Option<TransactionChange>,
    /// The next sequence number in each log, or `None` if its appends have no sequence numbers.
    sequences: Option<BTreeMap<LogId, u32>>,
}

impl ClaimedId {
    fn header(&self, log: &Log) -> ProducerHeader {
        let mut header = ProducerHeader::unsequenced(self.user);
        if let Some(sequences) = &self.sequences {
            header.batch.first_sequence = sequences.get(&log.client.log()).copied().unwrap_or(0);
        }
        header
    }

    /// Moves the log's sequence number past an append. After a failure the next number may be
    /// unknown, so the id goes on without any.
    fn advance(&mut self, log: &Log, appended: &Result<Written, ProduceError>) {
        match (&mut self.sequences, appended) {
            (Some(sequences), Ok(records)) => {
                *sequences.entry(log.client.log()).or_default() += records.len() as u32;
            }
            _ => self.sequences = None,
        }
    }

    /// Takes on the epoch that an ending has returned. A new one begins at sequence number 0.
    fn continue_as(&mut self, user: Transactor) {
        if std::mem::replace(&mut self.user, user) != user {
            self.sequences.iter_mut().for_each(BTreeMap::clear);
        }
    }
}

pub(super) struct Writer {
    host: Arc<Host>,
    home: Client,
    rng: Rng,
}

impl Writer {
    pub(super) fn new((host, rng): (Arc<Host>, Rng)) -> Writer {
        Writer { home: host.logs[0].client.clone(), host, rng }
    }

    pub(super) async fn run(mut self) {
        let (host, mut idle) = (self.host.clone(), None);
        while host.pause(&mut self.rng, 200).await {
            if self.one_in(4) {
                let log = host.draw_log(&mut self.rng);
                _ = self.append(log, None).await;
            } else if let Some(id) = idle.take().filter(|_| !self.one_in(10)) {
                idle = self.transact(id).await;
            } else {
                let (is_shared, timeout_ms) = (self.one_in(2), pick(&mut self.rng, &[200, 600]));
                idle = self.claim(is_shared, timeout_ms).await;
            }
        }
    }

    /// Returns whether a transaction with records in every log has committed.
    pub(super) async fn commit_to_every_log(&mut self) -> bool {
        let (host, mut written) = (self.host.clone(), Written::new());
        let Some(mut id) = self.claim(false, 1000).await else { return false };
        let Some(number) = self.join(&id).await else { return false };
        for log in &host.logs {
            // More aborted records would only delay the sweep that a refused log is waiting for.
            let Ok(records) = self.append(log, Some(ProducerHeader::unsequenced(id.user))).await
            else {
                self.end(&mut id, number, false, written).await;
                return false;
            };
            written.extend(records);
        }
        self.end(&mut id, number, true, written).await
    }

    fn one_in(&mut self, odds: u64) -> bool {
        self.rng.below(odds) == 0
    }

    async fn change(&self, change: TransactionChange) -> Option<Standing> {
        self.home.change_transaction(change).await.ok()?.ok()
    }

    async fn claim(&mut self, is_shared: bool, timeout_ms: u64) -> Option<ClaimedId> {
        let nonce = self.rng.next_u64();
        let name = if is_shared {
            format!("{KAFKA_PREFIX}{}", nonce % SHARED_IDS)
        } else {
            format!("{nonce:x}")
        };
        let claim = Claim { nonce, timeout_ms, expected: None };
        let user = self.change(TransactionChange::Claim(name.clone(), claim)).await?.transactor;
        let (uses_numbers, sequences) = (self.one_in(2), self.one_in(2).then(BTreeMap::new));
        Some(ClaimedId { name, user, timeout_ms, uses_numbers, last_ending: None, sequences })
    }

    /// Begins a transaction, and returns its number.
    async fn join(&self, id: &ClaimedId) -> Option<u64> {
        let groups = GroupSet::from_iter([self.host.setup.group]);
        Some(self.change(TransactionChange::Join(id.name.clone(), id.user, groups)).await?.number)
    }

    /// Runs one transaction, and returns the id if it can be used again.
    async fn transact(&mut self, mut id: ClaimedId) -> Option<ClaimedId> {
        let (host, user, number) = (self.host.clone(), id.user, self.join(&id).await?);
        let (mut written, mut commits) = (Written::new(), !self.one_in(3));
        for _ in 0..=self.rng.below(4) {
            let log = host.draw_log(&mut self.rng);
            let appended = self.append(log, Some(id.header(log))).await;
            id.advance(log, &appended);
            match appended {
                Ok(records) => written.extend(records),
                Err(ProduceError::Append(error)) => commits &= error.had_no_effect(),
                Err(_) => {}
            }
            host.pause(&mut self.rng, 40).await;
        }
        match (self.rng.below(20), id.last_ending.take()) {
            (0, _) => {
                self.report(false, written);
                return None;
            }
            (1, _) => sleep(Duration::from_millis(id.timeout_ms)).await,
            (2, _) => _ = self.change(TransactionChange::Abort(id.name.clone())).await,
            (3..=8, Some(delayed)) => _ = self.change(delayed).await,
            _ => {}
        }
        let has_ended = self.end(&mut id, number, commits, written).await;
        if self.one_in(5) {
            let log = host.draw_log(&mut self.rng);
            // In the older protocol, a delayed join may have begun another transaction.
            let header = ProducerHeader::unsequenced(user);
            if self.append(log, Some(header)).await.is_ok() && has_ended && !id.uses_numbers {
                let text = format!("{user:?} appends after the end of its transaction");
                host.reports.push(Report::Complaint(text));
            }
        }
        has_ended.then_some(id)
    }

    /// Returns whether the transaction is known to have ended as requested.
    async fn end(&self, id: &mut ClaimedId, number: u64, commits: bool, written: Written) -> bool {
        let ending = Ending { commits, number: id.uses_numbers.then_some(number) };
        let change = TransactionChange::End(id.name.clone(), id.user, ending);
        id.last_ending = Some(change.clone());
        let reply = self.home.change_transaction(change).await;
        // Another writer may take a shared id over between a commit and its retry.
        let is_final = !id.uses_numbers && !id.name.starts_with(KAFKA_PREFIX);
        match reply {
            Ok(Ok(standing)) => {
                id.continue_as(standing.transactor);
                self.report(commits, written);
                return true;
            }
            Ok(Err(TransactionRejection::Fenced | TransactionRejection::NotOpen)) if is_final => {
                self.report(false, written)
            }
            _ if !commits => self.report(false, written),
            _ => {}
        }
        false
    }

    fn report(&self, commits: bool, records: Written) {
        self.host.reports.push(Report::Transaction(TransactionEvent::Ended { commits, records }));
    }

    /// Appends a few records, within a transaction if there is a `header`.
    async fn append(
        &mut self,
        log: &Log,
        header: Option<ProducerHeader>,
    ) -> Result<Written, ProduceError> {
        let fitting = self.host.setup.batch_bytes_max / changelog::RECORD_BYTES_MAX;
        let count = 1 + self.rng.below(fitting.clamp(1, RECORDS_MAX) as u64);
        loop {
            let (tail, mut block, mut records) = (log.tail(), Vec::new(), Vec::new());
            for position in tail..tail + count {
                let number = self.host.next_value.fetch_add(1, Ordering::Relaxed) as u32;
                let value = ValueId { client: CLIENT_OFFSET + self.host.setup.id, number };
                let size = ENVELOPED_SIZE_MIN + self.rng.below(100) as usize;
                let record = if log.has_keys {
                    changelog::record(position)
                } else {
                    value.sized(size).to_append()
                };
                push_record_parts(&mut block, &record.as_record());
                records.push(Record::identify(&record.as_record()));
            }
            if !log.has_keys && self.one_in(2) {
                block = batches::store(&block, &mut self.rng);
            }
            let options =
                AppendOptions { if_tail: log.has_keys.then_some(Position(tail)), fence: None };
            let block = (Bytes::from(block), count as u32);
            let send = || log.client.queue_producer_block(block.clone(), options, header, None);
            match send().await.await {
                Ok(first) => {
                    log.tail.fetch_max(first.0 + count, Ordering::Relaxed);
                    let number = log.client.log().within_group();
                    if header.is_some_and(|of| of.sequenced().is_some()) && self.one_in(2) {
                        // The pause gives other producers time to evict this one.
                        sleep(millis(&mut self.rng, 0, 60)).await;
                        if let Ok(again) = send().await.await {
                            let retry = TransactionEvent::Retried { log: number, first, again };
                            self.host.reports.push(Report::Transaction(retry));
                        }
                    }
                    let placed = (first.0..).zip(records);
                    return Ok(placed.map(|(at, record)| (number, Position(at), record)).collect());
                }
                Err(ProduceError::Append(AppendError::TailMoved { tail })) => {
                    log.tail.fetch_max(tail.0, Ordering::Relaxed);
                }
                Err(error) => return Err(error),
            }
        }
    }
}
