//! Reads committed offsets from a shard's log, at a gateway that does not coordinate the shard.
//!
//! Kafka answers `NOT_COORDINATOR` instead, but librdkafka does not recover from that: its consumer
//! never reads the partitions that it asked about, and its admin client never looks elsewhere.

use std::time::Duration;

use loggos_client::{Client, ClientError};
use loggos_gateway_common::kafka::groups::{Stored, read_shard_log};
use loggos_gateway_common::restore_marker::require_no_restore;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::adoption::adoption;
use super::driver::{JOBS_MAX, Job, Ownership, answer_from};
use super::settings::Settings;
use crate::error::Code;

/// Long enough for an ordinary election. A gateway that takes longer may be cut off, and its client
/// should look for another.
const READ_TIME_MAX: Duration = Duration::from_secs(4);

pub(super) struct StandIn {
    pub client: Client,
    pub log_name: String,
    pub settings: Settings,
    pub is_owner: Ownership,
    pub jobs: mpsc::Receiver<Job>,
}

impl StandIn {
    /// Serves read-only jobs until the `Shard` is dropped. Those that arrive during one read of the
    /// log share the next, so none sees a state from before its arrival.
    pub(super) async fn run(mut self) {
        let (mut batch, mut last_error) = (Vec::new(), String::new());
        while self.jobs.recv_many(&mut batch, JOBS_MAX).await > 0 {
            let error = match timeout(READ_TIME_MAX, self.read()).await {
                Ok(Ok(stored)) => {
                    answer_from(stored, &self.settings, &mut batch);
                    last_error.clear();
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "the read has timed out".to_owned(),
            };
            if error != last_error {
                tracing::info!(
                    log = self.log_name,
                    error,
                    "cannot read the offsets of Kafka groups"
                );
                last_error = error;
            }
            // The client should wait here if it would only be sent back.
            let is_owner = (self.is_owner)() == Some(true);
            let code =
                if is_owner { Code::CoordinatorLoadInProgress } else { Code::NotCoordinator };
            batch.drain(..).for_each(|job| _ = job.reply.send(Err(code)));
        }
    }

    async fn read(&self) -> Result<Stored, ClientError> {
        require_no_restore(&self.client).await?;
        let mut stored = read_shard_log(&self.client, &self.log_name).await?;
        // After a recovery, answer as the coordinator will once it has taken over.
        adoption(&self.client, &stored).await?.into_iter().for_each(|record| stored.replay(record));
        Ok(stored)
    }
}
