//! Connects the commands that change topics or offsets.

use loggos_kafka::operator::{Operator, Outcome};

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
        .map_err(CliError::failed)
}
