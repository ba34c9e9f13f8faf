//! `loggos tier`, and the parts of `cluster set` and `log set` that change the tier's settings.

mod maintenance;
mod status;
mod verify;

use std::time::Duration;

use loggos_base::LogId;
use loggos_client::ClientError;
use loggos_client::blocking::Client;
use loggos_client::tier::{LocalRetention, TierSettings, TieredLog};

use crate::cli::args::{ChangeArgs, LocalRetentionArgs, TierCommand, TierSettingsArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

pub(crate) fn run(command: &TierCommand) -> Result<(), CliError> {
    match command {
        TierCommand::Status(args) => status::run(args),
        TierCommand::Verify(args) => verify::run(args),
        TierCommand::Claim { replica, target } => {
            maintenance::take_over(&connect(target)?, replica.as_deref())
        }
        TierCommand::Rebuild { target } => maintenance::rebuild(&connect(target)?),
        TierCommand::Purge { yes, target } => maintenance::purge(&connect(target)?, *yes),
        TierCommand::Clean { delete, target } => maintenance::clean(&connect(target)?, *delete),
    }
}

fn no_tier() -> CliError {
    CliError::failed("the cluster has no tier: set one with `loggos cluster set --tier URL`")
}

fn current_settings(client: &Client) -> Result<Option<TierSettings>, CliError> {
    let status = client.block_on(async |client| client.tier().status().await);
    Ok(status.map_err(CliError::failed)?.settings)
}

fn tiered_log(client: &Client, log: LogId) -> Result<TieredLog, CliError> {
    let found = client.block_on(async |client| client.tier().logs(&[log]).await);
    found.map_err(CliError::failed)?.pop().ok_or_else(|| CliError::failed("the log was deleted"))
}

/// Applies Kafka topics' local retentions before any records are evicted. Below feature level 8,
/// that setting needs a tier, so the tier is first configured without limits.
async fn protect_kafka_topics(
    client: &loggos_client::Client,
    settings: &TierSettings,
) -> Result<(), ClientError> {
    let (logs, mut unlimited) = (loggos_kafka::local_retentions(client).await?, settings.clone());
    unlimited.local = LocalRetention::default();
    if !logs.is_empty() {
        client.tier().configure(&unlimited).await?;
    }
    for (log, local) in logs {
        client.tier().set_local_retention(log, Some(local)).await?;
    }
    Ok(())
}

/// Changes the settings that were given, and prints all of them.
pub(crate) fn configure(args: &TierSettingsArgs, change: &ChangeArgs) -> Result<(), CliError> {
    let client = connect(&change.target)?;
    let current = current_settings(&client)?;
    // An interrupted first attempt leaves a tier without limits.
    let is_first = current.as_ref().is_none_or(|tier| tier.local == LocalRetention::default());
    let mut settings = match current {
        Some(current) => current,
        None => {
            let mut first = TierSettings::new(args.tier.as_ref().ok_or_else(no_tier)?);
            if !args.local.is_empty() {
                first.local = LocalRetention::default();
            }
            first
        }
    };
    let ms = |period: Duration| period.as_millis() as u64;
    if args.tier.as_ref().is_some_and(|url| *url != settings.url) {
        note!("If the tier holds records, the nodes first read all of them from the new store.");
    }
    settings.url = args.tier.clone().unwrap_or(settings.url);
    settings.local = args.local.apply(settings.local);
    settings.flush_ms = args.tier_flush_interval.map_or(settings.flush_ms, ms);
    settings.grace_ms = args.tier_grace_period.map_or(settings.grace_ms, ms);
    settings.erasure_ms = args.tier_erasure_period.map(ms).or(settings.erasure_ms);
    settings.validate().map_err(CliError::usage)?;
    let configured = client.block_on(async |client| {
        if is_first {
            protect_kafka_topics(client, &settings).await?;
        }
        client.tier().configure(&settings).await
    });
    configured.map_err(|error| CliError::operation(&error))?;
    let mut output = Output::stdout();
    output.set_effect("the tier's settings were changed".to_owned());
    if change.json {
        output.json(&settings)?;
    } else {
        output.write(status::describe_settings(&client, &settings).as_bytes())?;
    }
    output.flush()
}

/// Changes the limits that were given in a log's own local retention. Without any, removes it.
pub(crate) fn set_local_retention(
    client: &Client,
    log: LogId,
    args: &LocalRetentionArgs,
) -> Result<(), CliError> {
    let current = tiered_log(client, log)?.local.unwrap_or_default();
    let local = (!args.is_empty()).then(|| args.apply(current));
    let set = client.block_on(async |client| client.tier().set_local_retention(log, local).await);
    set.map_err(|error| CliError::operation(&error))
}
