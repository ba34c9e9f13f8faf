//! `loggos read` and `loggos tail`.

use std::ops::Range;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use loggos_base::Position;
use loggos_base::limits::{APPEND_RECORDS_MAX, MIB};
use loggos_client::blocking::Client;
use loggos_client::compaction::ScanCheck;
use loggos_client::{
    AsRecord, ClientError, ErrorCode, LogStatus, ReadOptions, Record, RecordBatch, RecordParts,
};
use loggos_loadgen::workload::ReadLevel;
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use super::printed::{PrintedHeader, PrintedValue, printed_headers};
use super::targets::{connect, connect_pinned, missing_log, select_log_at};
use crate::cli::args::{ReadArgs, TailArgs};
use crate::cli::error::CliError;
use crate::cli::output::Output;

/// How long each read waits for new records with `--follow`.
const FOLLOW_WAIT: Duration = Duration::from_secs(1);

/// A backlog of at least this many batches is streamed, with this many bytes in flight.
const STREAMED_BATCHES_MIN: u64 = 8;
const STREAM_WINDOW_BYTES: u32 = 3 * MIB as u32;
/// After this long without a batch, ordinary reads take over, because they heed `--timeout`.
const STREAM_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Runs `loggos read`. With `--follow`, it exits quietly soon after standard output is closed, even
/// if the log is idle.
pub(crate) fn run(args: &ReadArgs) -> Result<(), CliError> {
    let (from, to) = args.range()?;
    let mut client = connect_pinned(&args.target)?;
    // With placement on, the log may move away from the targets, which may then be stopped.
    if args.follow && client.block_on(async |client| client.recent_map().await).is_some() {
        client = connect(&args.target)?;
    }
    let client = select_log_at(client, &args.log, args.level.into())?;
    let since_ms = args.since.map(|time| time.to_ms(crate::cli::args::now_ms()));
    let next = match (since_ms, args.last) {
        (None, None) => from,
        (None, Some(count)) => {
            let tail =
                client.tail(args.level.into()).map_err(|error| describe(&error, args.level))?;
            Position(to.map_or(tail, |to| to.min(tail)).0.saturating_sub(count))
        }
        (Some(since_ms), _) => {
            let found = client.find_time(since_ms, args.level.into());
            found.map_err(|error| describe(&error, args.level))?
        }
    };
    if from > Position(0) {
        let tail = client.tail(args.level.into()).map_err(|error| describe(&error, args.level))?;
        if from > tail {
            let text = format!("--from {from} is beyond the tail, which is {tail}");
            // A replica that lags may get there, and a subscriber waits for it.
            if !args.follow && args.level != ReadLevel::Local {
                return Err(CliError::failed(format!("{text}; --follow waits for it")));
            }
            warning!("{text}");
        }
    }
    let scan = Scan {
        next,
        to,
        level: args.level,
        follows: args.follow,
        skips_trimmed: args.skip_trimmed,
        begins_at_oldest: args.from.is_none(),
        check: ScanCheck::new(),
    };
    // The next batch is fetched while this one is printed. The thread is not joined when the output
    // fails, because it may be waiting for a node.
    let (sender, batches) = sync_channel(1);
    let fetcher = std::thread::Builder::new().spawn(move || scan.fetch(&client, &sender));
    let fetcher = fetcher.map_err(CliError::failed)?;
    let mut output = Output::bulk();
    let mut left = args.count.unwrap_or(u64::MAX);
    for batch in batches {
        let in_range =
            to.map_or(batch.count(), |to| batch.positions().take_while(|at| *at < to).count());
        // The search ends early at an open transaction, or if the time has yet to come.
        let too_old = batch.parts().take_while(|(_, time_ms)| Some(*time_ms) < since_ms).count();
        let printed = print(&mut output, &batch, too_old..in_range, &mut left, args);
        output.flush().and(printed)?;
        if left == 0 || (args.follow && output.is_closed()) {
            return Ok(());
        }
    }
    fetcher.join().expect("fetching does not panic").map_err(|error| describe(&error, args.level))
}

/// The records that are left to read.
struct Scan {
    next: Position,
    to: Option<Position>,
    level: ReadLevel,
    follows: bool,
    skips_trimmed: bool,
    /// Nothing was read yet, and the user has named no position.
    begins_at_oldest: bool,
    check: ScanCheck,
}

impl Scan {
    /// Sends batches up to `to`, up to the tail unless the log is followed, or until nobody
    /// receives them.
    fn fetch(
        mut self,
        client: &Client,
        batches: &SyncSender<RecordBatch>,
    ) -> Result<(), ClientError> {
        let mut may_stream = true;
        while self.to.is_none_or(|to| self.next < to) {
            let wanted = self.to.map_or(u64::MAX, |to| to.0 - self.next.0);
            let options = ReadOptions {
                level: self.level.into(),
                records_max: wanted.min(APPEND_RECORDS_MAX as u64) as u32,
                bytes_max: MIB as u32,
                wait: if self.follows { FOLLOW_WAIT } else { Duration::ZERO },
            };
            let may_skip = self.skips_trimmed || self.begins_at_oldest;
            let batch = match client.read(self.next, options) {
                Err(ClientError::Trimmed { first }) if may_skip && first > self.next => {
                    self.next = first;
                    continue;
                }
                result => result?,
            };
            if !self.skips_trimmed {
                self.check.check(&batch)?;
            }
            self.begins_at_oldest = false;
            self.next = batch.next().max(self.next);
            let is_last = !self.follows && (batch.is_empty() || self.next >= batch.tail());
            let end = self.to.map_or(batch.tail(), |to| to.min(batch.tail()));
            let is_far = !batch.is_empty()
                && self.next.plus(STREAMED_BATCHES_MIN * batch.count() as u64) < end;
            if batches.send(batch).is_err() || is_last {
                break;
            }
            if is_far && may_stream {
                may_stream = client
                    .block_on(async |client| self.stream(client, end, batches).await)
                    .is_some();
            }
        }
        Ok(())
    }

    /// Subscribes up to `end`, so that the node does not wait for a request before each batch.
    /// Returns `None` after any failure. Ordinary reads then go on, or report the cause.
    async fn stream(
        &mut self,
        client: &loggos_client::Client,
        end: Position,
        batches: &SyncSender<RecordBatch>,
    ) -> Option<()> {
        let mut subscriber = client.follow(self.next).with_window(STREAM_WINDOW_BYTES);
        while self.next < end {
            // A subscriber waits for ever behind an open transaction.
            let Ok(batch) = timeout(STREAM_PAUSE_MAX, subscriber.fetch()).await else { break };
            let batch = batch.ok()?;
            self.check.check(&batch).ok()?;
            self.next = batch.next();
            batches.send(batch).ok()?;
        }
        Some(())
    }
}

/// Prints the records of a batch with these `indexes`, while any are `left` to print.
fn print(
    output: &mut Output,
    batch: &RecordBatch,
    indexes: Range<usize>,
    left: &mut u64,
    args: &ReadArgs,
) -> Result<(), CliError> {
    if !args.json && batch.first_lost().is_none() {
        let count = (*left).min(indexes.len() as u64);
        *left -= count;
        for (record, _) in batch.parts().skip(indexes.start).take(count as usize) {
            output.write(record.body)?;
            output.write(b"\n")?;
        }
        return Ok(());
    }
    let records = batch.iter().take(indexes.end).skip(indexes.start);
    let wanted = records.filter(|record| !(args.skip_lost && record.is_lost()));
    for record in wanted.take(usize::try_from(*left).unwrap_or(usize::MAX)) {
        if args.json {
            output.json(&PrintedRecord::new(&record))?;
        } else if record.is_lost() {
            return Err(CliError::failed(format!(
                "the record at position {} is lost for good; --skip-lost leaves it out",
                record.position
            )));
        } else {
            output.write(&record.bytes)?;
            output.write(b"\n")?;
        }
        *left -= 1;
    }
    Ok(())
}

/// A line of `read --json`.
#[derive(Serialize)]
struct PrintedRecord<'a> {
    position: u64,
    timestamp_ms: u64,
    client_timestamp_ms: Option<u64>,
    headers: Vec<PrintedHeader<'a>>,
    #[serde(flatten)]
    value: Option<PrintedValue<'a>>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lost: bool,
}

impl<'a> PrintedRecord<'a> {
    fn new(record: &'a Record) -> PrintedRecord<'a> {
        let RecordParts { headers, client_timestamp_ms, body } = record.as_record();
        PrintedRecord {
            position: record.position.0,
            timestamp_ms: record.timestamp_ms,
            client_timestamp_ms,
            headers: printed_headers(headers),
            value: (!record.is_lost()).then(|| PrintedValue::new(body)),
            lost: record.is_lost(),
        }
    }
}

/// Prints the position that the log's next record will get.
pub(crate) fn tail(args: &TailArgs) -> Result<(), CliError> {
    let client = select_log_at(connect_pinned(&args.target)?, &args.log, args.level.into())?;
    let mut output = Output::stdout();
    if args.json {
        let name = args.log.name();
        let found = client.find_log(name, args.level.into());
        let found = found.map_err(|error| describe(&error, args.level))?;
        let LogStatus { log, first, tail, .. } = found.ok_or_else(|| missing_log(name))?;
        output.json(&json!({ "log": log, "name": name, "first": first, "tail": tail }))?;
    } else {
        let tail = client.tail(args.level.into()).map_err(|error| describe(&error, args.level))?;
        output.line(&tail.to_string())?;
    }
    output.flush()
}

fn describe(error: &ClientError, level: ReadLevel) -> CliError {
    if let ClientError::Trimmed { first } = error {
        return CliError::failed(format!("{error}; read --from {first}, or with --skip-trimmed"));
    }
    let unsupported = matches!(error, ClientError::Server { code: ErrorCode::Unsupported, .. });
    if unsupported {
        CliError::failed(format!(
            "the cluster does not support --level {} ({error}); try another level",
            level.as_str()
        ))
    } else {
        CliError::failed(error)
    }
}

#[cfg(test)]
mod tests {
    use loggos_client::Headers;

    use super::*;

    #[test]
    fn json_keeps_every_byte() {
        let json = |bytes: &'static [u8], headers: Headers, client_timestamp_ms| {
            let (position, timestamp_ms, bytes) = (Position(7), 1_700_000_000_000, bytes.into());
            let record = Record { position, bytes, timestamp_ms, headers, client_timestamp_ms };
            serde_json::to_string(&PrintedRecord::new(&record)).unwrap()
        };
        assert_eq!(
            json("t\"\n".as_bytes(), Headers::default(), None),
            r#"{"position":7,"timestamp_ms":1700000000000,"client_timestamp_ms":null,"headers":[],"#
                .to_owned() + r#""value":"t\"\n"}"#
        );
        let headers = [("key", &b"k"[..]), ("b", &b"\xff"[..])].into_iter().collect();
        assert_eq!(
            json(b"\xff\x00", headers, Some(5)),
            r#"{"position":7,"timestamp_ms":1700000000000,"client_timestamp_ms":5,"headers":"#
                .to_owned()
                + r#"[{"name":"key","value":"k"},{"name":"b","value_hex":"ff"}],"#
                + r#""value_hex":"ff00"}"#
        );
    }
}
