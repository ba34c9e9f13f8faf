//! Connects the commands that change topics or offsets, and explains their errors.

use std::error::Error;

use loggos_client::{ClientError, ErrorCode};
use loggos_kafka::operator::{Operator, Outcome};
use loggos_kafka::{Code, Failure};

use crate::cli::args::TargetArgs;
use crate::cli::client::targets::connect_with;
use crate::cli::error::CliError;

pub(super) fn as_operator<T>(
    target: &TargetArgs,
    work: impl AsyncFnOnce(Operator) -> Outcome<T>,
) -> Result<T, CliError> {
    let mut secret = None;
    let client = connect_with(target, |options| {
        secret.clone_from(&options.token);
        options
    })?;
    client
        .block_on(async |client| work(Operator::new(client, secret.as_ref()).await?).await)
        .map_err(|error| of_change(&*error))
}

fn of_change(error: &(dyn Error + 'static)) -> CliError {
    match error.downcast_ref::<Failure>().map(|failure| failure.code) {
        Some(Code::RequestTimedOut | Code::KafkaStorageError) => unfinished(error),
        Some(
            Code::InvalidConfig
            | Code::InvalidPartitions
            | Code::InvalidRequest
            | Code::InvalidTopic,
        ) => CliError::usage(error),
        _ => CliError::failed(error),
    }
}

pub(super) fn unfinished(error: &dyn Error) -> CliError {
    CliError::unknown(format!("{error}; the change may be made in part, so repeat the command"))
}

pub(super) fn of_read(error: ClientError) -> CliError {
    match error {
        ClientError::Server { code: ErrorCode::Denied, .. } => {
            CliError::failed(format!("{error}; it needs `read` on loggos/kafka/* and kafka/*"))
        }
        _ => CliError::failed(error),
    }
}
