//! The connection to the etcd of `kv import --from-etcd` and `kv export --to-etcd`.

use std::time::Duration;

use loggos_gateway::{RemoteError, RemoteEtcd};
use loggos_tls::TlsFiles;

use crate::cli::args::EtcdArgs;
use crate::cli::error::CliError;

pub(super) fn failed(error: RemoteError) -> CliError {
    CliError::failed(format!("etcd: {error}"))
}

/// Connects to the first of these comma-separated endpoints that answers.
pub(super) async fn connect(
    endpoints: &str,
    args: &EtcdArgs,
    timeout: Duration,
) -> Result<RemoteEtcd, CliError> {
    let own = args.etcd_cert.clone().zip(args.etcd_key.clone());
    let tls = args.etcd_cacert.clone().map(|ca| TlsFiles { ca, own });
    if tls.is_none() && endpoints.contains("https://") {
        return Err(CliError::usage("an https endpoint needs --etcd-cacert"));
    }
    let user = args.etcd_user.as_ref().map(|user| match user.split_once(':') {
        Some((name, password)) => Ok((name, password.to_owned())),
        None => std::env::var("ETCDCTL_PASSWORD").map(|password| (&**user, password)),
    });
    let no_password = |_| CliError::usage("--etcd-user needs NAME:PASSWORD, or ETCDCTL_PASSWORD");
    let user = user.transpose().map_err(no_password)?;
    let mut failures = Vec::new();
    for endpoint in endpoints.split(',').map(str::trim) {
        let open = async {
            let mut etcd = RemoteEtcd::connect(endpoint, tls.as_ref(), timeout).await?;
            if let Some((name, password)) = &user {
                etcd.authenticate(name, password).await?;
            }
            etcd.status().await.map(|_| etcd)
        };
        match open.await {
            Ok(etcd) => return Ok(etcd),
            Err(error) => failures.push(format!("etcd at {endpoint:?}: {error}")),
        }
    }
    Err(CliError::failed(failures.join("; ")))
}
