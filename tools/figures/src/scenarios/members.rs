//! `figures members`: membership changes, witnesses, small quorums and backups on local replicas.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use serde_json::json;

use crate::args::{PathArgs, gigabytes, scale};
use crate::error::Error;
use crate::local::cluster::{Cluster, Setup};
use crate::local::load::LoadReport;
use crate::local::loggos::Loggos;
use crate::local::turns::{Order, alternate, ratios};
use crate::os::host::Stop;
use crate::os::job::Job;
use crate::report::lines::{emit, rounded};
use crate::results::bench::OperationsReport;
use crate::results::figures::median;

/// The default record size of `loggos bench`.
const RECORD_BYTES: u64 = 256;

#[derive(Debug, Args)]
pub struct MembersArgs {
    #[command(subcommand)]
    part: Part,
    /// Multiplies the fixed durations and sizes of `copies`, `witness` and `quorum`
    #[arg(long, global = true, value_name = "FACTOR", default_value = "1", value_parser = scale)]
    scale: f64,
    #[command(flatten)]
    paths: PathArgs,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// The slowest append around each change, and in as many periods without a change
    Pause { changes: u32 },
    /// At half the maximum sustainable load: replaces a dead member of a log of this size, takes a
    /// backup and three increments, restores them to one node and compares the records
    Copies {
        #[arg(value_parser = gigabytes)]
        gb: f64,
    },
    /// Two voters and a witness against three voters
    Witness { pairs: u32 },
    /// Five voters with an accept quorum of 2 against a majority
    Quorum { pairs: u32 },
}

pub fn run(args: &MembersArgs, stop: &Stop) -> Result<(), Error> {
    let mut members =
        Members { loggos: Loggos::new(&args.paths, stop)?, scale: args.scale, failed: 0 };
    match args.part {
        Part::Pause { changes } => members.pause(changes),
        Part::Copies { gb } => members.copies(gb),
        Part::Witness { pairs } => members.witness(pairs),
        Part::Quorum { pairs } => members.quorum(pairs),
    }
}

struct Members {
    loggos: Loggos,
    scale: f64,
    /// Appends that have failed so far, including those of an open loop that were due but not yet
    /// sent when their run ended.
    failed: u64,
}

fn start_load(cluster: &Cluster, seconds: f64, flags: &str) -> Result<Job, Error> {
    cluster.begin_load(&format!("--warmup 0.1 --duration {seconds} {flags}"))
}

impl Members {
    fn cluster(&self, nodes: u16) -> Result<Cluster, Error> {
        Cluster::start(&self.loggos, nodes, Setup::without_preallocation())
    }

    fn finish(&mut self, load: Job) -> Result<OperationsReport, Error> {
        let appends = load.json::<LoadReport>()?.appends;
        if appends.unknown > 0 {
            return Err(Error::Failed(format!(
                "{} appends have no known outcome",
                appends.unknown
            )));
        }
        self.failed += appends.failed;
        Ok(appends)
    }

    fn load(
        &mut self,
        cluster: &Cluster,
        seconds: f64,
        flags: &str,
    ) -> Result<OperationsReport, Error> {
        self.finish(start_load(cluster, seconds * self.scale, flags)?)
    }

    /// Appends until the log holds `gb`. Returns half the knee, in appends a second.
    fn fill(&mut self, cluster: &Cluster, gb: f64) -> Result<u64, Error> {
        let knee = self.load(cluster, 3.0, "")?.per_s;
        while ((cluster.tail()? * RECORD_BYTES) as f64) < gb * 1e9 {
            self.load(cluster, 1.0, "--records-per-append 64 --inflight 4")?;
        }
        Ok((knee / 2.0) as u64)
    }

    /// Reports the p99 of consecutive open loops, before `command` starts and while it runs.
    fn under_load(
        &mut self,
        cluster: &Cluster,
        rate: u64,
        what: &str,
        command: &Command,
    ) -> Result<(), Error> {
        let flags = format!("--rate {rate}");
        let mut p99 = || self.load(cluster, 2.0, &flags).map(|appends| appends.latency_us.p99);
        let (before, mut meanwhile) = ([p99()?, p99()?], Vec::new());
        let (bytes, began) = (cluster.tail()? * RECORD_BYTES, Instant::now());
        let mut job = cluster.loggos.start(command)?;
        while job.is_running() {
            meanwhile.push(p99()?);
        }
        job.output()?;
        let figures = json!({
            "bytes": bytes,
            "rate": rate,
            "seconds_at_most": rounded(began.elapsed().as_secs_f64(), 1),
            "p99_us_before": before,
            "p99_us_meanwhile": meanwhile,
            "failed_so_far": self.failed,
        });
        emit(what, figures);
        Ok(())
    }

    fn pause(&mut self, changes: u32) -> Result<(), Error> {
        let mut cluster = self.cluster(3)?;
        let newcomer = cluster.start_newcomer()?;
        cluster.ask(&format!("member add {newcomer}"))?;
        let (variants, mut is_voter) = (["change", "none"], true);
        let slowest = alternate(&variants, changes, Order::Fixed, |variant| {
            let command = if *variant == "change" {
                is_voter = !is_voter;
                if is_voter { "member promote 4" } else { "member demote 4" }
            } else {
                "member list"
            };
            let load = start_load(&cluster, 0.3, "--rate 5000")?;
            self.loggos.stop.sleep(Duration::from_millis(200))?;
            cluster.ask(command)?;
            Ok(self.finish(load)?.latency_us.max)
        })?;
        for (around, mut values) in variants.into_iter().zip(slowest) {
            values.sort_by(f64::total_cmp);
            let worst = &values[values.len().saturating_sub(3)..];
            emit(
                "pause",
                json!({ "around": around, "p50_us": median(&values), "worst_us": worst }),
            );
        }
        Ok(())
    }

    fn copies(&mut self, gb: f64) -> Result<(), Error> {
        let mut source = self.cluster(3)?;
        let rate = self.fill(&source, gb)?;
        let [dead] = source.status()?.followers()?;
        source.kill(dead)?;
        std::fs::remove_dir_all(source.data(dead)).map_err(Error::at(&source.data(dead)))?;
        let newcomer = source.start_newcomer()?;
        let replace = source.command(&format!("member replace {dead} --with {newcomer}"));
        self.under_load(&source, rate, "member", &replace)?;

        let backups = self.loggos.data().join("backups");
        for _ in 0..4 {
            self.under_load(
                &source,
                rate,
                "backup",
                source.command("backup").arg("--to").arg(&backups),
            )?;
        }
        let (target, began) = (self.cluster(1)?, Instant::now());
        self.loggos.run(target.command("restore").arg("--from").arg(&backups))?;
        let (seconds, records) = (rounded(began.elapsed().as_secs_f64(), 1), target.tail()?);
        let digests = [digest(&source, records)?, digest(&target, records)?];
        emit("restore", json!({ "seconds": seconds, "records": records, "digests": digests }));
        Ok(())
    }

    fn witness(&mut self, pairs: u32) -> Result<(), Error> {
        let (voters, mut mixed) = (self.cluster(3)?, self.cluster(2)?);
        let newcomer = mixed.start_newcomer()?;
        mixed.ask(&format!("member add {newcomer} --witness"))?;
        let per_s = alternate(&[&mixed, &voters], pairs, Order::Fixed, |cluster| {
            Ok(self.load(cluster, 2.0, "")?.per_s)
        })?;
        let mut over: Vec<f64> =
            ratios(&per_s[0], &per_s[1]).into_iter().map(|ratio| rounded(ratio, 2)).collect();
        over.sort_by(f64::total_cmp);
        emit("witness", json!({ "over_three_voters": over }));
        for gb in [1.0, 2.0, 3.0] {
            self.fill(&mixed, gb * self.scale)?;
            let log_bytes: Vec<u64> = mixed.status()?.nodes().map(|node| node.log_bytes).collect();
            emit("disks", json!({ "log_bytes": log_bytes }));
        }
        Ok(())
    }

    fn quorum(&mut self, pairs: u32) -> Result<(), Error> {
        let cluster = self.cluster(5)?;
        for _ in 0..pairs {
            for (flag, accept) in [("majority", json!("majority")), ("2", json!(2))] {
                cluster.ask(&format!("cluster set --accept-quorum {flag}"))?;
                let lone = self.load(&cluster, 1.0, "--connections 1 --inflight 1")?.latency_us.p50;
                let per_s = self.load(&cluster, 2.0, "")?.per_s as u64;
                emit("quorum", json!({ "accept": accept, "lone_us_p50": lone, "per_s": per_s }));
            }
        }
        Ok(())
    }
}

/// The SHA-256 of the first `records` of the default log, as `loggos read` prints them.
fn digest(cluster: &Cluster, records: u64) -> Result<String, Error> {
    let hasher = Command::new("sha256sum").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut hasher = hasher.map_err(Error::system("running sha256sum"))?;
    let (read, pipe) = (cluster.command(&format!("read --to {records}")), hasher.stdin.take());
    let read = Job::start_with(&read, "", pipe.map(Stdio::from), &cluster.loggos.stop);
    let read = read.and_then(Job::output);
    let hashed = hasher.wait_with_output().map_err(Error::system("waiting for sha256sum"))?;
    read?;
    let printed = String::from_utf8_lossy(&hashed.stdout);
    let digest = printed.split_whitespace().next().map(str::to_owned);
    digest.ok_or_else(|| Error::Failed(format!("sha256sum: {}", hashed.status)))
}
