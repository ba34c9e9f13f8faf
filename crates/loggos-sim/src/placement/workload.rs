//! Library clients that append to, read and trim one log in each group.
//!
//! Property: each acknowledged record is at its position and at no other, a refused one is nowhere,
//! and a read sees every earlier acknowledgement. Only records that have been read are trimmed, so
//! every position is checked.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogConfig, LogId, NodeId, Position};
use loggos_client::{Client, ClientError, ReadOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::checks::ensure;
use super::counts::Count;
use super::plan::address;
use super::world::{POLL_INTERVAL, Shared, retry, wait_until_clear};
use crate::checks::Violation;
use crate::machines::client::log_name;
use crate::plan::{millis, pick};

const CLIENTS: usize = 2;
/// How soon clients must be served once no fault is in effect.
const PROGRESS_WITHIN: Duration = Duration::from_secs(40);

/// What the clients know about one log.
#[derive(Default)]
struct Ledger {
    log: LogId,
    records: BTreeMap<u64, Vec<u8>>,
    /// The records that have a position or were refused, and so must appear at no new position.
    decided: BTreeSet<Vec<u8>>,
    /// Every position below this has been read.
    read_until: u64,
    /// The highest position that a trim has named.
    trimmed: u64,
    acknowledged: [u64; CLIENTS],
}

impl Ledger {
    fn tail(&self) -> u64 {
        self.records.keys().next_back().map_or(0, |last| last + 1)
    }

    fn observe(&mut self, at: u64, record: &[u8]) -> Result<(), Violation> {
        let group = self.log.group();
        if let Some(known) = self.records.insert(at, record.to_vec()) {
            ensure!(known == record, "records", "group {group} has two records at position {at}");
        } else {
            let is_new = self.decided.insert(record.to_vec());
            ensure!(is_new, "records", "group {group} has a repeated or refused record at {at}");
        }
        Ok(())
    }
}

pub(super) async fn connect(shared: &Shared, nodes: &[NodeId]) -> Result<Client, Violation> {
    let targets = Vec::from_iter(nodes.iter().copied().map(address));
    let options = shared.borrow_mut().client_options(None);
    retry("connect", || Client::connect(targets.clone(), options.clone())).await
}

/// One client's use of one log.
struct Worker {
    shared: Shared,
    client: Client,
    ledger: Rc<RefCell<Ledger>>,
}

impl Worker {
    fn new(shared: &Shared, client: &Client, ledger: &Rc<RefCell<Ledger>>) -> Worker {
        let client = client.of_log(ledger.borrow().log);
        Worker { shared: shared.clone(), client, ledger: ledger.clone() }
    }

    fn count(&self, count: Count) {
        self.shared.borrow_mut().checker.journal.count(count);
    }

    async fn run(self, index: usize, mut rng: Rng) -> Result<(), Violation> {
        loop {
            sleep(millis(&mut rng, 10, 1000)).await;
            let (first, unread) = (self.ledger.borrow().trimmed, self.ledger.borrow().read_until);
            let retained = first + rng.below(unread - first + 1);
            match rng.below(24) {
                0 => {
                    self.ledger.borrow_mut().trimmed = retained;
                    if self.client.trim(Position(retained), None).await.is_ok() {
                        self.count(Count::Trimmed);
                    }
                }
                1..=5 => drop(self.read(pick(&mut rng, &[retained, unread])).await?),
                _ => {
                    let record = rng.next_u64().to_le_bytes().repeat(pick(&mut rng, &[1, 8, 200]));
                    self.append(index, record).await?;
                }
            }
        }
    }

    async fn append(&self, index: usize, record: Vec<u8>) -> Result<(), Violation> {
        let result = self.client.append(std::slice::from_ref(&record)).await;
        let mut ledger = self.ledger.borrow_mut();
        match result {
            Ok(appended) => {
                ledger.observe(appended.first.0, &record)?;
                ledger.acknowledged[index] += 1;
                self.count(Count::Appended);
            }
            Err(error) if error.had_no_effect() => {
                ensure!(ledger.decided.insert(record), "records", "a stored append got: {error}");
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Checks one read, and returns the position to go on from.
    async fn read(&self, from: u64) -> Result<Result<u64, ClientError>, Violation> {
        let (group, known) = (self.client.log().group(), self.ledger.borrow().tail());
        let result = self.client.read(Position(from), ReadOptions::default()).await;
        let mut ledger = self.ledger.borrow_mut();
        let batch = match result {
            Ok(batch) => batch,
            Err(ClientError::Trimmed { first: Position(first) }) => {
                ensure!(first <= ledger.trimmed, "records", "group {group} begins at {first}");
                return Ok(Ok(first));
            }
            Err(error) => return Ok(Err(error)),
        };
        let (tail, mut next) = (batch.tail().0, from);
        ensure!(tail >= known, "records", "group {group}'s tail goes back from {known} to {tail}");
        for record in batch.iter() {
            ensure!(record.position.0 == next, "records", "group {group} skips position {next}");
            ledger.observe(next, &record.bytes)?;
            self.count(Count::Read);
            next += 1;
        }
        ledger.read_until = ledger.read_until.max(next);
        Ok(Ok(next))
    }
}

/// The ledger of each group.
pub(super) struct Workload(Vec<Rc<RefCell<Ledger>>>);

impl Workload {
    pub(super) async fn create_logs(client: &Client, groups: u16) -> Result<Workload, Violation> {
        let mut ledgers = Vec::new();
        for group in (0..groups).map(GroupId) {
            let name = log_name(1, group, groups);
            let config = LogConfig::named(&name);
            let log = retry("create a log", || client.create_log(&config)).await?;
            ledgers.push(Rc::new(RefCell::new(Ledger { log, ..Ledger::default() })));
        }
        Ok(Workload(ledgers))
    }

    /// Runs the clients until the first violation. They are given only the founders' addresses.
    pub(super) async fn run(&self, shared: &Shared) -> Result<(), Violation> {
        let founders = Vec::from_iter(shared.borrow().plan.founder_ids());
        let mut workers = JoinSet::new();
        for index in 0..CLIENTS {
            let client = connect(shared, &founders).await?;
            for ledger in &self.0 {
                let rng = Rng::new(shared.borrow_mut().rng.next_u64());
                workers.spawn_local(Worker::new(shared, &client, ledger).run(index, rng));
            }
        }
        let ended = workers.join_next().await.expect("there is a group");
        ended.map_err(|error| Violation::new("panic", error))?
    }

    /// Waits for the current faults to end, and then for every client to append to every group.
    pub(super) async fn require_progress(&self, shared: &Shared) -> Result<(), Violation> {
        let remaining = shared.borrow().faults_end_at - shared.borrow().now();
        sleep(remaining).await;
        let counts = || Vec::from_iter(self.0.iter().flat_map(|of| of.borrow().acknowledged));
        let before = counts();
        wait_until_clear(shared, PROGRESS_WITHIN, |_| {
            // The first acknowledgement may be that of an earlier append.
            let stuck = counts().iter().zip(&before).position(|(now, then)| *now < then + 2)?;
            Some(format!("client {} cannot append to group {}", stuck % CLIENTS, stuck / CLIENTS))
        })
        .await
    }

    /// Reads every retained record.
    pub(super) async fn read_all(&self, shared: &Shared, client: &Client) -> Result<(), Violation> {
        let deadline = Instant::now() + PROGRESS_WITHIN;
        for (group, ledger) in self.0.iter().enumerate() {
            let (mut next, tail) = (0, ledger.borrow().tail());
            let worker = Worker::new(shared, client, ledger);
            while next < tail {
                match worker.read(next).await? {
                    Ok(reached) if reached > next => next = reached,
                    other => {
                        let has_time = Instant::now() < deadline;
                        ensure!(has_time, "records", "group {group}, position {next}: {other:?}");
                        sleep(POLL_INTERVAL).await;
                    }
                }
            }
        }
        Ok(())
    }
}
