//! `loggos append`: appends each line of standard input, or a whole file, as a record.
//!
//! Only one append is in flight, so records stay in order across failures. Input that arrives in
//! the meantime is batched into the next append, so slower commits produce larger appends.
//! Positions are printed in record order, each once its record is durable.

use std::io::{BufRead, BufReader, Read};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use loggos_base::limits::{APPEND_BYTES_MAX, APPEND_RECORDS_MAX, RECORD_BYTES_MAX};
use loggos_base::records::RECORD_PREFIX_SIZE;
use loggos_base::{FenceToken, LogId, Position};
use loggos_client::blocking::Client;
use loggos_client::{
    AppendError, AppendOptions, Appended, AsRecord, ClientError, NewRecord, ReadLevel,
};
use loggos_protocol::HUGE_RECORD_BYTES_MAX;
use loggos_protocol::internal_logs::require_ordinary;
use serde_json::json;

use super::targets::{connect, select_log};
use crate::cli::args::AppendArgs;
use crate::cli::error::{CliError, Exit};
use crate::cli::output::Output;

/// Lines read ahead of the append in flight.
const LINES_QUEUED_MAX: usize = 4 * APPEND_RECORDS_MAX;
/// Bytes of standard input read at once.
const INPUT_BYTES: usize = 256 * 1024;

/// Appends what the flags or standard input give.
pub(crate) fn run(args: &AppendArgs) -> Result<(), CliError> {
    require_ordinary(&args.log.name, "appended to").map_err(CliError::failed)?;
    let client = select_log(connect(&args.target)?, &args.log)?;
    client.set_compression(args.compression).map_err(CliError::failed)?;
    let result = append(args, &client);
    // The cluster need not hold the session of a command that is over until its time-out.
    client.close();
    result
}

/// Does nothing unless the log accepts such records.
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
    let (json, log, name) = (args.json, client.log(), &args.log.name);
    let mut printer = Printer { output: Output::stdout(), json, log, name };
    let template = args.record();
    match &args.file {
        Some(path) => {
            let cannot = |error| CliError::usage(format!("{}: {error}", path.display()));
            let file = std::fs::File::open(path).map_err(cannot)?;
            let mut record = Vec::new();
            file.take(HUGE_RECORD_BYTES_MAX as u64 + 1).read_to_end(&mut record).map_err(cannot)?;
            let record = NewRecord { bytes: record.into(), ..template };
            if !record.as_record().has_valid_size() {
                allow_huge_records(client, name).map_err(CliError::failed)?;
            }
            let appended = client.append_if(conditions, &[record]);
            let appended = appended.map_err(|error| after(0, describe(&error)))?;
            printer.print(appended, "the record was appended".to_owned())
        }
        None => append_lines(client, &mut conditions, &template, &mut printer),
    }
}

/// How what was appended is printed.
struct Printer<'a> {
    output: Output,
    /// One object an append instead of a position a line.
    json: bool,
    log: LogId,
    name: &'a str,
}

impl Printer<'_> {
    /// Prints what came of an append. `effect` says what was done, should that fail.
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
    printer: &mut Printer<'_>,
) -> Result<(), CliError> {
    let envelope_size = template.as_record().size();
    let line_bytes_max = RECORD_BYTES_MAX.saturating_sub(envelope_size);
    let (sender, receiver) = sync_channel(LINES_QUEUED_MAX);
    // Never joined: it may sit in a read of standard input for ever. It ends with the process.
    std::thread::Builder::new()
        .name("stdin".to_owned())
        .spawn(move || {
            let input = BufReader::with_capacity(INPUT_BYTES, std::io::stdin());
            read_lines(input, line_bytes_max, &sender);
        })
        .map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))?;
    let prefix_size = RECORD_PREFIX_SIZE + envelope_size;
    let mut batches = Batches { lines: receiver, prefix_size, next: None, failed: None };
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
        (None, _) if lines_appended == 0 && conditions.if_tail.is_some() => {
            warning!("the input is empty, so --if-tail was not checked");
            Ok(())
        }
        (None, _) => Ok(()),
    }
}

/// The input ended with an `error` behind so many lines that were appended: these are an effect,
/// whatever became of the rest.
fn after(lines_appended: u64, error: CliError) -> CliError {
    let message = &error.message;
    match lines_appended {
        0 if error.exit == Exit::Unknown => error,
        0 => CliError::new(error.exit, format!("{message}; nothing was appended")),
        1 => CliError::unknown(format!("{message}; the line before it was appended")),
        count => CliError::unknown(format!("{message}; the {count} lines before it were appended")),
    }
}

/// The exit code and the words for an append, or a fence, that failed.
pub(crate) fn describe(error: &AppendError) -> CliError {
    match error {
        AppendError::OutcomeUnknown { .. } => CliError::unknown(error),
        AppendError::Invalid(_) => CliError::usage(error),
        _ => CliError::failed(error),
    }
}

type Line = Result<Vec<u8>, CliError>;

/// Sends the lines of `input` until it ends, fails, or nobody listens any more.
fn read_lines(mut input: impl BufRead, bytes_max: usize, sender: &SyncSender<Line>) {
    for number in 1u64.. {
        let mut line = Vec::new();
        // A line break more than the longest record.
        let read = input.by_ref().take(bytes_max as u64 + 1).read_until(b'\n', &mut line);
        let item = match read {
            Ok(0) => return,
            Ok(_) => {
                if line.last() == Some(&b'\n') {
                    line.pop();
                }
                if line.len() <= bytes_max {
                    Ok(line)
                } else {
                    Err(CliError::usage(format!(
                        "line {number} is longer than {bytes_max} bytes, the size limit for a \
                         record"
                    )))
                }
            }
            Err(error) => Err(CliError::failed(format!("standard input, line {number}: {error}"))),
        };
        let is_last = item.is_err();
        if sender.send(item).is_err() || is_last {
            return;
        }
    }
}

/// Groups lines into appends: the first one is waited for, then whatever has been read is taken
/// along, within the limits of one append.
struct Batches {
    lines: Receiver<Line>,
    /// What stands before each line in an append, in bytes.
    prefix_size: usize,
    /// Read already, for the next batch.
    next: Option<Vec<u8>>,
    failed: Option<CliError>,
}

impl Batches {
    fn next(&mut self) -> Option<Vec<Vec<u8>>> {
        let first = match self.next.take() {
            Some(line) => line,
            None if self.failed.is_some() => return None,
            None => self.lines.recv().ok().and_then(|line| self.keep(line))?,
        };
        let mut bytes = self.prefix_size + first.len();
        let mut batch = vec![first];
        while batch.len() < APPEND_RECORDS_MAX
            && self.failed.is_none()
            && let Ok(line) = self.lines.try_recv()
            && let Some(line) = self.keep(line)
        {
            bytes += self.prefix_size + line.len();
            if bytes > APPEND_BYTES_MAX {
                self.next = Some(line);
                break;
            }
            batch.push(line);
        }
        Some(batch)
    }

    fn keep(&mut self, line: Line) -> Option<Vec<u8>> {
        line.map_err(|error| self.failed = Some(error)).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNKNOWN: Exit = Exit::Unknown;

    fn batches(input: &[u8]) -> (Vec<Vec<Vec<u8>>>, Option<CliError>) {
        let (sender, lines) = sync_channel(LINES_QUEUED_MAX);
        read_lines(input, RECORD_BYTES_MAX, &sender);
        drop(sender);
        let prefix_size = RECORD_PREFIX_SIZE;
        let mut batches = Batches { lines, prefix_size, next: None, failed: None };
        let all = std::iter::from_fn(|| batches.next()).collect();
        (all, batches.failed)
    }

    #[test]
    fn lines_are_records_with_or_without_a_last_line_break() {
        let (found, failed) = batches(b"one\n\nthree");
        assert_eq!(found, [[&b"one"[..], b"", b"three"]]);
        assert_eq!(failed, None);
        assert_eq!(batches(b"").0.len(), 0);
    }

    #[test]
    fn batches_keep_the_limits_of_an_append_and_the_order() {
        let line = vec![b'x'; 400 * 1024];
        let input: Vec<u8> = (0..5).flat_map(|_| line.iter().copied().chain([b'\n'])).collect();
        let (found, _) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), [2, 2, 1]);

        let input: Vec<u8> = (0..APPEND_RECORDS_MAX + 1).flat_map(|_| *b"a\n").collect();
        let (found, _) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).collect::<Vec<_>>(), [APPEND_RECORDS_MAX, 1]);
    }

    #[test]
    fn the_longest_line_passes_and_a_longer_one_ends_it_after_those_before() {
        let mut input = b"first\n".to_vec();
        input.extend(vec![b'y'; RECORD_BYTES_MAX]);
        input.extend(b"\nlast");
        let (found, failed) = batches(&input);
        assert_eq!(found.iter().map(Vec::len).sum::<usize>(), 3);
        assert_eq!(failed, None);

        let mut input = b"first\n".to_vec();
        input.extend(vec![b'y'; RECORD_BYTES_MAX + 1]);
        input.extend(b"\nlast");
        let (found, failed) = batches(&input);
        assert_eq!(found, [[b"first".to_vec()]]);
        let failed = failed.unwrap();
        let told = |count| after(count, failed.clone());
        assert_eq!([0, 1, 9].map(|count| told(count).exit), [Exit::Usage, UNKNOWN, UNKNOWN]);
        let text = |count| told(count).message;
        assert!(text(0).ends_with("record; nothing was appended"), "{}", text(0));
        assert!(text(1).starts_with("line 2 is longer than 1048576 bytes"), "{}", text(1));
        assert!(text(1).ends_with("the line before it was appended"));
        assert!(text(9).ends_with("the 9 lines before it were appended"));
    }
}
