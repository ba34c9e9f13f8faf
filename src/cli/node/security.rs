//! Builds client credentials and a node's security settings from the TLS and token flags and files.
//!
//! Guarantee: no message here quotes a file that holds a secret.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use loggos_base::{GroupId, NodeId, Secret};
use loggos_client::{ClientOptions, RootTokens};
use loggos_gateway::HttpsOptions;
use loggos_node::server::{AccessOptions, hash_secret};
use loggos_security::{Credentials, Reloader, TlsMode, TlsOptions};
use loggos_stores::tier::Directories;
use loggos_tls::{Certificates, Destination, Protection, TlsFiles};

use crate::cli::args::{CredentialArgs, InsecureArgs, NodeSecurityArgs};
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
pub(super) fn path_of(flag: &Option<PathBuf>, variable: &str) -> Option<PathBuf> {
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

/// Checks a node or gateway whose `exposed` address other hosts can reach.
///
/// # Errors
/// Exit 2 if TLS or tokens are missing: beyond loopback without `--insecure`, or anywhere with
/// `--require-auth`.
pub(super) fn check_exposure(
    exposed: Option<String>,
    protection: Protection,
    (require_auth, insecure): (bool, InsecureArgs),
    remedy: &str,
) -> Result<(), CliError> {
    if let Some(lacks) = protection.lacks().filter(|_| require_auth) {
        return Err(CliError::usage(format!(
            "--require-auth is set, but these settings would not require {lacks}"
        )));
    }
    insecure.check(exposed, protection, remedy)
}

/// Checks the flags of a node against its `exposed` address. This reads no file, so it can come
/// before anything is created.
pub(super) fn check_node(args: &NodeSecurityArgs, exposed: Option<String>) -> Result<(), CliError> {
    let protection = Protection {
        has_tls: args.tls_ca.is_some() && args.tls_mode == TlsMode::Require,
        has_tokens: args.root_token_file.is_some() && !args.allow_anonymous,
    };
    let remedy = "create a secure cluster with `loggos setup`, secure this one (docs/security.md)";
    check_exposure(exposed, protection, (args.require_auth, args.insecure), remedy)
}

/// Fails if every user of this host can read a file with a secret.
pub(super) fn check_private(path: &Path, insecure: InsecureArgs) -> Result<(), CliError> {
    let permits = |path: &Path, bit| path.metadata().is_ok_and(|of| of.mode() & bit != 0);
    let is_public = path.canonicalize().is_ok_and(|path| {
        permits(&path, 0o004) && path.ancestors().skip(1).all(|folder| permits(folder, 0o001))
    });
    if is_public && !insecure.is_set() {
        let why =
            "every user of this host can read this secret: run `chmod o-r`, or add --insecure";
        return Err(CliError::file(path, why));
    }
    Ok(())
}

/// A node's TLS and access token configuration.
pub(crate) struct NodeSecurity {
    args: NodeSecurityArgs,
    cluster: String,
    reloader: Option<Reloader>,
    root: Vec<Secret>,
    /// The same tokens, shared by the clients inside this process.
    presented: Arc<RootTokens>,
    is_exposed: bool,
}

impl NodeSecurity {
    /// Reads the files. `exposed` is an address of the node that other hosts reach.
    ///
    /// # Errors
    /// Exit 2 when the node would be open to strangers, a file is wrong, or the other members would
    /// not accept the certificate.
    pub(crate) fn load(
        args: &NodeSecurityArgs,
        (cluster, node): (&str, NodeId),
        exposed: Option<String>,
    ) -> Result<NodeSecurity, CliError> {
        let is_exposed = exposed.is_some();
        check_node(args, exposed)?;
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
            check_private(path, args.insecure)?;
        }
        let presented = Arc::new(RootTokens::new(root.clone()));
        Ok(NodeSecurity { args: args.clone(), cluster, reloader, root, presented, is_exposed })
    }

    /// The directories in which this node accepts a tier.
    pub(crate) fn tier_directories(&self) -> Directories {
        if self.args.tier_dir.is_empty() && !self.is_exposed {
            Directories::Any
        } else {
            Directories::Below(self.args.tier_dir.as_slice().into())
        }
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
            allows_anonymous: self.args.allow_anonymous,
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

    pub(crate) fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The options for clients inside this process, which connect the way the node does.
    pub(crate) fn client_options(&self) -> ClientOptions {
        let credentials = Credentials {
            certificates: self.certificates().filter(|_| self.args.tls_mode != TlsMode::Allow),
            cluster: Some(self.cluster.clone()),
            // While anonymous clients are allowed, another member may not know the root token.
            token: self.root.first().filter(|_| !self.args.allow_anonymous).cloned(),
        };
        credentials.client_options().with_root_tokens(self.presented.clone())
    }
}
