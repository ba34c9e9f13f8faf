//! One connection of an HTTP workload: sends appends when they are due and counts their outcomes.
//!
//! Guarantee: every append that was sent, or was due, ends as ok, failed or unknown.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, poll_fn};
use futures_util::{FutureExt, StreamExt};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::SendRequest;
use s2_api::v1::stream::s2s::{FrameDecoder, SessionMessage};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::codec::Decoder;

use super::api::{Body, HttpError, Log, Protocol, Template, send};
use crate::clock::Nanos;
use crate::histogram::Latencies;
use crate::schedule::Schedule;
use crate::stats::{Loss, Phases, Snapshot, Tally};
use crate::worker::{DRAIN_TIMEOUT, WorkerInterval, WorkerResult};
use crate::workload::{Pacing, Workload};

/// How long it waits at most before it looks at the clock, or connects again.
const PAUSE: Duration = Duration::from_millis(50);

/// When an append was started, and how it has ended.
type Reply = (Nanos, Result<(), HttpError>);

/// A connection with its appends in flight.
pub(super) enum Link {
    Unary { sender: SendRequest<Body>, pending: FuturesUnordered<BoxFuture<'static, Reply>> },
    Session { session: Session, pending: VecDeque<Nanos> },
}

pub(super) struct Session {
    /// Bounded by the appends in flight.
    frames: mpsc::UnboundedSender<Bytes>,
    acks: Incoming,
    buffer: BytesMut,
}

impl Session {
    async fn next_ack(&mut self) -> Result<(), HttpError> {
        loop {
            match FrameDecoder.decode(&mut self.buffer)? {
                Some(SessionMessage::Regular(_)) => return Ok(()),
                Some(SessionMessage::Terminal(end)) => {
                    return Err(HttpError::Refused(end.status, end.body));
                }
                None => {}
            }
            let frame = self.acks.frame().await.ok_or(io::ErrorKind::UnexpectedEof);
            let data = frame.map_err(io::Error::from)??.into_data();
            self.buffer.extend_from_slice(&data.unwrap_or_default());
        }
    }
}

impl Link {
    pub(super) async fn open(log: &Log) -> Result<Link, HttpError> {
        let mut sender = log.connect().await?;
        if log.protocol != Protocol::S2 {
            return Ok(Link::Unary { sender, pending: FuturesUnordered::new() });
        }
        let (frames, mut queue) = mpsc::unbounded_channel();
        let body = poll_fn(move |context| queue.poll_recv(context)).map(Frame::data).map(Ok);
        let acks = send(&mut sender, log.append(Body::new(StreamBody::new(body)))).await?;
        let session = Session { frames, acks, buffer: BytesMut::new() };
        Ok(Link::Session { session, pending: VecDeque::new() })
    }

    fn in_flight(&self) -> usize {
        match self {
            Link::Unary { pending, .. } => pending.len(),
            Link::Session { pending, .. } => pending.len(),
        }
    }

    fn send(&mut self, log: &Log, template: &Template, due: &[Nanos]) {
        match self {
            Link::Unary { sender, pending } => pending.extend(due.iter().map(|&started| {
                let response = send(sender, log.append(Full::new(template.at(started)).boxed()));
                let answer = async { Ok(response.await?.collect().await.map(drop)?) };
                answer.map(move |answer| (started, answer)).boxed()
            })),
            Link::Session { .. } if due.is_empty() => {}
            Link::Session { session, pending } => {
                let frames: Vec<Bytes> = due.iter().map(|started| template.at(*started)).collect();
                pending.extend(due);
                // Where the session has ended, its acknowledgements say why.
                _ = session.frames.send(frames.concat().into());
            }
        }
    }

    /// `None`: nothing is in flight. May be dropped half way.
    async fn next(&mut self) -> Option<Reply> {
        match self {
            Link::Unary { pending, .. } => pending.next().await,
            Link::Session { pending, .. } if pending.is_empty() => None,
            Link::Session { session, pending } => {
                let ack = session.next_ack().await;
                Some((pending.pop_front()?, ack))
            }
        }
    }
}

pub(super) struct Appender {
    workload: Workload,
    phases: Phases,
    log: Log,
    template: Template,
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

impl Appender {
    pub(super) fn new(workload: &Workload, phases: Phases, index: usize, log: Log) -> Appender {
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
            template: Template::new(log.protocol, workload),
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

    /// Also returns how many records were acknowledged, those of the warm-up included.
    pub(super) async fn run(
        mut self,
        mut link: Link,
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

    async fn reconnect(&mut self, link: &mut Link) {
        sleep(PAUSE).await;
        match async { timeout(DRAIN_TIMEOUT, Link::open(&self.log)).await? }.await {
            Ok(new) => (*link, self.has_failed) = (new, false),
            Err(error) => tracing::debug!(%error, "no connection to the gateway yet"),
        }
    }

    /// Returns when the next append is due, if there is room for it.
    fn send_due(&mut self, link: &mut Link) -> Option<Nanos> {
        let now = Nanos::now().min(Nanos(self.phases.measure_end.0 - 1));
        let room = if self.has_failed { 0 } else { self.workload.inflight - link.in_flight() };
        let next = |_| self.schedule.as_mut().map_or(Some(now), |times| times.take_due(now));
        let due: Vec<Nanos> = (0..room).map_while(next).collect();
        for started in due.iter().filter(|started| self.phases.measures(**started)) {
            self.open += 1;
            self.lag.record(now.since(*started));
        }
        link.send(&self.log, &self.template, &due);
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

    async fn finish(mut self, mut link: Link) -> (WorkerResult, u64) {
        let (begin, end) = (self.phases.measure_begin, self.phases.measure_end.min(Nanos::now()));
        self.send_due(&mut link);
        let drained = timeout(DRAIN_TIMEOUT, async {
            while let Some(answer) = link.next().await {
                self.count(answer);
            }
        });
        if let Err(late) = drained.await {
            self.first_error.get_or_insert_with(|| HttpError::from(late).to_string());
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
