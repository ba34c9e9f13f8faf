//! What all requests share: the clients of the cluster, the numbers of logs, and the permits that
//! bound what the gateway holds.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use loggos_client::{
    Client, ClientError, ClientOptions, ClusterStatus, LogId, LogStatus, ReadLevel,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::error::{ApiError, NO_SUCH_LOG};
use crate::limits::{
    BODIES_BYTES_MAX, CONNECT_WAIT_MAX, FOLLOWERS_MAX, LOG_NAMES_MAX, OPERATION_TIME_MAX,
    REQUESTS_MAX, STATUS_AGE_MAX,
};
use crate::options::GatewayOptions;
use crate::request_metrics::RequestMetrics;

/// The name and the number of the log that every cluster has.
const DEFAULT_LOG: (&str, LogId) = ("default", LogId(0));
/// Between two attempts to reach the cluster for the first time.
const CONNECT_PAUSE: Duration = Duration::from_millis(500);

/// A client that is there once the cluster has answered for the first time.
#[derive(Debug)]
struct Connecting(watch::Receiver<Result<Client, ClientError>>);

impl Connecting {
    /// Tries until a node answers, in the background.
    fn start(targets: Vec<String>, options: ClientOptions) -> Connecting {
        let why = "no node has answered yet".to_owned();
        let (sender, receiver) = watch::channel(Err(ClientError::Unavailable { why }));
        tokio::spawn(async move {
            loop {
                let attempt = Client::connect(targets.clone(), options.clone()).await;
                let is_connected = attempt.is_ok();
                drop(sender.send_replace(attempt));
                if is_connected {
                    // From here on the client finds the nodes again by itself.
                    return;
                }
                sleep(CONNECT_PAUSE).await;
            }
        });
        Connecting(receiver)
    }

    async fn client(&self) -> Result<Client, ClientError> {
        if let Ok(client) = &*self.0.borrow() {
            return Ok(client.clone());
        }
        let mut state = self.0.clone();
        // A cluster that is not founded refuses, and does so for longer than a request can wait.
        let is_known = |state: &Result<Client, ClientError>| {
            matches!(state, Ok(_) | Err(ClientError::Refused { .. }))
        };
        match timeout(CONNECT_WAIT_MAX, state.wait_for(is_known)).await {
            Ok(Ok(state)) => state.clone(),
            _ => self.0.borrow().clone(),
        }
    }
}

/// Waits until the gateway is to end.
pub(crate) async fn stopped(stop: &mut watch::Receiver<bool>) {
    // The sender lives as long as the gateway; without one there is nothing left to serve.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// The last answers of all members, for those who come soon after.
type KnownStatus = Option<(Instant, Arc<ClusterStatus>)>;

/// The state of a gateway.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) options: GatewayOptions,
    pub(crate) requests: RequestMetrics,
    /// Turns true when the gateway is to end.
    pub(crate) stop: watch::Receiver<bool>,
    client: Connecting,
    /// Of the followers, whose pushes would hold up the answers to everybody else.
    followers: Connecting,
    /// Also takes nodes whose cluster is not founded, which have nothing but a status.
    observer: Connecting,
    log_numbers: Mutex<HashMap<String, LogId>>,
    status: tokio::sync::Mutex<KnownStatus>,
    request_permits: Arc<Semaphore>,
    follower_permits: Arc<Semaphore>,
    body_permits: Semaphore,
}

impl App {
    /// Must be called on the gateway's runtime.
    pub(crate) fn new(options: GatewayOptions, stop: watch::Receiver<bool>) -> App {
        let client = ClientOptions {
            cluster: options.cluster.clone(),
            operation_timeout: OPERATION_TIME_MAX,
            // Each of them may wait for new records.
            inflight_max: FOLLOWERS_MAX + REQUESTS_MAX,
            ..ClientOptions::default()
        };
        let observer = ClientOptions { allow_blank: true, ..client.clone() };
        App {
            followers: Connecting::start(options.targets.clone(), client.clone()),
            client: Connecting::start(options.targets.clone(), client),
            observer: Connecting::start(options.targets.clone(), observer),
            options,
            requests: RequestMetrics::default(),
            stop,
            log_numbers: Mutex::default(),
            status: tokio::sync::Mutex::default(),
            request_permits: Arc::new(Semaphore::new(REQUESTS_MAX)),
            follower_permits: Arc::new(Semaphore::new(FOLLOWERS_MAX)),
            body_permits: Semaphore::new(BODIES_BYTES_MAX),
        }
    }

    /// A client of the cluster.
    pub(crate) async fn client(&self) -> Result<Client, ApiError> {
        Ok(self.client.client().await?)
    }

    /// A client whose connection is for followers alone.
    pub(crate) async fn followers(&self) -> Result<Client, ApiError> {
        Ok(self.followers.client().await?)
    }

    /// A client that is good for the status of nodes, also before the cluster is founded.
    pub(crate) async fn observer(&self) -> Result<Client, ApiError> {
        Ok(self.observer.client().await?)
    }

    /// How the cluster is, or was a moment ago: many who watch it cost no more than one.
    pub(crate) async fn cluster_status(&self) -> Result<Arc<ClusterStatus>, ApiError> {
        let observer = self.observer().await?;
        let mut known = self.status.lock().await;
        if let Some((at, status)) = &*known
            && at.elapsed() < STATUS_AGE_MAX
        {
            return Ok(status.clone());
        }
        let status = Arc::new(observer.cluster_status().await?);
        *known = Some((Instant::now(), status.clone()));
        Ok(status)
    }

    /// The log of this name, as it is now.
    pub(crate) async fn find_log(
        &self,
        name: &str,
        level: ReadLevel,
    ) -> Result<LogStatus, ApiError> {
        let found = self.client().await?.find_log(name, level).await?;
        let found = found.ok_or_else(|| ApiError::no_such_log(name))?;
        self.remember(name, LogId(found.log));
        Ok(found)
    }

    /// Does `operation` with a client of the log. Numbers of logs are remembered; they are never
    /// used again, so that an old one leads to no other log, but to none. Then the name is looked
    /// up again, since a new log may have it.
    pub(crate) async fn with_log<T, E, F>(
        &self,
        name: &str,
        operation: impl Fn(Client) -> F,
    ) -> Result<T, ApiError>
    where
        E: Into<ApiError>,
        F: Future<Output = Result<T, E>>,
    {
        let client = self.client().await?;
        if let Some(log) = self.remembered(name) {
            match operation(client.of_log(log)).await.map_err(Into::into) {
                Err(error) if error.code == NO_SUCH_LOG => self.forget(name),
                result => return result,
            }
        }
        let found = self.find_log(name, ReadLevel::ReadIndex).await?;
        operation(client.of_log(LogId(found.log))).await.map_err(Into::into)
    }

    fn log_numbers(&self) -> MutexGuard<'_, HashMap<String, LogId>> {
        self.log_numbers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remembered(&self, name: &str) -> Option<LogId> {
        let (default, log) = DEFAULT_LOG;
        self.log_numbers().get(name).copied().or((name == default).then_some(log))
    }

    fn remember(&self, name: &str, log: LogId) {
        let mut numbers = self.log_numbers();
        if numbers.len() >= LOG_NAMES_MAX {
            numbers.clear();
        }
        numbers.insert(name.to_owned(), log);
    }

    fn forget(&self, name: &str) {
        self.log_numbers().remove(name);
    }

    /// Lets one more request in.
    pub(crate) fn admit_request(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = self.request_permits.clone().try_acquire_owned();
        permit.map_err(|_| ApiError::overloaded(format!("{REQUESTS_MAX} requests are going on")))
    }

    /// Lets one more follower in.
    pub(crate) fn admit_follower(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        let permit = self.follower_permits.clone().try_acquire_owned();
        permit.map_err(|_| ApiError::overloaded(format!("{FOLLOWERS_MAX} followers are there")))
    }

    /// Lets in the body of an append, piece by piece.
    pub(crate) fn admit_body(&self) -> BodyPermit<'_> {
        BodyPermit { budget: &self.body_permits, bytes: 0 }
    }
}

/// The bytes of one body. They count as they come: a client that only announces them takes nothing
/// from the others.
pub(crate) struct BodyPermit<'a> {
    budget: &'a Semaphore,
    bytes: usize,
}

impl BodyPermit<'_> {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), ApiError> {
        let more = self.budget.try_acquire_many(bytes as u32);
        more.map_err(|_| ApiError::overloaded("too many bytes of appends are on their way"))?
            .forget();
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for BodyPermit<'_> {
    fn drop(&mut self) {
        self.budget.add_permits(self.bytes);
    }
}
