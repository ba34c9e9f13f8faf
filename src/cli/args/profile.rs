//! The flags of `loggos profile`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::target::TargetParser;
use crate::cli::admin::members::HostPort;

pub(super) const PROFILE_EXAMPLES: &str = "Examples:
  loggos profile set prod --target a,b,c --tls-ca ca.pem --token-file prod.token
  loggos status --profile prod
  export LOGGOS_PROFILE=prod

Profiles are stored in ~/.config/loggos/profiles, or under XDG_CONFIG_HOME.";

#[derive(Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Creates or changes a profile; omitted settings stay unchanged
    Set(SetProfileArgs),
    /// Prints the profiles with their settings
    List,
    /// Deletes a profile, but not the files that it names
    Delete {
        /// The name of the profile
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct SetProfileArgs {
    /// The name of the profile
    pub name: String,
    /// Comma-separated addresses of nodes in the cluster
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', value_parser = TargetParser)]
    pub target: Vec<HostPort>,
    /// Use TLS, and trust the certificate authorities in this PEM file
    #[arg(long, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
    /// Present this certificate to the nodes
    #[arg(long, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// Authenticate with the access token in this file
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
}
