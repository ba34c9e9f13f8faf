//! State shared by all requests: the cluster's clients, the ids of logs, and the permits that limit
//! the gateway's resources.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use loggos_budget::Budget;
use loggos_client::health::ClusterHealth;
use loggos_client::tier::TierStatus;
use loggos_client::{
    Client, ClientOptions, ClusterStatus, Compression, GroupId, LogId, NodeId, NodeStatus,
};
use loggos_gateway_common::kafka::group_report::{self, GroupReport};
use tokio::sync::{OnceCell, Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::common::accounts::{Account, Accounts, Admission};
use crate::common::connecting::{Clients, Connecting};
use crate::common::error::ApiError;
use crate::common::huge_responses::HugeResponses;
use crate::common::limits::{
    KAFKA_GROUPS_AGE_MAX, LOG_NAMES_MAX, OPERATION_TIME_MAX, REQUESTS_MAX, STATUS_AGE_MAX,
    SUBSCRIBERS_MAX,
};
use crate::common::options::GatewayOptions;
use crate::common::revisions::RevisionReaders;
use crate::monitoring::history::History;
use crate::monitoring::request_metrics::RequestMetrics;

/// The name and the number of the log that every cluster has.
const DEFAULT_LOG: (&str, LogId) = ("default", LogId(0));

/// Waits until the gateway starts to shut down.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // The sender lives as long as the gateway; without one there is nothing left to serve.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// The cached cluster status and the time when it was fetched.
type KnownStatus = Option<(Instant, Arc<ClusterStatus>)>;

#[derive(Debug)]
pub(crate) struct App {
    pub(crate) options: GatewayOptions,
    pub(crate) codec: Compression,
    pub(crate) requests: RequestMetrics,
    pub(crate) history: History,
    /// Becomes true when the gateway starts to shut down.
    pub(crate) stop: watch::Receiver<bool>,
    pub(crate) accounts: Accounts,
    pub(crate) budget: Budget,
    pub(crate) revision_readers: RevisionReaders,
    pub(crate) huge_responses: HugeResponses,
    /// The same limit for subscribers, whose long queue would otherwise make requests time out.
    pub(crate) huge_events: HugeResponses,
    /// The clients that use the gateway's own access token.
    clients: Clients,
    /// A client for status requests, which also connects to nodes that still wait for `init`.
    observer: Connecting,
    log_numbers: Mutex<HashMap<String, LogId>>,
    status: tokio::sync::Mutex<KnownStatus>,
    kafka_groups: tokio::sync::Mutex<Option<(Instant, Arc<[GroupReport]>)>>,
    health: tokio::sync::Mutex<Option<(Arc<ClusterStatus>, Arc<ClusterHealth>)>>,
    tier_reports: tokio::sync::Mutex<Option<(Instant, Arc<[TierStatus]>)>>,
    cluster_id: OnceCell<u64>,
    own_id: OnceCell<NodeId>,
    request_permits: Arc<Semaphore>,
    follower_permits: Arc<Semaphore>,
}

impl App {
    /// Must be called on the gateway's runtime.
    pub(crate) fn new(
        mut options: GatewayOptions,
        codec: Compression,
        budget: Budget,
        stop: watch::Receiver<bool>,
    ) -> App {
        options.client.operation_timeout = OPERATION_TIME_MAX;
        let factor = options.api.factor();
        // Every request and subscriber may have a read in flight that waits for new records.
        options.client.inflight_max = factor * (SUBSCRIBERS_MAX + REQUESTS_MAX);
        let observer = ClientOptions { allow_blank: true, ..options.client.clone() };
        App {
            accounts: Accounts::new(options.quota),
            revision_readers: RevisionReaders::new(budget.clone()),
            budget,
            huge_responses: HugeResponses::new(),
            huge_events: HugeResponses::new(),
            clients: Clients::new(&options.targets, options.client.clone(), codec),
            observer: Connecting::start(options.targets.clone(), observer, Compression::None),
            codec,
            options,
            requests: RequestMetrics::default(),
            history: History::default(),
            stop,
            log_numbers: Mutex::default(),
            status: tokio::sync::Mutex::default(),
            kafka_groups: tokio::sync::Mutex::default(),
            health: tokio::sync::Mutex::default(),
            tier_reports: tokio::sync::Mutex::default(),
            cluster_id: OnceCell::new(),
            own_id: OnceCell::new(),
            request_permits: Arc::new(Semaphore::new(factor * REQUESTS_MAX)),
            follower_permits: Arc::new(Semaphore::new(factor * SUBSCRIBERS_MAX)),
        }
    }

    /// Returns a cluster client with the gateway's own permissions.
    pub(crate) async fn client(&self) -> Result<Client, ApiError> {
        Ok(self.clients.for_requests().await?)
    }

    /// Returns the client whose connection is reserved for subscribers.
    pub(crate) async fn followers(&self) -> Result<Client, ApiError> {
        Ok(self.clients.for_followers().await?)
    }

    /// Returns a client for status requests, which works even before the cluster is founded.
    pub(crate) async fn observer(&self) -> Result<Client, ApiError> {
        Ok(self.observer.client().await?)
    }

    /// The id of the gateway's own node, if it has one.
    pub(crate) async fn own_id(&self) -> Result<Option<NodeId>, ApiError> {
        let Some(own) = &self.options.own_node else { return Ok(None) };
        if !self.own_id.initialized() {
            _ = self.own_id.set(self.observer().await?.node_at(own).await?);
        }
        Ok(self.own_id.get().copied())
    }

    /// The status of the group's replica on the gateway's own node. Returns `None` if the gateway
    /// is standalone, or if placement is on and the node serves no such replica.
    pub(crate) async fn own_status(&self, group: GroupId) -> Result<Option<NodeStatus>, ApiError> {
        let Some((node, own)) = self.own_id().await?.zip(self.options.own_node.as_deref()) else {
            return Ok(None);
        };
        let client = self.observer().await?.of_group(group);
        let Some(replica) = Box::pin(client.open_replica(node, own)).await? else {
            return Ok(None);
        };
        Ok(Some(replica.status().await?))
    }

    /// Returns the cluster's status, which is cached briefly so that callers share one query.
    pub(crate) async fn cluster_status(&self) -> Result<Arc<ClusterStatus>, ApiError> {
        let observer = self.observer().await?;
        let mut known = self.status.lock().await;
        if let Some((at, status)) = &*known
            && at.elapsed() < STATUS_AGE_MAX
        {
            return Ok(status.clone());
        }
        let status = Arc::new(observer.cluster_status().await?);
        // Do not cache a blank cluster's status: it is stale as soon as `init` returns.
        let is_founded = status.first.newest().is_none_or(|node| node.cluster_id.is_some());
        *known = is_founded.then(|| (Instant::now(), status.clone()));
        Ok(status)
    }

    /// Returns the status with its health findings, which are computed once per cached status.
    pub(crate) async fn cluster_health(&self) -> Result<Arc<ClusterHealth>, ApiError> {
        let status = self.cluster_status().await?;
        let mut known = self.health.lock().await;
        if let Some((_, health)) = known.as_ref().filter(|(of, _)| Arc::ptr_eq(of, &status)) {
            return Ok(health.clone());
        }
        let health = self.observer().await?.health(ClusterStatus::clone(&status)).await;
        Ok(known.insert((status, Arc::new(health))).1.clone())
    }

    /// What the replicas reported about the tier a moment ago. Concurrent callers share one round.
    pub(crate) async fn tier_reports(
        &self,
        cluster: &ClusterStatus,
    ) -> Result<Arc<[TierStatus]>, ApiError> {
        let tier = self.observer().await?.tier();
        let mut known = self.tier_reports.lock().await;
        if let Some((at, reports)) = &*known
            && at.elapsed() < STATUS_AGE_MAX
        {
            return Ok(reports.clone());
        }
        let reports = tier.reports(cluster).await;
        Ok(known.insert((Instant::now(), reports.into())).1.clone())
    }

    /// All of Kafka's consumer groups as of a moment ago. Concurrent callers share one read.
    pub(crate) async fn kafka_groups(&self) -> Result<Arc<[GroupReport]>, ApiError> {
        let known = timeout(OPERATION_TIME_MAX, self.kafka_groups.lock()).await;
        let mut known = known.map_err(|_| ApiError::unavailable("the groups cannot be read"))?;
        if let Some((at, groups)) = &*known
            && at.elapsed() < KAFKA_GROUPS_AGE_MAX
        {
            return Ok(groups.clone());
        }
        let groups = group_report::read_all(&self.client().await?).await?;
        Ok(known.insert((Instant::now(), groups.into())).1.clone())
    }

    /// The cluster id in etcd's responses: a checksum of the Loggos cluster id.
    pub(crate) async fn cluster_id(&self) -> Result<u64, ApiError> {
        let ask = async || {
            let id = self.client().await?.status().await?.cluster_id.unwrap_or_default();
            Ok(u64::from(crc32fast::hash(id.as_bytes())))
        };
        self.cluster_id.get_or_try_init(ask).await.copied()
    }

    fn log_numbers(&self) -> MutexGuard<'_, HashMap<String, LogId>> {
        self.log_numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached id of the log with this name, which may be stale.
    pub(crate) fn remembered(&self, name: &str) -> Option<LogId> {
        let (default, log) = DEFAULT_LOG;
        self.log_numbers().get(name).copied().or((name == default).then_some(log))
    }

    pub(crate) fn remember(&self, name: &str, log: LogId) {
        let mut numbers = self.log_numbers();
        if numbers.len() >= LOG_NAMES_MAX {
            numbers.clear();
        }
        numbers.insert(name.to_owned(), log);
    }

    pub(crate) fn forget(&self, name: &str) {
        self.log_numbers().remove(name);
    }

    /// Takes a request permit, or fails if there are too many concurrent requests.
    pub(crate) fn admit_request(&self, account: Option<&Account>) -> Result<Admission, ApiError> {
        let place = Admission::take(&self.request_permits, account.map(|of| &of.requests));
        place.ok_or_else(|| {
            let limit = self.options.api.factor() * REQUESTS_MAX;
            ApiError::overloaded(format!("too many concurrent requests (at most {limit})"))
        })
    }

    /// Takes a subscriber permit, or fails if there are too many subscribers.
    pub(crate) fn admit_subscriber(
        &self,
        account: Option<&Account>,
    ) -> Result<Admission, ApiError> {
        let place = Admission::take(&self.follower_permits, account.map(|of| &of.followers));
        place.ok_or_else(|| {
            let limit = self.options.api.factor() * SUBSCRIBERS_MAX;
            ApiError::overloaded(format!("too many subscribers (at most {limit})"))
        })
    }
}
