//! Library clients that append to, read and trim one lasting log in each group. In runs that add
//! groups, further clients use spread logs and access tokens, and take backups.
//!
//! Property: each acknowledged record is at its position and at no other, a refused one is nowhere,
//! and a read sees every earlier acknowledgement. Only records that have been read are trimmed, so
//! every position is checked.

mod backups;
mod spread_logs;
mod tokens;
mod transactions;

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogConfig, LogId, NodeId, Position};
use loggos_client::{Client, ClientError, ReadLevel, ReadOptions};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::checks::{Checker, ensure};
use super::counts::Count;
use super::plan::address;
use super::world::{POLL_INTERVAL, Shared, outlast_faults, retry, wait_until_clear};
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
                    if self.client.trim_unchecked(Position(retained), None).await.is_ok() {
                        self.count(Count::Trimmed);
                    }
                }
                1..=5 => drop(self.read(pick(&mut rng, &[retained, unread])).await?),
                _ => {
                    let record = rng.next_u64().to_le_bytes().repeat(pick(&mut rng, &[1, 8, 200]));
                    let began = Instant::now();
                    let is_stored = self.append(record).await?;
                    self.check_pause(is_stored, began.elapsed())?;
                    self.ledger.borrow_mut().acknowledged[index] += u64::from(is_stored);
                }
            }
        }
    }

    fn check_pause(&self, is_stored: bool, took: Duration) -> Result<(), Violation> {
        let Some(time_max) = self.shared.borrow().plan.append_time_max() else { return Ok(()) };
        let group = self.client.log().group();
        ensure!(is_stored, "pauses", "an append to group {group} failed without a fault");
        ensure!(took < time_max, "pauses", "an append to group {group} took {took:.2?}");
        self.count(Count::AppendTimed);
        Ok(())
    }

    /// Checks one append, and returns whether it was acknowledged.
    async fn append(&self, record: Vec<u8>) -> Result<bool, Violation> {
        let result = self.client.append(std::slice::from_ref(&record)).await;
        let mut ledger = self.ledger.borrow_mut();
        match &result {
            Ok(appended) => {
                ledger.observe(appended.first.0, &record)?;
                self.count(Count::Appended);
            }
            Err(error) if error.had_no_effect() => {
                ensure!(ledger.decided.insert(record), "records", "a stored append got: {error}");
            }
            Err(_) => {}
        }
        Ok(result.is_ok())
    }

    /// Checks one read, and returns the position to go on from.
    async fn read(&self, from: u64) -> Result<Result<u64, ClientError>, Violation> {
        let (group, known) = (self.client.log().group(), self.ledger.borrow().tail());
        // Leader leases can delay a change of leader, so every other group has them.
        let level = if group.0 % 2 == 0 { ReadLevel::Lease } else { ReadLevel::ReadIndex };
        let options = ReadOptions { level, ..ReadOptions::default() };
        let result = self.client.read(Position(from), options).await;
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

/// Why a checked request has not succeeded.
enum Setback {
    Violation(Violation),
    /// The request has failed, as it may while faults are in effect.
    Request(String),
}

impl From<Violation> for Setback {
    fn from(violation: Violation) -> Setback {
        Setback::Violation(violation)
    }
}

impl From<ClientError> for Setback {
    fn from(error: ClientError) -> Setback {
        Setback::Request(error.to_string())
    }
}

fn tolerate(result: Result<(), Setback>) -> Result<(), Violation> {
    match result {
        Err(Setback::Violation(violation)) => Err(violation),
        Ok(()) | Err(Setback::Request(_)) => Ok(()),
    }
}

/// Repeats a checked request until it succeeds or reveals a violation.
async fn insist<T, F: Future<Output = Result<T, Setback>>>(
    action: &str,
    request: impl Fn() -> F,
) -> Result<T, Violation> {
    let request = &request;
    let attempt = move || async move {
        match request().await {
            Ok(value) => Ok(Ok(value)),
            Err(Setback::Violation(violation)) => Ok(Err(violation)),
            Err(Setback::Request(why)) => Err(why),
        }
    };
    retry(action, attempt).await?
}

/// A client, with the state against which its replies are checked.
struct Caller<'a> {
    shared: &'a Shared,
    workload: &'a Workload,
    client: Client,
}

impl Caller<'_> {
    fn checker(&self) -> RefMut<'_, Checker> {
        RefMut::map(self.shared.borrow_mut(), |world| &mut world.checker)
    }

    fn count(&self, count: Count) {
        self.checker().journal.count(count);
    }

    fn is_in_added_group(&self, log: LogId) -> bool {
        log.group() > self.shared.borrow().plan.control_group()
    }

    fn worker(&self, log: LogId) -> Worker {
        let (client, ledger) = (self.client.of_log(log), self.workload.ledger(log));
        Worker { shared: self.shared.clone(), client, ledger }
    }
}

#[derive(Default)]
pub(super) struct Workload {
    ledgers: RefCell<BTreeMap<LogId, Rc<RefCell<Ledger>>>>,
    /// The logs that all clients keep using, one in each group.
    lasting: RefCell<Vec<LogId>>,
    pub transactions: transactions::Transactions,
}

impl Workload {
    pub(super) async fn create_logs(client: &Client, groups: u16) -> Result<Workload, Violation> {
        let workload = Workload::default();
        for group in (0..groups).map(GroupId) {
            let name = log_name(1, group, groups);
            let config = LogConfig::named(&name);
            let log = retry("create a log", || client.create_log(&config)).await?;
            workload.lasting.borrow_mut().push(log);
        }
        Ok(workload)
    }

    fn ledger(&self, log: LogId) -> Rc<RefCell<Ledger>> {
        let new = || Rc::new(RefCell::new(Ledger { log, ..Ledger::default() }));
        self.ledgers.borrow_mut().entry(log).or_insert_with(new).clone()
    }

    /// The highest tail that clients have seen of each log.
    fn tails(&self) -> BTreeMap<u32, u64> {
        self.ledgers.borrow().iter().map(|(log, ledger)| (log.0, ledger.borrow().tail())).collect()
    }

    /// Runs the clients until the first violation. They are given only the founders' addresses.
    pub(super) async fn run(&self, shared: &Shared) -> Result<(), Violation> {
        let founders = Vec::from_iter(shared.borrow().plan.founder_ids());
        let mut callers = Vec::new();
        for _ in 0..CLIENTS {
            let client = connect(shared, &founders).await?;
            callers.push(Caller { shared, workload: self, client });
        }
        tokio::try_join!(self.run_workers(shared, &callers), self.use_added_groups(&callers))?;
        Ok(())
    }

    /// Gives each client a worker for each lasting log, as those logs appear.
    async fn run_workers(&self, shared: &Shared, callers: &[Caller<'_>]) -> Result<(), Violation> {
        let mut workers = JoinSet::new();
        loop {
            let new = self.lasting.borrow()[workers.len() / CLIENTS..].to_vec();
            for log in new {
                for (index, caller) in callers.iter().enumerate() {
                    let rng = shared.borrow_mut().fork_rng();
                    workers.spawn_local(caller.worker(log).run(index, rng));
                }
            }
            if let Ok(Some(ended)) = timeout(POLL_INTERVAL, workers.join_next()).await {
                return ended.map_err(|error| Violation::new("panic", error))?;
            }
        }
    }

    async fn use_added_groups(&self, callers: &[Caller<'_>]) -> Result<(), Violation> {
        let (first, second, shared) = (&callers[0], &callers[1], callers[0].shared);
        if shared.borrow().plan.added_groups == 0 {
            return Ok(());
        }
        // An earlier token would raise the feature level, which turning placement on should do.
        while shared.borrow().checker.map().is_none() {
            sleep(POLL_INTERVAL).await;
        }
        let rng = || shared.borrow_mut().fork_rng();
        tokio::try_join!(
            self.add_lasting_logs(first),
            spread_logs::run(first, rng()),
            spread_logs::run(second, rng()),
            tokens::run(first, rng()),
            backups::run(second, rng()),
        )?;
        Ok(())
    }

    fn covers(&self, group: GroupId) -> bool {
        self.lasting.borrow().iter().any(|log| log.group() == group)
    }

    /// Creates spread logs whenever an active group has no lasting log.
    async fn add_lasting_logs(&self, caller: &Caller<'_>) -> Result<(), Violation> {
        let mut created = 0;
        loop {
            sleep(2 * POLL_INTERVAL).await;
            let map = caller.shared.borrow().map();
            if map.log_groups().all(|group| self.covers(group)) {
                continue;
            }
            created += 1;
            let name = format!("lasting-{created}");
            let log = insist("spread a log", || spread_logs::create(caller, &name, true)).await?;
            if !self.covers(log.group()) {
                self.lasting.borrow_mut().push(log);
            }
        }
    }

    /// Waits for the current faults to end, and then for every client to append to every lasting
    /// log.
    pub(super) async fn require_progress(&self, shared: &Shared) -> Result<(), Violation> {
        outlast_faults(shared).await;
        let ledgers = Vec::from_iter(self.lasting.borrow().iter().map(|log| self.ledger(*log)));
        let counts = || Vec::from_iter(ledgers.iter().flat_map(|of| of.borrow().acknowledged));
        let before = counts();
        wait_until_clear(shared, PROGRESS_WITHIN, |_| {
            // The first acknowledgement may be that of an earlier append.
            let stuck = counts().iter().zip(&before).position(|(now, then)| *now < then + 2)?;
            let group = ledgers[stuck / CLIENTS].borrow().log.group();
            Some(format!("client {} cannot append to group {group}", stuck % CLIENTS))
        })
        .await
    }

    /// Requires each kind of request to succeed once more, and reads everything back.
    pub(super) async fn finish(&self, shared: &Shared, client: Client) -> Result<(), Violation> {
        let caller = Caller { shared, workload: self, client };
        if shared.borrow().plan.added_groups > 0 {
            let mut rng = shared.borrow_mut().fork_rng();
            spread_logs::finish(&caller).await?;
            tokens::create_and_revoke(&caller, Duration::ZERO, &mut rng).await?;
            backups::finish(&caller).await?;
        }
        Box::pin(self.transactions.finish(shared, caller.client.clone())).await?;
        self.read_all(&caller).await
    }

    /// Reads every retained record of the logs that no client has tried to delete.
    async fn read_all(&self, caller: &Caller<'_>) -> Result<(), Violation> {
        let (deadline, mut tails) = (Instant::now() + PROGRESS_WITHIN, self.tails());
        tails.retain(|log, _| !caller.checker().names.doomed.contains(&LogId(*log)));
        for (log, tail) in tails {
            let (worker, group, mut next) = (caller.worker(LogId(log)), LogId(log).group(), 0);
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
