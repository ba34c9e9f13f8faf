//! Checks the secrets that clients present to a gateway, and meters their quotas.
//!
//! Each gateway caches credentials in its own way: HTTP authenticates every request, while Kafka
//! authenticates a connection.

use std::time::Duration;

use loggos_client::meters::Meters;
use loggos_client::{Client, ClientError, ClientOptions, Quota, Secret, Token};
use tokio::sync::Semaphore;

/// The delay before an unknown secret is rejected, which slows down guessing.
pub const REFUSAL_DELAY: Duration = Duration::from_millis(250);

/// An access token that was valid when it was looked up, and the secret that a client presented.
#[derive(Debug)]
pub struct Credential {
    /// The access token, which determines the client's permissions and quota.
    pub token: Token,
    /// The secret that the client presented, or `None` if the gateway requires no token.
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
        let secrets = self.secret.as_ref().zip(gateway.token.as_ref());
        let token = secrets.map(|(secret, own)| secret.vouched_by(own));
        ClientOptions { token, ..gateway.clone() }
    }

    /// Whether the token can expire or be revoked.
    pub fn is_revocable(&self) -> bool {
        self.secret.is_some() && self.token.name != Token::ROOT_NAME
    }

    /// Asks the cluster whether the secret still maps to this token. The token may have expired or
    /// been revoked, or a certificate's subject may have been bound to another token.
    pub async fn is_valid(
        &self,
        gateway: &Client,
        is_linearizable: bool,
    ) -> Result<bool, ClientError> {
        let Some(secret) = &self.secret else { return Ok(true) };
        Ok(gateway.check_token(secret, is_linearizable).await?.as_ref() == Some(&self.token))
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
