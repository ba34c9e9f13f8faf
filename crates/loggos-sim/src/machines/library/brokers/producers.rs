//! The producers that write through paused gateways. They number their records, so that
//! `checks/values.rs` and `checks/producers.rs` find any that land out of order.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loggos_base::records::push_record_parts;
use loggos_base::rng::Rng;
use loggos_base::{LogId, Position};
use loggos_client::{AsRecord, ProduceError, ProducerBatch};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use crate::machines::library::workload::{Ended, Reports};
use crate::parts::history::Kind;
use crate::parts::record::ValueId;

const RECORD_BYTES: usize = 16;
const REQUEST_TIMEOUT: Duration = Duration::from_millis(300);
const THINK_MAX: Duration = Duration::from_millis(150);
/// Keeps these producers' records and operations apart from all others of their host.
const ID_OFFSET: u16 = 700;
/// Each host has this many ids for idempotent producers.
const IDS_PER_HOST: u16 = 1000;

#[derive(Debug)]
pub(super) struct Request {
    pub block: Vec<u8>,
    pub header: Option<ProducerBatch>,
    pub arrived_at: Instant,
    pub reply: oneshot::Sender<Result<Position, ProduceError>>,
}

/// The gateway that has last announced itself as the leader.
pub(super) type Route = Option<mpsc::UnboundedSender<Request>>;

pub(super) fn is_running(reports: &Reports) -> bool {
    reports.goes_on.load(Ordering::Relaxed) && !reports.has_checklist()
}

pub(super) struct Producer {
    pub leader: Arc<Mutex<Route>>,
    pub reports: Arc<Reports>,
    pub rng: Rng,
}

impl Producer {
    /// Like Kafka Connect: no idempotence, and one request at a time.
    pub(super) async fn write_in_turn(mut self, host: u16) {
        let mut value = ValueId { client: ID_OFFSET + host, number: 0 };
        while is_running(&self.reports) {
            let operation = self.invoke(0, value);
            let position = self.send(value, None).await;
            self.reports.end(operation, position.map_or(Ended::Unknown, Ended::Appended));
            value.number += 1;
        }
    }

    /// A series of idempotent producers. Each sends its second batch whatever became of the first,
    /// and then retries in order.
    pub(super) async fn begin_again_and_again(mut self, host: u16) {
        for client in host * IDS_PER_HOST..(host + 1) * IDS_PER_HOST {
            let mut batches = Vec::new();
            for number in 0..2 {
                let value = ValueId { client, number };
                let header =
                    ProducerBatch { producer: client.into(), epoch: 0, first_sequence: number };
                let operation = self.invoke(1 + number, value);
                batches.push((operation, value, header, self.send(value, Some(header)).await));
            }
            for (operation, value, header, mut position) in batches {
                while position.is_none() && is_running(&self.reports) {
                    position = self.send(value, Some(header)).await;
                }
                self.reports.end(operation, position.map_or(Ended::Unknown, Ended::Appended));
            }
            if !is_running(&self.reports) {
                return;
            }
        }
    }

    fn invoke(&self, worker: u32, first: ValueId) -> usize {
        let (size, if_tail, fence, position, moved_to) = (RECORD_BYTES, None, None, None, None);
        let kind = Kind::Append { first, records: 1, size, if_tail, fence, position, moved_to };
        self.reports.invoke(u32::from(ID_OFFSET) + worker, LogId(0), kind)
    }

    async fn send(&mut self, value: ValueId, header: Option<ProducerBatch>) -> Option<Position> {
        sleep(self.rng.between(Duration::ZERO, THINK_MAX)).await;
        let (mut block, (reply, outcome)) = (Vec::new(), oneshot::channel());
        push_record_parts(&mut block, &value.sized(RECORD_BYTES).to_append().as_record());
        let leader = self.leader.lock().expect("one thread").clone()?;
        leader.send(Request { block, header, arrived_at: Instant::now(), reply }).ok()?;
        timeout(REQUEST_TIMEOUT, outcome).await.ok()?.ok()?.ok()
    }
}
