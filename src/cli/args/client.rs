//! The flags of the client commands: `loggos append`, `read`, `log`, `trim`, `tail`, `status`,
//! `init` and `transfer-leader`.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::{Args, Subcommand};
use loggos_base::records::KEY_HEADER;
use loggos_base::{DEFAULT_LOG_NAME, Position};
use loggos_client::{Headers, NewRecord, Retention};
use loggos_flags::{item, number};
use loggos_loadgen::workload::ReadLevel;
use loggos_protocol::Compression;

use super::super::error::CliError;
use super::TimeOfDay;
use super::target::TargetParser;
use super::units::{Limit, bytes_in, count, retention_age, retention_size, timeout};
use crate::cli::admin::members::HostPort;

/// The first node of `loggos dev`.
pub(crate) const TARGET_DEFAULT: &str = "127.0.0.1:7400";

/// Where a cluster is.
#[derive(Clone, Debug, Args)]
pub(crate) struct TargetArgs {
    /// Comma-separated addresses of nodes in the cluster; one reachable node is enough. The
    /// default port is 7400
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',',
          env = "LOGGOS_TARGET", hide_env_values = true, default_value = TARGET_DEFAULT,
          value_parser = TargetParser)]
    pub target: Vec<HostPort>,
    /// The timeout for each operation in seconds, including retries
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = timeout)]
    pub timeout: Duration,
    /// The credentials for the cluster.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

/// The help heading for the TLS and token flags.
pub(super) const TLS_HEADING: &str = "TLS and tokens";

/// What a command shows to the cluster.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct CredentialArgs {
    /// Use TLS, and trust the certificate authorities in this PEM file [default: LOGGOS_TLS_CA]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Present this certificate if the nodes require one [default: LOGGOS_TLS_CERT]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert [default: LOGGOS_TLS_KEY]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Authenticate with the access token in this file [default: LOGGOS_TOKEN_FILE, or the token in
    /// LOGGOS_TOKEN]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Take the target and these flags from a profile; see `loggos profile` [default:
    /// LOGGOS_PROFILE, wherever LOGGOS_TARGET applies]
    #[arg(long, help_heading = TLS_HEADING, value_name = "NAME")]
    pub profile: Option<String>,
}

/// Which log of the cluster.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogNameArgs {
    /// The name of the log
    #[arg(value_name = "LOG", conflicts_with = "name")]
    positional: Option<String>,
    /// The same as LOG
    #[arg(long = "log", value_name = "NAME", default_value = DEFAULT_LOG_NAME)]
    name: String,
}

impl LogNameArgs {
    pub(crate) fn name(&self) -> &str {
        self.positional.as_ref().unwrap_or(&self.name)
    }
}

/// For `tail`, `-n +N` means "from line N on", which must not be taken for "the last N".
fn last_count(text: &str) -> Result<u64, &'static str> {
    if text.starts_with('+') { Err("to start at a position, use --from") } else { number(text) }
}

const APPEND_EXAMPLES: &str = "Examples:
  printf 'one\\ntwo\\n' | loggos append
  loggos append --file photo.jpg --key photo-7 --header type=image/jpeg

Records are appended in order, in batches. Each position is printed once its record is durable on a
quorum. A failure exits with 3 if nothing was appended. It exits with 4 if some records were, or may
have been; the message says which.";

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
    /// Append only if this is the next position and no other writer's records come in between;
    /// otherwise exit with 3
    #[arg(long, value_name = "P")]
    pub if_tail: Option<u64>,
    /// Send this fencing token with each append. The log accepts it unless it has seen a higher
    /// one, and then rejects appends with a lower token or none. `loggos log fence` raises the
    /// token without appending
    #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
    pub fence: Option<u64>,
    /// Append the whole of FILE as one record [default: standard input, one
    /// record per line]
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
    /// Read the lines as text: drop a byte order mark, carriage returns at their ends, and blank
    /// lines [default: keep every byte except the line feeds]
    #[arg(long, conflicts_with = "file")]
    pub text: bool,
    /// Give each record this key. It is stored in the header `key`, which every protocol treats as
    /// the record's key
    #[arg(long, value_name = "K")]
    pub key: Option<String>,
    /// Append one record without a body, which deletes --key from a compacted log. Reads no input
    #[arg(long, requires = "key", conflicts_with_all = ["file", "text"])]
    pub tombstone: bool,
    /// Give each record this header; may be repeated
    #[arg(long = "header", value_name = "K=V", value_parser = header)]
    pub headers: Vec<(String, String)>,
    /// Give each record this client timestamp, in milliseconds since 1970. One that looks like
    /// another unit needs the suffix `ms` [default: none; only the arrival time is stored]
    #[arg(long, value_name = "MS", value_parser = timestamp_ms)]
    pub timestamp: Option<u64>,
    /// Compress the records on the network and on disk: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to at least 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub compression: Compression,
    /// Print one line of JSON per append: {"log":0,"name":"default","first":7,"count":2} [default:
    /// one position per line]
    #[arg(long)]
    pub json: bool,
}

impl AppendArgs {
    /// The template for every record: the headers and the timestamp, without a body.
    pub(crate) fn record(&self) -> NewRecord {
        let key = self.key.iter().map(|key| (KEY_HEADER, key.as_str()));
        let headers = self.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let headers: Headers = key.chain(headers).collect();
        NewRecord { headers, client_timestamp_ms: self.timestamp, ..NewRecord::default() }
    }
}

fn timestamp_ms(text: &str) -> Result<u64, std::num::ParseIntError> {
    text.strip_suffix("ms").unwrap_or(text).parse()
}

fn header(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected a name and a value, as in type=image/jpeg".to_owned()),
    }
}

const READ_EXAMPLES: &str = "Examples:
  loggos read orders -n 10 -f
  loggos read --from 0 --to 100
  loggos read --since 2h --follow --json

With --json, each line is one object:
  {\"position\":7,\"timestamp_ms\":1700000000000,\"client_timestamp_ms\":null,
   \"headers\":[{\"name\":\"key\",\"value\":\"k\"}],\"value\":\"text\"}
timestamp_ms is the arrival time, and client_timestamp_ms is set by the writer. Bytes that are
not UTF-8 are printed as \"value_hex\":\"ff00\". A lost record has \"lost\":true and no value.";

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
    /// The first position to print; exit with 3 if it was trimmed, or is beyond the tail without
    /// --follow [default: the oldest record]
    #[arg(long, value_name = "P")]
    pub from: Option<u64>,
    /// Start at the first record that arrived at or after this time: an age (90s, 30m, 2h, 7d), a
    /// date such as 2026-01-31 (in UTC) or 2026-01-31T12:00:00Z, or milliseconds since 1970
    #[arg(long, value_name = "TIME", conflicts_with = "from")]
    pub since: Option<TimeOfDay>,
    /// Start N positions before the tail, including those of aborted or compacted records
    #[arg(long, short = 'n', value_name = "N", conflicts_with_all = ["from", "since"],
          value_parser = last_count)]
    pub last: Option<u64>,
    /// Stop after N records
    #[arg(long, value_name = "N", value_parser = number::<u64>)]
    pub count: Option<u64>,
    /// The position to stop before [default: the end of the log]
    #[arg(long, value_name = "Q")]
    pub to: Option<u64>,
    /// Keep printing new records as they are appended, up to --to if it is set
    #[arg(long, short)]
    pub follow: bool,
    /// If the next record was trimmed, skip to the oldest remaining one [default: exit with 3]
    #[arg(long)]
    pub skip_trimmed: bool,
    /// Leave out the records that an operator has given up as lost [default: exit with 3, or mark
    /// them in --json]
    #[arg(long)]
    pub skip_lost: bool,
    /// The consistency level; `local` may return stale data
    #[arg(long, value_enum, default_value_t = ReadLevel::ReadIndex)]
    pub level: ReadLevel,
    /// Print one JSON object per line, with the position [default: only the values, one per line]
    #[arg(long)]
    pub json: bool,
}

impl ReadArgs {
    /// The range `[from, to)`.
    ///
    /// # Errors
    /// Exit 2 if `--to` is before `--from`.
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
    /// Keep records for this long: 90s, 30m, 12h, 7d, or none for no limit. Less than a day
    /// needs a unit [default: none]
    #[arg(long, value_name = "TIME", value_parser = retention_age)]
    pub(crate) retention_age: Option<Limit>,
    /// Keep this many bytes of the newest records: 500M, 10G, or none for no limit. Less than 1M
    /// needs a unit [default: none]
    #[arg(long, value_name = "BYTES", value_parser = retention_size)]
    pub(crate) retention_bytes: Option<Limit>,
    /// Keep this many of the newest records, or none for no limit [default: none]
    #[arg(long, value_name = "N", value_parser = count)]
    pub(crate) retention_records: Option<Limit>,
}

impl RetentionArgs {
    pub(crate) fn is_empty(&self) -> bool {
        self.retention_age.or(self.retention_bytes).or(self.retention_records).is_none()
    }

    /// Returns `present` with the limits from the flags applied.
    pub(crate) fn apply(&self, present: Retention) -> Retention {
        Retention {
            age_s: self.retention_age.map_or(present.age_s, |limit| limit.0),
            bytes: self.retention_bytes.map_or(present.bytes, |limit| limit.0),
            records: self.retention_records.map_or(present.records, |limit| limit.0),
        }
    }
}

const LOG_EXAMPLES: &str = "Examples:
  loggos log create orders --retention-age 7d
  printf 'one\\ntwo\\n' | loggos append --log orders
  loggos log list --json";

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
        /// Print one JSON object per line
        #[arg(long)]
        json: bool,
    },
    /// Creates a log and prints its number. An existing log is left unchanged; exits with 3 if it
    /// differs from the given settings
    Create {
        /// The name of the log: letters, digits, `.`, `-`, `_`, and `/` between its parts
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// The maximum record size in bytes, up to 16MiB [default: 1048576]
        #[arg(long, value_name = "BYTES",
              value_parser = bytes_in(0..=u32::MAX.into()).map(|bytes| bytes as u32))]
        record_bytes_max: Option<u32>,
        /// Has no effect: other settings are always reported
        #[arg(long = "strict", hide = true)]
        _strict: bool,
        /// Let the cluster choose the log's group, if placement has added groups
        #[arg(long)]
        spread: bool,
        /// How much of it is kept.
        #[command(flatten)]
        retention: RetentionArgs,
        /// Whether it is compacted by key.
        #[command(flatten)]
        compaction: super::CompactionArgs,
    },
    /// Changes a log's settings and prints the log; omitted settings stay unchanged
    Set {
        /// The name of the log
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// How much of it is kept.
        #[command(flatten)]
        retention: RetentionArgs,
        /// How much of it stays on disk, instead of the cluster's local retention.
        #[command(flatten)]
        local: super::LocalRetentionArgs,
        /// Let the cluster's local retention apply to the log again
        #[arg(long, conflicts_with_all = ["local_retention_age", "local_retention_bytes"])]
        inherit_local_retention: bool,
        /// Whether it is compacted by key.
        #[command(flatten)]
        compaction: super::CompactionArgs,
        /// Stop compacting the log. Its gaps stay
        #[arg(long, conflicts_with = "CompactionArgs")]
        no_compact: bool,
        /// Apply a retention or a compaction that deletes records which the log holds now
        #[arg(long)]
        yes: bool,
        /// Print a JSON object
        #[arg(long)]
        json: bool,
    },
    /// Describes a log, with its size and the arrival times of its oldest and newest records; exits
    /// with 3 if the log does not exist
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
    /// Raises a log's fencing token without appending, and prints the next position. The log then
    /// rejects appends with a lower token or none. Exits with 3 if its token is already higher
    Fence(FenceArgs),
    /// Abandons records that are damaged on every member, as listed by `loggos status`. Each keeps
    /// its position, loses its body and gets the header `loggos-lost`. In a compacted log, losing a
    /// record or tombstone can make an older value current again, and a cleaned range gets only one
    /// placeholder. This cannot be undone
    Abandon(AbandonArgs),
    /// Deletes a log and all of its records; exits with 3 if the log does not exist
    Delete {
        /// The name of the log
        name: String,
        /// Delete the log even if it holds records
        #[arg(long)]
        yes: bool,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
    },
}

/// The flags of `loggos log abandon`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos log abandon --slots 4711")]
pub(crate) struct AbandonArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The lost slots, separated by commas
    #[arg(long, value_name = "N,…", value_delimiter = ',', required = true,
          value_parser = item::<u64>)]
    pub slots: Vec<u64>,
    /// The group that the slots belong to
    #[arg(long, value_name = "G", default_value_t = 0)]
    pub group: u16,
    /// Proceed even though these members are unreachable, or may have older copies of the records.
    /// They may hold the only intact copy
    #[arg(long, value_name = "N,…", value_delimiter = ',',
          value_parser = item::<u16>)]
    pub without_nodes: Vec<u16>,
    /// Print one JSON object per line: {"slot":4711,"log":"orders","first":80,"last":82}
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos log fence`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos log fence --log orders --token 7")]
pub(crate) struct FenceArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to fence.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// The fencing token, at least 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub token: u64,
    /// Print a JSON object: {"log":1,"name":"orders","tail":5,"fence":7}
    #[arg(long)]
    pub json: bool,
}

const TRIM_EXAMPLES: &str = "Examples:
  loggos trim --log orders --before 1000000
  loggos trim --log orders --all

Prints the position of the oldest remaining record: --before, or more if the log was already
trimmed further. Repeating a trim is safe. Exits with 3 if the log was not trimmed, as when the
position is beyond the tail, and with 4 if the outcome is unknown.";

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
    /// Has no effect: a position beyond the tail is always refused
    #[arg(long = "strict", hide = true)]
    _strict: bool,
    /// Drop all records, without asking
    #[arg(long, conflicts_with = "before")]
    pub all: bool,
    /// Send this fencing token, as `loggos append` does; exit with 3 if the log's token is higher
    #[arg(long, value_name = "TOKEN", value_parser = clap::value_parser!(u64).range(1..))]
    pub fence: Option<u64>,
    /// Print a JSON object: {"log":1,"name":"orders","first":1000000} [default: the position]
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos tail`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  loggos transactions\n  loggos transactions --abort billing-1")]
pub(crate) struct TransactionsArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Abort the transaction of this transactional id, and fence its producer
    #[arg(long, value_name = "ID", conflicts_with = "json")]
    pub abort: Option<String>,
    /// Print a JSON object for each transaction
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos tail")]
pub(crate) struct TailArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Which log to ask about.
    #[command(flatten)]
    pub log: LogNameArgs,
    /// The consistency level; `local` may return stale data
    #[arg(long, value_enum, default_value_t = ReadLevel::ReadIndex)]
    pub level: ReadLevel,
    /// Print a JSON object: {"log":0,"name":"default","first":0,"tail":7} [default: the position]
    #[arg(long)]
    pub json: bool,
}

const STATUS_HELP: &str = "Example:
  loggos status --json

The line below the table shows the state of the quorum:
  quorum healthy     every member can vote
  quorum degraded    a majority can vote: start the listed nodes
  quorum votes-lost  too many votes were lost to corruption: keep the leader running to restore them
  quorum lost        no majority is reachable: appends wait until you start more nodes";

/// The flags of `loggos status`.
#[derive(Debug, Args)]
#[command(after_help = STATUS_HELP)]
pub(crate) struct StatusArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Print the time that slots spend in each stage, in microseconds, since each node started
    #[arg(long)]
    pub stages: bool,
    /// Exit with 1 unless every group has a leader and a quorum that can store appends. With
    /// `healthy`, every member must also answer, every voter must be able to vote, and no danger
    /// may be listed
    #[arg(long, value_enum, value_name = "WHAT")]
    #[arg(num_args = 0..=1, default_missing_value = "available")]
    pub check: Option<StatusCheck>,
    /// Print one JSON object, stages included [default: a table]
    #[arg(long)]
    pub json: bool,
}

/// What `loggos status --check` requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum StatusCheck {
    Available,
    Healthy,
}

const TRANSFER_LEADER_EXAMPLES: &str = "Example:
  loggos transfer-leader --to 2

The leader waits until the node has caught up, delays new appends for a few round trips, and tells
the node to take over. No append fails as a result. The transfer is rejected if the node is
disconnected or too far behind. After a while, leadership also moves automatically to a node with a
higher `serve --priority`.";

const INIT_EXAMPLES: &str = "Every member must be running, and formatted with the same member
list. The command prints the cluster's id. Running it again prints the same id.

Example:
  loggos init --target 10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400";

/// The flags of `loggos init`.
#[derive(Debug, Args)]
#[command(after_help = INIT_EXAMPLES)]
pub(crate) struct InitArgs {
    /// The members; the first that answers founds the cluster.
    #[command(flatten)]
    pub target: TargetArgs,
    /// Raise a new cluster to at most this feature level now, so that older versions can run in it
    /// [default: 0; the first use of a level then raises it as far as the founders support]
    #[arg(long, value_name = "N")]
    pub feature_level_max: Option<u16>,
    /// Also turn placement on with 3 or 5 replicas of each group, like `cluster set --replicas`.
    /// This cannot be undone [default: every node holds every group]
    #[arg(long, value_name = "N", value_parser = super::units::replicas,
          conflicts_with = "feature_level_max")]
    pub replicas: Option<u8>,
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
    /// The node to transfer leadership to
    #[arg(long = "to", alias = "node", value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub node: u16,
    /// Transfer only this group, numbered from 0 [default: all groups]
    #[arg(long, value_name = "G")]
    pub group: Option<u16>,
    /// Print one line of JSON per group instead of text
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
