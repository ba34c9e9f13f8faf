//! The errors of the JSON API: a status code, and `{"error":{"code":"…","message":"…",…}}`.
//!
//! Guarantee: a failed change that may have taken effect always returns `outcome_unknown` (504).
//! Every other code means that the request had no effect.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use loggos_client::kv::{KvError, Rejection, Revision};
use loggos_client::tier::ReadError;
use loggos_client::{AppendError, ClientError, ErrorCode, RefuseReason, SubmitError, TrimError};
use serde::Serialize;
use serde_json::{Value, json};

/// The value of the `Retry-After` header, in seconds.
pub(crate) const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");
/// The value of `WWW-Authenticate` that asks for an access token.
pub(crate) const BEARER_CHALLENGE: &str = "Bearer realm=\"loggos\"";

/// Identifies the kind of an error, for programs to act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) enum ApiCode {
    BadRequest,
    NoSuchLog,
    NoSuchRecord,
    NoSuchPath,
    NoSuchMethod,
    OtherOrigin,
    TooSlow,
    TooLarge,
    NoContentType,
    TailMoved,
    Fenced,
    Trimmed,
    Overloaded,
    Unavailable,
    NotFounded,
    LimitReached,
    DiskFull,
    Unsupported,
    Corrupted,
    Internal,
    OutcomeUnknown,
    NoSuchKey,
    CompareFailed,
    Compacted,
    NoSpace,
    SequenceForgotten,
    SequenceReused,
    Unauthenticated,
    Denied,
    TlsRequired,
    CertificateRequired,
    TokenExists,
    NoSuchToken,
    BeyondTail,
    TimelineChanged,
    Lost,
    DeletesRecords,
    LogExists,
}

/// The body of every error response.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Error))]
pub(crate) struct ErrorBody<'e> {
    #[cfg_attr(test, schema(inline))]
    error: ErrorDetails<'e>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct ErrorDetails<'e> {
    #[cfg_attr(test, schema(inline))]
    code: ApiCode,
    /// An explanation for people.
    message: &'e str,
    /// With `tail_moved` and `beyond_tail`: the log's next position.
    #[serde(skip_serializing_if = "Option::is_none")]
    tail: Option<u64>,
    /// With `fenced`: the log's current fencing token.
    #[serde(skip_serializing_if = "Option::is_none")]
    fence: Option<u64>,
    /// With `trimmed`: the position of the oldest record. With `compacted`: the oldest revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    first: Option<u64>,
    /// With `compare_failed`: the key's `mod_revision`, or 0 if the key does not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    mod_revision: Option<u64>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    /// The machine-readable error code. `docs/http.md` lists the codes.
    pub(crate) code: ApiCode,
    pub(crate) message: String,
    /// The current value that failed the request's condition. The code decides its name in JSON.
    current: Option<u64>,
}

impl ApiError {
    pub(crate) fn new(status: StatusCode, code: ApiCode, message: impl Into<String>) -> ApiError {
        ApiError { status, code, message: message.into(), current: None }
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, ApiCode::BadRequest, message)
    }

    pub(crate) fn unauthenticated(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::UNAUTHORIZED, ApiCode::Unauthenticated, message)
    }

    pub(crate) fn denied(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::FORBIDDEN, ApiCode::Denied, message)
    }

    pub(crate) fn overloaded(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, ApiCode::Overloaded, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ApiCode::Unavailable, message)
    }

    pub(crate) fn too_large(message: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ApiCode::TooLarge, message)
    }

    pub(crate) fn no_such_log(name: &str) -> ApiError {
        ApiError::new(
            StatusCode::NOT_FOUND,
            ApiCode::NoSuchLog,
            format!("there is no log {name:?}"),
        )
    }

    pub(crate) fn trimmed(first: u64) -> ApiError {
        let message = format!("the log keeps its records from position {first} on");
        ApiError::new(StatusCode::GONE, ApiCode::Trimmed, message).with_current(first)
    }

    pub(crate) fn tail_moved(tail: u64) -> ApiError {
        let message = format!("the log's next position is {tail}");
        ApiError::new(StatusCode::PRECONDITION_FAILED, ApiCode::TailMoved, message)
            .with_current(tail)
    }

    pub(crate) fn fenced(fence: u64) -> ApiError {
        let message = format!("the log is fenced with the higher token {fence}");
        ApiError::new(StatusCode::CONFLICT, ApiCode::Fenced, message).with_current(fence)
    }

    pub(crate) fn compacted(first: u64) -> ApiError {
        let message = Rejection::Compacted(Revision(first)).to_string();
        ApiError::new(StatusCode::GONE, ApiCode::Compacted, message).with_current(first)
    }

    /// A failed key condition. `mod_revision` is the key's current one, or 0 if the key is absent.
    pub(crate) fn compare_failed(mod_revision: u64) -> ApiError {
        let message = "the key does not meet the condition";
        ApiError::new(StatusCode::PRECONDITION_FAILED, ApiCode::CompareFailed, message)
            .with_current(mod_revision)
    }

    pub(crate) fn outcome_unknown(why: &str) -> ApiError {
        let message = format!("the request may have taken effect, or may do so later: {why}");
        ApiError::new(StatusCode::GATEWAY_TIMEOUT, ApiCode::OutcomeUnknown, message)
    }

    pub(crate) fn with_current(self, value: u64) -> ApiError {
        ApiError { current: Some(value), ..self }
    }

    /// Renders the error for a response body, or for the event that ends a stream.
    pub(crate) fn to_json(&self) -> Value {
        let current = |codes: &[ApiCode]| self.current.filter(|_| codes.contains(&self.code));
        let error = ErrorDetails {
            code: self.code,
            message: &self.message,
            tail: current(&[ApiCode::TailMoved, ApiCode::BeyondTail]),
            fence: current(&[ApiCode::Fenced]),
            first: current(&[ApiCode::Trimmed, ApiCode::Compacted]),
            mod_revision: current(&[ApiCode::CompareFailed]),
        };
        json!(ErrorBody { error })
    }

    fn of_server(code: ErrorCode, text: &str) -> ApiError {
        let (status, code) = match code {
            ErrorCode::TooLarge => return ApiError::too_large(text),
            ErrorCode::Overloaded => return ApiError::overloaded(text),
            ErrorCode::OutcomeUnknown => return ApiError::outcome_unknown(text),
            ErrorCode::BadRequest => return ApiError::bad_request(text),
            ErrorCode::Unauthenticated => return ApiError::unauthenticated(text),
            ErrorCode::Denied => return ApiError::denied(text),
            // These are temporary. If the gateway's session has expired, the next append opens a
            // new one.
            ErrorCode::NotLeader
            | ErrorCode::Unavailable
            | ErrorCode::SessionExpired
            | ErrorCode::OutOfOrder
            | ErrorCode::ChangePending
            | ErrorCode::Forgotten => return ApiError::unavailable(text),
            ErrorCode::DiskFull => (StatusCode::INSUFFICIENT_STORAGE, ApiCode::DiskFull),
            ErrorCode::Unsupported => (StatusCode::NOT_IMPLEMENTED, ApiCode::Unsupported),
            ErrorCode::NoSuchLog => (StatusCode::NOT_FOUND, ApiCode::NoSuchLog),
            ErrorCode::Corrupted => (StatusCode::INTERNAL_SERVER_ERROR, ApiCode::Corrupted),
            ErrorCode::TailMoved => (StatusCode::PRECONDITION_FAILED, ApiCode::TailMoved),
            ErrorCode::Fenced => (StatusCode::CONFLICT, ApiCode::Fenced),
            ErrorCode::LimitReached => (StatusCode::SERVICE_UNAVAILABLE, ApiCode::LimitReached),
            ErrorCode::NotFounded => (StatusCode::SERVICE_UNAVAILABLE, ApiCode::NotFounded),
            ErrorCode::Trimmed => (StatusCode::GONE, ApiCode::Trimmed),
            ErrorCode::TokenExists => (StatusCode::CONFLICT, ApiCode::TokenExists),
            ErrorCode::NoSuchToken => (StatusCode::NOT_FOUND, ApiCode::NoSuchToken),
        };
        ApiError::new(status, code, text)
    }
}

impl From<ClientError> for ApiError {
    fn from(error: ClientError) -> ApiError {
        match &error {
            ClientError::Options(why) => ApiError::bad_request(*why),
            ClientError::Refused { reason: RefuseReason::NotFounded, text, .. } => {
                ApiError::new(StatusCode::SERVICE_UNAVAILABLE, ApiCode::NotFounded, text)
            }
            ClientError::Refused { reason: RefuseReason::Unauthenticated, text, .. } => {
                ApiError::unauthenticated(text)
            }
            ClientError::Refused { .. } | ClientError::Unavailable { .. } => {
                ApiError::unavailable(error.to_string())
            }
            ClientError::Server { code, text } => ApiError::of_server(*code, text),
            ClientError::Trimmed { first } => ApiError::trimmed(first.0),
            // The request may have taken effect despite the error.
            ClientError::OutcomeUnknown { why } | ClientError::BadAnswer { why, .. } => {
                ApiError::outcome_unknown(why)
            }
        }
    }
}

impl From<ReadError> for ApiError {
    fn from(error: ReadError) -> ApiError {
        ClientError::from(error).into()
    }
}

impl From<AppendError> for ApiError {
    fn from(error: AppendError) -> ApiError {
        match error {
            AppendError::Invalid(why @ SubmitError::TooLarge { .. }) => {
                ApiError::too_large(why.to_string())
            }
            AppendError::Invalid(SubmitError::Empty) => ApiError::bad_request("no records given"),
            AppendError::Invalid(why) => ApiError::unavailable(why.to_string()),
            AppendError::Rejected { code, text } => ApiError::of_server(code, &text),
            AppendError::TailMoved { tail } => ApiError::tail_moved(tail.0),
            AppendError::Fenced { token } => ApiError::fenced(token.0),
            // The append certainly had no effect, even if the cause is another request's unknown
            // outcome.
            AppendError::Unavailable(why) => ApiError::unavailable(why.to_string()),
            AppendError::OutcomeUnknown { why } => ApiError::outcome_unknown(&why),
        }
    }
}

impl From<TrimError> for ApiError {
    fn from(error: TrimError) -> ApiError {
        let message = error.to_string();
        match error {
            TrimError::Client(error) => error.into(),
            TrimError::BeyondTail { tail, .. } => {
                ApiError::new(StatusCode::PRECONDITION_FAILED, ApiCode::BeyondTail, message)
                    .with_current(tail.0)
            }
        }
    }
}

impl From<KvError> for ApiError {
    fn from(error: KvError) -> ApiError {
        let rejection = match error {
            KvError::Client(error) => return error.into(),
            KvError::Rejected(rejection) => rejection,
        };
        let (status, code) = match rejection {
            Rejection::Compacted(first) => return ApiError::compacted(first.0),
            Rejection::TooLarge | Rejection::TooManyKeys => {
                (StatusCode::PAYLOAD_TOO_LARGE, ApiCode::TooLarge)
            }
            Rejection::NoSpace => (StatusCode::INSUFFICIENT_STORAGE, ApiCode::NoSpace),
            Rejection::Forgotten => (StatusCode::CONFLICT, ApiCode::SequenceForgotten),
            Rejection::SequenceReused => (StatusCode::CONFLICT, ApiCode::SequenceReused),
            _ => (StatusCode::BAD_REQUEST, ApiCode::BadRequest),
        };
        ApiError::new(status, code, rejection.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let mut response = (self.status, self.to_json().to_string()).into_response();
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if matches!(self.status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
            headers.insert(header::RETRY_AFTER, RETRY_AFTER_S);
        }
        if self.status == StatusCode::UNAUTHORIZED {
            // `Basic` makes a browser prompt for the token as a password, with any user name.
            let schemes = [BEARER_CHALLENGE, "Basic realm=\"loggos\""];
            for scheme in schemes.map(HeaderValue::from_static) {
                headers.append(header::WWW_AUTHENTICATE, scheme);
            }
        }
        // Middleware may present the error in another form.
        response.extensions_mut().insert(self);
        response
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::{FenceToken, Position};

    use super::*;

    #[test]
    fn only_an_unknown_outcome_is_answered_with_504() {
        for code in ErrorCode::ALL {
            let text = "why".to_owned();
            let append = ApiError::from(AppendError::Rejected { code, text: text.clone() });
            let other = ApiError::from(ClientError::Server { code, text });
            let is_unknown = code == ErrorCode::OutcomeUnknown;
            for error in [append, other] {
                assert_eq!(error.status == StatusCode::GATEWAY_TIMEOUT, is_unknown, "{error:?}");
                assert_eq!(error.code == ApiCode::OutcomeUnknown, is_unknown, "{error:?}");
            }
        }
        let why = || "the connection has ended".to_owned();
        let unknown = ClientError::OutcomeUnknown { why: why() };
        assert_eq!(ApiError::from(unknown.clone()).code, ApiCode::OutcomeUnknown);
        let bad = ClientError::BadAnswer { target: "a:1".to_owned(), why: why() };
        assert_eq!(ApiError::from(bad).code, ApiCode::OutcomeUnknown);
        assert_eq!(ApiError::from(AppendError::Unavailable(unknown)).code, ApiCode::Unavailable);
    }

    #[test]
    fn conditions_tell_the_current_value() {
        let errors = [
            (AppendError::TailMoved { tail: Position(7) }, 412, "tail"),
            (AppendError::Fenced { token: FenceToken(7) }, 409, "fence"),
        ];
        for (error, status, name) in errors {
            let error = ApiError::from(error);
            assert_eq!(error.status, status);
            assert_eq!(error.to_json()["error"][name], 7);
        }
        let trimmed = ApiError::from(ClientError::Trimmed { first: Position(9) });
        assert_eq!(
            (trimmed.status, &trimmed.to_json()["error"]["first"]),
            (StatusCode::GONE, &Value::from(9))
        );
    }

    #[test]
    fn key_errors_report_the_current_revision() {
        let message = "the key does not meet the condition";
        let expected = json!({"code": "compare_failed", "message": message, "mod_revision": 0});
        assert_eq!(ApiError::compare_failed(0).to_json(), json!({"error": expected}));
        assert_eq!(ApiError::compacted(4).to_json()["error"]["first"], 4);
    }

    #[test]
    fn who_is_to_come_back_learns_when() {
        let headers = |error: ApiError| error.into_response().headers().clone();
        assert!(headers(ApiError::overloaded("")).contains_key(header::RETRY_AFTER));
        assert!(headers(ApiError::unavailable("")).contains_key(header::RETRY_AFTER));
        assert!(!headers(ApiError::bad_request("")).contains_key(header::RETRY_AFTER));
    }
}
