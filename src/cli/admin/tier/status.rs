//! `loggos tier status`.

use std::time::Duration;

use loggos_base::{GroupId, LogId, NodeId};
use loggos_client::ClientError;
use loggos_client::blocking::Client;
use loggos_client::tier::{LocalRetention, TierSettings, TierStatus, TieredLog};
use loggos_protocol::tier::{REWRITE_FEATURE_LEVEL, is_catalog};
use serde_json::json;

use super::{no_tier, tiered_log};
use crate::cli::args::TierArgs;
use crate::cli::client::targets::{connect, find_log};
use crate::cli::error::CliError;
use crate::cli::output::{Output, write_rows};

pub(super) fn run(args: &TierArgs) -> Result<(), CliError> {
    let (client, mut output) = (connect(&args.target)?, Output::stdout());
    let replicas = client.block_on(ask_replicas).map_err(CliError::failed)?;
    // A leader's settings are the newest.
    let newest = replicas.iter().min_by_key(|of| (of.settings.is_none(), of.progress.is_none()));
    let settings = newest.and_then(|of| of.settings.as_ref()).ok_or_else(no_tier);
    match &args.log {
        Some(name) => {
            let log = tiered_log(&client, LogId(find_log(&client, name)?.log))?;
            // A log can have a local retention before the cluster has a tier.
            if log.local.is_none() {
                settings?;
            }
            if args.json {
                output.json(&log)?;
            } else {
                output.write(describe_log(name, &log).as_bytes())?;
            }
        }
        None if args.json => {
            output.json(&json!({ "settings": settings?, "replicas": replicas }))?
        }
        None => {
            let settings = settings?;
            if replicas
                .iter()
                .any(|of| of.progress.is_some() && of.settings.as_ref() != Some(settings))
            {
                warning!("the groups have different settings: repeat `loggos cluster set`");
            }
            let text = format!(
                "{}\n{}",
                describe_settings(&client, settings),
                describe_replicas(&replicas)
            );
            output.write(text.as_bytes())?;
        }
    }
    output.flush()
}

/// The replicas that answer, by group and node.
async fn ask_replicas(client: &loggos_client::Client) -> Result<Vec<TierStatus>, ClientError> {
    let mut replicas = Vec::new();
    for group in client.cluster_status().await?.all_groups() {
        let number = group.group.unwrap_or(0);
        let tier = client.of_group(GroupId(number)).tier();
        for member in &group.nodes {
            match member.status {
                Some(_) => match tier.status_of_member(NodeId(member.node)).await {
                    // The replica may have moved away in the meantime.
                    Err(error) if client.known_map().is_some() => {
                        warning!("group {number}: {error}")
                    }
                    report => replicas.push(report?),
                },
                None => warning!("node {} does not answer for group {number}", member.node),
            }
        }
    }
    Ok(replicas)
}

pub(super) fn size(bytes: u64) -> String {
    loggos_loadgen::report::bytes(bytes as f64)
}

pub(super) fn describe_unknown(count: u64) -> Option<String> {
    (count > 0)
        .then(|| format!("unknown objects that are kept: {count} (`loggos tier clean` lists them)"))
}

pub(super) fn time(ms: u64) -> String {
    humantime::format_duration(Duration::from_millis(ms)).to_string()
}

fn limits(LocalRetention { age_s, bytes }: LocalRetention) -> String {
    let limits = [age_s.map(|age_s| time(age_s.saturating_mul(1000))), bytes.map(size)];
    let text = Vec::from_iter(limits.into_iter().flatten()).join(" or ");
    if text.is_empty() { "unlimited".to_owned() } else { text }
}

fn fields<const COUNT: usize>(fields: [(&str, String); COUNT]) -> String {
    let mut text = String::new();
    write_rows(&fields.map(|(name, value)| [name.to_owned(), value]), &mut text);
    text
}

pub(super) fn describe_settings(client: &Client, settings: &TierSettings) -> String {
    let erasure = match client.status().map(|status| status.feature_level) {
        Ok(REWRITE_FEATURE_LEVEL..) => time(settings.effective_erasure_ms()),
        Ok(_) => format!("none below feature level {REWRITE_FEATURE_LEVEL}"),
        Err(_) => "-".to_owned(),
    };
    fields([
        ("tier", settings.url.clone()),
        ("local retention", limits(settings.local)),
        ("flush interval", time(settings.flush_ms)),
        ("grace period", time(settings.grace_ms)),
        ("erasure period", erasure),
    ])
}

fn describe_log(name: &str, log: &TieredLog) -> String {
    let local = log.local.or(is_catalog(name).then(LocalRetention::default));
    fields([
        ("local retention", local.map_or("the cluster's".to_owned(), limits)),
        ("first local position", log.first_local.to_string()),
        ("local", size(log.local_bytes)),
        ("tiered", size(log.tiered_bytes)),
    ])
}

/// Formats a table of replicas. Only a group's leader fills the columns from `local` onwards.
fn describe_replicas(replicas: &[TierStatus]) -> String {
    let head = [
        "group",
        "node",
        "requests",
        "errors",
        "cache hits",
        "local",
        "tiered",
        "lag",
        "garbage",
        "stored",
        "dead",
    ];
    let (mut rows, mut errors) = (vec![head.map(str::to_owned)], String::new());
    for TierStatus { group, node, counters, progress, problem, .. } in replicas {
        let blocks = counters.cache_hits + counters.cache_misses;
        let progress = progress.as_ref();
        let cells = [
            Some(group.to_string()),
            Some(node.to_string()),
            Some((counters.puts + counters.gets + counters.lists + counters.deletes).to_string()),
            Some(counters.errors.to_string()),
            (counters.cache_hits * 100).checked_div(blocks).map(|share| format!("{share}%")),
            progress.map(|of| size(of.local_bytes)),
            progress.map(|of| size(of.tiered_bytes)),
            progress.map(|of| time(of.lag_ms / 1000 * 1000)),
            progress.map(|of| of.garbage_objects.to_string()),
            progress.and_then(|progress| progress.stored_bytes).map(size),
            progress.and_then(|progress| progress.dead_bytes).map(size),
        ];
        rows.push(cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned())));
        let unknown = progress.and_then(|of| describe_unknown(of.unknown_objects));
        let error = progress.and_then(|of| of.error.as_ref()).or(problem.as_ref());
        let limit = progress.and_then(|of| of.append_limit_bytes_per_s).map(size);
        let limit = limit.map(|rate| format!("uploads are behind, so appends may use {rate}/s"));
        for error in error.into_iter().chain(&unknown).chain(&limit) {
            // Part of this text comes from the store, so replace control characters.
            errors += &format!(
                "\ngroup {group}, node {node}: {}\n",
                error.replace(char::is_control, " ")
            );
        }
    }
    let mut text = String::new();
    write_rows(&rows, &mut text);
    text + &errors
}
