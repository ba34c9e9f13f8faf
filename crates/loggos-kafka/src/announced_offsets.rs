//! Detects a producer that has announced offsets with AddOffsetsToTxn, but does not send them.
//!
//! librdkafka caches a consumer group's coordinator, and keeps that entry after it has discarded
//! the broker for being absent from Metadata. It then waits for a connection that it never opens,
//! and no timeout applies. It looks for the coordinator again only when one of its connections
//! opens or closes, so the broker that has received the announcement closes its own.
//!
//! Listing stopped brokers in Metadata would only postpone the problem, because the cache outlives
//! any reasonable delay, and it would fail the tools that query every listed broker.

use std::future::pending;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use loggos_gateway_common::kafka::groups::{log_name, shard_of};
use tokio::time::{Instant, sleep, sleep_until};

use crate::app::App;

/// Clients send the offsets at once, so this only has to cover a few round trips and a commit.
const DELAY_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
struct Announcement {
    producer: u64,
    group: String,
    due_at: Instant,
}

/// A connection's last announcement, until its offsets are known to be stored or obsolete.
#[derive(Debug, Default)]
pub(crate) struct AnnouncedOffsets(Mutex<Option<Announcement>>);

impl AnnouncedOffsets {
    fn set(&self, announcement: Option<Announcement>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = announcement;
    }

    pub(crate) fn expect(&self, producer: u64, group: String) {
        self.set(Some(Announcement { producer, group, due_at: Instant::now() + DELAY_MAX }));
    }

    pub(crate) fn forget(&self) {
        self.set(None);
    }

    /// Completes once the offsets are late and their group has a coordinator. The client must find
    /// one when it looks again, because it gives up after three attempts.
    pub(crate) async fn overdue(&self, app: &App) {
        let announcement = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if let Some(announcement) = announcement {
            if !Box::pin(announcement.is_kept(app)).await {
                return;
            }
            self.forget();
        }
        pending().await
    }
}

impl Announcement {
    /// Waits until the offsets are due, and returns whether the transaction is known to have them.
    /// If their coordinator has changed during the transaction, it may have only earlier ones.
    async fn is_kept(&self, app: &App) -> bool {
        sleep_until(self.due_at).await;
        let group = app.groups.home(&self.group);
        let home = app.client.of_group(group);
        let shard_log = log_name(shard_of(&self.group));
        loop {
            if let Ok(open) = home.open_in_group(Some(self.producer)).await
                && app.groups.coordinator(&self.group).is_some()
            {
                return open.iter().any(|open| {
                    open.logs.iter().any(|(log, _)| *log == shard_log)
                        && !app
                            .brokers
                            .has_changed_leader(group, Duration::from_millis(open.age_ms))
                });
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
