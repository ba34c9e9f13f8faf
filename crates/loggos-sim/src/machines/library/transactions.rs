//! The tasks of a library client that runs transactions on a few logs, which all clients share.
//! These clusters have no courier, so every transaction stays within one group.
//!
//! The tasks report what they see to `checks/transactions.rs`. A checklist is done once a new
//! transaction has committed to every log, and a scan and a subscriber have each read that far.

mod readers;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::compaction::CompactionSettings;
use loggos_client::{Client, LogConfig, Position, ReadLevel};
use tokio::time::sleep;

use self::writer::Writer;
use super::ClientSetup;
use super::workload::Reports;
use crate::parts::record::TRANSACTED_PREFIX;
use crate::plan::{millis, pick};

const WRITERS: usize = 2;
const LOGS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

struct Log {
    client: Client,
    /// Whether the log may be compacted. Its records then follow from their positions.
    has_keys: bool,
    /// The highest tail that a reply has reported.
    tail: AtomicU64,
    /// The position that the subscriber has reached.
    followed: AtomicU64,
}

impl Log {
    fn tail(&self) -> u64 {
        self.tail.load(Ordering::Relaxed)
    }
}

/// What the tasks of one client share.
struct Host {
    setup: ClientSetup,
    reports: Arc<Reports>,
    logs: Vec<Log>,
    next_value: AtomicU64,
}

impl Host {
    /// Pauses, and returns whether the random workload goes on.
    async fn pause(&self, rng: &mut Rng, ms_max: u64) -> bool {
        sleep(millis(rng, 0, ms_max)).await;
        !self.reports.has_checklist()
    }

    fn draw_log(&self, rng: &mut Rng) -> &Log {
        &self.logs[rng.below(LOGS as u64) as usize]
    }
}

pub(super) async fn run(client: Client, setup: ClientSetup, reports: Arc<Reports>) {
    let rng = &mut Rng::new(setup.seed ^ 1 << 55);
    assert_eq!(setup.group_count, 1, "the names of the logs do not choose a group");
    let mut logs = Vec::new();
    while logs.len() < LOGS {
        let config = LogConfig::named(&format!("{TRANSACTED_PREFIX}{}", logs.len()));
        if let Ok(log) = client.create_log(&config).await {
            let (tail, followed) = Default::default();
            logs.push(Log {
                client: client.of_log(log),
                has_keys: logs.is_empty(),
                tail,
                followed,
            });
        } else {
            sleep(POLL_INTERVAL).await;
        }
    }
    let host = Arc::new(Host { setup, reports, logs, next_value: AtomicU64::new(0) });
    let mut fork = || (host.clone(), Rng::new(rng.next_u64()));
    for _ in 0..WRITERS {
        tokio::spawn(Writer::new(fork()).run());
    }
    tokio::spawn(manage_logs(fork()));
    tokio::spawn(readers::read_at_random(fork()));
    tokio::spawn(readers::poll_at_stable(fork()));
    for index in 0..LOGS {
        tokio::spawn(readers::subscribe(host.clone(), index));
    }
    complete_checklists(&host, Writer::new(fork())).await;
}

/// Trims the logs, also beyond their stable positions, and turns compaction by key on and off.
async fn manage_logs((host, mut rng): (Arc<Host>, Rng)) {
    while host.pause(&mut rng, 1200).await {
        let log = host.draw_log(&mut rng);
        if log.has_keys && rng.below(4) > 0 {
            let mut settings = CompactionSettings::default();
            settings.tombstone_retention_ms = pick(&mut rng, &[0, 300, 2000]);
            settings.lag_ms_min = pick(&mut rng, &[0, 200]);
            (settings.lag_ms_max, settings.uncleaned_percent) = (Some(1000), rng.below(60) as u8);
            _ = log.client.set_compaction((rng.below(5) > 0).then_some(settings)).await;
        } else if rng.below(4) == 0 {
            _ = log.client.trim_unchecked(Position(rng.below(log.tail() * 5 / 4 + 1)), None).await;
        }
    }
}

async fn complete_checklists(host: &Host, mut writer: Writer) {
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(checklist) = host.reports.lacks_transaction() else { continue };
        if !writer.commit_to_every_log().await {
            continue;
        }
        for log in &host.logs {
            let (mut next, end) = (0, log.tail());
            while next < end {
                match readers::read(host, log, next, ReadLevel::ReadIndex, 0).await {
                    Some(reached) if reached > next => next = reached,
                    _ => sleep(POLL_INTERVAL).await,
                }
            }
            while host.setup.must_follow && log.followed.load(Ordering::Relaxed) < end {
                sleep(POLL_INTERVAL).await;
            }
        }
        host.reports.has_transacted(checklist);
    }
}
