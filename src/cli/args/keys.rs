//! The flags of `loggos kv`, `loggos lock` and `loggos elect`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_client::kv::{DEFAULT_SPACE, KeyRange};
use loggos_loadgen::workload::ReadLevel;

use super::client::TargetArgs;
use super::units::{Limit, count, seconds, size};

pub(super) const KV_EXAMPLES: &str = "Examples:
  loggos kv put config/colour blue --target 127.0.0.1:7400
  loggos kv get config/ --prefix --target 127.0.0.1:7400
  loggos kv txn --if 'value(config/colour)=blue' --then 'put config/colour green' --target …
  loggos kv watch config/ --prefix --target 127.0.0.1:7400
  loggos kv del config/ --prefix --strict --target 127.0.0.1:7400";

/// Which key space of which cluster.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// The key space, by name
    #[arg(long, value_name = "NAME", default_value = DEFAULT_SPACE)]
    pub space: String,
}

/// One key, or all that begin with it.
#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    /// The key, or with --prefix the beginning of keys
    key: OsString,
    /// All keys that begin with KEY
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
    /// The key, or with --prefix the beginning of keys
    #[arg(required_unless_present = "all")]
    key: Option<OsString>,
    /// All keys that begin with KEY. If KEY is empty, ask first at a terminal, and otherwise warn
    #[arg(long)]
    prefix: bool,
    /// Exit 3 if the prefix is empty, instead of deleting all keys
    #[arg(long)]
    pub strict: bool,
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
        /// The key, which is created if need be
        key: OsString,
        /// Its new value [default: standard input]
        value: Option<OsString>,
        /// Delete the key after so many seconds
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        ttl: Option<Duration>,
        /// Where the key is.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Prints the value of a key, exit 3 if there is none; or keys with their values
    Get {
        /// Which keys to print.
        #[command(flatten)]
        keys: KeysArgs,
        /// As of this revision [default: the newest]
        #[arg(long, value_name = "R")]
        revision: Option<u64>,
        /// How fresh the answer must be
        #[arg(long, value_enum, default_value = "read-index")]
        level: ReadLevel,
        /// Print a JSON object for each key, with its revisions
        #[arg(long)]
        json: bool,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Deletes keys, and prints how many there were
    Del {
        /// Which keys to delete.
        #[command(flatten)]
        keys: DeleteArgs,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Prints the changes of keys as they are made
    Watch {
        /// Which keys to watch.
        #[command(flatten)]
        keys: KeysArgs,
        /// From this revision on [default: the next one]
        #[arg(long, value_name = "R")]
        from: Option<u64>,
        /// Print a JSON object for each change
        #[arg(long)]
        json: bool,
        /// Where the keys are.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Does operations at one moment, if conditions hold; exit 3 if they do not and nothing is done
    Txn {
        /// A condition, FIELD(KEY) and one of = != < > and a value; FIELD is value, version, create
        /// or mod. May be repeated
        #[arg(long = "if", value_name = "CONDITION")]
        conditions: Vec<String>,
        /// What to do if all hold: `put KEY VALUE`, `get KEY` or `del KEY`. May be repeated
        #[arg(long, value_name = "OPERATION")]
        then: Vec<String>,
        /// What to do if one does not. May be repeated
        #[arg(long = "else", value_name = "OPERATION")]
        otherwise: Vec<String>,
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
        /// Refuse puts beyond this size, history included, such as 100M; `none`: the group's 2G
        #[arg(long, value_name = "SIZE", value_parser = size)]
        quota_bytes: Option<Limit>,
        /// Compact all but so many revisions by itself; `none`: only when asked
        #[arg(long, value_name = "N", value_parser = count)]
        history_revisions: Option<Limit>,
        /// Which key space it is.
        #[command(flatten)]
        at: SpaceArgs,
    },
    /// Puts the keys of a snapshot that `etcdctl snapshot save` has taken of Loggos, but for those
    /// with a lease
    Import {
        /// The file of the snapshot
        file: PathBuf,
        /// Where the keys are put.
        #[command(flatten)]
        at: SpaceArgs,
    },
}

const LOCK_EXAMPLES: &str = "Examples:
  loggos lock nightly --target 127.0.0.1:7400 -- ./backup.sh
  loggos lock writer --target … -- sh -c 'loggos append --fence $LOGGOS_FENCING_TOKEN --target …'

COMMAND gets the fencing token in LOGGOS_FENCING_TOKEN, and its exit code is that of `loggos lock`.
If the lock may be lost before it ends, it is killed, and the exit code is 4.";

/// The flags of `loggos lock`.
#[derive(Debug, Args)]
#[command(after_help = LOCK_EXAMPLES)]
pub(crate) struct LockArgs {
    /// The name of the lock
    pub name: String,
    /// Where it is, and for how long.
    #[command(flatten)]
    pub lease: LeaseArgs,
    /// What to run while the lock is held
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// The lease of a process that holds a lock, or leads.
#[derive(Debug, Args)]
pub(crate) struct LeaseArgs {
    /// Others take over so many seconds after this process was last heard of
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub ttl: Duration,
    /// Where the lease is.
    #[command(flatten)]
    pub at: SpaceArgs,
}

/// The flags of `loggos elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// The name of the election
    pub name: String,
    /// Campaign with this value: print the fencing token once elected, and lead until a signal
    /// comes [default: print each leader's token and value]
    pub value: Option<String>,
    /// Where it is, and for how long.
    #[command(flatten)]
    pub lease: LeaseArgs,
}
