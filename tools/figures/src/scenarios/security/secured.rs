//! A local cluster with TLS and access tokens.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::Error;
use crate::local::cluster::{self, Cluster, Setup};
use crate::local::loggos::Loggos;
use crate::os::job::Job;

pub const NODES: u16 = 3;
pub const LEADER: u16 = 1;

/// The certificates and tokens are files in the data folder of `cluster.loggos`.
pub struct Secured {
    pub cluster: Cluster,
}

impl Secured {
    /// Starts the nodes and makes [`LEADER`] their leader.
    pub fn start(loggos: &Loggos) -> Result<Secured, Error> {
        let flag = |name: &str, file: &str| -> [OsString; 2] {
            [name.into(), loggos.data().join(file).into()]
        };
        cert(loggos, &format!("ca --cluster {}", cluster::NAME))?;
        issue_certificates(loggos)?;
        save_token(loggos, "root", &loggos.run(&loggos.command("token generate"))?)?;

        let mut setup = Setup::without_preallocation();
        setup.serve_flags.extend(flag("--tls-ca", "ca.pem"));
        setup.serve_flags.extend(flag("--root-token-file", "root"));
        setup.client_flags = [flag("--tls-ca", "ca.pem"), flag("--token-file", "root")].concat();
        for id in 1..=NODES {
            let certificate = flag("--tls-cert", &format!("node-{id}.pem"));
            let key = flag("--tls-key", &format!("node-{id}.key"));
            setup.node_flags.insert(id, [certificate, key].concat());
        }
        let cluster = Cluster::start(loggos, NODES, setup)?;
        cluster.tail()?;
        cluster.ask(&format!("transfer-leader --to {LEADER}"))?;
        Ok(Secured { cluster })
    }

    pub fn renew_certificates(&self) -> Result<(), Error> {
        issue_certificates(&self.cluster.loggos)
    }

    pub fn root_token(&self) -> PathBuf {
        self.cluster.loggos.data().join("root")
    }

    /// Creates a token that may append to every log, and returns its file.
    pub fn create_token(&self, name: &str) -> Result<PathBuf, Error> {
        let token = self.cluster.ask(&format!("token create {name} --allow append --log *"))?;
        save_token(&self.cluster.loggos, name, &token)
    }

    /// The command `loggos LINE`, which trusts the cluster and authenticates with `token`.
    pub fn command_with(&self, token: &Path, line: &str) -> Command {
        let loggos = &self.cluster.loggos;
        let mut command = loggos.command(line);
        command.arg("--tls-ca").arg(loggos.data().join("ca.pem")).arg("--token-file").arg(token);
        command
    }

    /// Starts a load with one second of warm-up.
    pub fn load(&self, flags: &str, token: &Path) -> Result<Job, Error> {
        let targets = self.cluster.targets().join(",");
        let log = "--log default --yes";
        let line = format!("bench --json {log} --warmup 1 --target {targets} {flags}");
        self.cluster.loggos.start(&self.command_with(token, &line))
    }
}

fn cert(loggos: &Loggos, line: &str) -> Result<(), Error> {
    loggos.run(loggos.command(&format!("cert {line} --dir")).arg(loggos.data())).map(drop)
}

fn issue_certificates(loggos: &Loggos) -> Result<(), Error> {
    (1..=NODES).try_for_each(|id| cert(loggos, &format!("node {id}")))
}

fn save_token(loggos: &Loggos, name: &str, token: &str) -> Result<PathBuf, Error> {
    let path = loggos.data().join(name);
    std::fs::write(&path, token.trim()).map_err(Error::at(&path))?;
    Ok(path)
}
