//! The flags of what speaks to a running cluster: `loggos append`, `read`, `log`, `trim`, `tail`,
//! `status` and `lead`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use loggos_base::limits::RECORD_BYTES_MAX;
use loggos_base::records::KEY_HEADER;
use loggos_base::{DEFAULT_LOG_NAME, Position};
use loggos_client::{Headers, NewRecord, Retention};
use loggos_loadgen::workload::ReadLevel;
use loggos_protocol::Compression;

use super::super::error::CliError;
use super::TimeOfDay;
use super::units::{Limit, age, bytes_in, count, seconds, size};
use crate::cli::admin::members::HostPort;

/// The first node of `loggos dev`.
pub(crate) const TARGET_DEFAULT: &str = "127.0.0.1:7400";

/// Where a cluster is.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// Nodes of the cluster, HOST:PORT with commas between; one that answers is enough
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',',
          env = "LOGGOS_TARGET", hide_env_values = true, default_value = TARGET_DEFAULT)]
    pub target: Vec<HostPort>,
    /// How long an operation may take, retries included, in seconds
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    /// What is shown to it.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

/// Above the flags of TLS and tokens, in the help.
pub(super) const TLS_HEADING: &str = "TLS and tokens";

/// What a command shows to the cluster.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CredentialArgs {
    /// Use TLS, and trust the certificate authorities in this PEM file [default: LOGGOS_TLS_CA]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Show this certificate, where nodes ask for one [default: LOGGOS_TLS_CERT]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert [default: LOGGOS_TLS_KEY]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Show the token in this file [default: LOGGOS_TOKEN_FILE, or the token in LOGGOS_TOKEN]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}

/// Which log of the cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogNameArgs {
    /// The log, by name
    #[arg(long = "log", value_name = "NAME", default_value = DEFAULT_LOG_NAME)]
    pub name: String,
}
const APPEND_EXAMPLES: &str = "Examples:
  printf 'one\\ntwo\\n' | loggos append --target 127.0.0.1:7400
  loggos append --target 127.0.0.1:7400 --file photo.jpg --key photo-7 --header type=image/jpeg

Records are appended in their order, many at a time; a position is printed once its record is
durable on a quorum. Exit 3 when the records after the last position printed were not appended, 4
when that is unknown, or when positions could not be printed (the message says what was appended).";

/// The flags of `loggos append`.
#[derive(Debug, Args)]
#[command(after_help = APPEND_EXAMPLES)]
pub(crate) struct AppendArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to append to.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// Append only if this is the next position, and then only right behind the records before;
    /// exit 3 otherwise
    #[arg(long, value_name = "P")]
    pub if_tail: Option<u64>,
    /// Show this fencing token with each append (`loggos log fence` raises it without one): the log
    /// takes it unless it has taken a higher one, and from then on refuses those who show a lower
    /// one, or none
    #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
    pub fence: Option<u64>,
    /// Append the whole of FILE as one record (at most 1048576 bytes) [default: standard input,
    /// a record a line]
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Give each record this key: the header `key`, which every protocol takes for a record's key
    #[arg(long, value_name = "K")]
    pub key: Option<String>,
    /// Give each record this header; may be repeated
    #[arg(long = "header", value_name = "K=V", value_parser = header)]
    pub headers: Vec<(String, String)>,
    /// Give each record this time of your own, in milliseconds since 1970 [default: none, only the
    /// time at which it arrives]
    #[arg(long, value_name = "MS")]
    pub timestamp: Option<u64>,
    /// Compress the records on the network and on disk: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub compression: Compression,
    /// Print one JSON object for each append, a line each:
    /// {"log":0,"name":"default","first":7,"count":2} [default: a position a line]
    #[arg(long)]
    pub json: bool,
}

impl AppendArgs {
    /// What every record begins as: without a body, with the headers and the timestamp.
    pub(crate) fn record(&self) -> NewRecord {
        let key = self.key.iter().map(|key| (KEY_HEADER, key.as_str()));
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let headers: Headers = key.chain(headers).collect();
        NewRecord { headers, client_timestamp_ms: self.timestamp, ..NewRecord::default() }
    }
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("give a name and a value, as in type=image/jpeg".to_owned()),
    }
}

/// The largest file that `--file` takes in bytes.
pub(crate) const FILE_BYTES_MAX: u64 = RECORD_BYTES_MAX as u64;

const READ_EXAMPLES: &str = "Examples:
  loggos read --target 127.0.0.1:7400 --from 0 --to 100
  loggos read --target 127.0.0.1:7400 --since 2h --follow --json

With --json, one object a line:
  {\"position\":7,\"timestamp_ms\":1700000000000,\"client_timestamp_ms\":null,
   \"headers\":[{\"name\":\"key\",\"value\":\"k\"}],\"value\":\"text\"}
timestamp_ms is when the record arrived, client_timestamp_ms what its writer said. Bytes that are
not UTF-8 come as \"value_hex\":\"ff00\".";

/// The flags of `loggos read`.
#[derive(Debug, Args)]
#[command(after_help = READ_EXAMPLES)]
pub(crate) struct ReadArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to read.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// The first position to print; exit 3 when it was trimmed [default: the oldest that is kept]
    #[arg(long, value_name = "P")]
    pub from: Option<u64>,
    /// Begin with the first record that arrived at this time or later: 90s, 30m, 2h or 7d ago,
    /// 2026-01-31T12:00:00Z, or milliseconds since 1970
    #[arg(long, value_name = "TIME", conflicts_with = "from")]
    pub since: Option<TimeOfDay>,
    /// The position to stop before [default: the end of the log]
    #[arg(long, value_name = "Q")]
    pub to: Option<u64>,
    /// Keep printing what is appended, until --to or for ever
    #[arg(long)]
    pub follow: bool,
    /// Where the next record was trimmed, go on with the oldest one that is kept [default: exit 3]
    #[arg(long)]
    pub skip_trimmed: bool,
    /// How fresh the answer must be; `local` may be stale
    #[arg(long, value_enum, default_value_t = ReadLevel::ReadIndex)]
    pub level: ReadLevel,
    /// Print positions too, one JSON object a line [default: the bare records, one a line]
    #[arg(long)]
    pub json: bool,
}

impl ReadArgs {
    /// The range `[from, to)`.
    ///
    /// # Errors
    /// Exit 2 when it ends before it begins.
    pub(crate) fn range(&self) -> Result<(Position, Option<Position>), CliError> {
        let from = self.from.unwrap_or(0);
        match self.to {
            Some(to) if to < from => {
                Err(CliError::usage(format!("--to {to} is before --from {from}; give a range")))
            }
            to => Ok((Position(from), to.map(Position))),
        }
    }
}

/// How much of a log is kept.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RetentionArgs {
    /// Keep records for so long: 90s, 30m, 12h, 7d, or none for ever [default: none]
    #[arg(long, value_name = "TIME", value_parser = age)]
    pub(crate) retention_age: Option<Limit>,
    /// Keep the latest records with so many bytes: 500M, 10G, or none for all [default: none]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    pub(crate) retention_bytes: Option<Limit>,
    /// Keep so many of the latest records, or none for all [default: none]
    #[arg(long, value_name = "N", value_parser = count)]
    pub(crate) retention_records: Option<Limit>,
}

impl RetentionArgs {
    /// `present` with what the flags change.
    pub(crate) fn apply(&self, present: Retention) -> Retention {
        Retention {
            age_s: self.retention_age.map_or(present.age_s, |limit| limit.0),
            bytes: self.retention_bytes.map_or(present.bytes, |limit| limit.0),
            records: self.retention_records.map_or(present.records, |limit| limit.0),
        }
    }
}

const LOG_EXAMPLES: &str = "Examples:
  loggos log create orders --retention-age 7d --target 127.0.0.1:7400
  printf 'one\\ntwo\\n' | loggos append --log orders --target 127.0.0.1:7400
  loggos log list --json --target 127.0.0.1:7400";

/// The flags of `loggos log`.
#[derive(Debug, Args)]
#[command(after_help = LOG_EXAMPLES)]
pub(crate) struct LogArgs {
    /// What to do with the logs.
    #[command(subcommand)]
    pub command: LogCommand,
}

/// What `loggos log` does.
#[derive(Debug, Subcommand)]
pub(crate) enum LogCommand {
    /// Prints every log: number, first and next position, fencing token, name
    List {
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Print one JSON object a line
        #[arg(long)]
        json: bool,
    },
    /// Creates a log and prints its number; one that is there already is left as it is
    Create {
        /// Its name: letters, digits, `.`, `-`, `_`, and `/` between its parts
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// The largest record that it takes, in bytes, up to 1048576
        #[arg(long, value_name = "BYTES", default_value_t = RECORD_BYTES_MAX as u32,
              value_parser = bytes_in(0..=u32::MAX.into()).map(|bytes| bytes as u32))]
        record_bytes_max: u32,
        /// How much of it is kept.
        #[command(flatten)]
        retention: RetentionArgs,
    },
    /// Changes how much of a log is kept, and prints the log; what no flag names stays as it is
    Set {
        /// The name of the log
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// How much of it is kept.
        #[command(flatten)]
        retention: RetentionArgs,
        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Prints one log, with its size and the times at which its oldest and its newest record
    /// arrived; exit 3 when there is none of that name
    Show {
        /// The name of the log
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Raises a log's fencing token without a record, and prints its next position: from then on
    /// the log refuses appends that show a lower token, or none. Exit 3 when it has taken a higher
    /// one
    Fence(FenceArgs),
    /// Gives up records that are damaged on every member, as `loggos status` lists them. Each keeps
    /// its position, loses its body and gets the header `loggos-lost`. This cannot be undone
    Abandon(AbandonArgs),
    /// Deletes a log with all of its records; exit 3 when there is none of that name
    Delete {
        /// The name of the log
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// The flags of `loggos log abandon`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos log abandon --slots 4711 --target 127.0.0.1:7400")]
pub(crate) struct AbandonArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The lost slots, with commas between them
    #[arg(long, value_name = "N,…", value_delimiter = ',', required = true)]
    pub slots: Vec<u64>,
    /// The group that they belong to
    #[arg(long, value_name = "G", default_value_t = 0)]
    pub group: u16,
    /// Go on although these members do not answer. They may hold the only intact copy
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    pub without_nodes: Vec<u16>,
    /// Print one JSON object a line: {"slot":4711,"log":"orders","first":80,"last":82}
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos log fence`.
#[derive(Debug, Args)]
#[command(
    after_help = "Example:\n  loggos log fence --log orders --token 7 --target 127.0.0.1:7400"
)]
pub(crate) struct FenceArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to fence.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// The token, from 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub token: u64,
    /// Print a JSON object: {"log":1,"name":"orders","tail":5,"fence":7}
    #[arg(long)]
    pub json: bool,
}

const TRIM_EXAMPLES: &str = "Examples:
  loggos trim --log orders --before 1000000 --strict --target 127.0.0.1:7400
  loggos trim --log orders --all --target 127.0.0.1:7400

Prints the position of the oldest record that is kept: --before, or more if the log was trimmed
further already. Repeating a strict trim is safe. Exit 3 when the log was certainly not trimmed, 4
when that is unknown.

Without --strict, a position beyond the tail drops all records. The command then asks first at a
terminal, and otherwise prints a warning.";

/// The flags of `loggos trim`.
#[derive(Debug, Args)]
#[command(after_help = TRIM_EXAMPLES)]
pub(crate) struct TrimArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to trim.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// The first position to keep
    #[arg(long, value_name = "P", required_unless_present = "all")]
    pub before: Option<u64>,
    /// Exit 3 if --before is beyond the tail, instead of dropping all records
    #[arg(long)]
    pub strict: bool,
    /// Drop all records, without asking
    #[arg(long, conflicts_with = "before")]
    pub all: bool,
    /// Show this fencing token, as `loggos append` does; exit 3 when the log has taken a higher one
    #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
    pub fence: Option<u64>,
    /// Print a JSON object: {"log":1,"name":"orders","first":1000000} [default: the position]
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos tail`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos tail --target 127.0.0.1:7400")]
pub(crate) struct TailArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to ask about.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// How fresh the answer must be; `local` may be stale
    #[arg(long, value_enum, default_value_t = ReadLevel::ReadIndex)]
    pub level: ReadLevel,
    /// Print a JSON object: {"log":0,"name":"default","first":0,"tail":7} [default: the position]
    #[arg(long)]
    pub json: bool,
}

const STATUS_HELP: &str = "Example:
  loggos status --target 127.0.0.1:7400 --json

What to look at, below the table:
  quorum healthy     every member has a vote
  quorum degraded    a majority has one: start the nodes that are named
  quorum votes-lost  damage has taken too many: keep the leader running, which gives them back
  quorum lost        fewer than a majority answer: appends wait until you start more nodes";

/// The flags of `loggos status`.
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub(crate) struct StatusArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print where the time of a slot goes on each node, in microseconds since it started
    #[arg(long)]
    pub stages: bool,
    /// Print one JSON object, stages included [default: a table]
    #[arg(long)]
    pub json: bool,
}

const TRANSFER_LEADER_EXAMPLES: &str = "Example:
  loggos transfer-leader --to 2 --target 127.0.0.1:7400

The leader goes on until the node has everything, holds new appends back for a few round trips, and
tells the node to take over; no append fails by it. It refuses when the node is not connected or too
far behind. By itself, after a while, a leader transfers the leadership to a node with a higher \
--priority (serve).";

const INIT_EXAMPLES: &str =
    "Every member must be formatted with the same list, and run. The command prints the
cluster's id; repeated, it prints the same.

Example:
  loggos init --target 10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400";

/// The flags of `loggos init`.
#[derive(Debug, Args)]
#[command(after_help = INIT_EXAMPLES)]
pub(crate) struct InitArgs {
    /// The members; the first that answers founds the cluster.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print one JSON object instead of text
    #[arg(long)]
    pub json: bool,
}

/// `loggos transfer-leader`, formerly `loggos lead`.
#[derive(Debug, Args)]
#[command(after_help = TRANSFER_LEADER_EXAMPLES)]
pub(crate) struct TransferLeaderArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The node that is to lead
    #[arg(long = "to", alias = "node", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub node: u16,
    /// In this group, from 0 [default: in every group]
    #[arg(long, value_name = "G")]
    pub group: Option<u16>,
    /// Print one JSON object for each group, a line each, instead of text
    #[arg(long)]
    pub json: bool,
}

#[cfg(test)]
mod tests {
    use super::super::super::error::Exit;
    use super::super::Command;
    use super::super::tests::parse;

    #[test]
    fn headers_stand_behind_the_key_in_their_order() {
        let line = "loggos append --target a:1 --header b=2=3 --key k --header a= --timestamp 5";
        let Ok(Command::Append(args)) = parse(line) else { panic!() };
        let record = args.record();
        let headers: Vec<(&str, &[u8])> = record.headers.iter().collect();
        assert_eq!(headers, [("key", &b"k"[..]), ("b", &b"2=3"[..]), ("a", &b""[..])]);
        assert_eq!(record.client_timestamp_ms, Some(5));
    }

    #[test]
    fn a_range_that_ends_before_it_begins_is_refused() {
        let Ok(Command::Read(args)) = parse("loggos read --target a:1 --from 5 --to 4") else {
            panic!()
        };
        assert_eq!(args.range().unwrap_err().exit, Exit::Usage);
    }
}
