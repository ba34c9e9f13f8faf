//! One connection to a gateway: sends appends when they are due and counts their outcomes.
//!
//! Guarantee: every append that was sent, or was due, ends as ok, failed or unknown.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};

use super::api::{Endpoint, GatewayError, Link, Reply};
use crate::clock::Nanos;
use crate::histogram::Latencies;
use crate::schedule::Schedule;
use crate::stats::{Loss, Phases, Snapshot, Tally};
use crate::worker::{DRAIN_TIMEOUT, WorkerInterval, WorkerResult};
use crate::workload::{Pacing, Workload};

/// The longest wait between clock checks, and the pause before reconnecting.
const PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Appender<E> {
    workload: Workload,
    phases: Phases,
    log: E,
    schedule: Option<Schedule>,
    tally: Tally,
    lag: Latencies,
    /// Appends in flight that belong to the measured phase.
    open: u64,
    acknowledged_records: u64,
    /// An append has failed. Nothing more is sent before there is a new connection.
    has_failed: bool,
    first_error: Option<String>,
}

impl<E: Endpoint> Appender<E> {
    pub(super) fn new(workload: &Workload, phases: Phases, index: usize, log: E) -> Self {
        let schedule = match workload.pacing {
            Pacing::Closed => None,
            Pacing::Open { rate_per_s } => {
                let per_s = rate_per_s / workload.records_per_append as f64;
                Some(Schedule::new(phases.start, per_s, index, workload.connections))
            }
        };
        Appender {
            workload: workload.clone(),
            phases,
            log,
            schedule,
            tally: Tally::default(),
            lag: Latencies::new(),
            open: 0,
            acknowledged_records: 0,
            has_failed: false,
            first_error: None,
        }
    }

    /// Runs the load. Returns the result and the count of acknowledged records, including warm-up.
    pub(super) async fn run(
        mut self,
        mut link: E::Link,
        intervals: SyncSender<WorkerInterval>,
        stop: Arc<AtomicBool>,
    ) -> (WorkerResult, u64) {
        let goes_on = || !stop.load(Ordering::Relaxed);
        let mut timer = pin!(sleep(PAUSE));
        while let Some(end) = self.phases.interval_end(Nanos::now()).filter(|_| goes_on()) {
            while Nanos::now() < end && goes_on() {
                if self.has_failed && link.in_flight() == 0 {
                    self.reconnect(&mut link).await;
                }
                let wake = self.send_due(&mut link).map_or(end, |due| due.min(end));
                let wait = Duration::from_nanos(wake.since(Nanos::now())).min(PAUSE);
                timer.as_mut().reset(Instant::now() + wait);
                tokio::select! {
                    biased;
                    Some(answer) = link.next() => self.count(answer),
                    () = &mut timer => {}
                }
                while let Some(answer) = link.next().now_or_never().flatten() {
                    self.count(answer);
                }
            }
            let interval = WorkerInterval { end, snapshot: self.snapshot() };
            intervals.send(interval).expect("the collector waits for every sender");
        }
        self.finish(link).await
    }

    async fn reconnect(&mut self, link: &mut E::Link) {
        sleep(PAUSE).await;
        match async { timeout(DRAIN_TIMEOUT, self.log.open(&self.workload)).await? }.await {
            Ok(new) => (*link, self.has_failed) = (new, false),
            Err(error) => tracing::debug!(%error, "no connection to the gateway yet"),
        }
    }

    /// Sends the due appends. Returns when the next is due, unless the in-flight limit is reached.
    fn send_due(&mut self, link: &mut E::Link) -> Option<Nanos> {
        let now = Nanos::now().min(Nanos(self.phases.measure_end.0 - 1));
        let room = if self.has_failed { 0 } else { self.workload.inflight - link.in_flight() };
        let next = |_| self.schedule.as_mut().map_or(Some(now), |times| times.take_due(now));
        let due: Vec<Nanos> = (0..room).map_while(next).collect();
        for started in due.iter().filter(|started| self.phases.measures(**started)) {
            self.open += 1;
            self.lag.record(now.since(*started));
        }
        link.send(&due);
        self.schedule.as_ref().filter(|_| due.len() < room).map(Schedule::next_due)
    }

    fn count(&mut self, (started, answer): Reply) {
        self.open -= u64::from(self.phases.measures(started));
        if let Err(error) = answer {
            self.tally.lost(&self.phases, started, error.loss(), 1);
            self.first_error.get_or_insert_with(|| error.to_string());
            self.has_failed = true;
        } else {
            let records = self.workload.records_per_append as u64;
            let bytes = records * self.workload.record_bytes as u64;
            self.tally.ok(&self.phases, started, Nanos::now(), records, bytes);
            self.acknowledged_records += records;
        }
    }

    async fn finish(mut self, mut link: E::Link) -> (WorkerResult, u64) {
        let (begin, end) = (self.phases.measure_begin, self.phases.measure_end.min(Nanos::now()));
        self.send_due(&mut link);
        let drained = timeout(DRAIN_TIMEOUT, async {
            while let Some(answer) = link.next().await {
                self.count(answer);
            }
        });
        if let Err(late) = drained.await {
            self.first_error.get_or_insert_with(|| GatewayError::from(late).to_string());
            self.tally.lost(&self.phases, begin, Loss::Unknown, self.open);
        }
        let unsent = self.schedule.as_ref().map_or(0, |times| times.untaken_between(begin, end));
        self.tally.lost(&self.phases, begin, Loss::Failed, unsent);
        let (snapshot, first_error) = (self.snapshot(), self.first_error);
        let result = WorkerResult { snapshot, unsent, first_error, ..WorkerResult::default() };
        (result, self.acknowledged_records)
    }

    fn snapshot(&mut self) -> Snapshot {
        Snapshot { appends: self.tally.take(), lag: self.lag.take(), ..Snapshot::default() }
    }
}
