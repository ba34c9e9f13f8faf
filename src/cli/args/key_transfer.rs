//! The flags of `loggos kv import` and `loggos kv export`.

use std::path::PathBuf;

use clap::Args;

use super::key_space::SpaceArgs;

/// The flags of `loggos kv import`.
#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// An export or a snapshot; `-` for standard input
    #[arg(required_unless_present = "endpoint", conflicts_with_all = ["endpoint", "EtcdArgs"])]
    pub file: Option<PathBuf>,
    /// Copy from a running etcd, such as `https://10.0.0.1:2379`
    #[arg(id = "endpoint", long = "from-etcd", value_name = "ENDPOINT")]
    pub from_etcd: Option<String>,
    /// Accept a copy that lacks the changes that etcd's clients made during the import
    #[arg(long, requires = "endpoint")]
    pub allow_stale: bool,
    /// Continue from the file's own revision, so that watches can resume. Fencing tokens then
    /// repeat if the source has changed since the export [default: continue from a much higher one]
    #[arg(long, conflicts_with = "endpoint")]
    pub keep_revision: bool,
    /// Accept a snapshot of version 0.3.0 or earlier. Its keys get new revisions, so fencing tokens
    /// start over, and keys with a lease are left out
    #[arg(long, conflicts_with = "endpoint")]
    pub without_revisions: bool,
    /// How to connect to etcd.
    #[command(flatten)]
    pub etcd: EtcdArgs,
    /// Where the keys are put.
    #[command(flatten)]
    pub at: SpaceArgs,
}

/// The flags of `loggos kv export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The new file to write [default: standard output]
    #[arg(conflicts_with_all = ["endpoint", "EtcdArgs"])]
    pub file: Option<PathBuf>,
    /// Copy to a running, empty etcd, which gives the keys new revisions
    #[arg(id = "endpoint", long = "to-etcd", value_name = "ENDPOINT")]
    pub to_etcd: Option<String>,
    /// Accept that fencing tokens start over in etcd
    #[arg(long, requires = "endpoint")]
    pub without_revisions: bool,
    /// How to connect to etcd.
    #[command(flatten)]
    pub etcd: EtcdArgs,
    /// Where the keys are.
    #[command(flatten)]
    pub at: SpaceArgs,
}

/// The credentials for an etcd server.
#[derive(Debug, Args)]
#[group(requires = "endpoint")]
pub(crate) struct EtcdArgs {
    /// Use TLS, and verify etcd's certificate with this CA
    #[arg(long, value_name = "FILE")]
    pub etcd_cacert: Option<PathBuf>,
    /// Present this certificate to etcd
    #[arg(long, value_name = "FILE", requires_all = ["etcd_key", "etcd_cacert"])]
    pub etcd_cert: Option<PathBuf>,
    /// The private key of --etcd-cert
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    pub etcd_key: Option<PathBuf>,
    /// Authenticate to etcd as this user. The password may be in ETCDCTL_PASSWORD instead
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    pub etcd_user: Option<String>,
}
