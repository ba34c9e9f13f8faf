//! The access tokens that clients have presented, and the resources that each one uses.
//!
//! Owned by the [`crate::common::app::App`]. Only the cluster knows tokens, so each request asks
//! it. Guarantee: a lookup applies only to requests that arrived before it was sent. A revocation
//! therefore takes effect at once, while concurrent requests still share one lookup.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

pub(crate) use loggos_client::meters::Usage;
use loggos_client::{Client, ClientError, ClientOptions, Compression, Quota, Secret, Token};
use loggos_gateway_common::credentials::{Credential, Lookups, REFUSAL_DELAY, Validity};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::common::connecting::Clients;
use crate::common::error::ApiError;
use crate::common::limits::{ACCOUNTS_MAX, NEW_SECRETS_MAX};

/// The start time and the result of a token lookup.
type Checked = Option<(Instant, Result<(), ApiError>)>;

/// A valid access token and the resources that its clients use.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) credential: Credential,
    secret: Secret,
    /// Connections that present this token, so the nodes enforce its permissions and quota.
    clients: OnceLock<Clients>,
    /// The latest lookup of each kind: possibly stale at index 0, linearizable at index 1.
    checks: [tokio::sync::Mutex<Checked>; 2],
    /// The reference counts of these two fields track the token's open requests and streams.
    pub(crate) requests: Arc<()>,
    pub(crate) followers: Arc<()>,
}

fn invalid_token(secret: &Secret) -> ApiError {
    ApiError::unauthenticated(match secret.certificate_subject() {
        Some(subject) => format!("no token is bound to the certificate subject {subject:?}"),
        None => "the token is not known, was revoked, or has expired".to_owned(),
    })
}

/// Ends the streams that began with other permissions. Their clients may reconnect.
fn changed_token() -> ApiError {
    ApiError::unavailable("the token's permissions have changed: repeat the request".to_owned())
}

fn check_failed(error: ClientError) -> ApiError {
    ApiError::unavailable(format!("the token cannot be checked: {error}"))
}

impl Account {
    fn new(token: Token, secret: Secret, default: Quota) -> Account {
        Account {
            credential: Credential::new(token, Some(secret.clone()), default),
            secret,
            clients: OnceLock::new(),
            checks: Default::default(),
            requests: Arc::default(),
            followers: Arc::default(),
        }
    }

    pub(crate) fn clients(
        &self,
        targets: &[String],
        options: &ClientOptions,
        codec: Compression,
    ) -> &Clients {
        let options = || self.credential.client_options(options);
        self.clients.get_or_init(|| Clients::new(targets, options(), codec))
    }

    /// Fails unless the token is valid now.
    pub(crate) async fn check(
        &self,
        client: &Client,
        is_linearizable: bool,
    ) -> Result<(), ApiError> {
        let came_at = Instant::now();
        let mut last = self.checks[usize::from(is_linearizable)].lock().await;
        if let Some((asked_at, result)) = &*last
            && *asked_at > came_at
        {
            return result.clone();
        }
        let asked_at = Instant::now();
        let result = match self.credential.validity(client, is_linearizable).await {
            Ok(Validity::Valid) => Ok(()),
            Ok(Validity::Changed) => Err(changed_token()),
            Ok(Validity::Invalid) => Err(invalid_token(&self.secret)),
            Err(error) => Err(check_failed(error)),
        };
        *last = Some((asked_at, result.clone()));
        result
    }

    /// Charges `amount` to the quota and waits if it is exceeded. Returns whether it waited.
    pub(crate) async fn charge(&self, usage: Usage, amount: usize) -> bool {
        let Some(paid_at) = self.credential.meters.count(usage, amount) else { return false };
        sleep_until(paid_at).await;
        true
    }
}

/// A permit that counts against the gateway's limit on requests or streams.
#[derive(Debug)]
pub(crate) struct Admission {
    _permit: OwnedSemaphorePermit,
    _holder: Option<Arc<()>>,
}

impl Admission {
    /// Takes a permit, or returns `None` at the limit. A `holder` may have at most three times as
    /// many permits as are free, so that busy tokens leave some for the others.
    pub(crate) fn take(places: &Arc<Semaphore>, holder: Option<&Arc<()>>) -> Option<Admission> {
        if holder.is_some_and(|held| Arc::strong_count(held) > 3 * places.available_permits()) {
            return None;
        }
        Some(Admission {
            _permit: places.clone().try_acquire_owned().ok()?,
            _holder: holder.cloned(),
        })
    }
}

/// The accounts, each with the time of its last request.
#[derive(Debug)]
pub(crate) struct Accounts {
    by_secret: Mutex<HashMap<Secret, (Arc<Account>, Instant)>>,
    new_secrets: Lookups,
    /// The default for each limit that a token does not set.
    quota: Quota,
}

impl Accounts {
    pub(crate) fn new(quota: Quota) -> Accounts {
        Accounts { by_secret: Mutex::default(), new_secrets: Lookups::new(NEW_SECRETS_MAX), quota }
    }

    fn known(&self) -> MutexGuard<'_, HashMap<Secret, (Arc<Account>, Instant)>> {
        self.by_secret.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The account of a secret that is valid now.
    pub(crate) async fn find(
        &self,
        client: &Client,
        secret: Secret,
        is_linearizable: bool,
    ) -> Result<Arc<Account>, ApiError> {
        let known = self.known().get_mut(&secret).map(|(account, used_at)| {
            *used_at = Instant::now();
            account.clone()
        });
        if let Some(account) = known {
            match account.check(client, is_linearizable).await {
                Err(error) if error == invalid_token(&secret) || error == changed_token() => {
                    self.known().remove(&secret);
                }
                checked => return checked.map(|()| account),
            }
        }
        let account = self.add(self.ask(client, &secret).await?, secret);
        account.check(client, is_linearizable).await.map(|()| account)
    }

    /// Looks up a secret, and retries once after a delay in case the node lags behind a new token.
    async fn ask(&self, client: &Client, secret: &Secret) -> Result<Token, ApiError> {
        let ask =
            async || self.new_secrets.token_of(client, secret, false).await.map_err(check_failed);
        if let Some(token) = ask().await? {
            return Ok(token);
        }
        sleep(REFUSAL_DELAY).await;
        ask().await?.ok_or_else(|| invalid_token(secret))
    }

    fn add(&self, token: Token, secret: Secret) -> Arc<Account> {
        let mut known = self.known();
        if known.len() >= ACCOUNTS_MAX {
            // Evict idle accounts first, because eviction resets an account's permit counts and
            // quota.
            let all = known.values().map(|(of, used_at)| (Arc::strong_count(of) > 1, *used_at, of));
            let oldest = all.min_by_key(|(is_used, used_at, _)| (*is_used, *used_at));
            if let Some(oldest) = oldest.map(|(.., account)| account.secret.clone()) {
                known.remove(&oldest);
            }
        }
        let new = || (Arc::new(Account::new(token, secret.clone(), self.quota)), Instant::now());
        known.entry(secret.clone()).or_insert_with(new).0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn greedy_tokens_leave_room_for_the_next() {
        let (places, holders) = (Arc::new(Semaphore::new(512)), [(); 4].map(Arc::new));
        let take_all =
            |holder| Vec::from_iter(std::iter::from_fn(|| Admission::take(&places, Some(holder))));
        let taken = holders.each_ref().map(take_all);
        assert_eq!(taken.each_ref().map(Vec::len), [384, 96, 24, 6]);
        drop(taken);
        assert_eq!(take_all(&holders[3]).len(), 384);
    }
}
