//! `loggos kafka topics`: shows and changes topics.

use loggos_client::{Client, ClientError};
use loggos_kafka::groups::report::read_all;
use loggos_kafka::topic_report::{self, TopicReport};

use super::cells::{cell, table};
use super::operator::{as_operator, of_read};
use crate::cli::args::{TargetArgs, TopicsCommand};
use crate::cli::client::confirm;
use crate::cli::client::retention::counted;
use crate::cli::client::targets::connect;
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// The settings whose change can delete records.
const RETENTION_SETTINGS: [&str; 3] = ["retention.ms", "retention.bytes", "cleanup.policy"];

pub(super) fn run(command: &TopicsCommand) -> Result<(), CliError> {
    match command {
        TopicsCommand::List { target, json } => show(target, None, *json),
        TopicsCommand::Describe { topic, target, json } => show(target, Some(topic), *json),
        TopicsCommand::Create(new) => as_operator(&new.target, async |operator| {
            operator.create(&new.topic, new.partitions.unwrap_or(1), &new.settings).await
        }),
        TopicsCommand::Set { change, unset, yes } => {
            let mut settings = change.settings.clone();
            settings.extend(unset.iter().map(|name| (name.clone(), None)));
            if !yes && settings.iter().any(|(name, _)| RETENTION_SETTINGS.contains(&&**name)) {
                let topic = &read(&change.target, Some(&change.topic))?[0];
                if settings.iter().any(|(name, value)| keeps_less(topic, name, value.as_ref())) {
                    confirm_loss(topic, "this setting can delete")?;
                }
            }
            as_operator(&change.target, async |operator| {
                operator.alter(&change.topic, change.partitions, &settings).await
            })
        }
        TopicsCommand::Delete { topic, target, yes } => {
            if !yes {
                confirm_loss(&read(target, Some(topic))?[0], "this deletes")?;
            }
            as_operator(target, async |operator| operator.delete(topic).await)
        }
    }
}

/// Whether the topic may keep fewer records with this value. `None` stands for the default.
fn keeps_less(topic: &TopicReport, name: &str, new: Option<&String>) -> bool {
    let inherited = topic.inherited_settings.get(name);
    let (old, new) = (topic.settings.get(name).or(inherited), new.or(inherited));
    // A negative or absent value is no limit.
    let limit = |value: Option<&String>| value.map_or(Ok(-1), |text| text.trim().parse::<i64>());
    match (name, limit(old), limit(new)) {
        ("retention.ms" | "retention.bytes", Ok(old), Ok(new)) => {
            new >= 0 && (old < 0 || new < old)
        }
        _ => RETENTION_SETTINGS.contains(&name) && old != new,
    }
}

/// Requires a confirmation if the topic has records.
fn confirm_loss(topic: &TopicReport, verb: &str) -> Result<(), CliError> {
    let (name, records @ 1..) = (&topic.name, topic.records) else { return Ok(()) };
    let effect = format!("{verb} the {} of the topic {name:?}", counted(records, "record"));
    confirm::require(&effect, "--yes", false)
}

/// Reads the named topic, or else all of them.
fn read(target: &TargetArgs, name: Option<&str>) -> Result<Vec<TopicReport>, CliError> {
    let read = async |client: &Client| -> Result<_, ClientError> {
        let (groups, mut reports) = (read_all(client).await?, Vec::new());
        for topic in topic_report::list(client, None).await? {
            if name.is_none_or(|name| name == topic.name()) {
                reports.push(topic.report(client, None, &groups).await?);
            }
        }
        Ok(reports)
    };
    let reports = connect(target)?.block_on(read).map_err(of_read)?;
    match name {
        Some(name) if reports.is_empty() => {
            Err(CliError::failed(format!("there is no topic {name:?}")))
        }
        _ => Ok(reports),
    }
}

fn show(target: &TargetArgs, name: Option<&str>, as_json: bool) -> Result<(), CliError> {
    let (topics, mut output) = (read(target, name)?, Output::stdout());
    if as_json {
        topics.iter().try_for_each(|topic| output.json(topic))?;
    } else {
        let rows = topics.iter().map(|it| {
            [cell(&it.name), cell(it.partitions.len()), cell(it.records), cell(it.bytes)]
        });
        output.write(table(["topic", "partitions", "records", "bytes"], rows).as_bytes())?;
        if name.is_some() {
            output.write(details(&topics[0]).as_bytes())?;
        }
    }
    output.flush()
}

fn details(topic: &TopicReport) -> String {
    let partitions = topic.partitions.iter().map(|it| {
        [
            cell(it.partition),
            cell(it.start_offset),
            cell(it.end_offset),
            cell(it.bytes),
            cell(&it.log),
        ]
    });
    let layers = [(&topic.settings, "this topic"), (&topic.inherited_settings, "all topics")];
    let settings = layers.into_iter().flat_map(|(settings, scope)| {
        settings.iter().map(move |(name, value)| [cell(name), cell(value), cell(scope)])
    });
    let lags = topic.lag_by_group.iter().map(|(group, lag)| [cell(group), cell(lag)]);
    let tables = [
        table(["partition", "start", "end", "bytes", "log"], partitions),
        table(["setting", "value", "set for"], settings),
        table(["group", "lag"], lags),
    ];
    tables
        .iter()
        .filter(|table| table.lines().count() > 1)
        .flat_map(|table| ["\n", table])
        .collect()
}
