//! A worker on a store in memory, and the replicated state that a node would keep for it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use loggos_base::records::push_record;
use loggos_base::{ClusterId, GroupId, LogId, Position};
use loggos_io::tier::*;

use crate::{Environment, Pending, PutMode, Store, TierLimits, Worker};

#[derive(Default)]
pub(super) struct Memory {
    pub objects: RefCell<BTreeMap<String, Bytes>>,
    /// Reads never end, and deadlines pass at once.
    pub hangs: Cell<bool>,
    pub truncates_writes: Cell<bool>,
    /// The number of upcoming writes to reject.
    pub throttled_writes: Cell<u32>,
    /// The most objects that fit.
    pub capacity: Cell<Option<usize>>,
    /// The object `owner` disappears with the next write.
    pub loses_owner: Cell<bool>,
    /// Records the sleeps shorter than a second, which return immediately.
    pub pauses: RefCell<Vec<Duration>>,
}

impl Store for Memory {
    fn put(&self, name: &str, bytes: Bytes, mode: PutMode) -> Pending<'_, io::Result<()>> {
        if self.throttled_writes.replace(self.throttled_writes.get().saturating_sub(1)) > 0 {
            return Box::pin(ready(Err(io::Error::other("SlowDown"))));
        }
        if mode != PutMode::Replace && self.objects.borrow().contains_key(name) {
            return Box::pin(ready(Err(ErrorKind::AlreadyExists.into())));
        }
        if self.capacity.get().is_some_and(|capacity| self.objects.borrow().len() >= capacity) {
            return Box::pin(ready(Err(ErrorKind::StorageFull.into())));
        }
        if self.loses_owner.get() {
            self.objects.borrow_mut().remove("owner");
        }
        let bytes = bytes.slice(..bytes.len() - usize::from(self.truncates_writes.get()));
        self.objects.borrow_mut().insert(name.to_owned(), bytes);
        Box::pin(ready(Ok(())))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Pending<'_, io::Result<Bytes>> {
        if self.hangs.get() {
            return Box::pin(pending());
        }
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let cut = |of: &Bytes| of.slice(of.len().min(start as usize)..of.len().min(end as usize));
        Box::pin(ready(self.objects.borrow().get(name).map(cut).ok_or(ErrorKind::NotFound.into())))
    }

    fn list(&self, folder: &str) -> Pending<'_, io::Result<Vec<(String, u64)>>> {
        let within = |(name, bytes): (&String, &Bytes)| {
            Some((name.strip_prefix(folder)?[1..].to_owned(), bytes.len() as u64))
        };
        Box::pin(ready(Ok(self.objects.borrow().iter().filter_map(within).collect())))
    }

    fn delete(&self, name: &str) -> Pending<'_, io::Result<()>> {
        self.objects.borrow_mut().remove(name);
        Box::pin(ready(Ok(())))
    }
}

impl Environment for Rc<Memory> {
    fn open(&self, _: &str) -> io::Result<Rc<dyn Store>> {
        Ok(self.clone())
    }

    fn sleep(&self, duration: Duration) -> Pending<'static, ()> {
        if duration < Duration::from_secs(1) {
            self.pauses.borrow_mut().push(duration);
            return Box::pin(ready(()));
        }
        if self.hangs.get() { Box::pin(ready(())) } else { Box::pin(pending()) }
    }
}

/// Each record names its log and position. Those of odd logs can be compressed.
pub(super) fn block(log: u32, positions: Range<u64>) -> RecordBlock {
    let (first, mut data, mut arrivals) = (Position(positions.start), Vec::new(), Vec::new());
    for position in positions {
        let (before, body) = (data.len(), format!("{log}/{position}"));
        push_record(&mut data, body.repeat(1 + log as usize % 2 * 20).as_bytes());
        let bytes = (data.len() - before) as u32;
        arrivals.push(Arrival { records: 1, bytes, timestamp_ms: position % 7 });
    }
    RecordBlock { log: LogId(log), first, arrivals, data: data.into() }
}

pub(super) struct Fixture {
    pub store: Rc<Memory>,
    pub worker: Worker,
    pub cluster: ClusterId,
    pub root: Bytes,
    /// The tiered records of each log.
    pub logs: BTreeMap<u32, Range<u64>>,
    pub spread: Duration,
    /// Whether uploads act as from feature level 7 on: each is first recorded in `lineage`, as a
    /// leader would do, and then writes a head (an object that describes the tier).
    pub has_heads: bool,
    pub lineage: Lineage,
    pub writer: WriterId,
    limits: TierLimits,
    version: u64,
    nonce: u64,
}

impl Fixture {
    pub(super) fn new(limits: TierLimits) -> Fixture {
        let store = Rc::new(Memory::default());
        let worker = Worker::new(Rc::new(store.clone()), limits);
        let (cluster, root, logs) = (ClusterId(1), Bytes::new(), BTreeMap::new());
        let mut fixture = Fixture {
            store,
            worker,
            cluster,
            root,
            logs,
            spread: Duration::ZERO,
            has_heads: false,
            lineage: Lineage::default(),
            writer: WriterId(1),
            limits,
            version: 0,
            nonce: 0,
        };
        fixture.run(TierTask::Claim).unwrap();
        fixture
    }

    /// Another process with the same replicated state and the same store.
    pub(super) fn copy(&self) -> Fixture {
        Fixture {
            store: self.store.clone(),
            worker: Worker::new(Rc::new(self.store.clone()), self.limits),
            root: self.root.clone(),
            logs: self.logs.clone(),
            lineage: self.lineage.clone(),
            writer: WriterId(self.writer.0 + 1),
            ..*self
        }
    }

    pub(super) fn restart(&mut self) {
        self.worker = Worker::new(Rc::new(self.store.clone()), self.limits);
    }

    pub(super) fn run(&mut self, task: TierTask) -> TierResult {
        let (url, cluster) = ("s3://bucket".to_owned(), self.cluster);
        self.worker.submit(TierJob { id: JobId(0), url, cluster, group: GroupId(0), task });
        for _ in 0..1000 {
            if let Poll::Ready((_, result)) =
                self.worker.poll(&mut Context::from_waker(Waker::noop()))
            {
                return result;
            }
        }
        panic!("the job does not end");
    }

    pub(super) fn view(&self) -> Arc<TierView> {
        let tiered = self.logs.iter().filter(|(_, of)| !of.is_empty());
        let (firsts, ends) =
            tiered.map(|(log, of)| ((LogId(*log), Position(of.start)), Position(of.end))).unzip();
        let (root, lineage) = (self.root.clone(), self.lineage.clone());
        Arc::new(TierView { version: self.version, root, firsts, ends, lineage })
    }

    /// Uploads a block of three records for each mention of a log.
    pub(super) fn upload(&mut self, logs: &[u32], commits: bool) -> Result<(), TierError> {
        let mut after = self.logs.clone();
        let blocks = Vec::from_iter(logs.iter().map(|log| {
            let tiered = after.entry(*log).or_default();
            tiered.end += 3;
            block(*log, tiered.end - 3..tiered.end)
        }));
        self.change(
            ManifestChange::Add(UploadRound {
                classes: vec![blocks],
                spread: self.spread,
                is_continued: false,
            }),
            commits,
        )?;
        if commits {
            self.logs = after;
        }
        Ok(())
    }

    pub(super) fn change(
        &mut self,
        change: ManifestChange,
        commits: bool,
    ) -> Result<(), TierError> {
        self.nonce += 1000;
        let nonce = self.writer.nonce(self.nonce);
        let head = self.has_heads.then(|| self.announce(nonce));
        let upload = TierTask::Upload(Box::new(Upload { view: self.view(), nonce, change, head }));
        let TierOutput::Uploaded(root, ..) = self.run(upload)? else { panic!() };
        if commits {
            (self.version, self.root) = (self.version + 1, root);
        }
        Ok(())
    }

    fn announce(&mut self, value: u64) -> NewHead {
        self.version += 1;
        self.lineage.cluster = Some(self.cluster);
        self.lineage.choose_head(value, None);
        self.lineage.set_writer(self.version + 1, self.writer);
        let info =
            HeadInfo { value, writer: self.writer, interval_ms: 30_000, ..HeadInfo::default() };
        NewHead {
            info,
            group_count: 1,
            skipped_groups: 0,
            logs: Vec::new(),
            copies: None,
            commits: None,
        }
    }

    pub(super) fn range(&self, log: u32, from: u64) -> TieredRange {
        let positions = Position(from)..Position(self.logs[&log].end);
        TieredRange { root: self.root.clone(), log: LogId(log), positions }
    }

    /// Reads every retained record, and compares it.
    pub(super) fn read_all(&mut self) -> Result<(), TierError> {
        for (log, Range { start, end }) in self.logs.clone() {
            let mut next = start;
            while next < end {
                let read =
                    TierTask::Read { range: self.range(log, next), records_max: 5, bytes_max: 200 };
                let TierOutput::Records(blocks) = self.run(read)? else { panic!() };
                for found in blocks {
                    next = next / 3 * 3 + 3;
                    // A rewrite may have removed trimmed records.
                    let first = found.first.0.clamp(next - 3, start.max(next - 3));
                    assert_eq!(*found, block(log, first..next));
                }
            }
        }
        Ok(())
    }

    /// Deletes the garbage of `view` without a grace period.
    pub(super) fn collect(&mut self, view: Arc<TierView>) -> Result<Inventory, TierError> {
        let found = self.run(TierTask::FindGarbage {
            view: view.clone(),
            writer: self.writer,
            clears_cache: false,
        })?;
        let TierOutput::Inventory(found) = found else { panic!() };
        if let Some(root) = found.root.clone().filter(|_| view.version == self.version) {
            (self.version, self.root) = (self.version + 1, root);
        }
        self.run(TierTask::Delete(found.garbage.clone(), self.writer)).map(|_| found)
    }

    /// The names of all index objects and record objects in the store.
    pub(super) fn names(&self) -> Vec<String> {
        self.store
            .objects
            .borrow()
            .keys()
            .filter(|name| name.starts_with("group-"))
            .cloned()
            .collect()
    }
}
