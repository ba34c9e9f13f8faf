//! `--insecure`: the only way to listen beyond loopback without TLS and access tokens.

use std::net::SocketAddr;

use clap::Args;
use loggos_tls::{Protection, is_insecure_by_environment};
use tracing::warn;

use super::error::CliError;

/// The flag of every command that listens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct InsecureArgs {
    /// Listen beyond loopback without TLS or access tokens, so that anyone on the network has full
    /// access. LOGGOS_INSECURE=1 does the same
    #[arg(long)]
    pub insecure: bool,
}

impl InsecureArgs {
    pub(crate) fn is_set(self) -> bool {
        self.insecure || is_insecure_by_environment()
    }

    /// Checks a process whose `exposed` address other hosts can reach. `remedy` says how to secure
    /// it.
    ///
    /// # Errors
    /// Exit 2 if it lacks TLS or tokens, and the flag is not set.
    pub(crate) fn check(
        self,
        exposed: Option<String>,
        protection: Protection,
        remedy: &str,
    ) -> Result<(), CliError> {
        match exposed.map_or(Ok(()), |address| protection.check(address)) {
            Err(error) if self.is_set() => warn!("--insecure is set, and {error}"),
            Err(error) => {
                return Err(CliError::usage(format!("{error}; {remedy}, or add --insecure")));
            }
            Ok(()) => {}
        }
        Ok(())
    }
}

pub(crate) fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
