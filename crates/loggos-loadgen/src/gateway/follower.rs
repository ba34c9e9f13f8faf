//! The subscribers of a gateway, which measure how long a record takes to arrive.
//!
//! A subscriber parses only the timestamps in the records. If its stream ends, it counts as late
//! and does not reconnect.

use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::api::{Events, STAMP_BYTES, STAMP_MARK};
use crate::clock::Nanos;
use crate::follow::{Tally, report};
use crate::report::FollowReport;
use crate::stats::Phases;
use crate::worker::DRAIN_TIMEOUT;
use crate::workload::Workload;

pub(super) struct Followers {
    tally: Arc<Mutex<Tally>>,
    /// The number of records that each subscriber has received.
    received: Vec<watch::Receiver<u64>>,
}

impl Followers {
    /// Spawns a task for each subscriber. The tasks end with the runtime.
    pub(super) fn start(
        runtime: &Runtime,
        streams: Vec<Events>,
        workload: &Workload,
        phases: Phases,
    ) -> Followers {
        let (tally, bytes) = (Arc::new(Mutex::new(Tally::default())), workload.record_bytes);
        let start = |mut events: Events| {
            let ((count, received), tally, mut text) = (watch::channel(0), tally.clone(), vec![]);
            runtime.spawn(async move {
                while let Some(data) = events.next().await {
                    text.extend_from_slice(&data);
                    let (now, stamps) = (Nanos::now(), take_stamps(&mut text));
                    let mut tally = tally.lock().expect("no follower panics with it");
                    stamps.iter().for_each(|at| tally.add_record(Some(*at), bytes, &phases, now));
                    count.send_modify(|count| *count += stamps.len() as u64);
                }
            });
            received
        };
        Followers { received: streams.into_iter().map(start).collect(), tally }
    }

    /// Waits until each subscriber has received `appended(index)` records, or the timeout expires.
    pub(super) async fn finish(
        self,
        workload: &Workload,
        appended: impl Fn(usize) -> u64,
    ) -> Option<FollowReport> {
        let (deadline, mut late) = (Instant::now() + DRAIN_TIMEOUT, 0);
        for (index, mut received) in self.received.into_iter().enumerate() {
            let all = received.wait_for(|count| *count >= appended(index));
            late += usize::from(!matches!(timeout_at(deadline, all).await, Ok(Ok(_))));
        }
        let tally = self.tally.lock().expect("no follower panics with it");
        (workload.follow > 0).then(|| report(workload, &tally, late))
    }
}

/// Drains the timestamps from `text`, keeping its last bytes in case they start another one.
fn take_stamps(text: &mut Vec<u8>) -> Vec<Nanos> {
    let parse = |stamp: &[u8]| u64::from_str_radix(str::from_utf8(&stamp[1..]).ok()?, 16).ok();
    let marked = text.windows(STAMP_BYTES).filter(|stamp| stamp[0] == STAMP_MARK);
    let stamps = marked.filter_map(parse).map(Nanos).collect();
    text.drain(..text.len().saturating_sub(STAMP_BYTES - 1));
    stamps
}
