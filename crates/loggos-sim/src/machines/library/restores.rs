//! The task of a library client that restores a log with the requests of `loggos restore`, while
//! other clients and the tier keep the group's time at the present.
//!
//! A request is repeated until it succeeds. Each of its batches is one operation in the history, so
//! the checks of all appends find it if it is lost or duplicated. The model gives its records the
//! batch's old timestamp, against which reads, relocations, backups and the tier are checked.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use loggos_base::records::push_record_parts;
use loggos_base::rng::Rng;
use loggos_base::{AppendConditions, BlockPool, GroupId, LogConfig, LogId, Position};
use loggos_client::{AsRecord, Client, ClientError, ErrorCode};
use loggos_state::{BatchBuilder, Command};
use tokio::time::sleep;

use super::ClientSetup;
use super::workload::{Ended, Report, Reports};
use crate::parts::history::Kind;
use crate::parts::record::ValueId;

/// Keeps the restored records and their operations apart from the host's others.
const ID_OFFSET: u16 = 900;
const BATCHES_MAX: u64 = 3;
const PAUSE_MAX: Duration = Duration::from_millis(600);

struct Restore {
    log: LogId,
    /// The next record to restore, whose number equals its position.
    next_value: ValueId,
    timestamp_ms: u64,
}

/// A request, with the operation and the position of each batch.
type Request = (Bytes, Vec<(usize, Position)>);

impl Restore {
    fn next_request(&mut self, rng: &mut Rng, reports: &Reports) -> Request {
        let (mut values, mut operations) = (Vec::new(), Vec::new());
        let mut builder = BatchBuilder::new(BlockPool::new(0));
        for index in 0..=rng.below(BATCHES_MAX) as u32 {
            let (records, size) = (1 + rng.below(3) as u32, 1 + rng.below(40) as usize);
            let (first, mut block) = (self.next_value, Vec::new());
            for _ in 0..records {
                push_record_parts(&mut block, &self.next_value.sized(size).to_append().as_record());
                self.next_value.number += 1;
            }
            let tail = Position(first.number.into());
            let (if_tail, fence, position, moved_to) = (Some(tail), None, None, None);
            let kind = Kind::Append { first, records, size, if_tail, fence, position, moved_to };
            operations.push((reports.invoke(u32::from(ID_OFFSET) + index, self.log, kind), tail));

            let conditions = AppendConditions { if_tail, ..AppendConditions::default() };
            builder.push(&Command::backdate());
            builder.push(&Command { conditions, ..Command::append(self.log, records, &block) });
            self.timestamp_ms += rng.below(1000);
            let batch = builder.seal_at(0, self.timestamp_ms);
            values.put_u32_le(batch.value().len() as u32);
            values.put_slice(batch.value());
        }
        (values.into(), operations)
    }
}

/// Restores until the checklists begin.
pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let (client, rng) = (client.of_group(setup.group), &mut Rng::new(setup.seed ^ 1 << 52));
    let (mut restore, mut request) = (None, None);
    loop {
        sleep(rng.between(Duration::ZERO, PAUSE_MAX)).await;
        if reports.has_checklist() {
            return;
        }
        if !reports.goes_on.load(Ordering::Relaxed) {
            continue;
        }
        let Some(restore) = &mut restore else {
            restore = begin(&client, &setup).await;
            continue;
        };
        let (values, operations) =
            request.take().unwrap_or_else(|| restore.next_request(rng, &reports));
        match client.restore(values.clone()).await {
            Ok(()) => {
                reports.push(Report::Restored);
                for (operation, position) in operations {
                    reports.end(operation, Ended::Appended(position));
                }
            }
            Err(ClientError::Server { code: ErrorCode::BadRequest, text }) => {
                return reports.push(Report::Complaint(format!("a restore is refused: {text}")));
            }
            Err(_) => request = Some((values, operations)),
        }
    }
}

/// Creates the log to restore.
async fn begin(client: &Client, setup: &ClientSetup) -> Option<Restore> {
    let mut names = (0..u32::MAX).map(|number| format!("restored-{}-{number}", setup.id));
    let name = names.find(|name| GroupId::of_log_name(name, setup.group_count) == setup.group)?;
    Some(Restore {
        log: client.create_log(&LogConfig::named(&name)).await.ok()?.within_group(),
        next_value: ValueId { client: setup.id + ID_OFFSET, number: 0 },
        timestamp_ms: 1,
    })
}
