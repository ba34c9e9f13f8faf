//! The production worker of one group's tier, without a thread or a runtime.
//!
//! Its requests and timers become [`Call`]s. Its owner completes those in simulated time, and
//! then lets it run until it waits again.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::Bytes;
use loggos_io::tier::{JobId, TierJob, TierOutput, TierPort, TierResult, TierTask};
use loggos_node::node::Node;
use loggos_protocol::tier::TierCounters;
use loggos_tier::{Environment, Pending, PutMode, Store, Worker};

use crate::parts::bucket::{StoreRequest, StoreResponse};
use crate::plan::TierPlan;

/// A URL that begins like this names a prefix within the one simulated bucket.
pub(crate) const PREFIXED_URL: &str = "s3://simulated/";

/// Something that the worker waits for.
#[derive(Debug)]
pub(crate) enum Call {
    Request(StoreRequest),
    Sleep(Duration),
}

#[derive(Default)]
struct ResponseSlot {
    response: Cell<Option<StoreResponse>>,
    waker: Cell<Option<Waker>>,
}

/// The means to complete one [`Call`].
#[derive(Debug)]
pub(crate) struct Responder(Weak<ResponseSlot>);

impl Responder {
    /// Returns whether the caller still waits. It may have given up, or its process may have ended.
    pub(crate) fn respond(self, response: StoreResponse) -> bool {
        let Some(slot) = self.0.upgrade() else { return false };
        slot.response.set(Some(response));
        slot.waker.take().into_iter().for_each(Waker::wake);
        true
    }
}

/// The worker's store and clock: a queue of the calls that its owner has not taken yet.
#[derive(Clone, Default)]
struct Outbox {
    calls: Rc<RefCell<Vec<(Call, Responder)>>>,
    prefix: String,
}

impl Outbox {
    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    fn call<T: 'static>(
        &self,
        call: Call,
        parse: fn(Bytes) -> T,
    ) -> Pending<'static, io::Result<T>> {
        let slot = Rc::new(ResponseSlot::default());
        self.calls.borrow_mut().push((call, Responder(Rc::downgrade(&slot))));
        Box::pin(poll_fn(move |context| match slot.response.take() {
            Some(response) => Poll::Ready(response.map(parse).map_err(io::Error::from)),
            None => {
                slot.waker.set(Some(context.waker().clone()));
                Poll::Pending
            }
        }))
    }
}

impl Store for Outbox {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        let request =
            if mode == PutMode::Create { StoreRequest::Create } else { StoreRequest::Put };
        self.call(Call::Request(request(self.path(name), bytes)), drop)
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        self.call(Call::Request(StoreRequest::Get(self.path(name), range)), |body| body)
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<(String, u64)>>> {
        self.call(Call::Request(StoreRequest::List(self.path(folder))), |body| {
            let parse = |line: &str| {
                let (name, size) = line.split_once(' ')?;
                Some((name.to_owned(), size.parse().ok()?))
            };
            String::from_utf8_lossy(&body).lines().filter_map(parse).collect()
        })
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        self.call(Call::Request(StoreRequest::Delete(self.path(name))), drop)
    }
}

impl Environment for Outbox {
    fn open(&self, url: &str) -> io::Result<Rc<dyn Store>> {
        let prefix = url.strip_prefix(PREFIXED_URL).unwrap_or_default().to_owned();
        Ok(Rc::new(Outbox { calls: self.calls.clone(), prefix }))
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        let timer = self.call(Call::Sleep(duration), drop);
        Box::pin(async move { _ = timer.await })
    }
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// What the node and the worker share.
#[derive(Default)]
struct Queues {
    jobs: Vec<TierJob>,
    results: VecDeque<(JobId, TierResult)>,
    counters: TierCounters,
}

struct Port(Rc<RefCell<Queues>>);

impl TierPort for Port {
    fn submit(&mut self, job: TierJob) {
        self.0.borrow_mut().jobs.push(job);
    }

    fn poll(&mut self) -> Option<(JobId, TierResult)> {
        self.0.borrow_mut().results.pop_front()
    }

    fn counters(&self) -> TierCounters {
        self.0.borrow().counters
    }
}

/// The output of running a worker until it blocks.
#[derive(Default)]
pub(crate) struct WorkerOutput {
    pub calls: Vec<(Call, Responder)>,
    /// A job has completed, so the node must take a turn.
    pub has_results: bool,
    pub has_uploaded: bool,
}

pub(crate) struct TierWorker {
    worker: Worker,
    queues: Rc<RefCell<Queues>>,
    outbox: Outbox,
    woken: Arc<WakeFlag>,
    /// The clients' reads that are under way.
    reads: Vec<JobId>,
}

impl TierWorker {
    pub(crate) fn connect(node: &mut Node, plan: &TierPlan) -> TierWorker {
        let (queues, outbox) = (Rc::default(), Outbox::default());
        node.connect_tier(Box::new(Port(Rc::clone(&queues))), plan.options);
        let worker = Worker::new(Rc::new(outbox.clone()), plan.limits);
        TierWorker { worker, queues, outbox, woken: Arc::default(), reads: Vec::new() }
    }

    pub(crate) fn is_reading(&self) -> bool {
        !self.reads.is_empty()
    }

    pub(crate) fn counters(&self) -> TierCounters {
        self.worker.counters()
    }

    /// Polls the worker only if it has a new job or was woken, so a lost wake-up stalls it.
    pub(crate) fn run(&mut self) -> WorkerOutput {
        let (queues, mut output) = (&mut *self.queues.borrow_mut(), WorkerOutput::default());
        for job in queues.jobs.drain(..) {
            self.reads.extend(matches!(job.task, TierTask::Read { .. }).then_some(job.id));
            self.worker.submit(job);
            self.woken.wake_by_ref();
        }
        while self.woken.0.swap(false, Ordering::Relaxed) {
            let waker = Waker::from(self.woken.clone());
            while let Poll::Ready((id, result)) = self.worker.poll(&mut Context::from_waker(&waker))
            {
                self.reads.retain(|read| *read != id);
                output.has_results = true;
                output.has_uploaded |= matches!(result, Ok(TierOutput::Uploaded(..)));
                queues.results.push_back((id, result));
            }
            queues.counters = self.worker.counters();
        }
        WorkerOutput { calls: self.outbox.calls.take(), ..output }
    }
}
