//! `loggos append`: appends each line of standard input, or a whole file, as a record.
//!
//! Only one append is in flight, so records stay in order across failures. Input that arrives in
//! the meantime is batched into the next append, so slower commits produce larger appends.
//! Positions are printed in record order, each once its record is durable.

mod lines;

use std::io::Read;

use loggos_base::limits::RECORD_BYTES_MAX;
use loggos_base::{FenceToken, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{
    AppendError, AppendOptions, Appended, AsRecord, ClientError, NewRecord, ReadLevel,
    TOMBSTONE_HEADER,
};
use loggos_protocol::HUGE_RECORD_BYTES_MAX;
use loggos_protocol::internal_logs::require_ordinary;
use serde_json::json;

use super::targets::{connect, select_log};
use crate::cli::args::AppendArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

/// Appends the records given by the flags or on standard input.
pub(crate) fn run(args: &AppendArgs) -> Result<(), CliError> {
    require_ordinary(args.log.name(), "appended to").map_err(CliError::failed)?;
    let client = select_log(connect(&args.target)?, &args.log)?;
    client.set_compression(args.compression).map_err(CliError::failed)?;
    let result = append(args, &client);
    // Close the session now, so that the cluster does not keep it until it times out.
    client.close();
    result
}

/// Enables huge records in the client, if the log accepts them.
fn allow_huge_records(client: &Client, log: &str) -> Result<(), ClientError> {
    match client.find_log(log, ReadLevel::ReadIndex)? {
        Some(log) if log.record_bytes_max as usize > RECORD_BYTES_MAX => {
            client.allow_huge_records()
        }
        _ => Ok(()),
    }
}

fn append(args: &AppendArgs, client: &Client) -> Result<(), CliError> {
    let mut conditions =
        AppendOptions { if_tail: args.if_tail.map(Position), fence: args.fence.map(FenceToken) };
    let (json, log, name) = (args.json, client.log(), args.log.name());
    let mut printer = Printer { output: Output::stdout(), json, log, name };
    let template = args.record();
    match &args.file {
        Some(path) => {
            let cannot = |error| CliError::usage(format!("{}: {error}", path.display()));
            let file = std::fs::File::open(path).map_err(cannot)?;
            let mut record = Vec::new();
            file.take(HUGE_RECORD_BYTES_MAX as u64 + 1).read_to_end(&mut record).map_err(cannot)?;
            if record.len() > HUGE_RECORD_BYTES_MAX {
                return Err(CliError::file(
                    path,
                    "the file is over 16 MiB, the limit for any record; nothing was appended",
                ));
            }
            let record = NewRecord { bytes: record.into(), ..template };
            if !record.as_record().has_valid_size() {
                allow_huge_records(client, name).map_err(CliError::failed)?;
            }
            let appended = client.append_if(conditions, &[record]);
            let appended = appended.map_err(|error| after(0, describe(&error)))?;
            printer.print(appended, "the record was appended".to_owned())
        }
        None if args.tombstone => {
            let appended =
                client.append_if(conditions, &[template.with_header(TOMBSTONE_HEADER, [])]);
            let appended = appended.map_err(|error| after(0, describe(&error)))?;
            printer.print(appended, "the tombstone was appended".to_owned())
        }
        None => append_lines(client, &mut conditions, &template, args.text, &mut printer),
    }
}

/// Prints the results of appends.
struct Printer<'a> {
    output: Output,
    /// Print one JSON object per append, instead of one position per line.
    json: bool,
    log: LogId,
    name: &'a str,
}

impl Printer<'_> {
    /// Prints an append's result. If printing fails, the error reports `effect` as already done.
    fn print(&mut self, appended: Appended, effect: String) -> Result<(), CliError> {
        self.output.set_effect(effect);
        let Appended { first, count } = appended;
        if self.json {
            self.output.json(&json!({
                "log": self.log.0, "name": self.name, "first": first.0, "count": count,
            }))?;
        } else {
            for index in 0..u64::from(count) {
                self.output.line(&first.plus(index).to_string())?;
            }
        }
        self.output.flush()
    }
}

/// Appends each line with the headers of `template`.
fn append_lines(
    client: &Client,
    conditions: &mut AppendOptions,
    template: &NewRecord,
    is_text: bool,
    printer: &mut Printer<'_>,
) -> Result<(), CliError> {
    let mut batches = lines::Batches::read(std::io::stdin(), template.as_record().size(), is_text)?;
    let mut lines_appended = 0u64;
    while let Some(batch) = batches.next() {
        let record = |line: Vec<u8>| NewRecord { bytes: line.into(), ..template.clone() };
        let batch: Vec<NewRecord> = batch.into_iter().map(record).collect();
        let appended = client.append_if(*conditions, &batch);
        let appended = appended.map_err(|error| after(lines_appended, describe(&error)))?;
        if let Some(tail) = &mut conditions.if_tail {
            *tail = appended.first.plus(u64::from(appended.count));
        }
        let last = appended.first.0 + u64::from(appended.count) - 1;
        lines_appended += u64::from(appended.count);
        let effect = "were appended, the rest of the input was not";
        printer.print(appended, format!("the records up to position {last} {effect}"))?;
    }
    match (batches.failed, conditions.fence) {
        (Some(error), _) => Err(after(lines_appended, error)),
        (None, Some(token)) if lines_appended == 0 => Err(CliError::usage(format!(
            "the input is empty: nothing was appended, and the log was not fenced with token \
             {token}; `loggos log fence` raises a fence without a record"
        ))),
        (None, _) if let Some(expected) = conditions.if_tail.filter(|_| lines_appended == 0) => {
            match client.tail(ReadLevel::ReadIndex).map_err(CliError::failed)? {
                tail if tail == expected => Ok(()),
                tail => Err(after(0, describe(&AppendError::TailMoved { tail }))),
            }
        }
        (None, _) => Ok(()),
    }
}

/// Adjusts `error` for the lines already appended. If there are any, the command has had a partial
/// effect, so its exit code is `Unknown`.
fn after(lines_appended: u64, error: CliError) -> CliError {
    let message = &error.message;
    match lines_appended {
        0 if error.exit == Exit::Unknown => error,
        0 => CliError::new(error.exit, format!("{message}; nothing was appended")),
        1 => CliError::unknown(format!("{message}; the line before it was appended")),
        count => CliError::unknown(format!("{message}; the {count} lines before it were appended")),
    }
}

/// The exit code and message for a failed append or fence.
pub(crate) fn describe(error: &AppendError) -> CliError {
    match error {
        AppendError::OutcomeUnknown { .. } => CliError::unknown(error),
        AppendError::Invalid(_) => CliError::usage(error),
        _ => CliError::failed(error),
    }
}
