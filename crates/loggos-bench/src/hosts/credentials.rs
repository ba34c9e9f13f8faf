//! Makes new certificates and a root token for each cluster, so that only the benchmark can use it.
//!
//! The coordinating load host issues them. They reach the other hosts over ssh, and are removed
//! with each session's private directory.

use super::connection::HostError;
use super::host::Host;
use super::supervisor::PROGRAM;

const TRUST: &str = "--tls-ca=ca.pem";
const TOKEN: &str = "--token-file=root.token";
pub(super) const CLIENT_FLAGS: [&str; 2] = [TRUST, TOKEN];
pub(super) const AGENT_FLAGS: [&str; 4] =
    [TRUST, TOKEN, "--tls-cert=agent.pem", "--tls-key=agent.pem"];
pub(super) const NODE_FLAGS: [&str; 4] =
    [TRUST, "--root-token-file=root.token", "--tls-cert=node.pem", "--tls-key=node.pem"];

/// Gives the hosts the files that the flags name.
pub(super) fn hand_out(members: &[&Host], loaders: &[&Host]) -> Result<(), HostError> {
    let issuer = &loaders[0].session;
    // Returns a certificate followed by its key.
    let issue = |arguments: &[&str]| {
        let paths = issuer.run(&[&["cert"], arguments, &["--dir=keys"]].concat())?;
        issuer.run_script(&format!("cat {}", paths.replace('\n', " ")))
    };
    let ca = issuer.run_script(&format!(
        "rm -rf keys && {PROGRAM} cert ca --cluster=bench --dir=keys >&2 && cat keys/ca.pem"
    ))?;
    let token = issuer.run(&["token", "generate"])?;
    for host in members.iter().chain(loaders) {
        host.session.write("ca.pem", ca.as_bytes())?;
        host.session.write("root.token", token.as_bytes())?;
    }
    for (id, host) in (1..).zip(members) {
        host.session.write("node.pem", issue(&["node", &format!("{id}")])?.as_bytes())?;
    }
    for host in loaders.iter().filter(|_| loaders.len() > 1) {
        let own = issue(&["client", "agent", "--host", &host.address])?;
        host.session.write("agent.pem", own.as_bytes())?;
    }
    Ok(())
}
