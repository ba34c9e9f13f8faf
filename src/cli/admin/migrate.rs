//! `loggos migrate`: progress, the report and exit codes around `migrate/`.

use std::time::{Duration, Instant};

use loggos_migrate::{MigrateError, Source, Target};
use serde_json::json;

use crate::cli::args::{MigrateArgs, TargetArgs};
use crate::cli::client::targets::connect;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::{Output, write_rows};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Verifies the old directories, and writes their logs to the target unless `--check` is given.
pub(crate) fn run(args: &MigrateArgs) -> Result<(), CliError> {
    // Connect first: reading the directories may take long, and a wrong address should fail fast.
    let client = (!args.check).then(|| {
        let (target, credentials) = (args.target.clone(), args.credentials.clone());
        connect(&TargetArgs { target, timeout: args.timeout, credentials })
    });
    let client = client.transpose()?;
    let source = Source::open(&args.from, &args.rename, progress("verified")).map_err(refused)?;
    let (mut output, mut existing) = (Output::stdout(), 0);
    if let Some(client) = client {
        let target = Target::check(client, &source, progress("compared")).map_err(refused)?;
        existing = target.existing_records();
        target.write(progress("migrated")).map_err(|error| {
            CliError::unknown(format!("{error}; run the same command again to finish"))
        })?;
        output.set_effect("the migration is complete".to_owned());
    }
    report(&mut output, args, &source, existing)?;
    output.flush()
}

fn progress(verb: &'static str) -> impl FnMut(u64) {
    let (began, mut total, mut due) = (Instant::now(), 0, PROGRESS_INTERVAL);
    move |bytes| {
        total += bytes;
        let elapsed = began.elapsed();
        if elapsed >= due {
            due = elapsed + PROGRESS_INTERVAL;
            note!("{} s: {} MB {verb}", elapsed.as_secs(), total / 1_000_000);
        }
    }
}

/// The error for a failure that happened before anything was written.
fn refused(error: MigrateError) -> CliError {
    let exit = match error {
        MigrateError::Damaged { .. } | MigrateError::MissingSlot { .. } => Exit::Found,
        MigrateError::Conflict { .. } | MigrateError::Client(_) => Exit::Failed,
        _ => Exit::Usage,
    };
    CliError::new(exit, error)
}

fn report(
    output: &mut Output,
    args: &MigrateArgs,
    source: &Source,
    existing: u64,
) -> Result<(), CliError> {
    let mut logs: Vec<_> = source.logs().iter().collect();
    logs.sort_by_key(|&log| &log.name);
    let records: u64 = logs.iter().map(|log| log.tail).sum();
    if args.json {
        let logs = logs.iter().map(|log| {
            json!({
                "name": log.name,
                "tail": log.tail,
                "fence": log.fence,
                "record_bytes_max": log.record_bytes_max,
            })
        });
        return output.json(&json!({
            "cluster": source.cluster(),
            "records": records,
            "records_written": if args.check { 0 } else { records - existing },
            "recovered_slots": source.recovered_slots(),
            "logs": logs.collect::<Vec<_>>(),
        }));
    }
    let verb = if args.check { "would migrate" } else { "migrated" };
    let (count, cluster) = (logs.len(), source.cluster());
    let mut text = format!("{verb} {count} logs with {records} records from cluster {cluster}\n");
    if existing > 0 {
        text += &format!("{existing} of the records were already in the target\n");
    }
    let mut rows = vec![["log", "tail", "fence"].map(str::to_owned)];
    rows.extend(
        logs.iter().map(|log| [log.name.clone(), log.tail.to_string(), log.fence.to_string()]),
    );
    text.push('\n');
    write_rows(&rows, &mut text);
    output.write(text.as_bytes())
}
