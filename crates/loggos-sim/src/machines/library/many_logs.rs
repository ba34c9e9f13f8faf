//! The task of a library client that appends to several logs at once, so that its runs span logs.
//!
//! Its appends carry no fencing token, so a fenced log rejects its part, as does a log that does
//! not exist. The other parts must not notice.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{LogConfig, LogId};
use loggos_client::Client;
use tokio::time::sleep;

use super::ClientSetup;
use super::workload::{Ended, Report, Reports};
use crate::parts::history::Kind;
use crate::parts::record::ValueId;

/// Keeps these records and their operations apart from the host's others.
const ID_OFFSET: u16 = ValueId::MANY_LOGS_OFFSET;
const BURST: u32 = 16;
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// Appends until the checklists begin.
pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let missing = LogId::of_group(setup.group, LogId(LogId::WITHIN_GROUP_MAX));
    let mut logs = vec![client.log(), missing];
    for name in &setup.burst_logs {
        logs.extend(client.create_log(&LogConfig::named(name)).await);
    }
    let rng = &mut Rng::new(setup.seed ^ 1 << 53);
    let mut first = ValueId { client: setup.id + ID_OFFSET, number: 0 };
    while !reports.has_checklist() {
        let mut calls = Vec::new();
        for worker in (0..BURST).filter(|_| reports.goes_on.load(Ordering::Relaxed)) {
            let client = client.of_log(logs[rng.below(logs.len() as u64) as usize]);
            let (size, reports) = (20 + rng.below(2) as usize, reports.clone());
            first.number += 1;
            // The runtime has one thread, which starts the tasks in this order.
            calls.push(tokio::spawn(async move {
                if client.log() != missing {
                    append(&client, worker, first, size, &reports).await;
                } else if client.append(&[first.sized(size).to_append()]).await.is_ok() {
                    reports.push(Report::Complaint("a missing log takes a record".to_owned()));
                }
            }));
        }
        for call in calls {
            call.await.expect("an append does not panic");
        }
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
    }
}

async fn append(client: &Client, worker: u32, first: ValueId, size: usize, reports: &Reports) {
    let (if_tail, fence, position, moved_to) = (None, None, None, None);
    let kind = Kind::Append { first, records: 1, size, if_tail, fence, position, moved_to };
    let operation =
        reports.invoke(u32::from(ID_OFFSET) + worker, client.log().within_group(), kind);
    let ended = match client.append(&[first.sized(size).to_append()]).await {
        Ok(appended) => Ended::Appended(appended.first),
        Err(error) if error.had_no_effect() => Ended::NoEffect,
        Err(_) => Ended::Unknown,
    };
    reports.end(operation, ended);
}
