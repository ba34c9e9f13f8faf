//! Measures one load, or one failover, on a cluster that runs on the hosts.

use std::io::BufReader;

use loggos_bench::hosts::{Deployment, Host, HostError, Job, Measured, Setup};
use serde_json::Value;

use super::cast::Cast;
use crate::error::Error;
use crate::failover::{self, FLOWING_SLOTS, longest_gap, read_history, wait_for, whole};
use crate::local::runs::{Settings, remarks};

/// The files that a load writes on its host.
pub const HISTOGRAM: &str = "bench.hlog";
const HISTORY: &str = "history.jsonl";

/// What a load has left.
pub struct Loaded {
    /// How it was made, without the addresses.
    pub command: String,
    /// What `loggos bench --json` has printed.
    pub report: Value,
    /// What it said beside that.
    pub remarks: Vec<String>,
    /// Its latencies, as a file's content.
    pub histogram: String,
}

/// The connected hosts, and the settings of the clusters on them.
pub struct Site<'a> {
    pub cast: &'a Cast,
    /// In the order of [`Cast::all`].
    pub hosts: &'a [Host],
    pub setup: Setup,
}

impl Site<'_> {
    /// The hosts of the largest cluster.
    pub fn members(&self) -> &[Host] {
        &self.hosts[..self.cast.members.len()]
    }

    /// A cluster that does not run yet. Each of its load hosts needs one of the `connections`.
    pub fn cluster(&self, nodes: usize, connections: usize) -> Deployment<'_> {
        let loaders = self.cast.loaders().into_iter().take(connections);
        Deployment {
            setup: self.setup.clone(),
            members: self.hosts[..nodes].iter().collect(),
            loaders: loaders.map(|index| &self.hosts[index]).collect(),
        }
    }

    /// Founds a cluster that the first host leads, loads it, and removes it.
    pub fn load(&self, settings: &Settings) -> Result<Loaded, Error> {
        let cluster = self.cluster(settings.nodes, settings.connections());
        cluster.found()?;
        let arguments = settings.load_arguments();
        // `measure` supplies the first two words, `bench --json`.
        let flags = [&arguments[2..], &[format!("--histogram={HISTOGRAM}")]].concat();
        let before = cluster.usage()?;
        let Measured { mut reports, stderr } = cluster.measure(&flags)?;
        let after = cluster.usage()?;
        let mut report =
            reports.pop().ok_or_else(|| Error::Failed("loggos bench printed no report".into()))?;
        // Both the usage and the records include the warm-up.
        let records = cluster.ask(&["tail"])?.trim().parse().unwrap_or(f64::NAN);
        let written_bytes = after.written_bytes.saturating_sub(before.written_bytes) as f64;
        let resources = &mut report["resources"];
        resources["server_cpu_us_per_append"] =
            ((after.cpu_s - before.cpu_s) * 1e6 / records).into();
        resources["server_written_bytes_per_append"] = (written_bytes / records).into();
        let command = format!("loggos {}", arguments.join(" "));
        Ok(Loaded {
            command,
            report,
            remarks: remarks(&stderr),
            histogram: download(&cluster, HISTOGRAM)?,
        })
    }
}

/// Reads a file that the last load has written.
pub fn download(cluster: &Deployment<'_>, name: &str) -> Result<String, HostError> {
    cluster.loaders[0].session.run_script(&format!("cat {name}"))
}

/// Polls the cluster's status until `holds` returns a value.
fn wait<T: Default>(
    cluster: &Deployment<'_>,
    what: &str,
    holds: impl Fn(&Value) -> Option<T>,
) -> Result<T, Error> {
    let session = &cluster.loaders[0].session;
    wait_for(what, || match cluster.ask(&["status", "--json"]) {
        Err(error) if session.has_failed() || matches!(error, HostError::Interrupted) => {
            Some(Err(error.into()))
        }
        _ if session.is_dry_run() => Some(Ok(T::default())),
        printed => holds(&serde_json::from_str(&printed.ok()?).ok()?).map(Ok),
    })?
}

/// Kills the leader under load, and starts it again. Returns the history of the load.
pub fn kill_leader(cluster: &Deployment<'_>) -> Result<String, Error> {
    let (leader, before) =
        wait(cluster, "a whole cluster", |status| whole(status, cluster.members.len()))?;
    let (loader, load) =
        (&cluster.loaders[0].session, failover::load_arguments(&cluster.addresses()));
    loader.start(Job::Load, &Vec::from_iter(load.iter().map(String::as_str).chain([HISTORY])))?;
    wait(cluster, "flowing", |status| {
        status["chosen_max"].as_u64().filter(|chosen| *chosen > before + FLOWING_SLOTS)
    })?;
    let killed = cluster.members[usize::from(leader).saturating_sub(1)];
    killed.session.kill(Job::Server)?;
    loader.finish(Job::Load)?;
    cluster.serve(killed)?;
    Ok(download(cluster, HISTORY)?)
}

/// The longest time in a history without an acknowledged append.
pub fn longest_gap_ms(history: &str) -> Result<f64, Error> {
    let (returned, _) = read_history(BufReader::new(history.as_bytes()), HISTORY)?;
    Ok(longest_gap(returned).0 as f64 / 1e6)
}
