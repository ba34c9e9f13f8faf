//! The caller of a request: its access token, and the clients that act for it.
//!
//! Made for each request before its handler runs. The JSON API passes the caller's token to the
//! nodes, which authorise it as for a native client. S2 requests are authorised by the gateway.

use std::sync::Arc;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_client::{Action, Client, LogId, LogStatus, ReadLevel, Secret, Token};

use crate::common::accounts::{Account, Admission, Usage};
use crate::common::app::App;
use crate::common::connecting::Clients;
use crate::common::error::{ApiCode, ApiError};
use crate::serving::https::certificate_secret;

/// How long a local read waits for a quorum to confirm that its log does not exist.
const CONFIRM_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(1);

/// The client of a request.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) app: Arc<App>,
    /// None: it may do what the gateway may. It has the gateway's token, or none is asked for.
    account: Option<Arc<Account>>,
    /// The nodes do not see its token, so its checks must know of every revocation.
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
    /// Checks the token of a request or of its certificate, if the gateway asks for one.
    pub(crate) async fn authenticate(
        app: &Arc<App>,
        head: &Parts,
        is_linearizable: bool,
    ) -> Result<Caller, ApiError> {
        let secret = secret_of(&head.headers).or_else(|| certificate_secret(head));
        Caller::of_secret(app, secret, is_linearizable).await
    }

    /// The same, where the secret has come in another way.
    pub(crate) async fn of_secret(
        app: &Arc<App>,
        secret: Option<Secret>,
        is_linearizable: bool,
    ) -> Result<Caller, ApiError> {
        let mut caller = Caller { app: app.clone(), account: None, is_linearizable };
        let Some(own) = &app.options.client.token else { return Ok(caller) };
        let none = || ApiError::unauthenticated("send a token: `Authorization: Bearer …`");
        let secret = secret.ok_or_else(none)?;
        if secret != *own {
            let client = app.client().await?;
            caller.account =
                Some(Box::pin(app.accounts.find(&client, secret, is_linearizable)).await?);
        }
        Ok(caller)
    }

    /// None: it may do everything.
    pub(crate) fn token(&self) -> Option<&Token> {
        self.account.as_ref().map(|account| &account.token)
    }

    /// Fails unless it may administer the cluster.
    pub(crate) fn require_admin(&self) -> Result<(), ApiError> {
        let other = self.token().filter(|token| !token.has(Action::Admin));
        other.map_or(Ok(()), |token| {
            Err(ApiError::denied(format!(
                "the token `{}` may not administer the cluster",
                token.name
            )))
        })
    }

    /// Fails unless its token is still valid. For what lasts: before each piece.
    pub(crate) async fn check_again(&self) -> Result<(), ApiError> {
        let Some(account) = &self.account else { return Ok(()) };
        account.check(&self.app.client().await?, self.is_linearizable).await
    }

    /// Waits until its quota has paid for `amount`. For what the nodes cannot count for it.
    pub(crate) async fn charge(&self, usage: Usage, amount: usize) {
        if let Some(account) = &self.account
            && account.charge(usage, amount).await
        {
            self.app.requests.throttles.inc();
        }
    }

    /// Writes to the audit log that it asks for this, where there are tokens.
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
        // Whatever became of the note, the request itself has had no effect.
        noted.await.map_err(|error| ApiError::unavailable(format!("the audit log failed: {error}")))
    }

    pub(crate) fn admit_request(&self) -> Result<Admission, ApiError> {
        self.app.admit_request(self.account.as_deref())
    }

    pub(crate) fn admit_follower(&self) -> Result<Admission, ApiError> {
        self.app.admit_follower(self.account.as_deref())
    }

    /// Takes one of these places, within the share of its token's followers.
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

    /// A client of the cluster that shows its token.
    pub(crate) async fn client(&self) -> Result<Client, ApiError> {
        let Some(clients) = self.clients() else { return self.app.client().await };
        Ok(clients.for_requests().await?)
    }

    /// The same, with a connection for followers alone.
    pub(crate) async fn followers(&self) -> Result<Client, ApiError> {
        let Some(clients) = self.clients() else { return self.app.followers().await };
        Ok(clients.for_followers().await?)
    }

    /// The log of this name, as it is now.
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

    /// Does `operation` with a client of the log. Numbers of logs are remembered; they are never
    /// used again, so that an old one leads to no other log, but to none. Then the name is looked
    /// up again, since a new log may have it.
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

    /// The same for a read, which looks the name up at its own `level`: a local read must not wait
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
