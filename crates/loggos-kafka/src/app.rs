//! The state that all connections of a gateway share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use loggos_client::{Client, ClientError, Quota};
use loggos_gateway_common::pauses::ProcessPauses;
use tokio::sync::{Notify, OnceCell};
use tokio::time::sleep;

use crate::accounts::Accounts;
use crate::brokers::Brokers;
use crate::early_gaps::EarlyGaps;
use crate::group_history::Standings;
use crate::groups::Groups;
use crate::options::KafkaOptions;
use crate::outcome_waits::OutcomeWaits;
use crate::own_replicas::OwnReplicas;
use crate::scanned_times::ScannedTimes;
use crate::tails::{Pollers, Tails, poll_options};
use crate::time_bounds::TimeBounds;
use crate::topics::Topics;

const COMPRESSION_RETRY_PAUSE: Duration = Duration::from_secs(10);

pub(crate) struct App {
    pub(crate) options: KafkaOptions,
    /// The cluster client that uses the gateway's own access token, which permits everything.
    pub(crate) client: Client,
    /// The number of Paxos groups to which names are hashed.
    pub(crate) homes: u16,
    pub(crate) accounts: Accounts,
    pub(crate) topics: Arc<Topics>,
    pub(crate) brokers: Arc<Brokers>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) own_replicas: Arc<OwnReplicas>,
    pub(crate) tails: Tails,
    pub(crate) time_bounds: TimeBounds,
    /// One for each isolation level, because aborted records count only for one of them.
    pub(crate) scanned_times: [ScannedTimes; 2],
    pub(crate) early_gaps: EarlyGaps,
    pub(crate) standings: Standings,
    pub(crate) outcome_waits: OutcomeWaits,
    pub(crate) pauses: Arc<ProcessPauses>,
    /// Notified when a client is turned away because there are too many connections.
    pub(crate) crowded: Notify,
    /// Becomes true once the cluster's feature level permits the configured compression.
    pub(crate) may_compress: AtomicBool,
    has_producers: OnceCell<()>,
}

impl App {
    /// Connects to the cluster, and starts the background tasks.
    pub(crate) async fn start(
        mut options: KafkaOptions,
        more_addresses: Vec<(String, u16)>,
    ) -> Result<Arc<App>, ClientError> {
        let client = Client::connect(&options.targets, options.client.clone()).await?;
        if options.own_node.is_none() {
            options.quota = options.quota.or(default_quota(&client).await?);
        }
        let (pollers, homes) = (Pollers::connect(&options).await?, client.group_count().await?);
        let brokers = Brokers::start(client.clone(), &options, more_addresses);
        let own_replicas = OwnReplicas::new(brokers.clone(), &options, poll_options(&options));
        let app = Arc::new(App {
            accounts: Accounts::new(client.clone(), &options),
            topics: Topics::start(client.clone()),
            groups: Groups::start(client.clone(), brokers.clone(), homes, &options.memory),
            homes,
            pauses: ProcessPauses::start(),
            crowded: Notify::new(),
            time_bounds: TimeBounds::default(),
            scanned_times: Default::default(),
            early_gaps: EarlyGaps::default(),
            standings: Standings::default(),
            outcome_waits: OutcomeWaits::default(),
            may_compress: AtomicBool::new(false),
            has_producers: OnceCell::new(),
            brokers,
            tails: Tails::new(pollers, own_replicas.clone()),
            own_replicas,
            client,
            options,
        });
        if !app.options.compression.is_none() {
            tokio::spawn(app.clone().enable_compression());
        }
        Ok(app)
    }

    async fn enable_compression(self: Arc<App>) {
        while let Err(error) = self.client.set_compression(self.options.compression).await {
            tracing::warn!(%error, "the Kafka gateway does not compress appends yet");
            sleep(COMPRESSION_RETRY_PAUSE).await;
        }
        self.may_compress.store(true, Ordering::Relaxed);
    }

    /// Raises the cluster's feature level for idempotent producers, if necessary.
    pub(crate) async fn enable_producers(&self) -> Result<(), ClientError> {
        let enable = || Box::pin(self.client.enable_producers());
        self.has_producers.get_or_try_init(enable).await.copied()
    }
}

/// Reads the nodes' default request and write rate limits, which apply to clients without their own
/// quota.
async fn default_quota(client: &Client) -> Result<Quota, ClientError> {
    let limits = client.status().await?.limits;
    let rate = |name: &str| limits.iter().find(|limit| limit.name == name).map(|limit| limit.max);
    Ok(Quota {
        requests_per_s: rate("client_requests_per_s"),
        write_bytes_per_s: rate("client_write_bytes_per_s"),
        ..Quota::default()
    })
}
