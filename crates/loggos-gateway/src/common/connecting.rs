//! The gateway's clients of the cluster, which may be unreachable when the gateway starts.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use loggos_client::{Client, ClientError, ClientOptions, Compression, RefuseReason};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::common::compression;
use crate::common::limits::CONNECT_WAIT_MAX;

/// The pause between attempts to make the first connection to the cluster.
const CONNECT_PAUSE: Duration = Duration::from_millis(500);
/// The shorter pause that applies while requests wait for the connection.
const CONNECT_PAUSE_MIN: Duration = Duration::from_millis(20);

/// A client that becomes available once the first connection succeeds.
#[derive(Debug)]
pub(crate) struct Connecting {
    state: watch::Receiver<Result<Client, ClientError>>,
    /// Shortens the pause before the next attempt.
    hurry: Arc<Notify>,
}

impl Connecting {
    /// Tries until a node answers, in the background.
    pub(crate) fn start(
        targets: Vec<String>,
        options: ClientOptions,
        codec: Compression,
    ) -> Connecting {
        let why = "no node has answered yet".to_owned();
        let (sender, receiver) = watch::channel(Err(ClientError::Unavailable { why }));
        let hurry = Arc::new(Notify::new());
        let hurried = Arc::clone(&hurry);
        tokio::spawn(async move {
            while !sender.is_closed() {
                let attempt = Client::connect(targets.clone(), options.clone()).await;
                attempt.iter().for_each(Client::withdraw_cancelled_appends);
                attempt.iter().for_each(Client::order_appends_by_log);
                drop(sender.send_replace(attempt.clone()));
                if let Ok(client) = attempt {
                    tokio::select! {
                        () = compression::enable(client, codec) => {}
                        () = sender.closed() => {}
                    }
                    // From here on the client finds the nodes again by itself.
                    return;
                }
                sleep(CONNECT_PAUSE_MIN).await;
                _ = timeout(CONNECT_PAUSE - CONNECT_PAUSE_MIN, hurried.notified()).await;
            }
        });
        Connecting { state: receiver, hurry }
    }

    pub(crate) async fn client(&self) -> Result<Client, ClientError> {
        if let Ok(client) = &*self.state.borrow() {
            return Ok(client.clone());
        }
        let mut state = self.state.clone();
        // Report a refusal without waiting: a cluster may stay unfounded for longer than a request
        // can wait.
        let is_known = |state: &Result<Client, ClientError>| {
            matches!(state, Ok(_) | Err(ClientError::Refused { .. }))
        };
        let settle = async {
            // The cluster may have been founded since the last refusal. Of the next two attempts,
            // at least the second begins after this request.
            for _ in 0..2 {
                let is_blank = matches!(
                    *state.borrow_and_update(),
                    Err(ClientError::Refused { reason: RefuseReason::NotFounded, .. })
                );
                if is_blank {
                    self.hurry.notify_one();
                    _ = state.changed().await;
                }
            }
            _ = state.wait_for(is_known).await;
        };
        _ = timeout(CONNECT_WAIT_MAX, settle).await;
        self.state.borrow().clone()
    }
}

/// The clients of one token.
#[derive(Debug)]
pub(crate) struct Clients {
    targets: Vec<String>,
    options: ClientOptions,
    requests: Connecting,
    /// Subscribers get a separate connection, so that pushed records do not delay other replies.
    followers: OnceLock<Connecting>,
}

impl Clients {
    /// Must be called on the gateway's runtime.
    pub(crate) fn new(targets: &[String], options: ClientOptions, codec: Compression) -> Clients {
        let requests = Connecting::start(targets.to_vec(), options.clone(), codec);
        Clients { targets: targets.to_vec(), options, requests, followers: OnceLock::new() }
    }

    pub(crate) async fn for_requests(&self) -> Result<Client, ClientError> {
        self.requests.client().await
    }

    pub(crate) async fn for_followers(&self) -> Result<Client, ClientError> {
        let start =
            || Connecting::start(self.targets.clone(), self.options.clone(), Compression::None);
        self.followers.get_or_init(start).client().await
    }
}
