//! `loggos init`: founds a cluster, once, when all of its members are running.

use loggos_client::{ClientError, ErrorCode};
use serde_json::json;

use super::placement;
use crate::cli::args::{InitArgs, PlacementSettingsArgs};
use crate::cli::client::targets::{connect, connect_to_blank};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// Asks the first reachable target to found the cluster. Founding is idempotent, so it is safe to
/// try the next target when one does not respond.
pub(crate) fn run(args: &InitArgs) -> Result<(), CliError> {
    let client = connect_to_blank(&args.target)?;
    let mut level_max = args.feature_level_max.unwrap_or(0);
    if let Some(replicas) = args.replicas {
        let members = client.members().map_err(CliError::failed)?.len();
        if members < usize::from(replicas) {
            return Err(CliError::failed(format!(
                "{replicas} replicas need {replicas} members, and there are {members}"
            )));
        }
        // Founding then waits until every group has a leader, and has raised its level.
        level_max = loggos_protocol::placement::FEATURE_LEVEL;
    }
    let mut result = Err(ClientError::Unavailable { why: "no target was given".to_owned() });
    for target in &args.target.target {
        let target = target.to_string();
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
    if args.replicas.is_some() {
        let settings = PlacementSettingsArgs { replicas: args.replicas, ..Default::default() };
        let set = connect(&args.target).and_then(|client| placement::configure(&client, &settings));
        set.map_err(|error| {
            CliError::unknown(format!("the cluster is founded, but --replicas failed: {error}"))
        })?;
    }
    let mut output = Output::stdout();
    output.set_effect(format!("the cluster {cluster} is founded"));
    if args.json {
        output.json(&json!({ "cluster_id": cluster.to_string() }))?;
    } else {
        output.line(&format!("founded: cluster {cluster}"))?;
    }
    output.flush()
}
