//! The task of a library client that takes backups continuously, with the code of `loggos backup`.
//! Its copy of its own group is checked at the end (`checks/backups.rs`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{LogId, Position};
use loggos_client::copy::{Copied, CopyError, LogCopier, Run};
use loggos_client::{Client, LogStatus};
use loggos_protocol::Records;
use loggos_protocol::kafka::StoredBatch;
use tokio::time::sleep;

use super::ClientSetup;
use super::workload::{Report, Reports};
use crate::parts::changelog;
use crate::parts::history::{BackupPoint, CopiedRecord};
use crate::parts::record::Record;

const ATTEMPTS: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// The longest pause after copying a run of records. It lets trims overtake the backup.
const THROTTLE_MAX: Duration = Duration::from_millis(3);

/// Takes backup points until the checklists begin.
pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let rng = &mut Rng::new(setup.seed ^ 1 << 50);
    let mut before: Vec<LogStatus> = Vec::new();
    // The positions that a restore would write to each log.
    let mut saved = BTreeMap::<u32, Vec<u64>>::new();
    loop {
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
        let (invoked, mut records) = (setup.now(), Vec::new());
        let mut positions = saved.clone();
        let mut copier = LogCopier::new(&client, &before, ATTEMPTS);
        loop {
            if reports.has_checklist() {
                return;
            }
            match copier.step().await {
                Ok(Copied::Restart(log)) => _ = positions.remove(&log),
                Ok(Copied::Run(_, run)) if run.is_gap() => {}
                Ok(Copied::Run(group, mut run)) => {
                    positions.entry(run.log).or_default().extend(run.first..run.end());
                    if let Some(batch) = StoredBatch::parse(&run.block) {
                        let mut plain = Vec::new();
                        batch.expand(&mut plain);
                        run.block = plain.into();
                    }
                    records.extend(records_of(&run).filter(|_| group == setup.group));
                    sleep(rng.between(Duration::ZERO, THROTTLE_MAX)).await;
                }
                Ok(Copied::Point(logs)) => {
                    for log in logs.iter().filter(|log| log.name.starts_with(changelog::PREFIX)) {
                        if let Err(why) = changelog::check_replay(
                            positions.entry(log.log).or_default(),
                            log.first..log.tail,
                        ) {
                            return reports.push(Report::Complaint(format!("a backup of {why}")));
                        }
                    }
                    saved = positions;
                    let own = logs.iter().filter(|log| LogId(log.log).group() == setup.group);
                    let point = BackupPoint { invoked, logs: own.cloned().collect(), records };
                    reports.push(Report::Backup(point));
                    break before = logs;
                }
                Err(error @ CopyError::MissingRecord(..)) => {
                    return reports.push(Report::Complaint(format!("a backup fails: {error}")));
                }
                Err(CopyError::NoCut(_)) => copier.forgo_cuts(),
                Err(CopyError::Overtaken(_) | CopyError::Client(_)) => break,
            }
        }
    }
}

fn records_of(run: &Run) -> impl Iterator<Item = CopiedRecord> + '_ {
    (run.first..).zip(Records::new(&run.block)).map(|(position, record)| CopiedRecord {
        log: LogId(run.log).within_group(),
        position: Position(position),
        timestamp_ms: run.timestamp_ms,
        content: record.ok().and_then(|record| Some(Record::identify(&record.parts().ok()?))),
    })
}
