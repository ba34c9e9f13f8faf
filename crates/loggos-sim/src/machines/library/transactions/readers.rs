//! Readers and subscribers of the logs that transactions write.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::{AsRecord, ClientError, Position, ReadLevel, ReadOptions, RecordBatch};
use loggos_kafka::records::Fetched;
use loggos_protocol::transaction::BEYOND_EVERY_TAIL;
use tokio::time::sleep;

use super::{Host, Log, POLL_INTERVAL};
use crate::machines::client::checklist::POLL_WAIT_MS;
use crate::machines::client::pick_level;
use crate::machines::library::workload::Report;
use crate::parts::history::TransactionEvent;
use crate::parts::record::Record;

/// Reports the reply to a read from `from` on, and returns the position to go on from.
fn report(
    host: &Host,
    log: &Log,
    from: u64,
    reply: Result<RecordBatch, ClientError>,
) -> Option<u64> {
    let number = log.client.log().within_group();
    let batch = match reply {
        Err(ClientError::Trimmed { first }) => {
            host.reports.push(Report::Trimmed { log: number, first });
            return Some(first.0);
        }
        reply => reply.ok()?,
    };
    log.tail.fetch_max(batch.tail().0, Ordering::Relaxed);
    let positions = Position(from)..batch.next();
    if !positions.is_empty() {
        let records = batch.iter().map(|of| (of.position, Record::identify(&of.as_record())));
        let read = TransactionEvent::Read { log: number, positions, records: records.collect() };
        host.reports.push(Report::Transaction(read));
    }
    Some(batch.next().0)
}

pub(super) async fn read(
    host: &Host,
    log: &Log,
    from: u64,
    level: ReadLevel,
    records_max: u32,
) -> Option<u64> {
    let options = ReadOptions { level, records_max, ..ReadOptions::default() };
    let reply = log.client.read(Position(from), options).await;
    if let Ok(batch) = &reply
        && level != ReadLevel::Local
        && batch.next().0 == from
        && from < batch.tail().0
    {
        let text = format!("a linearizable read ends at {from}, below the tail {}", batch.tail());
        host.reports.push(Report::Complaint(text));
    }
    report(host, log, from, reply)
}

/// Long-polls at the stable position. A poll must return as soon as that has moved, so one that
/// runs out of time cannot report a higher one.
pub(super) async fn poll_at_stable((host, mut rng): (Arc<Host>, Rng)) {
    while host.pause(&mut rng, 200).await {
        let log = host.draw_log(&mut rng);
        let options = ReadOptions { level: ReadLevel::Local, ..ReadOptions::default() };
        let Ok(bounds) = log.client.read_stored(BEYOND_EVERY_TAIL, options).await else { continue };
        let (from, wait) = (bounds.stable(), Duration::from_millis(POLL_WAIT_MS.into()));
        if let Ok(batch) = log.client.read_stored(from, ReadOptions { wait, ..options }).await
            && batch.next == from
            && from < batch.stable()
        {
            let text = format!("a long poll at {from} is empty, but {} is stable", batch.stable());
            host.reports.push(Report::Complaint(text));
        }
    }
}

/// Reads near the tails, where records are undecided, and anywhere before them.
pub(super) async fn read_at_random((host, mut rng): (Arc<Host>, Rng)) {
    while host.pause(&mut rng, 80).await {
        let log = host.draw_log(&mut rng);
        let reach = if rng.below(2) == 0 { log.tail().min(12) } else { log.tail() };
        let (from, level) = (log.tail() - rng.below(reach + 1), pick_level(&mut rng));
        read(&host, log, from, level, rng.below(40) as u32).await;
        if rng.below(4) == 0 {
            fetch(&host, log, from, 1 + rng.below(3) as u32).await;
        }
    }
}

/// A Kafka consumer must get past aborted records, even if its fetch finds nothing else.
async fn fetch(host: &Host, log: &Log, from: u64, records_max: u32) {
    let options = ReadOptions { level: ReadLevel::Local, records_max, ..ReadOptions::default() };
    if let Ok(read) = log.client.read_stored(Position(from), options).await
        && read.next.0 > from
        && Fetched::new(&read, false, usize::MAX).next <= from
    {
        let text = format!("a fetch stays at {from}, although its read has reached {}", read.next);
        host.reports.push(Report::Complaint(text));
    }
}

pub(super) async fn subscribe(host: Arc<Host>, index: usize) {
    let (log, mut next) = (&host.logs[index], 0);
    loop {
        let mut subscriber = log.client.follow(Position(next));
        let mut goes_on = true;
        while goes_on {
            let reply = subscriber.fetch().await;
            goes_on = reply.is_ok();
            next = report(&host, log, next, reply).unwrap_or(next);
            log.followed.store(next, Ordering::Relaxed);
        }
        sleep(POLL_INTERVAL).await;
    }
}
