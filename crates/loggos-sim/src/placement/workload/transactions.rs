//! Clients that run transactions across groups, on one further log in each group. Some of the
//! transactions fail a condition, and some are abandoned until their timeout.
//!
//! Properties: readers get every record of a committed transaction once, at its reported position,
//! and none of any other. A linearizable read never ends below the tail. Once the cluster is
//! healed, every outcome can be found out, and no transaction stays open.

use std::cell::RefCell;
use std::collections::BTreeMap;

use loggos_base::rng::Rng;
use loggos_base::{GroupId, LogConfig, LogId, Position};
use loggos_client::transaction::TransactionError;
use loggos_client::{AppendOptions, Client, ReadLevel, ReadOptions};
use loggos_protocol::transaction::{Claim, GroupSet, TransactionChange};
use tokio::time::{Instant, sleep};

use super::{Setback, connect, insist, tolerate};
use crate::checks::Violation;
use crate::machines::client::log_name;
use crate::placement::checks::ensure;
use crate::placement::counts::Count;
use crate::placement::world::{Shared, retry};
use crate::plan::{Stream, millis, pick};

/// One transaction. Each of its appends has one record, which holds the indexes of both.
#[derive(Debug, Default)]
struct Entry {
    logs: Vec<LogId>,
    /// The outcome, once its client knows it.
    commits: Option<bool>,
    /// The id under which an unknown outcome can be found out.
    id: Option<String>,
    /// The positions that the commit has reported.
    reported: Option<Vec<u64>>,
    /// The positions at which its records have been read, by append.
    found: BTreeMap<usize, u64>,
}

#[derive(Default)]
pub(crate) struct Transactions {
    /// Each log, with the position below which all records have been read.
    logs: RefCell<BTreeMap<LogId, u64>>,
    entries: RefCell<Vec<Entry>>,
}

fn record(entry: usize, append: usize) -> [Vec<u8>; 1] {
    [format!("{entry} {append}").into_bytes()]
}

fn spans_groups(logs: &[LogId]) -> bool {
    logs.iter().any(|log| log.group() != logs[0].group())
}

impl Transactions {
    pub(super) fn has_log(&self, log: LogId) -> bool {
        self.logs.borrow().contains_key(&log)
    }

    /// Runs three clients for as long as the faults go on.
    pub(crate) async fn run(&self, shared: &Shared) -> Result<(), Violation> {
        let plan = shared.borrow().plan;
        if !plan.has_transactions {
            return Ok(());
        }
        let until = Instant::now() + plan.duration;
        let founders = &Vec::from_iter(plan.founder_ids());
        let work = |index| async move {
            let mut rng = Rng::new(Stream::Transactions.seed(plan.seed, index));
            let session = Session { all: self, shared, client: connect(shared, founders).await? };
            while Instant::now() < until {
                sleep(millis(&mut rng, 10, 600)).await;
                tolerate(session.act(&mut rng).await)?;
            }
            Ok::<(), Violation>(())
        };
        tokio::try_join!(work(1), work(2), work(3)).map(drop)
    }

    /// Finds out every outcome, commits to all logs at once, and reads them to their ends.
    pub(super) async fn finish(&self, shared: &Shared, client: Client) -> Result<(), Violation> {
        let (session, logs) = (Session { all: self, shared, client }, self.log_ids());
        if logs.is_empty() {
            return Ok(());
        }
        insist("commit a transaction", || session.transact(logs.clone(), false)).await?;
        let count = self.entries.borrow().len();
        for index in 0..count {
            insist("find out an outcome", || session.resolve(index)).await?;
        }
        for home in logs.iter().map(|log| session.client.of_log(*log)) {
            let end = || async {
                match home.open_in_group(None).await {
                    Ok(open) if open.is_empty() => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            };
            retry("end every transaction", end).await?;
        }
        for log in logs {
            self.logs.borrow_mut().insert(log, 0);
            while !insist("read a transaction's log", || session.read(log)).await? {}
        }
        for entry in self.entries.borrow().iter() {
            let expected = if entry.commits == Some(true) { entry.logs.len() } else { 0 };
            let is_placed = entry.reported.as_ref().is_none_or(|at| entry.found.values().eq(at));
            ensure!(
                entry.found.len() == expected && is_placed,
                "transactions",
                "lost or torn: {entry:?}"
            );
        }
        Ok(())
    }

    fn log_ids(&self) -> Vec<LogId> {
        self.logs.borrow().keys().copied().collect()
    }

    fn add(&self, logs: &[LogId], commits: Option<bool>) -> usize {
        let mut entries = self.entries.borrow_mut();
        entries.push(Entry { logs: logs.to_vec(), commits, ..Entry::default() });
        entries.len() - 1
    }

    fn update(&self, index: usize, change: impl FnOnce(&mut Entry)) -> Result<(), Violation> {
        let entry = &mut self.entries.borrow_mut()[index];
        change(entry);
        let is_hidden = entry.commits != Some(false) || entry.found.is_empty();
        ensure!(is_hidden, "transactions", "an aborted record was read: {entry:?}");
        Ok(())
    }

    /// The indexes of the transactions that their clients know to have committed.
    pub(super) fn committed(&self) -> Vec<usize> {
        let entries = self.entries.borrow();
        (0..entries.len()).filter(|index| entries[*index].commits == Some(true)).collect()
    }

    /// Checks that a backup has all records of the `required` transactions, and all or none of each
    /// other one. `saved` has the index of the transaction of each record. Returns how many of the
    /// saved transactions span groups.
    pub(super) fn check_whole(
        &self,
        required: &[usize],
        saved: impl Iterator<Item = usize>,
    ) -> Result<usize, Violation> {
        let entries = self.entries.borrow();
        let mut counts = BTreeMap::from_iter(required.iter().map(|index| (*index, 0)));
        saved.for_each(|index| *counts.entry(index).or_default() += 1);
        for (index, count) in &counts {
            let entry = &entries[*index];
            ensure!(
                *count == entry.logs.len(),
                "backups",
                "a backup has only {count} of the records of {entry:?}"
            );
        }
        Ok(counts.keys().filter(|index| spans_groups(&entries[**index].logs)).count())
    }

    /// Checks a record that has been read, and returns the index of its transaction.
    pub(super) fn observe(&self, log: LogId, at: u64, bytes: &[u8]) -> Result<usize, Violation> {
        let indexes = str::from_utf8(bytes).ok().and_then(|text| text.split_once(' '));
        let indexes =
            indexes.and_then(|(entry, append)| entry.parse().ok().zip(append.parse().ok()));
        let foreign =
            || Violation::new("transactions", format!("log {log} has a foreign record at {at}"));
        let (index, append): (usize, usize) = indexes.ok_or_else(foreign)?;
        let mut is_in_place = false;
        self.update(index, |entry| {
            is_in_place =
                *entry.found.entry(append).or_insert(at) == at && entry.logs[append] == log;
        })?;
        ensure!(
            is_in_place,
            "transactions",
            "log {log} has a repeated or misplaced record at {at}"
        );
        Ok(index)
    }
}

/// One client's use of the logs.
struct Session<'a> {
    all: &'a Transactions,
    shared: &'a Shared,
    client: Client,
}

impl Session<'_> {
    fn count(&self, count: Count) {
        self.shared.borrow_mut().checker.journal.count(count);
    }

    async fn act(&self, rng: &mut Rng) -> Result<(), Setback> {
        let known = self.all.log_ids();
        let has_log = |group: &GroupId| known.iter().any(|log| log.group() == *group);
        let lacking = self.shared.borrow().map().log_groups().find(|group| !has_log(group));
        if let Some(group) = lacking.filter(|_| known.is_empty() || rng.below(4) == 0) {
            return self.add_log(group, rng).await;
        }
        let logs = Vec::from_iter((0..2 + rng.below(3)).map(|_| pick(rng, &known)));
        match rng.below(16) {
            0 => self.abandon(&logs, rng).await,
            1..=5 => self.read(logs[0]).await.map(drop),
            choice => self.transact(logs, choice < 9).await,
        }
    }

    async fn add_log(&self, group: GroupId, rng: &mut Rng) -> Result<(), Setback> {
        let homes = self.shared.borrow().plan.groups;
        let log = if group.0 < homes {
            self.client.create_log(&LogConfig::named(&log_name(2, group, homes))).await?
        } else {
            let name = format!("transacted-{:x}", rng.next_u64());
            self.client.create_spread_log(&LogConfig::named(&name)).await?
        };
        if self.all.log_ids().iter().all(|other| other.group() != log.group()) {
            self.all.logs.borrow_mut().insert(log, 0);
        }
        Ok(())
    }

    /// Runs a transaction. If it `is_doomed`, the condition of its last append cannot hold.
    async fn transact(&self, logs: Vec<LogId>, is_doomed: bool) -> Result<(), Setback> {
        let index = self.all.add(&logs, is_doomed.then_some(false));
        let mut transaction = self.client.transaction();
        for (append, log) in logs.iter().enumerate() {
            let if_tail = (is_doomed && append + 1 == logs.len()).then_some(Position(1 << 40));
            let options = AppendOptions { if_tail, fence: None };
            transaction = transaction.append_if(*log, options, &record(index, append));
        }
        match transaction.commit().await {
            Ok(appended) if !is_doomed => {
                let reported = Some(appended.iter().map(|of| of.first.0).collect());
                self.all.update(index, |of| (of.commits, of.reported) = (Some(true), reported))?;
                if spans_groups(&logs) {
                    self.count(Count::CommittedAcrossGroups);
                }
                Ok(())
            }
            Ok(_) => {
                Err(Violation::new("transactions", "a failed condition does not abort").into())
            }
            Err(TransactionError::OutcomeUnknown { id, .. }) => {
                self.all.update(index, |entry| entry.id = Some(id))?;
                self.resolve(index).await?;
                Err(Setback::Request("a commit was not answered".to_owned()))
            }
            Err(error) => {
                self.all.update(index, |entry| entry.commits = Some(false))?;
                if matches!(error, TransactionError::Append { .. }) {
                    self.count(Count::TransactionAborted);
                }
                Err(Setback::Request(error.to_string()))
            }
        }
    }

    /// Finds out the outcome of a transaction whose commit was not answered.
    async fn resolve(&self, index: usize) -> Result<(), Setback> {
        let Some(id) = self.all.entries.borrow()[index].id.clone() else { return Ok(()) };
        let commits = self.client.transaction_outcome(&id).await?;
        if commits.is_none() {
            return Err(Violation::new(
                "transactions",
                format!("the outcome of {id} is forgotten"),
            )
            .into());
        }
        self.count(Count::OutcomeFoundOut);
        Ok(self.all.update(index, |entry| (entry.commits, entry.id) = (commits, None))?)
    }

    /// Begins a transaction that only its timeout ends. Its last append may come after that.
    async fn abandon(&self, logs: &[LogId], rng: &mut Rng) -> Result<(), Setback> {
        let home = self.client.of_group(pick(rng, &self.all.log_ids()).group());
        home.enable_transactions().await?;
        let (index, nonce) = (self.all.add(logs, Some(false)), rng.next_u64());
        let (id, claim) = (format!("{nonce:x}"), Claim { nonce, timeout_ms: 1000, expected: None });
        let claimed = home.change_transaction(TransactionChange::Claim(id.clone(), claim)).await?;
        let user = claimed.map_err(|why| Setback::Request(why.to_string()))?.transactor;
        let groups = GroupSet::from_iter(logs.iter().map(|log| log.group()));
        _ = home.change_transaction(TransactionChange::Join(id, user, groups)).await?;
        for (append, log) in logs.iter().enumerate() {
            let (log, record) = (self.client.of_log(*log), record(index, append));
            if log.queue_in_transaction(user, AppendOptions::default(), &record).await.await.is_ok()
            {
                self.count(Count::RecordAbandoned);
            }
            sleep(millis(rng, 0, 800)).await;
        }
        Ok(())
    }

    /// Reads the log's next records, and returns whether it has reached the tail.
    async fn read(&self, log: LogId) -> Result<bool, Setback> {
        let from = self.all.logs.borrow()[&log];
        let options = ReadOptions { level: ReadLevel::ReadIndex, ..ReadOptions::default() };
        let batch = self.client.of_log(log).read(Position(from), options).await?;
        let (next, tail) = (batch.next().0, batch.tail().0);
        if next == from && from < tail {
            return Err(Violation::new(
                "transactions",
                format!("log {log} ends at {from}, not {tail}"),
            )
            .into());
        }
        for found in batch.iter() {
            self.all.observe(log, found.position.0, &found.bytes)?;
        }
        self.all.logs.borrow_mut().entry(log).and_modify(|read| *read = next.max(*read));
        Ok(next == tail)
    }
}
