//! The flags of `loggos kv`, `loggos lock` and `loggos elect`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_client::kv::KeyRange;
use loggos_loadgen::workload::ReadLevel;

use super::client::TargetArgs;
use super::key_space::SpaceArgs;
use super::key_transfer::{ExportArgs, ImportArgs};
use super::units::{Limit, count, seconds, size};

pub(super) const KV_EXAMPLES: &str = "Examples:
  loggos kv put config/colour blue
  loggos kv get config/ --prefix
  loggos kv txn --if 'value(config/colour)=blue' --then 'put config/colour green'
  loggos kv watch config/ --prefix
  loggos kv del config/ --prefix";

/// One key, or all that begin with it.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    /// The key, or the key prefix with --prefix
    key: OsString,
    /// Select all keys that start with KEY
    #[arg(long)]
    pub prefix: bool,
}

impl KeysArgs {
    pub(crate) fn range(&self) -> KeyRange {
        let key = self.key.clone().into_vec();
        if self.prefix { KeyRange::prefix(key) } else { KeyRange::key(key) }
    }
}

/// The keys that `loggos kv del` deletes.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// The key, or the key prefix with --prefix
    #[arg(required_unless_present = "all")]
    key: Option<OsString>,
    /// Delete all keys that start with KEY, which must not be empty
    #[arg(long)]
    prefix: bool,
    /// Has no effect: an empty prefix is always refused
    #[arg(long = "strict", hide = true)]
    _strict: bool,
    /// Delete all keys of the key space, without asking
    #[arg(long, conflicts_with_all = ["key", "prefix"])]
    all: bool,
}

impl DeleteArgs {
    /// The selected keys, or `None` for `--all`.
    pub(crate) fn range(&self) -> Option<KeyRange> {
        Some(KeysArgs { key: self.key.clone()?, prefix: self.prefix }.range())
    }
}

/// What `loggos kv` does.
#[derive(Debug, Subcommand)]
pub(crate) enum KvCommand {
    /// Sets a key to a value, and prints the revision
    Put {
        /// The key, which is created if necessary
        key: OsString,
        /// The new value [default: standard input]
        #[arg(allow_negative_numbers = true)]
        value: Option<OsString>,
        /// Delete the key after this many seconds
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        ttl: Option<Duration>,
        /// Where the key is.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Prints a key's value, or keys and values with --prefix; exits with 3 if a single key is
    /// missing
    Get {
        /// Which keys to print.
        #[command(flatten)]
        keys: KeysArgs,
        /// Read at this revision [default: the newest]
        #[arg(long, value_name = "R")]
        revision: Option<u64>,
        /// The consistency level; `local` may return stale data
        #[arg(long, value_enum, default_value = "read-index")]
        level: ReadLevel,
        /// Print a JSON object for each key, with its revisions
        #[arg(long)]
        json: bool,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Deletes keys, and prints how many were deleted
    Del {
        /// Which keys to delete.
        #[command(flatten)]
        keys: DeleteArgs,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Prints changes to keys as they happen
    Watch {
        /// Which keys to watch.
        #[command(flatten)]
        keys: KeysArgs,
        /// Start at this revision [default: the next one]
        #[arg(long, value_name = "R")]
        from: Option<u64>,
        /// Print a JSON object for each change
        #[arg(long)]
        json: bool,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Runs a conditional transaction; exits with 3 if a condition fails and there is no --else
    ///
    /// Keys and values may be quoted. Without --if, --then and --else, the transaction is read from
    /// standard input, in the format of `etcdctl txn`.
    Txn {
        /// A condition: FIELD(KEY), an operator (= != < >) and a value. FIELD is value, version,
        /// create or mod. May be repeated
        #[arg(long = "if", value_name = "CONDITION")]
        conditions: Vec<String>,
        /// An operation to run if all conditions hold: `put KEY VALUE`, `get KEY` or `del KEY`. May
        /// be repeated
        #[arg(long, value_name = "OPERATION")]
        then: Vec<String>,
        /// An operation to run if any condition fails. May be repeated
        #[arg(long = "else", value_name = "OPERATION")]
        otherwise: Vec<String>,
        /// Take keys and values exactly as they are written, including quotes and leading spaces
        #[arg(long)]
        literal: bool,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Drops the history below a revision
    Compact {
        /// The oldest revision to keep [default: the newest]
        revision: Option<u64>,
        /// Whose history it is.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Prints the revision, sizes and settings of a key space as JSON; flags change its settings
    Space {
        /// Reject puts beyond this size, such as 100M, including history; `none` leaves only the
        /// group's limit of 2G
        #[arg(long, value_name = "SIZE", value_parser = size)]
        quota_bytes: Option<Limit>,
        /// Compact the history automatically, keeping this many revisions; `none` turns this off
        #[arg(long, value_name = "N", value_parser = count)]
        history_revisions: Option<Limit>,
        /// Which key space it is.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Lists the key spaces with their revisions and sizes
    Spaces {
        /// Print JSON instead of a table
        #[arg(long)]
        json: bool,
        /// Which cluster to ask.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Removes a key space with its keys, leases, history and settings
    RemoveSpace {
        /// The name of the key space
        name: String,
        /// Remove it without asking, even if it has keys or leases
        #[arg(long)]
        force: bool,
        /// Which cluster it is in.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Imports keys from etcd or from a file, and prints their number
    ///
    /// The file comes from `loggos kv export`, or from `etcdctl snapshot save` against Loggos. The
    /// keys keep their revisions and leases. They need an empty key space, and appear all at once.
    Import(ImportArgs),
    /// Exports all keys and leases as of one revision, as JSON lines or to etcd
    Export(ExportArgs),
}

const LOCK_EXAMPLES: &str = "Examples:
  loggos lock nightly -- ./backup.sh
  loggos lock writer -- sh -c 'loggos append --fence $LOGGOS_FENCING_TOKEN'

COMMAND gets the fencing token in LOGGOS_FENCING_TOKEN, and `loggos lock` returns its exit code.
If the lock may have been lost while COMMAND runs, COMMAND and its descendants are killed, and the
exit code is 4. The wait for the lock has no limit unless you give --timeout; then it ends with 3.";

/// The flags of `loggos lock`.
#[derive(Debug, Args)]
#[command(after_help = LOCK_EXAMPLES)]
pub(crate) struct LockArgs {
    /// The name of the lock
    pub name: String,
    /// Where it is, and for how long.
    #[command(flatten)]
    pub lease: LeaseArgs,
    /// The command to run while the lock is held
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// The arguments that `loggos lock` passes to its guard.
#[derive(Debug, Args)]
pub(crate) struct GuardArgs {
    /// The id of the process that holds the lock
    pub parent: u32,
    /// The command to run and supervise
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

/// The lease of a process that holds a lock, or leads.
#[derive(Debug, Args)]
pub(crate) struct LeaseArgs {
    /// Let another client take over this many seconds after this process last renewed its key lease
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub ttl: Duration,
    /// How long `lock` waits for the holder: `--timeout`, but only if the user has given it.
    #[arg(skip)]
    pub wait: Option<Duration>,
    /// Where the lease is.
    #[command(flatten)]
    pub at: SpaceArgs,
}

/// The flags of `loggos elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// The name of the election
    pub name: String,
    /// Campaign with this value: print the fencing token once elected, and lead until stopped by a
    /// signal [default: print each leader's token and value]
    pub value: Option<String>,
    /// Where it is, and for how long.
    #[command(flatten)]
    pub lease: LeaseArgs,
}
