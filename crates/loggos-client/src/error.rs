//! The client's errors, and what each implies about the outcome of an append.

use loggos_protocol::{ErrorCode, FenceToken, Position, ProducerRejection, RefuseReason};

use crate::network::connection::SubmitError;

/// Why connecting, or a call other than an append, failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The options are invalid.
    #[error("{0}")]
    Options(&'static str),
    /// Every reachable node permanently refused this client.
    #[error("{target} refuses the connection: {text}")]
    Refused {
        /// The address of a node that refused the connection.
        target: String,
        /// The reason, in machine-readable form.
        reason: RefuseReason,
        /// The reason, in human-readable form.
        text: String,
    },
    /// No node could be reached, or none replied, before the timeout.
    #[error("no answer in time: {why}")]
    Unavailable {
        /// The last thing that went wrong.
        why: String,
    },
    /// The server answered with an error.
    #[error("{text}")]
    Server {
        /// The reason, in machine-readable form.
        code: ErrorCode,
        /// The reason, in human-readable form.
        text: String,
    },
    /// The records at the requested position were trimmed.
    #[error("the log keeps its records from position {first} on: those before were trimmed")]
    Trimmed {
        /// The position of the oldest retained record, or the log's tail if there is none.
        first: Position,
    },
    /// A change was sent, but its outcome is unknown. It may have taken effect, or may still do so.
    #[error("the outcome is unknown: {why}")]
    OutcomeUnknown {
        /// Why no definite reply was received.
        why: String,
    },
    /// The server's reply is invalid.
    #[error("{target} sent an invalid reply: {why}")]
    BadAnswer {
        /// The address of the node that answered.
        target: String,
        /// What is wrong with the answer.
        why: String,
    },
}

impl ClientError {
    /// The error for a read of a record that only has a placeholder.
    #[cfg(feature = "tokio")]
    pub(crate) fn lost(position: Position) -> ClientError {
        let text = format!(
            "the record at position {position} is lost for good; continue after it, or read \
             `with_lost_records`"
        );
        ClientError::Server { code: ErrorCode::Corrupted, text }
    }
}

/// Why a read failed, for callers that treat an outage of the tier's store separately.
#[cfg(feature = "tokio")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// The record is tiered, and its object is unavailable, missing or damaged. The text names the
    /// object. Appends and reads of local records are unaffected.
    #[error(transparent)]
    Store(ClientError),
    /// The cluster did not answer, or refused the read.
    #[error(transparent)]
    Other(ClientError),
}

#[cfg(feature = "tokio")]
impl From<ReadError> for ClientError {
    fn from((ReadError::Store(error) | ReadError::Other(error)): ReadError) -> ClientError {
        error
    }
}

/// Why a strict trim, which refuses a position beyond the tail, failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrimError {
    /// The position is beyond the log's tail. Nothing was trimmed.
    #[error("position {before} is beyond the log's tail, which is {tail}")]
    BeyondTail {
        /// The position that was asked for.
        before: Position,
        /// The position that the next record will get.
        tail: Position,
    },
    /// The cluster did not answer, or refused the trim.
    #[error(transparent)]
    Client(#[from] ClientError),
}

/// Why an append failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The append violates a limit and was not sent. No effect.
    #[error(transparent)]
    Invalid(SubmitError),
    /// The server refused it ([`ErrorCode`] says why). No effect.
    #[error("{text}")]
    Rejected {
        /// The reason, in machine-readable form.
        code: ErrorCode,
        /// The reason, in human-readable form.
        text: String,
    },
    /// The log's tail was not at the expected position. No effect.
    #[error("the log's tail is at {tail}, not at the expected position")]
    TailMoved {
        /// The actual tail when the condition was checked.
        tail: Position,
    },
    /// The log has accepted a higher fencing token: another writer has taken over. No effect.
    #[error("the log is fenced with the higher token {token}")]
    Fenced {
        /// The log's current fencing token.
        token: FenceToken,
    },
    /// No leader accepted the append before the timeout. No effect.
    #[error(transparent)]
    Unavailable(ClientError),
    /// The append was sent, but its outcome is unknown. It may have taken effect, or may still do
    /// so. Read the log to find out, or design records so that duplicates are harmless.
    #[error("the append's outcome is unknown: {why}")]
    OutcomeUnknown {
        /// Why no definite reply was received.
        why: String,
    },
}

impl AppendError {
    /// Whether the append definitely had no effect and never will.
    pub fn had_no_effect(&self) -> bool {
        !matches!(self, AppendError::OutcomeUnknown { .. })
    }
}

/// Why an append that may have an idempotent producer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProduceError {
    /// An ordinary append error. If the append had no effect, the producer's sequence has not
    /// advanced.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The log has seen a higher epoch of the producer. No effect.
    #[error("{}", ProducerRejection::StaleEpoch)]
    StaleEpoch,
    /// The batch neither follows the producer's last one nor repeats an earlier one. No effect.
    #[error("{}", ProducerRejection::SequenceGap)]
    SequenceGap,
    /// The records were appended before, but not as one of the producer's last five batches, so
    /// their position is unknown. They were not appended again.
    #[error("{}", ProducerRejection::AlreadyAppended)]
    AlreadyAppended,
    /// The condition of the append's guard does not hold. No effect.
    #[error("{}", ProducerRejection::GuardFailed)]
    GuardFailed,
    /// The guard requires a new producer to start at sequence 0, and the log does not know this
    /// producer. No effect.
    #[error("{}", ProducerRejection::UnknownProducer)]
    UnknownProducer,
    /// The append belongs to a transaction that has ended. No effect.
    #[error("{}", ProducerRejection::NotInTransaction)]
    NotInTransaction,
}

impl From<ProducerRejection> for ProduceError {
    fn from(rejection: ProducerRejection) -> ProduceError {
        let code = match rejection {
            ProducerRejection::StaleEpoch => return ProduceError::StaleEpoch,
            ProducerRejection::SequenceGap => return ProduceError::SequenceGap,
            ProducerRejection::AlreadyAppended => return ProduceError::AlreadyAppended,
            ProducerRejection::GuardFailed => return ProduceError::GuardFailed,
            ProducerRejection::UnknownProducer => return ProduceError::UnknownProducer,
            ProducerRejection::NotInTransaction => return ProduceError::NotInTransaction,
            ProducerRejection::TooManyProducers | ProducerRejection::TooManyRanges => {
                ErrorCode::LimitReached
            }
            _ => ErrorCode::BadRequest,
        };
        AppendError::Rejected { code, text: rejection.to_string() }.into()
    }
}
