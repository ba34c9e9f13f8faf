//! Builds client credentials and a node's security settings from the TLS and token flags and files.
//!
//! Guarantee: no message here quotes a file that holds a secret.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use loggos_base::{GroupId, NodeId, Secret};
use loggos_gateway::HttpsOptions;
use loggos_node::server::{AccessOptions, hash_secret};
use loggos_security::{Credentials, Reloader, TlsMode, TlsOptions};
use loggos_tls::{Certificates, Destination, TlsFiles};
use tracing::warn;

use crate::cli::args::{CredentialArgs, NodeSecurityArgs};
use crate::cli::error::CliError;
use crate::cli::text_file;

const TOKEN_FILE_BYTES_MAX: u64 = 4096;
/// The minimum length of a root token. Operators choose it, and only a fast hash and a short delay
/// protect it from guessing.
const ROOT_TOKEN_BYTES_MIN: usize = 32;

/// Reads one token per line, and fails if there are none.
fn read_tokens(path: &Path) -> Result<Vec<Secret>, CliError> {
    let wrong = |why: String| CliError::usage(format!("{}: {why}", path.display()));
    let text = text_file::read(path, TOKEN_FILE_BYTES_MAX)?;
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let tokens: Option<Vec<Secret>> = lines.map(Secret::new).collect();
    let tokens = tokens.filter(|tokens| !tokens.is_empty());
    tokens.ok_or_else(|| {
        wrong(
            "it does not contain a token: expected one line of up to 256 visible characters"
                .to_owned(),
        )
    })
}

/// The path from the flag, or else from the environment variable.
fn path_of(flag: &Option<PathBuf>, variable: &str) -> Option<PathBuf> {
    flag.clone()
        .or_else(|| std::env::var_os(variable).filter(|path| !path.is_empty()).map(Into::into))
}

impl CredentialArgs {
    /// The TLS file paths, or `None` if TLS is not configured.
    pub(crate) fn tls_files(&self) -> Result<Option<TlsFiles>, CliError> {
        let own =
            (path_of(&self.tls_cert, "LOGGOS_TLS_CERT"), path_of(&self.tls_key, "LOGGOS_TLS_KEY"));
        match (path_of(&self.tls_ca, "LOGGOS_TLS_CA"), own) {
            (None, (None, None)) => Ok(None),
            (Some(ca), (own, key)) if own.is_some() == key.is_some() => {
                Ok(Some(TlsFiles { ca, own: own.zip(key) }))
            }
            _ => Err(CliError::usage(
                "--tls-cert and --tls-key must be used together, and require --tls-ca",
            )),
        }
    }

    pub(crate) fn token(&self) -> Result<Option<Secret>, CliError> {
        // The environment's token may be meant for another cluster than the profile's.
        if self.profile.is_some() && self.token_file.is_none() {
            return Ok(None);
        }
        if let Some(path) = path_of(&self.token_file, "LOGGOS_TOKEN_FILE") {
            return Ok(read_tokens(&path)?.into_iter().next());
        }
        let text = std::env::var_os("LOGGOS_TOKEN").filter(|text| !text.is_empty());
        let wrong = || {
            CliError::usage(
                "LOGGOS_TOKEN is not a valid token: expected up to 256 visible characters",
            )
        };
        text.map(|text| text.to_str().and_then(Secret::new).ok_or_else(wrong)).transpose()
    }

    /// Reads the files that the flags and the environment name.
    ///
    /// # Errors
    /// Exit 2, with the file that is wrong.
    pub(crate) fn load(&self) -> Result<Credentials, CliError> {
        let certificates = self.tls_files()?.as_ref().map(Certificates::load).transpose();
        let certificates = certificates.map_err(CliError::usage)?;
        Ok(Credentials { certificates, cluster: None, token: self.token()? })
    }
}

/// Warns of a port that other hosts reach, unless it requires both TLS and tokens.
///
/// # Errors
/// With `--require-auth`, exit 2 if TLS or tokens are missing, even on loopback.
pub(crate) fn check_exposure(
    exposed: Option<String>,
    (has_tls, has_tokens): (bool, bool),
    require_auth: bool,
) -> Result<(), CliError> {
    let (lacks, risk) = match (has_tls, has_tokens) {
        (true, true) => return Ok(()),
        (true, false) => ("tokens", "anyone who can connect has full access"),
        (false, true) => {
            ("TLS", "anyone on the network can read access tokens or pose as a member")
        }
        (false, false) => ("TLS or tokens", "anyone who can connect has full access"),
    };
    if require_auth {
        return Err(CliError::usage(format!(
            "--require-auth is set, but these settings would not require {lacks}"
        )));
    }
    if let Some(address) = exposed {
        warn!("{address} does not require {lacks}: {risk}; see docs/security.md");
    }
    Ok(())
}

/// A node's TLS and access token configuration.
pub(crate) struct NodeSecurity {
    args: NodeSecurityArgs,
    cluster: String,
    reloader: Option<Reloader>,
    root: Vec<Secret>,
}

impl NodeSecurity {
    /// Reads the files. `exposed` is an address of the node that other hosts reach.
    ///
    /// # Errors
    /// Exit 2 when a file is wrong, or the other members would not accept the certificate.
    pub(crate) fn load(
        args: &NodeSecurityArgs,
        (cluster, node): (&str, NodeId),
        exposed: Option<String>,
    ) -> Result<NodeSecurity, CliError> {
        let (cluster, own) = (cluster.to_owned(), args.tls_cert.clone().zip(args.tls_key.clone()));
        let member = Destination::Member(cluster.clone(), node);
        let reloader =
            args.tls_ca.clone().map(|ca| Reloader::start(TlsFiles { ca, own }, Some(member)));
        let reloader = reloader.transpose().map_err(CliError::usage)?;
        let root =
            args.root_token_file.as_deref().map(read_tokens).transpose()?.unwrap_or_default();
        if root.iter().any(|secret| secret.expose().len() < ROOT_TOKEN_BYTES_MIN) {
            let least =
                format!("a root token must have at least {ROOT_TOKEN_BYTES_MIN} characters");
            return Err(CliError::usage(format!("{least}: `loggos token generate` creates one")));
        }
        for path in args.root_token_file.iter().chain(&args.tls_key) {
            if path.metadata().is_ok_and(|file| file.permissions().mode() & 0o004 != 0) {
                warn!("every user of this host can read {}: chmod o-r", path.display());
            }
        }
        let security = NodeSecurity { args: args.clone(), cluster, reloader, root };
        let has = (security.requires_tls(), !security.root.is_empty());
        check_exposure(exposed, has, args.require_auth).map(|()| security)
    }

    fn requires_tls(&self) -> bool {
        self.reloader.is_some() && self.args.tls_mode == TlsMode::Require
    }

    pub(crate) fn reloader(&self) -> Option<&Reloader> {
        self.reloader.as_ref()
    }

    fn certificates(&self) -> Option<Certificates> {
        self.reloader().map(|reloader| reloader.certificates().clone())
    }

    /// The access control options for each group's server.
    pub(crate) fn access(&self) -> AccessOptions {
        AccessOptions {
            root: self.root.iter().map(hash_secret).collect(),
            requires_tls: self.requires_tls(),
            requires_client_certificate: self.args.tls_verify_clients,
            quota: self.args.quota.quota(),
        }
    }

    /// The TLS options for a group's thread.
    pub(crate) fn tls(&self, group: GroupId, group_count: u16) -> Option<TlsOptions> {
        let (mode, cluster) = (self.args.tls_mode, self.cluster.clone());
        Some(TlsOptions { certificates: self.certificates()?, mode, cluster, group, group_count })
    }

    /// The TLS options for the embedded gateway.
    pub(crate) fn https(&self) -> Option<HttpsOptions> {
        let (is_required, verifies_clients) = (self.requires_tls(), self.args.tls_verify_clients);
        Some(HttpsOptions { certificates: self.certificates()?, is_required, verifies_clients })
    }

    /// The credentials for clients inside this process, which connect the way the node does.
    pub(crate) fn credentials(&self) -> Credentials {
        Credentials {
            certificates: self.certificates().filter(|_| self.args.tls_mode != TlsMode::Allow),
            cluster: Some(self.cluster.clone()),
            token: self.root.first().cloned(),
        }
    }
}
