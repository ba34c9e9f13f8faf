//! Tracks whether the gateway reaches a leader, for calls that must not wait for one.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use loggos_client::kv::KeySpace;
use loggos_client::{ClientError, GroupId, ReadLevel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use crate::common::app::App;

pub(super) const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The time since which a group's leader probe is unanswered, or `None` while the leader responds.
#[derive(Clone, Debug)]
pub(super) struct Leader(watch::Receiver<Option<Instant>>);

impl Leader {
    /// Returns whether there is a leader, waiting until it has been missing for `limit`.
    pub(super) async fn is_there(&mut self, limit: Duration) -> bool {
        let Some(since) = *self.0.borrow_and_update() else { return true };
        timeout_at(since + limit, self.0.changed()).await.is_ok()
    }

    /// Ends once there has been no leader for `time`.
    pub(super) async fn lost_for(mut self, time: Duration) {
        while self.0.wait_for(Option::is_some).await.is_ok() && self.is_there(time).await {}
    }
}

/// One probe for each group that a call has used.
#[derive(Debug)]
pub(super) struct Leaders {
    app: Arc<App>,
    groups: Mutex<HashMap<GroupId, Leader>>,
}

impl Leaders {
    pub(super) fn new(app: Arc<App>) -> Leaders {
        Leaders { app, groups: Mutex::default() }
    }

    pub(super) async fn of(&self, space: &KeySpace) -> Result<Leader, ClientError> {
        let group = GroupId::of_log_name(space.name(), space.client().group_count().await?);
        let mut groups = self.groups.lock().unwrap_or_else(PoisonError::into_inner);
        let leader = groups.entry(group).or_insert_with(|| {
            let (missing, receiver) = watch::channel(Some(Instant::now()));
            tokio::spawn(probe(self.app.clone(), space.name().to_owned(), missing));
            Leader(receiver)
        });
        Ok(leader.clone())
    }
}

/// Probes the leader until the runtime ends. Prompt replies do not wake the receivers of `missing`.
async fn probe(app: Arc<App>, space: String, missing: watch::Sender<Option<Instant>>) {
    let ask = async || {
        let space = KeySpace::open(&app.client().await.ok()?, &space).await.ok()?;
        space.with_level(ReadLevel::Lease).status().await.ok()
    };
    loop {
        let asked_at = Instant::now();
        let mut answered = std::pin::pin!(async {
            while ask().await.is_none() {
                sleep(PROBE_INTERVAL).await;
            }
        });
        if timeout_at(asked_at + PROBE_INTERVAL, &mut answered).await.is_err() {
            missing.send_if_modified(|since| since.replace(asked_at).is_none());
            answered.await;
        }
        missing.send_if_modified(|since| since.take().is_some());
        sleep(PROBE_INTERVAL).await;
    }
}
