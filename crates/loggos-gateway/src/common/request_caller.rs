//! The caller of a request: its access token, and the clients that act for it.
//!
//! Made for each request before its handler runs. The JSON API passes the caller's token to the
//! nodes, which authorise it as for a native client. S2 requests are authorised by the gateway.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::{Action, Client, LogId, LogStatus, ReadLevel, Secret, Token};

use crate::common::accounts::{Account, Admission, Usage};
use crate::common::app::App;
use crate::common::connecting::Clients;
use crate::common::error::{ApiCode, ApiError};
use crate::common::memory::RequestMemory;
use crate::serving::https::certificate_secret;

/// How long a local read waits for a quorum to confirm that its log does not exist.
const CONFIRM_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// The client of a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) app: Arc<App>,
    pub(crate) memory: RequestMemory,
    /// `None` means full access: the caller has the gateway's own token, or is anonymous.
    account: Option<Arc<Account>>,
    /// Whether token checks must see every revocation, because the nodes never get this token.
    is_linearizable: bool,
}

/// The token of `Bearer`, or the password of `Basic`, which is what browsers send.
pub(crate) fn secret_of(headers: &HeaderMap) -> Option<Secret> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("basic") {
        let pair = STANDARD.decode(value.trim()).ok()?;
        return Secret::new(str::from_utf8(&pair).ok()?.split_once(':')?.1);
    }
    Secret::new(value).filter(|_| scheme.eq_ignore_ascii_case("bearer"))
}

impl Caller {
    /// Checks the token of a request or of its certificate. A gateway that requires no token still
    /// checks one that is presented.
    pub(crate) async fn authenticate(
        app: &Arc<App>,
        head: &Parts,
        is_s2: bool,
    ) -> Result<Caller, ApiError> {
        let mut secret = secret_of(&head.headers);
        if is_s2 && app.options.client.token.is_none() {
            // S2's SDKs cannot omit the token, so any other text stands for an anonymous client.
            secret = secret.filter(Secret::looks_generated);
        } else if secret.is_none() && head.headers.contains_key(header::AUTHORIZATION) {
            return Err(ApiError::unauthenticated("expected `Authorization: Bearer …`"));
        }
        let secret = secret.or_else(|| certificate_secret(head));
        Caller::of_secret(app, &head.extensions, secret, is_s2).await
    }

    /// Like `authenticate`, for a secret that has already been extracted.
    pub(crate) async fn of_secret(
        app: &Arc<App>,
        request: &Extensions,
        secret: Option<Secret>,
        is_linearizable: bool,
    ) -> Result<Caller, ApiError> {
        let memory = RequestMemory::of(request);
        let mut caller = Caller { app: app.clone(), memory, account: None, is_linearizable };
        let own = app.options.client.token.as_ref();
        if own.is_none() && secret.as_ref().is_none_or(|of| of.certificate_subject().is_some()) {
            return Ok(caller);
        }
        let none = || ApiError::unauthenticated("send a token: `Authorization: Bearer …`");
        let secret = secret.ok_or_else(none)?;
        if Some(&secret) != own {
            let client = app.client().await?;
            caller.account =
                Some(Box::pin(app.accounts.find(&client, secret, is_linearizable)).await?);
        }
        Ok(caller)
    }

    /// The caller's access token, or `None` if the caller has full access.
    pub(crate) fn token(&self) -> Option<&Token> {
        self.account.as_ref().map(|account| &account.credential.token)
    }

    /// Fails unless the caller may administer the cluster.
    pub(crate) fn require_admin(&self) -> Result<(), ApiError> {
        let other = self.token().filter(|token| !token.has(Action::Admin));
        other.map_or(Ok(()), |token| {
            Err(ApiError::denied(format!(
                "the token `{}` may not administer the cluster",
                token.name
            )))
        })
    }

    /// Fails unless the token is still valid. Streaming responses call this before each chunk.
    pub(crate) async fn check_again(&self) -> Result<(), ApiError> {
        let Some(account) = &self.account else { return Ok(()) };
        account.check(&self.app.client().await?, self.is_linearizable).await
    }

    /// Charges `amount` to the caller's quota and waits if it is exceeded. This covers usage that
    /// the nodes cannot attribute to the caller.
    pub(crate) async fn charge(&self, usage: Usage, amount: usize) {
        if let Some(account) = &self.account
            && account.charge(usage, amount).await
        {
            self.app.requests.throttles.inc();
        }
    }

    /// Records the requested action in the audit log, if access tokens are in use.
    pub(crate) async fn audit(&self, action: &str, subject: &str) -> Result<(), ApiError> {
        let Some(own) = &self.app.options.client.token else { return Ok(()) };
        let client = self.app.client().await?;
        let noted = async {
            let by = match self.token() {
                Some(token) => Some(token.name.clone()),
                None => client.check_token(own, false).await?.map(|token| token.name),
            };
            client.audit(&by.unwrap_or_default(), action, subject).await
        };
        // Even if the audit record was written, the request itself has had no effect.
        noted.await.map_err(|error| ApiError::unavailable(format!("the audit log failed: {error}")))
    }

    pub(crate) fn admit_request(&self) -> Result<Admission, ApiError> {
        self.app.admit_request(self.account.as_deref())
    }

    pub(crate) fn admit_subscriber(&self) -> Result<Admission, ApiError> {
        self.app.admit_subscriber(self.account.as_deref())
    }

    /// Takes a permit from `places`, and counts it against the token's share of subscribers.
    pub(crate) fn admit_to(
        &self,
        places: &Arc<tokio::sync::Semaphore>,
    ) -> Result<Admission, ApiError> {
        let place = Admission::take(places, self.account.as_ref().map(|of| &of.followers));
        place.ok_or_else(|| ApiError::overloaded("too many streams"))
    }

    fn clients(&self) -> Option<&Clients> {
        let App { options, codec, .. } = &*self.app;
        Some(self.account.as_ref()?.clients(&options.targets, &options.client, *codec))
    }

    /// Returns a cluster client that authenticates with the caller's token.
    pub(crate) async fn client(&self) -> Result<Client, ApiError> {
        let Some(clients) = self.clients() else { return self.app.client().await };
        Ok(clients.for_requests().await?)
    }

    /// Like `client`, but on the connection reserved for subscribers.
    pub(crate) async fn followers(&self) -> Result<Client, ApiError> {
        let Some(clients) = self.clients() else { return self.app.followers().await };
        Ok(clients.for_followers().await?)
    }

    /// Looks up a log by name in the cluster, and caches its id.
    pub(crate) async fn find_log(
        &self,
        name: &str,
        level: ReadLevel,
    ) -> Result<LogStatus, ApiError> {
        let found = self.client().await?.find_log(name, level).await?;
        let found = found.ok_or_else(|| ApiError::no_such_log(name))?;
        self.app.remember(name, LogId(found.log));
        Ok(found)
    }

    /// Runs `operation` with a client of the named log. Log ids are cached. They are never reused,
    /// so a stale id fails instead of reaching another log. The name is then looked up again, in
    /// case the log was recreated.
    pub(crate) fn with_log<T, E, F>(
        &self,
        name: &str,
        operation: impl Fn(Client) -> F,
    ) -> impl Future<Output = Result<T, ApiError>>
    where
        E: Into<ApiError>,
        F: Future<Output = Result<T, E>>,
    {
        self.with_log_at(name, ReadLevel::ReadIndex, operation)
    }

    /// Like `with_log`, but looks up the name at the read's own `level`: a local read must not wait
    /// for a quorum.
    pub(crate) async fn with_log_at<T, E, F>(
        &self,
        name: &str,
        level: ReadLevel,
        operation: impl Fn(Client) -> F,
    ) -> Result<T, ApiError>
    where
        E: Into<ApiError>,
        F: Future<Output = Result<T, E>>,
    {
        let client = self.client().await?;
        if let Some(log) = self.app.remembered(name) {
            match operation(client.of_log(log)).await.map_err(Into::into) {
                Err(error) if error.code == ApiCode::NoSuchLog => self.app.forget(name),
                result => return result,
            }
        }
        // Rare steps are boxed, because every request moves its future several times.
        let found = match Box::pin(self.find_log(name, level)).await {
            // A lagging replica may not know a new log yet.
            Err(error) if error.code == ApiCode::NoSuchLog && level == ReadLevel::Local => {
                let confirmed = Box::pin(self.find_log(name, ReadLevel::ReadIndex));
                tokio::time::timeout(CONFIRM_TIME_MAX, confirmed).await.unwrap_or(Err(error))?
            }
            found => found?,
        };
        operation(client.of_log(LogId(found.log))).await.map_err(Into::into)
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Caller {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, ApiError> {
        let caller = parts.extensions.get().cloned();
        caller
            .ok_or_else(|| ApiError::unauthenticated("this path does not authenticate its callers"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_come_as_bearer_or_as_password() {
        let secret = |value: &'static str| {
            secret_of(&HeaderMap::from_iter([(header::AUTHORIZATION, value.try_into().unwrap())]))
        };
        for value in ["Bearer abc", "bearer  abc", "Basic eDphYmM=", "Basic OmFiYw=="] {
            assert_eq!(secret(value), Secret::new("abc"), "{value}");
        }
        for value in ["abc", "Bearer ", "Digest abc", "Basic abc", "Basic YWJj", "Bearer a c"] {
            assert_eq!(secret(value), None, "{value}");
        }
    }
}
