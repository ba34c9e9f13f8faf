//! `--insecure`: the only way to listen beyond loopback without TLS and access tokens.

use std::net::SocketAddr;

use clap::Args;
use loggos_security::Credentials;
use loggos_tls::{INSECURE_VARIABLE, Protection, is_insecure_by_environment};
use tracing::warn;

use super::admin::members::HostPort;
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

    /// Fails if a token would travel to another host in plain text. A node that requires TLS could
    /// only refuse it after it has crossed the network.
    pub(crate) fn check_token_route(
        self,
        credentials: &Credentials,
        targets: &[HostPort],
    ) -> Result<(), CliError> {
        let is_plain = credentials.token.is_some() && credentials.certificates.is_none();
        match targets.iter().find(|target| !is_local(target)).filter(|_| is_plain && !self.is_set())
        {
            None => Ok(()),
            Some(target) => Err(CliError::usage(format!(
                "the access token would go to {target} in plain text: use --tls-ca, or set \
                 {INSECURE_VARIABLE}=1"
            ))),
        }
    }
}

/// Whether the address is on loopback, as far as that is known without a lookup.
pub(crate) fn is_local(address: &HostPort) -> bool {
    address.literal().map_or(address.host() == "localhost", |at| is_loopback(&at))
}

pub(crate) fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
