//! Errors in the format that S2's SDKs expect. The SDKs use the code to decide whether to retry.
//!
//! Guarantee: a request that may have taken effect never gets a code that promises it had none.

use std::fmt::Display;

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use loggos_client::{AppendError, ClientError};
use s2_api::v1::error::{ErrorCode, ErrorInfo, ErrorResponse, StandardError};
use s2_api::v1::stream::s2s::{SessionMessage, TerminalMessage};
use s2_api::v1::stream::{AppendConditionFailed, TailResponse};
use s2_common::ValidationError;
use s2_common::http::extract::HeaderRejection;
use s2_common::record::StreamPosition;

use crate::common::error::{ApiCode, ApiError, RETRY_AFTER_S};

/// A message may quote the client's input, and must fit a frame.
const MESSAGE_CHARS_MAX: usize = 1024;

pub(super) type S2Result<T> = Result<T, S2Error>;

#[derive(Clone, Debug)]
pub(super) enum S2Error {
    Coded(ErrorCode, String),
    /// A condition of an append does not hold.
    Condition(AppendConditionFailed),
    /// The read starts at or beyond this tail.
    Unwritten(StreamPosition),
}

impl S2Error {
    pub(super) fn new(code: ErrorCode, message: impl Display) -> S2Error {
        S2Error::Coded(code, message.to_string().chars().take(MESSAGE_CHARS_MAX).collect())
    }

    pub(super) fn invalid(message: impl Display) -> S2Error {
        S2Error::new(ErrorCode::Invalid, message)
    }

    pub(super) fn draining() -> S2Error {
        S2Error::new(ErrorCode::ServerDraining, "the gateway is shutting down")
    }

    pub(super) fn no_stream() -> S2Error {
        S2Error::new(ErrorCode::StreamNotFound, "there is no such stream")
    }

    /// Whether the stream was deleted. Another one may have its name by now.
    pub(super) fn is_gone(&self) -> bool {
        matches!(self, S2Error::Coded(ErrorCode::StreamNotFound, _))
    }

    /// Converts the error for a request that has already partly taken effect.
    pub(super) fn after_effect(self) -> S2Error {
        S2Error::new(ErrorCode::Unavailable, format!("it is not finished yet: {}", self.json()))
    }

    fn response(self) -> ErrorResponse {
        match self {
            S2Error::Coded(code, message) => ErrorResponse::Standard(StandardError {
                status: code.status(),
                info: ErrorInfo { code: code.into(), message },
            }),
            S2Error::Condition(failed) => ErrorResponse::AppendConditionFailed(failed),
            S2Error::Unwritten(tail) => {
                ErrorResponse::Unwritten(TailResponse { tail: tail.into() })
            }
        }
    }

    pub(super) fn json(self) -> String {
        self.response().to_parts().1
    }

    /// Encodes the error as a session's terminal frame.
    pub(super) fn frame(self) -> Bytes {
        let (status, body) = self.response().to_parts();
        SessionMessage::Terminal(TerminalMessage { status: status.as_u16(), body }).encode()
    }
}

impl IntoResponse for S2Error {
    fn into_response(self) -> Response {
        let mut response = self.response().into_response();
        if let StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE = response.status() {
            response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_S);
        }
        response
    }
}

impl From<ApiError> for S2Error {
    fn from(error: ApiError) -> S2Error {
        let code = match error.code {
            ApiCode::NoSuchLog => return S2Error::no_stream(),
            // The SDKs do not retry this code.
            ApiCode::TimelineChanged => ErrorCode::StreamNotFound,
            ApiCode::BadRequest | ApiCode::TooLarge => ErrorCode::Invalid,
            ApiCode::Unauthenticated => ErrorCode::Authn,
            ApiCode::Denied
            | ApiCode::OtherOrigin
            | ApiCode::TlsRequired
            | ApiCode::CertificateRequired => ErrorCode::PermissionDenied,
            ApiCode::TokenExists => ErrorCode::ResourceAlreadyExists,
            ApiCode::TooSlow => ErrorCode::RequestTimeout,
            ApiCode::Overloaded => ErrorCode::RateLimited,
            ApiCode::LimitReached | ApiCode::DiskFull => ErrorCode::QuotaExhausted,
            ApiCode::Corrupted => ErrorCode::Storage,
            ApiCode::OutcomeUnknown => ErrorCode::UpstreamTimeout,
            _ => ErrorCode::Unavailable,
        };
        S2Error::new(code, error.message)
    }
}

impl From<ClientError> for S2Error {
    fn from(error: ClientError) -> S2Error {
        ApiError::from(error).into()
    }
}

impl From<AppendError> for S2Error {
    fn from(error: AppendError) -> S2Error {
        ApiError::from(error).into()
    }
}

impl From<ValidationError> for S2Error {
    fn from(error: ValidationError) -> S2Error {
        S2Error::invalid(error)
    }
}

impl From<HeaderRejection> for S2Error {
    fn from(error: HeaderRejection) -> S2Error {
        S2Error::new(ErrorCode::BadHeader, error)
    }
}

/// Rejects an encryption key or cipher, rather than silently storing the records as plaintext.
pub(super) fn refuse_encryption<T>(asked: Option<T>) -> S2Result<()> {
    let refuse = |_| Err(S2Error::new(ErrorCode::NotImplemented, "streams cannot be encrypted"));
    asked.map_or(Ok(()), refuse)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_outcomes_promise_nothing() {
        let refused = S2Error::from(ApiError::overloaded(""));
        let promises = |error: &S2Error| match error {
            S2Error::Coded(code, _) => code.has_no_side_effects(),
            _ => true,
        };
        assert!(promises(&refused));
        for error in [
            AppendError::OutcomeUnknown { why: String::new() }.into(),
            ClientError::OutcomeUnknown { why: String::new() }.into(),
            refused.after_effect(),
        ] {
            assert!(!promises(&error), "{error:?}");
        }
    }
}
