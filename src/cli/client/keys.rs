//! `loggos kv`: reads, changes and watches the keys of a key space.

mod etcd;
mod export;
mod import;
mod spaces;

use std::io::Read;
use std::os::unix::ffi::OsStringExt;

use loggos_client::kv::{
    KeyRange, KeySpace, KeyValue, KvError, LeaseId, OpResult, Put, Range, Revision, Settings, Txn,
};
use loggos_gateway::key_json;
use loggos_protocol::kv::LARGE_VALUE_BYTES_MAX;
use serde_json::json;

use super::confirm;
use super::targets::with_key_space;
use super::txn_syntax::Syntax;
use crate::cli::args::{ExportArgs, ImportArgs, KvCommand};
use crate::cli::error::CliError;
use crate::cli::output::Output;

impl From<KvError> for CliError {
    fn from(error: KvError) -> CliError {
        if error.had_no_effect() { CliError::failed(error) } else { CliError::unknown(error) }
    }
}

pub(crate) fn run(command: &KvCommand) -> Result<(), CliError> {
    let at = match command {
        KvCommand::Spaces { json, target } => return spaces::list(target, *json),
        KvCommand::RemoveSpace { name, force, target } => {
            return spaces::remove(target, name, *force);
        }
        KvCommand::Put { at, .. }
        | KvCommand::Get { at, .. }
        | KvCommand::Del { at, .. }
        | KvCommand::Watch { at, .. }
        | KvCommand::Txn { at, .. }
        | KvCommand::Compact { at, .. }
        | KvCommand::Space { at, .. }
        | KvCommand::Export(ExportArgs { at, .. })
        | KvCommand::Import(ImportArgs { at, .. }) => at,
    };
    with_key_space(at, async |space| {
        let mut output = Output::stdout();
        run_in(command, &space, &mut output).await?;
        output.flush()
    })
}

async fn run_in(
    command: &KvCommand,
    space: &KeySpace,
    output: &mut Output,
) -> Result<(), CliError> {
    let mut done = |effect: &str, number: u64| {
        output.set_effect(effect.to_owned());
        output.line(&number.to_string())
    };
    match command {
        KvCommand::Put { key, value, ttl, .. } => {
            let value = value.clone().map_or_else(read_value, |value| Ok(value.into_vec()))?;
            let mut put = Put::new(key.clone().into_vec(), value);
            if let Some(ttl) = ttl {
                put = put.with_lease(space.grant(LeaseId::NONE, *ttl).await?.value.id);
            }
            done("the key was written", space.txn(Txn::of(put)).await?.header.revision.0)
        }
        KvCommand::Del { keys, at } => {
            let deleted = match keys.range() {
                None => space.delete_all().await?,
                Some(range) if range == KeyRange::prefix("") => {
                    let name = &at.space;
                    let effect =
                        format!("an empty prefix deletes all keys of the key space {name:?}");
                    confirm::refuse_slip(&effect, "use --all if you mean that")?;
                    space.delete_all().await?
                }
                Some(range) => space.delete(range).await?,
            };
            done("the keys were deleted", deleted)
        }
        KvCommand::Compact { revision, .. } => {
            // The status needs `read`, which a token for compactions may lack.
            let to = match revision {
                Some(revision) => Revision(*revision),
                None => space.status().await?.header.revision,
            };
            space.compact(to).await?;
            done("the history was compacted", to.0)
        }
        KvCommand::Import(args) => done("the keys were imported", import::run(args, space).await?),
        KvCommand::Export(args) => export::run(args, space, output).await,
        KvCommand::Spaces { .. } | KvCommand::RemoveSpace { .. } => {
            unreachable!("`run` serves them")
        }
        KvCommand::Get { keys, revision, level, json, .. } => {
            let range =
                Range { revision: Revision(revision.unwrap_or(0)), ..Range::new(keys.range()) };
            match &space.with_level((*level).into()).range(range).await?.value.kvs[..] {
                [] if !keys.prefix => Err(CliError::failed("the key does not exist")),
                [kv] if !keys.prefix && !json => output.write(&[&kv.value[..], b"\n"].concat()),
                kvs => kvs.iter().try_for_each(|kv| print(output, kv, *json)),
            }
        }
        KvCommand::Watch { keys, from, json, .. } => {
            watch(space, keys.range(), *from, *json, output).await
        }
        KvCommand::Txn { conditions, then, otherwise, literal, .. } => {
            let syntax = Syntax { is_literal: *literal };
            txn(space, syntax.read([conditions, then, otherwise])?, output).await
        }
        KvCommand::Space { quota_bytes, history_revisions, .. } => {
            let (quota_bytes, history) =
                (quota_bytes.map(|of| of.0), history_revisions.map(|of| of.0));
            configure(space, quota_bytes, history, output).await
        }
    }
}

fn read_value() -> Result<Vec<u8>, CliError> {
    let mut value = Vec::new();
    let read = std::io::stdin().take(LARGE_VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut value);
    if matches!(read, Ok(0)) {
        // An unquoted variable that was never set leaves no argument.
        return Err(CliError::usage(
            "there is no VALUE and standard input is empty; give '' to store an empty value",
        ));
    }
    read.map(|_| value).map_err(|error| CliError::failed(format!("standard input: {error}")))
}

/// Prints `KEY=VALUE`, or only the key for a deletion.
fn print(output: &mut Output, kv: &KeyValue, as_json: bool) -> Result<(), CliError> {
    if as_json {
        return output.json(&key_json(kv));
    }
    let between: &[u8] = if kv.is_tombstone() { b"" } else { b"=" };
    output.write(&[&kv.key[..], between, &kv.value, b"\n"].concat())
}

async fn watch(
    space: &KeySpace,
    keys: KeyRange,
    from: Option<u64>,
    as_json: bool,
    output: &mut Output,
) -> Result<(), CliError> {
    let from = from.map_or(space.status().await?.header.revision.next(), Revision);
    let mut watch = space.watch(keys, from);
    while !output.is_closed() {
        for event in watch.progress().await?.value {
            if !as_json {
                let kind = if event.kv.is_tombstone() { "del" } else { "put" };
                output.write(format!("{} {kind} ", event.kv.mod_revision).as_bytes())?;
            }
            print(output, &event.kv, as_json)?;
        }
        output.flush()?;
    }
    Ok(())
}

/// Prints which branch was taken, the revision, and the keys that were read.
async fn txn(space: &KeySpace, txn: Txn, output: &mut Output) -> Result<(), CliError> {
    let (writes, has_else) = (txn.writes(), !txn.failure.is_empty());
    let done = space.txn(txn).await?;
    if !done.value.succeeded && !has_else {
        return Err(CliError::failed("a condition does not hold"));
    }
    if writes {
        output.set_effect("the transaction is done".to_owned());
    }
    let branch = if done.value.succeeded { "then" } else { "else" };
    output.line(&format!("{branch} {}", done.header.revision))?;
    for result in &done.value.results {
        if let OpResult::Range(found) = result {
            found.kvs.iter().try_for_each(|kv| print(output, kv, false))?;
        }
    }
    Ok(())
}

/// A setting that is given as none goes back to its default.
async fn configure(
    space: &KeySpace,
    quota_bytes: Option<Option<u64>>,
    history: Option<Option<u64>>,
    output: &mut Output,
) -> Result<(), CliError> {
    if quota_bytes.is_some() || history.is_some() {
        let (now, default) = (space.status().await?.value.settings, Settings::default());
        let quota_bytes =
            quota_bytes.map_or(now.quota_bytes, |of| of.unwrap_or(default.quota_bytes));
        let history_revisions = history.map_or(now.history_revisions, Option::unwrap_or_default);
        space.configure(Settings { quota_bytes, history_revisions }).await?;
        output.set_effect("the settings were changed".to_owned());
    }
    let replied = space.status().await?;
    let status = replied.value;
    output.json(&json!({
        "revision": replied.header.revision.0,
        "compacted": status.compacted.0,
        "keys": status.keys,
        "leases": status.leases,
        "bytes": status.bytes,
        "alarm": status.has_alarm,
        "quota_bytes": status.settings.quota_bytes,
        "history_revisions": status.settings.history_revisions,
    }))
}
