//! The gateway's clients of the cluster, which may not be there yet when it starts.

use std::sync::OnceLock;
use std::time::Duration;

use loggos_client::{Client, ClientError, ClientOptions, Compression};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::compression;
use crate::limits::CONNECT_WAIT_MAX;

/// Between two attempts to reach the cluster for the first time.
const CONNECT_PAUSE: Duration = Duration::from_millis(500);

/// A client that is there once the cluster has answered for the first time.
#[derive(Debug)]
pub(crate) struct Connecting(watch::Receiver<Result<Client, ClientError>>);

impl Connecting {
    /// Tries until a node answers, in the background.
    pub(crate) fn start(
        targets: Vec<String>,
        options: ClientOptions,
        codec: Compression,
    ) -> Connecting {
        let why = "no node has answered yet".to_owned();
        let (sender, receiver) = watch::channel(Err(ClientError::Unavailable { why }));
        tokio::spawn(async move {
            while !sender.is_closed() {
                let attempt = Client::connect(targets.clone(), options.clone()).await;
                drop(sender.send_replace(attempt.clone()));
                if let Ok(client) = attempt {
                    tokio::select! {
                        () = compression::enable(client, codec) => {}
                        () = sender.closed() => {}
                    }
                    // From here on the client finds the nodes again by itself.
                    return;
                }
                sleep(CONNECT_PAUSE).await;
            }
        });
        Connecting(receiver)
    }

    pub(crate) async fn client(&self) -> Result<Client, ClientError> {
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

/// The clients of one token.
#[derive(Debug)]
pub(crate) struct Clients {
    targets: Vec<String>,
    options: ClientOptions,
    requests: Connecting,
    /// Of the followers, whose pushes would hold up the answers to everybody else.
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
