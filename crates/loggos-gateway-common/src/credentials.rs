//! Checks the secrets that clients present to a gateway, and meters their quotas.
//!
//! Each gateway caches credentials in its own way: HTTP authenticates every request, while Kafka
//! authenticates a connection.

use std::time::Duration;

use loggos_client::meters::Meters;
use loggos_client::{Client, ClientError, ClientOptions, Quota, Secret, Token};
use loggos_protocol::token_records::TokenRecord;
use tokio::sync::Semaphore;

/// The delay before an unknown secret is rejected, which slows down guessing.
pub const REFUSAL_DELAY: Duration = Duration::from_millis(250);

/// What has become of a [`Credential`] since it was looked up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Validity {
    /// The secret still maps to the same token and permissions.
    Valid,
    /// The token has other permissions, so its client needs a new credential.
    Changed,
    /// The token has expired or was revoked, or the certificate's subject has another token.
    Invalid,
}

/// An access token that was valid when it was looked up, and the secret that a client presented.
#[derive(Debug)]
pub struct Credential {
    /// The access token, which determines the client's permissions and quota.
    pub token: Token,
    /// The secret that the client presented, or `None` for an anonymous client.
    secret: Option<Secret>,
    /// The token's usage at this gateway.
    pub meters: Meters,
}

impl Credential {
    /// Creates a credential. `default` supplies the quota limits that the token does not set.
    pub fn new(token: Token, secret: Option<Secret>, default: Quota) -> Credential {
        Credential { meters: Meters::new(&token, default), token, secret }
    }

    /// Returns the gateway's client options with this credential's secret in place of its own, so
    /// that the nodes enforce this token's permissions and quota.
    pub fn client_options(&self, gateway: &ClientOptions) -> ClientOptions {
        let vouched = |secret: &Secret| match &gateway.token {
            Some(own) => secret.vouched_by(own),
            None => secret.clone(),
        };
        ClientOptions { token: self.secret.as_ref().map(vouched), ..gateway.clone() }
    }

    /// The secret that the client presented, unless it is anonymous.
    pub fn secret(&self) -> Option<&Secret> {
        self.secret.as_ref()
    }

    /// Whether the token can expire or be revoked.
    pub fn is_revocable(&self) -> bool {
        self.secret.is_some() && self.token.name != Token::ROOT_NAME
    }

    /// Asks the cluster whether the secret still maps to this token.
    pub async fn validity(
        &self,
        gateway: &Client,
        is_linearizable: bool,
    ) -> Result<Validity, ClientError> {
        let Some(secret) = &self.secret else { return Ok(Validity::Valid) };
        Ok(match gateway.check_token(secret, is_linearizable).await? {
            Some(token) if token == self.token => Validity::Valid,
            Some(token) if token.name == self.token.name => Validity::Changed,
            _ => Validity::Invalid,
        })
    }
}

/// Limits concurrent token lookups, so that unauthenticated clients cannot crowd out other
/// requests.
#[derive(Debug)]
pub struct Lookups(Semaphore);

impl Lookups {
    /// Creates a limiter that allows `concurrent_max` lookups at a time. Further lookups wait.
    pub fn new(concurrent_max: usize) -> Lookups {
        Lookups(Semaphore::new(concurrent_max))
    }

    /// Looks up the access token with this name, with its hash and its SCRAM verifiers.
    pub async fn record_of(
        &self,
        gateway: &Client,
        name: &str,
    ) -> Result<Option<TokenRecord>, ClientError> {
        let _turn = self.0.acquire().await;
        gateway.token_record(name).await
    }

    /// Looks up the access token for a secret or a certificate's subject. Returns `None` if there
    /// is none.
    pub async fn token_of(
        &self,
        gateway: &Client,
        secret: &Secret,
        is_linearizable: bool,
    ) -> Result<Option<Token>, ClientError> {
        let _turn = self.0.acquire().await;
        match secret.certificate_subject() {
            Some(subject) => gateway.certificate_token(subject).await,
            None => gateway.check_token(secret, is_linearizable).await,
        }
    }
}
