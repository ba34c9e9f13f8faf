//! `loggos init`: founds a cluster, once, when all of its members are running.

use loggos_client::{ClientError, ErrorCode};
use serde_json::json;

use crate::cli::args::InitArgs;
use crate::cli::client::targets::connect_to_blank;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Asks the first reachable target to found the cluster. Founding is idempotent, so it is safe to
/// try the next target when one does not respond.
pub(crate) fn run(args: &InitArgs) -> Result<(), CliError> {
    let client = connect_to_blank(&args.target)?;
    let mut result = Err(ClientError::Unavailable { why: "no target was given".to_owned() });
    for target in &args.target.target {
        let (target, level_max) = (target.to_string(), args.feature_level_max.unwrap_or(0));
        result = client.block_on(async |client| client.init_at_level(&target, level_max).await);
        if !matches!(result, Err(ClientError::Unavailable { .. })) {
            break;
        }
    }
    let cluster = result.map_err(|error| match error {
        ClientError::Server { code: ErrorCode::OutcomeUnknown, text } => CliError::unknown(text),
        ClientError::Server { text, .. } => {
            CliError::failed(format!("the cluster is not founded: {text}"))
        }
        error @ (ClientError::OutcomeUnknown { .. } | ClientError::BadAnswer { .. }) => {
            CliError::unknown(error)
        }
        other => CliError::failed(format!("the cluster is not founded: {other}")),
    })?;
    let mut output = Output::stdout();
    output.set_effect(format!("the cluster {cluster} is founded"));
    if args.json {
        output.json(&json!({ "cluster_id": cluster.to_string() }))?;
    } else {
        output.line(&format!("founded: cluster {cluster}"))?;
    }
    output.flush()
}
