//! Runs the jobs of one group concurrently on one thread. Its owner submits jobs and polls it.

use std::cell::{OnceCell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use futures_channel::{mpsc, oneshot};
use futures_util::future::{Either, join, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use loggos_io::tier::{JobId, TierError, TierErrorKind, TierJob, TierOutput, TierResult, TierTask};
use loggos_protocol::tier::TierCounters;

use crate::limits::TierLimits;
use crate::loader::{Loader, Spawned};
use crate::objects::Objects;
use crate::reader::{Reader, TIMED_OUT};
use crate::store::{Environment, Pending};
use crate::upload::{LaterRound, LaterRounds};
use crate::writer::Writer;
use crate::{copy_check, garbage, heads, owner, take_over, upload};

pub struct Worker {
    environment: Rc<dyn Environment>,
    limits: TierLimits,
    /// The loader for the store that the latest job used.
    loader: Option<Rc<Loader>>,
    counters: Rc<RefCell<TierCounters>>,
    jobs: FuturesUnordered<Pending<'static, (JobId, TierResult)>>,
    /// Downloads and read-aheads, which may outlive their jobs.
    background: FuturesUnordered<Pending<'static, ()>>,
    spawned: Spawned,
    searches: Rc<garbage::SearchMemory>,
    /// Sends further rounds to the most recent upload.
    rounds: Option<mpsc::UnboundedSender<LaterRound>>,
}

impl Worker {
    pub fn new(environment: Rc<dyn Environment>, limits: TierLimits) -> Worker {
        assert!(limits.merge_width >= 2 && limits.page_entries >= 2, "merges shrink the manifest");
        Worker {
            environment,
            limits,
            loader: None,
            counters: Rc::default(),
            jobs: FuturesUnordered::new(),
            background: FuturesUnordered::new(),
            spawned: Spawned::default(),
            searches: Rc::new(garbage::SearchMemory::new(limits.summary_bytes())),
            rounds: None,
        }
    }

    /// If the size changes, later jobs start with an empty cache.
    pub fn set_cache_bytes(&mut self, bytes: usize) {
        if std::mem::replace(&mut self.limits.cache_bytes, bytes) != bytes {
            self.loader = None;
        }
    }

    pub fn counters(&self) -> TierCounters {
        let mut counters = *self.counters.borrow();
        counters.cache_bytes = self.loader.as_ref().map_or(0, |of| of.cached_bytes() as u64);
        counters.cache_bytes += self.searches.summaries.bytes() as u64;
        counters
    }

    /// The job starts in the next [`Worker::poll`].
    pub fn submit(&mut self, job: TierJob) {
        if let TierJob { id, task: TierTask::AddRound(round), .. } = job {
            let (room, has_room) = oneshot::channel();
            // Pass the records to the running upload. If that upload has failed, the send fails
            // too, which can be ignored because the upload's own job reports the error.
            _ = self.rounds.as_ref().map(|upload| upload.unbounded_send((round, room)));
            return self.jobs.push(has_room.map(move |_| (id, Ok(TierOutput::Done))).boxed_local());
        }
        let (sender, rounds) = mpsc::unbounded();
        if let TierTask::Upload(_) = job.task {
            self.rounds = Some(sender);
        }
        let (id, loader) = (job.id, self.loader_for(&job));
        let (environment, limits) = (self.environment.clone(), self.limits);
        let searches = self.searches.clone();
        let running =
            async move { run(loader?, &*environment, &limits, &searches, rounds, job).await };
        self.jobs.push(running.map(move |result| (id, result)).boxed_local());
    }

    /// Advances all work, and returns the next job that has completed. Once it is pending, it has
    /// nothing to do until a job is submitted or the waker is called.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<(JobId, TierResult)> {
        loop {
            self.background.extend(self.spawned.take());
            // Poll background work first, so that a stream of cached reads does not starve its own
            // read-ahead.
            if self.background.poll_next_unpin(context) == Poll::Ready(Some(())) {
                continue;
            }
            if let Poll::Ready(Some((id, result))) = self.jobs.poll_next_unpin(context) {
                self.counters.borrow_mut().errors += u64::from(result.is_err());
                return Poll::Ready((id, result));
            }
            if self.spawned.borrow().is_empty() {
                return Poll::Pending;
            }
        }
    }

    fn loader_for(
        &mut self,
        TierJob { url, group, .. }: &TierJob,
    ) -> Result<Rc<Loader>, TierError> {
        let is_same = |of: &Rc<Loader>| (&of.objects.url, &of.objects.group) == (url, group);
        if let Some(loader) = self.loader.clone().filter(is_same) {
            return Ok(loader);
        }
        let objects = Objects::open(&*self.environment, url, *group, self.counters.clone())?;
        let loader = Loader::new(
            objects,
            self.spawned.clone(),
            self.limits.cache_bytes - self.limits.summary_bytes(),
        );
        Ok(self.loader.insert(Rc::new(loader)).clone())
    }
}

async fn run(
    loader: Rc<Loader>,
    environment: &dyn Environment,
    limits: &TierLimits,
    searches: &garbage::SearchMemory,
    rounds: LaterRounds,
    TierJob { cluster, task, .. }: TierJob,
) -> TierResult {
    let objects = &*loader.objects.clone();
    let deadline = || environment.sleep(limits.request_timeout);
    let writer = Writer {
        objects,
        environment,
        limits,
        begun: RefCell::default(),
        skipped: OnceCell::new(),
    };
    match task {
        TierTask::Claim => {
            // The claim keeps running after the deadline, so that a retry finds the marker even in
            // a slow store.
            let shared = loader.objects.clone();
            let (claim, result) =
                async move { owner::claim(&shared, cluster).await }.remote_handle();
            let result = result.shared();
            loader.spawned.borrow_mut().push(join(claim, result.clone()).map(drop).boxed_local());
            in_time(objects, deadline(), result).await
        }
        TierTask::Check => in_time(objects, deadline(), owner::check(objects, cluster)).await,
        TierTask::Probe { id, writes } => {
            in_time(objects, deadline(), owner::probe(objects, id, writes)).await
        }
        TierTask::Read { range, records_max, bytes_max } => {
            let reader = Reader::new(loader, range, deadline())?;
            let blocks = reader.read((records_max, bytes_max), limits.read_ahead_bytes).await;
            blocks.map(TierOutput::Records)
        }
        TierTask::Verify { range, clears_cache } => {
            if clears_cache {
                loader.begin_verification();
            }
            Reader::new(loader, range, deadline())?.verify().await.map(TierOutput::Verified)
        }
        TierTask::Inspect { head_number, lists_objects } => {
            let mut store = heads::inspect(objects, cluster, head_number).await?;
            if lists_objects {
                let versions = objects.list().await?.into_iter().map(|object| object.version);
                store.newest_version = versions.max().unwrap_or(0);
            }
            Ok(TierOutput::Inspected(store))
        }
        TierTask::Upload(job) => {
            upload::upload(&writer, cluster, &searches.summaries, *job, rounds).await
        }
        TierTask::AddRound(_) => unreachable!("`submit` passes it to its upload"),
        TierTask::MarkFork(view) => {
            take_over::check(objects, cluster, &view).await?;
            heads::mark_fork(objects).await.map(|()| TierOutput::Done)
        }
        TierTask::Takeover { view, is_dry_run } => {
            let versions = take_over::check(objects, cluster, &view).await?;
            copy_check::check_not_left(objects).await?;
            if !is_dry_run {
                take_over::complete(objects, cluster).await?;
            }
            Ok(TierOutput::TakenOver(versions))
        }
        TierTask::FindGarbage { view, writer, clears_cache } => {
            searches.summaries.retain(|_| !clears_cache);
            owner::check(objects, cluster).await?;
            let found = garbage::find(objects, &view, writer, searches).await;
            // Check the owner marker again. If the store was unmounted during the search, its
            // objects only seemed to be missing, and must not be reported as lost.
            owner::check(objects, cluster).await?;
            found.map(TierOutput::Inventory)
        }
        TierTask::CheckCopy(job) => {
            copy_check::check(&writer, cluster, &searches.summaries, *job).await
        }
        TierTask::Delete(unused, writer) => {
            garbage::delete(objects, cluster, writer, &unused).await.map(|()| TierOutput::Done)
        }
    }
}

/// Applies a deadline to a request about the store's owner.
async fn in_time(
    objects: &Objects,
    deadline: Pending<'static, ()>,
    request: impl Future<Output = Result<(), TierError>>,
) -> TierResult {
    match select(pin!(request), deadline).await {
        Either::Left((result, _)) => result.map(|()| TierOutput::Done),
        Either::Right(_) => Err(objects.error(TierErrorKind::Unavailable, owner::NAME, TIMED_OUT)),
    }
}
