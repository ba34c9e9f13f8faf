//! `loggos cert`: a certificate authority in a folder, and the certificates that it issues.

use std::fs::{File, Metadata, Permissions};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use loggos_base::NodeId;
use loggos_security::{Authority, Issued, KeyKind, Validity};
use loggos_tls::{Certificates, Role, TlsFiles};

use crate::cli::args::{CertCommand, IssueArgs, now_ms};
use crate::cli::error::CliError;
use crate::cli::options::{OptionsError, is_plain_name};
use crate::cli::output::Output;

/// The start of the year 9000, which keeps dates within X.509's four-digit years.
const VALID_FROM_MS_MAX: u64 = 221_845_392_000_000;

/// Creates the certificate and key files, and prints their paths.
pub(crate) fn run(command: &CertCommand) -> Result<(), CliError> {
    match command {
        CertCommand::Ca { cluster, dir, days } => {
            check_cluster_name(cluster)?;
            if let Some(old) =
                ["ca.pem", "ca.key"].map(|name| dir.join(name)).iter().find(|of| of.exists())
            {
                return Err(CliError::usage(format!(
                    "{} exists: give another --dir",
                    old.display()
                )));
            }
            write(&new_authority(cluster, *days)?, dir, "ca")
        }
        CertCommand::Node { node, issue: args } => {
            issue(Role::Node(NodeId(*node)), &format!("node-{node}"), args)
        }
        CertCommand::Client { name, issue: args } if is_plain_name(name) => {
            issue(Role::Client(name.clone()), &format!("client-{name}"), args)
        }
        CertCommand::Client { .. } => {
            Err(CliError::usage("a client's name must be 1 to 64 letters, digits, `.`, `-` or `_`"))
        }
    }
}

pub(super) fn check_cluster_name(name: &str) -> Result<(), CliError> {
    let invalid = || CliError::usage(OptionsError::ClusterName(name.to_owned()));
    is_plain_name(name).then_some(()).ok_or_else(invalid)
}

pub(super) fn new_authority(cluster: &str, days: u16) -> Result<Issued, CliError> {
    let authority = Authority::generate(cluster, KeyKind::EcdsaP256);
    authority.and_then(|own| own.certificate(Validity::days(days, None))).map_err(CliError::failed)
}

pub(super) fn load_authority(dir: &Path) -> Result<Authority, CliError> {
    let ca = dir.join("ca.pem");
    let files = TlsFiles { ca: ca.clone(), own: Some((ca, dir.join("ca.key"))) };
    let wrong =
        |why: String| CliError::usage(format!("{why}; `loggos cert ca` creates an authority"));
    let pem = files.read().map_err(|error| wrong(error.to_string()))?;
    let own =
        Certificates::parse(&files, &pem).map_err(|error| wrong(error.to_string()))?.subject();
    let own = own.filter(|own| own.role == Role::Authority);
    let own =
        own.ok_or_else(|| wrong(format!("{} does not name a cluster", files.ca.display())))?;
    let key = pem.own.map(|(_, key)| key).unwrap_or_default();
    let authority = Authority::of_key(&own.cluster, &String::from_utf8_lossy(&key));
    authority.map_err(|error| wrong(error.to_string()))
}

fn issue(role: Role, name: &str, args: &IssueArgs) -> Result<(), CliError> {
    let authority = load_authority(&args.dir)?;
    let from_ms = args.valid_from.map(|time| time.to_ms(now_ms()).min(VALID_FROM_MS_MAX));
    let validity =
        Validity::days(args.days, from_ms.map(|ms| UNIX_EPOCH + Duration::from_millis(ms)));
    let hosts = Vec::from_iter(args.hosts.iter().filter(|host| !host.is_empty()).cloned());
    let issued = authority.issue(role, &hosts, validity);
    write(&issued.map_err(|error| CliError::usage(format!("--host: {error}")))?, &args.dir, name)
}

fn write(issued: &Issued, folder: &Path, name: &str) -> Result<(), CliError> {
    let replaced = folder.join(format!("{name}.key")).metadata();
    let written = std::fs::create_dir_all(folder).and_then(|()| issued.write(folder, name));
    let (certificate, key) =
        written.map_err(|error| CliError::failed(format!("{}: {error}", folder.display())))?;
    if let Ok(replaced) = replaced
        && let Err(error) = copy_access(&replaced, &key)
    {
        warning!("{} no longer has its previous owner: {error}", key.display());
    }
    let mut output = Output::stdout();
    output.set_effect(format!("{} is written", certificate.display()));
    output.line(&format!("{}\n{}", certificate.display(), key.display()))?;
    output.flush()
}

/// A node must still be able to read its key after root has renewed it.
fn copy_access(from: &Metadata, to: &Path) -> std::io::Result<()> {
    let file = File::options().read(true).custom_flags(libc::O_NOFOLLOW).open(to)?;
    fchown(&file, Some(from.uid()), Some(from.gid()))?;
    file.set_permissions(Permissions::from_mode(from.mode() & 0o660))
}
