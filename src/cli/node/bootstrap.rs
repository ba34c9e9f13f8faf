//! Lets `loggos serve` format its directory and found its cluster, when the operator opts in.
//!
//! Formatting may stay in the configuration: a blank node has no vote in an existing cluster.
//! Founding may not, because nodes that had all lost their disks would start again at position 0.
//! The permission to found is therefore a file, which the node deletes before it uses it.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;
use std::time::{Duration, Instant};

use loggos_base::ClusterId;
use loggos_client::blocking::Client;
use loggos_client::{ClientError, ClientOptions};
use loggos_log::{DataDir, Identity, IdentityError};
use loggos_sys::shared::DirectStorage;
use tracing::{error, info};

use crate::cli::error::CliError;
use crate::cli::options::FormatOptions;

/// How long the node keeps trying to found the cluster while members are missing.
const FOUNDING_TIMEOUT: Duration = Duration::from_hours(1);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Whether the directory lacks an identity. Formatting still refuses one that holds other files.
pub(crate) fn is_unformatted(data: &Path) -> bool {
    !data.exists()
        || DirectStorage::new(data).is_ok_and(|mut storage| {
            matches!(DataDir::load(&mut storage), Err(IdentityError::Unformatted))
        })
}

/// Reports the `--format-…` settings that the directory does not have. They are no error, because
/// the replacement of a member often runs with the settings of its predecessor.
pub(super) fn warn_of_differences(wanted: &FormatOptions, found: &Identity) {
    let members = found.members.iter().map(|member| format!("{}={}", member.node, member.address));
    for (flag, wanted, found) in [
        ("cluster", wanted.cluster.clone(), found.cluster.clone()),
        ("node", wanted.node.to_string(), found.node.to_string()),
        ("members", wanted.members.to_string(), Vec::from_iter(members).join(",")),
        ("groups", wanted.groups.to_string(), found.group_count.to_string()),
    ] {
        if wanted != found {
            warning!(
                "--format-{flag} {wanted} has no effect: the directory was formatted with {found}"
            );
        }
    }
}

/// Whether the permission to found exists. Only an empty file counts, so no data is ever deleted.
pub(crate) fn is_permitted(file: &Path) -> Result<bool, CliError> {
    match fs::symlink_metadata(file) {
        Ok(found) if found.is_file() && found.len() == 0 => Ok(true),
        Ok(_) => Err(CliError::file(file, "--init-file must be an empty file, as `touch` creates")),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(CliError::file(file, error)),
    }
}

/// Uses up the permission if it exists, and founds the cluster once all members run.
pub(super) fn found_in_background(
    file: &Path,
    identity: &Identity,
    options: ClientOptions,
) -> Result<(), CliError> {
    if !is_permitted(file)? {
        if identity.founding.is_none() {
            info!(file = %file.display(), "the --init-file does not exist, so this node waits");
        }
        return Ok(());
    }
    // Without the flush, a power cut could bring the permission back after the founding.
    let folder = file.with_file_name(".");
    fs::remove_file(file)
        .and_then(|()| File::open(folder)?.sync_all())
        .map_err(|error| CliError::file(file, format!("cannot delete the --init-file: {error}")))?;
    if identity.founding.is_some() {
        return Ok(());
    }
    let (address, deadline) = (identity.address().to_owned(), Instant::now() + FOUNDING_TIMEOUT);
    let attempts = move || {
        let mut reported = String::new();
        while Instant::now() < deadline {
            let Err(error) = found(&address, options.clone()) else { return };
            if reported != error.to_string() {
                reported = error.to_string();
                info!(%error, "the cluster is not founded yet");
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
        error!("this node has stopped trying to found the cluster: run `loggos init`");
    };
    let thread = std::thread::Builder::new().name("loggos-init".to_owned()).spawn(attempts);
    thread.map(drop).map_err(|error| CliError::failed(format!("cannot start a thread: {error}")))
}

/// Asks the member at `address` to found the cluster. Repeating this is safe.
pub(super) fn found(address: &str, options: ClientOptions) -> Result<ClusterId, ClientError> {
    let stall_timeout = options.operation_timeout;
    let options = ClientOptions { allow_blank: true, stall_timeout, ..options };
    Client::connect([address.to_owned()], options)?.init_at(address)
}
