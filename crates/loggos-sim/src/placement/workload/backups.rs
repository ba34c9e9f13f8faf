//! A client that takes incremental backups, with the code of `loggos backup`.
//!
//! Property: a backup lists each log that existed throughout it, up to a tail that covers every
//! earlier acknowledgement, and has the right record at each retained position.

use std::collections::{BTreeMap, BTreeSet};

use loggos_base::LogId;
use loggos_base::rng::Rng;
use loggos_client::LogStatus;
use loggos_client::copy::{Copied, CopyError, LogCopier};
use loggos_protocol::Records;
use tokio::time::sleep;

use super::{Caller, Setback, insist, tolerate};
use crate::checks::Violation;
use crate::placement::checks::ensure;
use crate::placement::counts::Count;
use crate::plan::millis;

const ATTEMPTS: u32 = 4;

#[derive(Default)]
struct Backup {
    logs: Vec<LogStatus>,
    /// The log and position of each record in this backup or an earlier one.
    saved: BTreeSet<(u32, u64)>,
}

impl Backup {
    /// `tails` are those that clients had seen when the backup began.
    fn check(&self, omitted: &[String], tails: &BTreeMap<u32, u64>) -> Result<(), Violation> {
        ensure!(omitted.is_empty(), "backups", "a backup omits {omitted:?}");
        for LogStatus { log, name, first, tail, .. } in &self.logs {
            let known = tails.get(log).copied().unwrap_or(0);
            ensure!(*tail >= known, "backups", "a backup ends {name} at {tail}, before {known}");
            let missing = (*first..*tail).find(|at| !self.saved.contains(&(*log, *at)));
            ensure!(missing.is_none(), "backups", "a backup lacks record {missing:?} of {name}");
        }
        Ok(())
    }
}

pub(super) async fn run(caller: &Caller<'_>, mut rng: Rng) -> Result<(), Violation> {
    let mut last = Backup::default();
    loop {
        sleep(millis(&mut rng, 100, 5000)).await;
        let result = take(caller, &last).await;
        tolerate(result.map(|next| last = next))?;
    }
}

/// In a healed cluster, a full backup must succeed.
pub(super) async fn finish(caller: &Caller<'_>) -> Result<(), Violation> {
    let empty = Backup::default();
    insist("take a backup", || take(caller, &empty)).await.map(drop)
}

async fn take(caller: &Caller<'_>, last: &Backup) -> Result<Backup, Setback> {
    let (began, tails) = (caller.checker().names.now(), caller.workload.tails());
    let mut copier = LogCopier::new(&caller.client, &last.logs, ATTEMPTS);
    let mut saved = last.saved.clone();
    let backup = loop {
        match copier.step().await {
            // Only the coverage of these logs is checked, since their ledgers would have gaps.
            Ok(Copied::Run(_, run)) if caller.workload.transactions.has_log(LogId(run.log)) => {
                saved.extend((run.first..run.end()).map(|at| (run.log, at)));
            }
            Ok(Copied::Run(_, run)) => {
                let ledger = caller.workload.ledger(LogId(run.log));
                for (at, record) in (run.first..).zip(Records::new(&run.block)) {
                    let record = record.expect("the copier encodes valid blocks");
                    let parts = record.parts().expect("the copier encodes valid records");
                    ledger.borrow_mut().observe(at, parts.body)?;
                    saved.insert((run.log, at));
                }
            }
            Ok(Copied::Restart(log)) => saved.retain(|(other, _)| *other != log),
            Ok(Copied::Point(logs)) => break Backup { logs, saved },
            Err(error @ CopyError::MissingRecord(..)) => {
                return Err(Violation::new("backups", error).into());
            }
            Err(error) => return Err(Setback::Request(error.to_string())),
        }
    };
    let omitted = caller.checker().names.check_listed(&backup.logs, began)?;
    backup.check(&omitted, &tails)?;
    caller.count(Count::BackedUp);
    Ok(backup)
}
