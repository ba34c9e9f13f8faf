//! Errors with etcd's wording, because etcd clients distinguish them by code and text.

use axum::http::StatusCode;
use loggos_client::ClientError;
use loggos_client::kv::{KvError, Rejection};
use tonic::{Code, Status};

use crate::common::error::{ApiCode, ApiError};

pub(super) const NO_LEADER: &str = "etcdserver: no leader";
const TOO_LARGE: &str = "etcdserver: request is too large";
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

#[derive(Debug)]
pub(super) struct EtcdError(pub(super) Status);

impl EtcdError {
    /// Adapts an error that ends a stream: overload becomes `Unavailable`, so the client
    /// reconnects.
    pub(super) fn of_stream(self) -> EtcdError {
        match self.0.code() {
            Code::ResourceExhausted => EtcdError(Status::unavailable(self.0.message())),
            _ => self,
        }
    }

    pub(super) fn invalid(why: &str) -> EtcdError {
        EtcdError(Status::invalid_argument(why))
    }
}

impl From<Status> for EtcdError {
    fn from(status: Status) -> EtcdError {
        EtcdError(status)
    }
}

impl From<EtcdError> for Status {
    fn from(error: EtcdError) -> Status {
        error.0
    }
}

impl From<Rejection> for EtcdError {
    fn from(rejection: Rejection) -> EtcdError {
        use Code::{FailedPrecondition, InvalidArgument, NotFound, OutOfRange, ResourceExhausted};
        let (code, text) = match rejection {
            Rejection::EmptyKey => (InvalidArgument, "etcdserver: key is not provided"),
            Rejection::TooLarge => (InvalidArgument, TOO_LARGE),
            Rejection::TooManyOps => {
                (InvalidArgument, "etcdserver: too many operations in txn request")
            }
            Rejection::DuplicateKey => {
                (InvalidArgument, "etcdserver: duplicate key given in txn request")
            }
            Rejection::KeyNotFound => (InvalidArgument, "etcdserver: key not found"),
            Rejection::LeaseNotFound => (NotFound, "etcdserver: requested lease not found"),
            Rejection::LeaseExists => (FailedPrecondition, "etcdserver: lease already exists"),
            Rejection::BadTtl => (OutOfRange, "etcdserver: too large lease TTL"),
            Rejection::Compacted(_) => {
                (OutOfRange, "etcdserver: mvcc: required revision has been compacted")
            }
            Rejection::FutureRevision => {
                (OutOfRange, "etcdserver: mvcc: required revision is a future revision")
            }
            Rejection::NoSpace => (ResourceExhausted, NO_SPACE),
            Rejection::TooManyKeys
            | Rejection::Malformed
            | Rejection::Forgotten
            | Rejection::SequenceReused => {
                return EtcdError::invalid(&rejection.to_string());
            }
        };
        EtcdError(Status::new(code, text))
    }
}

impl From<ApiError> for EtcdError {
    fn from(error: ApiError) -> EtcdError {
        let (code, text) = match error.status {
            StatusCode::UNAUTHORIZED => (Code::Unauthenticated, "etcdserver: invalid auth token"),
            StatusCode::FORBIDDEN if error.code == ApiCode::Denied => {
                (Code::PermissionDenied, "etcdserver: permission denied")
            }
            StatusCode::FORBIDDEN => (Code::PermissionDenied, &*error.message),
            StatusCode::TOO_MANY_REQUESTS if error.message.contains("`client_memory`") => {
                (Code::ResourceExhausted, &*error.message)
            }
            StatusCode::TOO_MANY_REQUESTS => {
                (Code::ResourceExhausted, "etcdserver: too many requests")
            }
            StatusCode::PAYLOAD_TOO_LARGE => (Code::InvalidArgument, TOO_LARGE),
            StatusCode::INSUFFICIENT_STORAGE => (Code::ResourceExhausted, NO_SPACE),
            StatusCode::SERVICE_UNAVAILABLE if error.message.contains("`key_memory`") => {
                (Code::ResourceExhausted, NO_SPACE)
            }
            // In both cases, the change may have taken effect.
            StatusCode::GATEWAY_TIMEOUT if error.message.contains("`client_memory`") => {
                (Code::Unavailable, &*error.message)
            }
            StatusCode::GATEWAY_TIMEOUT => (Code::Unavailable, "etcdserver: request timed out"),
            // Avoid etcd's "no leader" message, which makes its client end all watches.
            StatusCode::SERVICE_UNAVAILABLE => (Code::Unavailable, &*error.message),
            StatusCode::NOT_IMPLEMENTED => (Code::FailedPrecondition, &*error.message),
            status if status.is_client_error() => (Code::InvalidArgument, &*error.message),
            _ => (Code::Internal, &*error.message),
        };
        EtcdError(Status::new(code, text))
    }
}

impl From<ClientError> for EtcdError {
    fn from(error: ClientError) -> EtcdError {
        ApiError::from(error).into()
    }
}

impl From<KvError> for EtcdError {
    fn from(error: KvError) -> EtcdError {
        match error {
            KvError::Rejected(rejection) => rejection.into(),
            KvError::Client(error) => error.into(),
        }
    }
}

/// Maps a gRPC code to an HTTP status, as etcd's JSON gateway does.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
