//! A client that takes incremental backups, with the code of `loggos backup`.
//!
//! Property: a backup lists each log that existed throughout it, up to a tail that covers every
//! earlier acknowledgement, and has the right record at each retained position. It has every
//! transaction whose commit was acknowledged before it began. Of any other one it has all records
//! or none. Most backups are cuts, which [`chain`] checks. The others pause the commits instead,
//! and may be suspended until that pause lapses.

mod chain;
mod slow_host;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loggos_base::LogId;
use loggos_base::rng::Rng;
use loggos_client::copy::{Copied, CopyError, LogCopier, Run};
use loggos_client::{Client, LogStatus};
use loggos_protocol::Records;
use tokio::time::sleep;

use self::chain::Chain;
use self::slow_host::SlowHost;
use super::{Caller, Setback, Workload, insist, tolerate};
use crate::checks::Violation;
use crate::placement::checks::ensure;
use crate::placement::counts::Count;
use crate::placement::plan::address;
use crate::placement::world::retry;
use crate::plan::{millis, pick};

const ATTEMPTS: u32 = 4;
/// How long a backup is suspended. It may pause the commits for three seconds.
const SUSPENDED_MS: (u64, u64) = (2700, 4500);

#[derive(Default)]
struct Backup {
    logs: Vec<LogStatus>,
    /// The log and position of each record or gap in this backup or an earlier one. A record of a
    /// transaction has that transaction's index.
    saved: BTreeMap<(u32, u64), Option<usize>>,
}

impl Backup {
    fn add(&mut self, workload: &Workload, run: &Run) -> Result<(), Violation> {
        let (log, transactions) = (LogId(run.log), &workload.transactions);
        if run.is_gap() {
            ensure!(transactions.has_log(log), "backups", "log {log} has a gap at {}", run.first);
            self.saved.extend((run.first..run.end()).map(|at| ((run.log, at), None)));
            return Ok(());
        }
        for (at, record) in (run.first..).zip(Records::new(&run.block)) {
            let record = record.expect("the copier encodes valid blocks");
            let body = record.parts().expect("the copier encodes valid records").body;
            let transaction = if transactions.has_log(log) {
                Some(transactions.observe(log, at, body)?)
            } else {
                workload.ledger(log).borrow_mut().observe(at, body)?;
                None
            };
            self.saved.insert((run.log, at), transaction);
        }
        Ok(())
    }

    /// Forgets each of these logs from the given position on, so that it must be copied again.
    fn rewind(&mut self, ends: &BTreeMap<u32, u64>) {
        for (id, end) in ends {
            self.saved.retain(|(log, at), _| log != id || at < end);
            if let Some(log) = self.logs.iter_mut().find(|log| log.log == *id) {
                log.tail = *end;
            }
        }
    }

    /// `tails` are those that clients had seen when the backup began.
    fn check(&self, omitted: &[String], tails: &BTreeMap<u32, u64>) -> Result<(), Violation> {
        ensure!(omitted.is_empty(), "backups", "a backup omits {omitted:?}");
        for LogStatus { log, name, first, tail, .. } in &self.logs {
            let known = tails.get(log).copied().unwrap_or(0);
            ensure!(*tail >= known, "backups", "a backup ends {name} at {tail}, before {known}");
            let missing = (*first..*tail).find(|at| !self.saved.contains_key(&(*log, *at)));
            ensure!(missing.is_none(), "backups", "a backup lacks record {missing:?} of {name}");
        }
        Ok(())
    }
}

pub(super) async fn run(caller: &Caller<'_>, mut rng: Rng) -> Result<(), Violation> {
    let (mut last, host) = (Backup::default(), connect_slow_host(caller, &mut rng).await?);
    loop {
        sleep(millis(&mut rng, 100, 5000)).await;
        let result = if caller.shared.borrow().plan.has_transactions && rng.below(2) == 0 {
            suspend_once(caller, take(caller, &last, None), &mut rng).await
        } else {
            let (chain, chain_rng) = (Chain::default(), Rng::new(rng.next_u64()));
            let start = millis(&mut rng, 0, 100);
            let write = async {
                sleep(start).await;
                Ok(tolerate(chain.extend(caller, chain_rng).await)?)
            };
            tokio::try_join!(biased; take(&host, &last, Some(&chain)), write).map(|(next, ())| next)
        };
        tolerate(result.map(|next| last = next))?;
    }
}

async fn connect_slow_host<'a>(
    caller: &Caller<'a>,
    rng: &mut Rng,
) -> Result<Caller<'a>, Violation> {
    let Caller { shared, workload, .. } = *caller;
    let targets = Vec::from_iter(shared.borrow().plan.founder_ids().map(address));
    let mut options = shared.borrow_mut().client_options(None);
    let (delay_ms_max, rng) = (pick(rng, &[20, 40, 60]), Mutex::new(Rng::new(rng.next_u64())));
    options.transport = Arc::new(SlowHost { network: options.transport, delay_ms_max, rng });
    let client = retry("connect", || Client::connect(targets.clone(), options.clone())).await?;
    Ok(Caller { shared, workload, client })
}

/// Suspends `backup` soon after it has paused the commits, when it is likely to be between the
/// listings of two groups.
async fn suspend_once<T>(caller: &Caller<'_>, backup: impl Future<Output = T>, rng: &mut Rng) -> T {
    caller.checker().paused.clear();
    let (mut backup, delay_ms_max) = (pin!(backup), pick(rng, &[5, 15, 45]));
    let moment = async {
        // It pauses one group first, and then all others at once.
        while caller.checker().paused.len() < 2 {
            sleep(Duration::from_millis(2)).await;
        }
        sleep(millis(rng, 0, delay_ms_max)).await;
    };
    tokio::select! {
        biased;
        result = &mut backup => return result,
        () = moment => {}
    }
    caller.count(Count::BackupSuspended);
    sleep(millis(rng, SUSPENDED_MS.0, SUSPENDED_MS.1)).await;
    backup.await
}

/// In a healed cluster, a full backup must succeed.
pub(super) async fn finish(caller: &Caller<'_>) -> Result<(), Violation> {
    let (empty, chain) = (Backup::default(), Chain::default());
    insist("take a backup", || take(caller, &empty, Some(&chain))).await.map(drop)
}

/// Takes a cut if there is a `chain` to check it with.
async fn take(
    caller: &Caller<'_>,
    last: &Backup,
    chain: Option<&Chain>,
) -> Result<Backup, Setback> {
    let (began, tails) = (caller.checker().names.now(), caller.workload.tails());
    let transactions = &caller.workload.transactions;
    let committed = transactions.committed();
    let mut copier = LogCopier::new(&caller.client, &last.logs, ATTEMPTS);
    if chain.is_none() {
        copier.forgo_cuts();
    }
    let mut backup = Backup { logs: Vec::new(), saved: last.saved.clone() };
    backup.logs = loop {
        let step = copier.step().await;
        backup.rewind(&copier.take_rewinds());
        match step {
            Ok(Copied::Run(_, run)) => backup.add(caller.workload, &run)?,
            Ok(Copied::Restart(log)) => backup.rewind(&BTreeMap::from([(log, 0)])),
            Ok(Copied::Point(logs)) => break logs,
            Err(error @ CopyError::MissingRecord(..)) => {
                return Err(Violation::new("backups", error).into());
            }
            Err(error) => return Err(Setback::Request(error.to_string())),
        }
    };
    let omitted = caller.checker().names.check_listed(&backup.logs, began)?;
    backup.check(&omitted, &tails)?;
    if transactions.check_whole(&committed, backup.saved.values().flatten().copied())? > 0 {
        caller.count(Count::TransactionBackedUp);
    }
    if let Some(chain) = chain {
        chain.check(caller, &copier, &backup.logs).await?;
    }
    caller.count(Count::BackedUp);
    // The next backup copies the records that were undecided again.
    backup.rewind(copier.stable_positions());
    Ok(backup)
}
