//! The shared flags for TLS, access tokens and quotas, and the flags of `loggos gateway`, `token`,
//! `cert` and `audit`.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use loggos_base::{Action, Quota, Secret};
use loggos_client::Rule;
use loggos_flags::{DAY, time_in};
use loggos_gateway::AllowedOrigin;
use loggos_protocol::Compression;
use loggos_security::TlsMode;

use super::TimeOfDay;
use super::client::{CredentialArgs, TLS_HEADING, TargetArgs};
use super::target::TargetParser;
use super::units::{age, count, size};
use crate::cli::addresses::listener;
use crate::cli::admin::members::HostPort;

const QUOTA_HEADING: &str = "Limits per access token, or per address without a token";

/// What a node asks of those who connect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct NodeSecurityArgs {
    /// Use TLS 1.3 on every port, and trust the certificate authorities in this PEM file. The three
    /// files are reloaded when they change, and on SIGHUP [default: plain text]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE",
          requires_all = ["tls_cert", "tls_key"])]
    pub tls_ca: Option<PathBuf>,
    /// This node's certificate, which identifies it with the URI loggos://CLUSTER/node/N
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE", requires = "tls_ca")]
    pub tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE", requires = "tls_ca")]
    pub tls_key: Option<PathBuf>,
    /// To enable TLS without downtime, do a rolling restart with each mode in turn
    #[arg(long, help_heading = TLS_HEADING, value_enum,
          default_value_t = TlsMode::Require, requires = "tls_ca")]
    pub tls_mode: TlsMode,
    /// Reject clients that do not present a certificate for this cluster
    #[arg(long, help_heading = TLS_HEADING, requires = "tls_ca")]
    pub tls_verify_clients: bool,
    /// Require an access token from every client. Each line of this file is a root token, which has
    /// all permissions; create one with `loggos token generate` [default: no authentication]
    #[arg(long, help_heading = TLS_HEADING, value_name = "FILE")]
    pub root_token_file: Option<PathBuf>,
    /// Serve clients without a token as well, while tokens are turned on or off. A cluster that
    /// requires tokens keeps doing so until every member has this flag
    #[arg(long, help_heading = TLS_HEADING, requires = "root_token_file")]
    pub allow_anonymous: bool,
    /// Do not start unless TLS and tokens are both required, even on loopback
    #[arg(long, help_heading = TLS_HEADING)]
    pub require_auth: bool,
    #[command(flatten)]
    pub insecure: super::InsecureArgs,
    /// Allow a tier in these directories, or below them [default: none, or any if the node listens
    /// only on loopback]
    #[arg(long, value_name = "DIR,…", value_delimiter = ',', value_parser = directory)]
    pub tier_dir: Vec<PathBuf>,
    /// Accept a data directory in a container's own layer, which is removed with the container
    #[arg(long)]
    pub allow_volatile: bool,
    /// The limits for each address without a token, and the defaults for each token.
    #[command(flatten)]
    pub quota: QuotaArgs,
}

/// How much one token, or one address, may use of each group of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct QuotaArgs {
    /// Maximum concurrent connections to each group on a node [default: no limit]
    #[arg(long, help_heading = QUOTA_HEADING, value_name = "N",
          value_parser = |text: &str| amount(count(text)?.0))]
    pub limit_connections: Option<u64>,
    /// Maximum requests per second; excess requests wait [default: no limit]
    #[arg(long, help_heading = QUOTA_HEADING, value_name = "N",
          value_parser = |text: &str| amount(count(text)?.0))]
    pub limit_requests_per_s: Option<u64>,
    /// Maximum bytes written per second, such as 10MiB [default: no limit]
    #[arg(long, help_heading = QUOTA_HEADING, value_name = "BYTES",
          value_parser = |text: &str| amount(size(text)?.0))]
    pub limit_write_bytes_per_s: Option<u64>,
    /// Maximum bytes read per second, including subscriptions [default: no limit]
    #[arg(long, help_heading = QUOTA_HEADING, value_name = "BYTES",
          value_parser = |text: &str| amount(size(text)?.0))]
    pub limit_read_bytes_per_s: Option<u64>,
}

/// Also takes the URL that `cluster set --tier` takes.
fn directory(text: &str) -> std::io::Result<PathBuf> {
    std::path::absolute(text.trim().trim_start_matches("file://"))
}

fn amount(limit: Option<u64>) -> Result<u64, String> {
    limit.filter(|limit| *limit > 0).ok_or_else(|| "expected a number above 0".to_owned())
}

impl QuotaArgs {
    pub(crate) fn quota(&self) -> Quota {
        Quota {
            connections: self.limit_connections,
            requests_per_s: self.limit_requests_per_s,
            write_bytes_per_s: self.limit_write_bytes_per_s,
            read_bytes_per_s: self.limit_read_bytes_per_s,
        }
    }
}

const GATEWAY_EXAMPLES: &str = "Examples:
  loggos gateway --target 10.0.0.1:7400,10.0.0.2:7400,10.0.0.3:7400 --http 127.0.0.1:8080
  loggos gateway --target 10.0.0.1:7400 --http 0.0.0.0:8443 --token-file gateway.token \\
      --tls-ca ca.pem --tls-cert client-gateway.pem --tls-key client-gateway.key

If the gateway has an access token, which needs the `admin` permission, it requires a token from
every client. If it has a certificate, it serves HTTPS. `docs/http.md` describes the API.";

/// The flags of `loggos gateway`.
#[derive(Debug, Args)]
#[command(after_help = GATEWAY_EXAMPLES)]
pub(crate) struct GatewayArgs {
    /// Comma-separated addresses of nodes in the cluster. One reachable node is enough, and it may
    /// start after the gateway
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',',
          env = "LOGGOS_TARGET", hide_env_values = true, default_value = super::TARGET_DEFAULT,
          value_parser = TargetParser)]
    pub target: Vec<HostPort>,
    /// Where to listen for HTTP/1.1 and HTTP/2
    #[arg(long, value_name = "HOST:PORT", required_unless_present_any = ["etcd", "kafka"])]
    #[arg(value_parser = listener)]
    pub http: Option<HostPort>,
    /// Where to listen for etcd v3 clients (gRPC and JSON)
    #[arg(long, value_name = "HOST:PORT", value_parser = listener)]
    pub etcd: Option<HostPort>,
    /// The port for Kafka's clients.
    #[command(flatten)]
    pub kafka: super::KafkaPortArgs,
    /// Compress the records that are appended through --http and --kafka: none, lz4 or zstd.
    /// The first use raises the cluster's feature level to at least 3
    #[arg(long, value_name = "CODEC", default_value_t)]
    pub compression: Compression,
    /// Let web pages from these origins use --http (CORS): for example `https://app.example.com`,
    /// or '*' for any origin [default: none]
    #[arg(long, value_name = "ORIGIN,…", value_delimiter = ',', requires = "http")]
    pub http_allow_origin: Vec<AllowedOrigin>,
    /// Connect only to nodes of the cluster with this name [default: any]
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// With a certificate: accept plain HTTP as well as HTTPS
    #[arg(long)]
    pub allow_plain_http: bool,
    /// Reject clients that do not present a certificate for this cluster
    #[arg(long, conflicts_with = "allow_plain_http")]
    pub tls_verify_clients: bool,
    /// Do not start unless HTTPS and tokens are both required, even on loopback
    #[arg(long)]
    pub require_auth: bool,
    #[command(flatten)]
    pub insecure: super::InsecureArgs,
    /// The credentials for the cluster.
    #[command(flatten)]
    pub credentials: CredentialArgs,
}

pub(super) const TOKEN_EXAMPLES: &str = "Examples:
  (umask 077; loggos token generate > root.token)      for `loggos serve --root-token-file`
  export LOGGOS_TOKEN_FILE=root.token
  loggos token create shop --allow append,read --log 'orders/*' --target 10.0.0.1:7400
  loggos token grant shop 'read:prices/*' --target 10.0.0.1:7400
  loggos token revoke shop --target 10.0.0.1:7400";

/// What `loggos token` does.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Creates an access token and prints its secret once; the cluster stores only a hash
    Create(Box<CreateTokenArgs>),
    /// Lists the tokens, without their secrets
    List {
        /// List only the valid token that is bound to this certificate subject [default: all]
        #[arg(long, value_name = "CN", value_parser = certificate_subject)]
        certificate_subject: Option<String>,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
        /// Print a JSON object for each token [default: a table]
        #[arg(long)]
        json: bool,
    },
    /// Adds rules or patterns to a token, whose holders keep their secret
    Grant(EditTokenArgs),
    /// Removes rules or patterns from a token; exits with 3 if it lacks one of them
    Withdraw(EditTokenArgs),
    /// Revokes a token, including on open connections; exits with 3 if the token does not exist
    Revoke {
        /// The name of the token
        name: String,
        /// Which cluster to connect to.
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Prints a random secret for a root token, without contacting a cluster
    Generate,
}

/// The flags of `loggos token create`.
#[derive(Debug, Args)]
pub(crate) struct CreateTokenArgs {
    /// A name that is unique in the cluster; it identifies the token in the audit log
    pub name: String,
    /// The token's permissions: append, read, trim, manage (create and delete logs), admin (full
    /// access) [default: only status and metrics]
    #[arg(long, value_name = "ACTION,…", value_delimiter = ',', value_parser = action)]
    pub allow: Vec<Action>,
    /// Grant the permissions on this log; a trailing `*` matches any suffix. May be repeated
    #[arg(long = "log", value_name = "PATTERN", requires = "allow")]
    pub logs: Vec<String>,
    /// Grant one permission on one pattern, as in 'read:prices/*'. May be repeated
    #[arg(long = "rule", value_name = "ACTION:PATTERN", value_parser = rule)]
    pub rules: Vec<String>,
    /// Grant the permissions on this S2 basin; a trailing `*` matches any suffix. May be repeated
    #[arg(long = "basin", value_name = "PATTERN", requires = "allow")]
    pub basins: Vec<String>,
    /// Create no secret, and apply the token to clients whose certificate has this common name, or
    /// was issued by `loggos cert client` for this name
    #[arg(long, value_name = "CN", value_parser = certificate_subject)]
    pub certificate_subject: Option<String>,
    /// Expire the token after this long: 30s, 12h, 90d [default: never]
    #[arg(long, value_name = "TIME", value_parser = |text: &str| amount(age(text)?.0))]
    pub expires_in: Option<u64>,
    /// Print the token as a JSON object, with its `secret` [default: the secret]
    #[arg(long)]
    pub json: bool,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
    /// How much its holders may use together.
    #[command(flatten)]
    pub quota: QuotaArgs,
}

/// The flags of `loggos token grant` and `loggos token withdraw`.
#[derive(Debug, Args)]
pub(crate) struct EditTokenArgs {
    /// The name of the token
    pub name: String,
    /// A rule such as 'read:prices/*', or a plain pattern, to which the token's `--allow` applies
    #[arg(value_name = "RULE", required = true)]
    pub entries: Vec<String>,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
}

fn rule(text: &str) -> Result<String, &'static str> {
    let expected = "expected an action, a colon and a pattern, as in 'read:prices/*'";
    Rule::parse(text).map(|_| text.to_owned()).ok_or(expected)
}

fn certificate_subject(text: &str) -> Result<String, &'static str> {
    if text.replace(' ', "").to_ascii_uppercase().contains("CN=") {
        return Err("expected only the common name, without `CN=` or other attributes");
    }
    Secret::of_certificate(text).map(|_| text.to_owned())
}

fn action(text: &str) -> Result<Action, &'static str> {
    let found = Action::ALL.into_iter().find(|action| action.name() == text.trim());
    found.ok_or("expected append, read, trim, manage or admin")
}

/// The flags of `loggos audit`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos audit --since 7d")]
pub(crate) struct AuditArgs {
    /// Start at this time: an age such as 2h, a date such as 2026-01-31T12:00:00Z, or milliseconds
    /// since 1970 [default: the oldest entry]
    #[arg(long, value_name = "TIME")]
    pub since: Option<TimeOfDay>,
    /// Print a JSON object for each entry [default: a line of text]
    #[arg(long)]
    pub json: bool,
    /// Which cluster to connect to.
    #[command(flatten)]
    pub target: TargetArgs,
}

pub(super) const CERT_EXAMPLES: &str = "Examples:
  loggos cert ca --cluster orders --dir certs          certs/ca.pem and ca.key; store the key safely
  loggos cert node 1 --host 10.0.0.1 --dir certs       certs/node-1.pem and node-1.key
  loggos cert client shop --dir certs                  certs/client-shop.pem and client-shop.key

Repeating `node` or `client` replaces the files. A running node reloads them within a second.";

/// What `loggos cert` makes.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Creates a cluster's certificate authority; never overwrites an existing one
    Ca {
        /// The cluster's name, as in `loggos format`
        #[arg(long, value_name = "NAME")]
        cluster: String,
        /// The directory for ca.pem and ca.key
        #[arg(long, value_name = "DIR", default_value = ".")]
        dir: PathBuf,
        /// The validity period in days
        #[arg(long, value_name = "N", default_value_t = 3650,
              value_parser = time_in::<u16>(DAY, 1..=u16::MAX.into()))]
        days: u16,
    },
    /// Issues a node certificate
    Node {
        /// The node's number among the members
        #[arg(value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
        node: u16,
        /// How it is made.
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Issues a client certificate, or a gateway certificate with --host
    Client {
        /// The client's name: letters, digits, `.`, `-`, `_`
        name: String,
        /// How it is made.
        #[command(flatten)]
        issue: IssueArgs,
    },
}

/// What the certificates of nodes and clients have in common.
#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// The directory that contains ca.pem and ca.key; the new files are written there
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// The host names and addresses that HTTPS clients connect to [default: none]
    #[arg(long = "host", value_name = "HOST,…", value_delimiter = ',',
          value_parser = host)]
    pub hosts: Vec<String>,
    /// The validity period in days
    #[arg(long, value_name = "N", default_value_t = 365,
          value_parser = time_in::<u16>(DAY, 1..=u16::MAX.into()))]
    pub days: u16,
    /// The start of the validity period: a date such as 2026-01-31T12:00:00Z, or an age such as 2d
    /// [default: now]
    #[arg(long, value_name = "TIME")]
    pub valid_from: Option<TimeOfDay>,
}

/// Strips any port, because certificates name only hosts. `lints.rs` warns about invalid hosts.
fn host(text: &str) -> Result<String, std::convert::Infallible> {
    let host = loggos_protocol::split_address(text.trim()).map_or(text.trim(), |(host, _)| host);
    Ok(host.trim_start_matches('[').trim_end_matches(']').to_owned())
}
