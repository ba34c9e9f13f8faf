//! The table in which gateways register their addresses, and the removal of dead ones.
//!
//! There are no heartbeats, and gateways need not reach each other. Instead, a client's request for
//! brokers triggers a liveness check, the *roll call*: the gateway marks all other entries, and
//! removes those whose owners do not clear the mark. A gateway that was only slow registers again.

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{Client, ClientError, LogId, ReadLevel};
use loggos_gateway_common::kafka::table::{Row, Table};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::Broker;

/// The registry log's name is this prefix plus the cluster id, so a restored cluster ignores old
/// registrations.
const LOG_PREFIX: &str = "loggos/kafka/brokers/";
const STALE_LOGS_MAX: usize = 16;
const TICK: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    pub broker: Broker,
    is_called: bool,
}

#[derive(Debug)]
pub(super) struct Registry {
    client: Client,
    own: Entry,
    pub table: Table<Entry>,
}

impl Registry {
    pub(super) async fn open(client: &Client, own: &Broker) -> Result<Registry, ClientError> {
        client.find_log(loggos_protocol::DEFAULT_LOG_NAME, ReadLevel::ReadIndex).await?;
        let unknown = || ClientError::Unavailable { why: "the cluster has no id yet".to_owned() };
        let name = format!("{LOG_PREFIX}{}", client.cluster_id().ok_or_else(unknown)?);
        let own = Entry { broker: own.clone(), is_called: false };
        Ok(Registry { client: client.clone(), own, table: Table::new(client.clone(), &name) })
    }

    /// The registered brokers, sorted by id.
    pub(super) fn brokers(&self) -> Vec<Broker> {
        let rows = self.table.cached();
        let mut brokers = Vec::from_iter(rows.values().map(|row| row.value.broker.clone()));
        brokers.sort_by_key(|broker| broker.id);
        brokers
    }

    /// Rewrites this gateway's entry whenever it is missing, outdated or marked by a liveness
    /// check. Never returns.
    pub(super) async fn stay_registered(&self) {
        let (key, mut changes) = (self.own.broker.id.to_string(), self.table.subscribe());
        loop {
            let row = changes.borrow_and_update().get(&key).cloned();
            if row.as_ref().is_some_and(|row| *row.value == self.own) {
                _ = changes.changed().await;
                continue;
            }
            if let Err(error) = self.table.swap(&key, row.as_ref(), Some(self.own.clone())).await {
                tracing::debug!(%error, "cannot register as a Kafka broker");
            }
            sleep(TICK).await;
        }
    }

    /// Deletes the broker tables of the clusters that this one was restored or recovered from.
    pub(super) async fn delete_stale_tables(&self) -> Result<(), ClientError> {
        let Some(own) = self.table.log() else { return Ok(()) };
        let logs = self.client.list_logs_after(LOG_PREFIX, STALE_LOGS_MAX, ReadLevel::ReadIndex);
        for status in logs.await? {
            if status.name.starts_with(LOG_PREFIX) && LogId(status.log) != own.log() {
                self.client.delete_log(LogId(status.log)).await?;
            }
        }
        Ok(())
    }

    /// Removes every other broker that does not answer within its `timeout`. The brokers with the
    /// ids in `exempt` are not called.
    pub(super) async fn check_liveness(
        &self,
        exempt: &[i32],
        timeout: &(impl Fn(&Broker) -> Duration + Sync),
    ) {
        let others = self.table.cached().without(&self.own.broker.id.to_string());
        let mut calls = Vec::new();
        for (key, row) in others.iter().filter(|(_, row)| !exempt.contains(&row.value.broker.id)) {
            calls.push(self.call(key, row, timeout));
        }
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "cannot check whether a Kafka broker is alive");
        }
    }

    async fn call(
        &self,
        key: &str,
        row: &Row<Entry>,
        timeout: &(impl Fn(&Broker) -> Duration + Sync),
    ) -> Result<(), ClientError> {
        let broker = &row.value.broker;
        if !row.value.is_called {
            let called = Entry { broker: broker.clone(), is_called: true };
            self.table.swap(key, Some(row), Some(called)).await?;
        }
        let called = self.table.cached().get(key).filter(|row| row.value.is_called).cloned();
        let Some(called) = called else { return Ok(()) };
        // Count ticks instead of elapsed time, to exclude elections, during which no broker can
        // answer.
        let mut waited = Duration::ZERO;
        while waited < timeout(broker) {
            sleep(TICK).await;
            waited += TICK;
            if self.table.read().await?.get(key).is_none_or(|row| row.version != called.version) {
                return Ok(());
            }
        }
        tracing::info!(broker.id, broker.host, broker.port, "removing a silent Kafka broker");
        self.table.swap(key, Some(&called), None).await.map(drop)
    }
}
