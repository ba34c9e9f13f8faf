//! Disk space and memory while old records pin segments and new ones pass through.

use std::io;
use std::process::Command;
use std::time::Instant;

use serde::Deserialize;
use serde_json::{Value, json};

use super::replicas::{LARGE, NODES, RECORD_BYTES, Replicas};
use crate::error::Error;
use crate::local::cluster::Cluster;
use crate::local::load::LoadReport;
use crate::os::disk::{self, BLOCK_BYTES, Block};
use crate::os::threads::in_parallel;
use crate::report::lines::emit;

const OLD_LOGS: u64 = 1000;
const SOAK_LOGS: u64 = 100;
const SOAK_PERIODS: u32 = 12;

pub fn space(replicas: &Replicas, gb: f64) -> Result<(), Error> {
    let cluster = &replicas.cluster;
    write_old_records(replicas)?;
    let retention_bytes = replicas.set_retention()?;
    let (mut disk_max, mut memory) = (0, Vec::new());
    let filled = replicas.fill_and_sample(gb, LARGE, || {
        disk_max = cluster.status()?.max(|node| node.log_bytes).max(disk_max);
        memory.push(resident_bytes_max(cluster)?);
        Ok(())
    })?;
    let figures = json!({
        "written": filled.bytes,
        "disk_max": disk_max,
        "bound": bound(retention_bytes),
        "intact": are_old_records_intact(replicas)?,
        "compaction": compactions(cluster)?,
        "rss": memory.iter().step_by((memory.len() / 10).max(1)).collect::<Vec<_>>(),
    });
    emit("space", figures);

    let baseline = || three_writers(replicas).map_err(Error::at(cluster.folder()));
    let before = baseline()?;
    let rates = replicas.fill(3.0 * replicas.scale, LARGE)?.bytes_per_s;
    emit("large appends", json!({ "three_writers": [before, baseline()?], "bytes_per_s": rates }));
    Ok(())
}

pub fn soak(replicas: &Replicas, seconds: f64) -> Result<(), Error> {
    let cluster = &replicas.cluster;
    write_old_records(replicas)?;
    let knee = replicas.load(4.0 * replicas.scale, &format!("--logs {SOAK_LOGS}"))?.per_s;
    let rate = (knee / 2.0) as u64;
    // The logs keep a twentieth of everything that the soak appends.
    let retention_bytes = ((rate * RECORD_BYTES) as f64 * seconds / 20.0) as u64;
    for number in 0..SOAK_LOGS {
        let bytes = retention_bytes / SOAK_LOGS;
        cluster.ask(&format!("log set bench-{number:04} --retention-bytes {bytes}B --yes"))?;
    }
    for _ in 0..SOAK_PERIODS {
        soak_period(replicas, seconds / f64::from(SOAK_PERIODS), rate)?;
    }
    let (intact, compaction) = (are_old_records_intact(replicas)?, compactions(cluster)?);
    emit(
        "soaked",
        json!({ "retention": retention_bytes, "intact": intact, "compaction": compaction }),
    );
    Ok(())
}

fn soak_period(replicas: &Replicas, seconds: f64, rate: u64) -> Result<(), Error> {
    let cluster = &replicas.cluster;
    let flags = format!("--logs {SOAK_LOGS} --rate {rate} --inflight 1024");
    let (mut load, mut files, mut kept) = (replicas.start_load(seconds, &flags)?, vec![], vec![]);
    while load.is_running() {
        files.push(file_bytes_max(cluster)?);
        kept.push(kept_bytes(&cluster.ask("log list --json")?)?);
        replicas.sleep(2.0 * replicas.scale)?;
    }
    let appends = load.json::<LoadReport>()?.appends;
    let over_bound =
        files.iter().zip(&kept).map(|(files, kept)| *files as f64 / bound(*kept) as f64);
    let copied = compactions(cluster)?.iter().filter_map(|of| of["written_bytes"].as_u64()).max();
    let figures = json!({
        "per_s": appends.per_s,
        "failed": appends.failed + appends.unknown,
        "latency_us": appends.latency_us,
        "files_max": files.iter().max(),
        "kept": [kept.iter().min(), kept.iter().max()],
        "over_bound_max": over_bound.reduce(f64::max),
        "rss": resident_bytes_max(cluster)?,
        "copied": copied,
    });
    emit("soak", figures);
    Ok(())
}

/// The disk space that a node may use to keep this many bytes of records.
fn bound(kept_bytes: u64) -> u64 {
    2 * kept_bytes + (1 << 30)
}

fn write_old_records(replicas: &Replicas) -> Result<(), Error> {
    const THREADS: usize = 4;
    let written = in_parallel(THREADS, |first| {
        (first as u64..replicas.scaled(OLD_LOGS)).step_by(THREADS).try_for_each(|number| {
            replicas.cluster.ask(&format!("log create old-{number}"))?;
            replicas.append(&format!("old-{number}"), &number.to_string())
        })
    });
    written.map(drop)
}

fn are_old_records_intact(replicas: &Replicas) -> Result<bool, Error> {
    for number in 0..replicas.scaled(OLD_LOGS) {
        if replicas.cluster.ask(&format!("read --log old-{number}"))? != format!("{number}\n") {
            return Ok(false);
        }
    }
    Ok(true)
}

fn compactions(cluster: &Cluster) -> Result<Vec<Value>, Error> {
    Ok(cluster.status()?.nodes().map(|node| node.compaction.clone()).collect())
}

fn resident_bytes_max(cluster: &Cluster) -> Result<u64, Error> {
    (1..=NODES).try_fold(0, |most, id| Ok(cluster.process(id)?.resident_bytes()?.max(most)))
}

/// The disk space of the largest data directory, checkpoints included.
fn file_bytes_max(cluster: &Cluster) -> Result<u64, Error> {
    let mut du = Command::new("du");
    du.arg("-sB1").args((1..=NODES).map(|id| cluster.data(id)));
    // `du` fails if a node removes a file meanwhile, but still prints the totals.
    let printed = cluster.loggos.start(&du)?.output_unchecked()?;
    largest_total(&printed).ok_or_else(|| Error::Failed(format!("du printed {printed:?}")))
}

fn largest_total(du: &str) -> Option<u64> {
    du.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).max()
}

/// The bytes of all logs in the output of `loggos log list --json`.
fn kept_bytes(list: &str) -> Result<u64, Error> {
    #[derive(Deserialize)]
    struct Log {
        bytes: u64,
    }
    let sizes = list.lines().map(|line| serde_json::from_str(line).map(|log: Log| log.bytes));
    sizes.sum::<Result<u64, _>>().map_err(|why| Error::Failed(format!("loggos log list: {why}")))
}

/// The bytes a second of three threads that overwrite 1 MiB at a time, durably.
fn three_writers(replicas: &Replicas) -> io::Result<f64> {
    let (block, bytes) = (Block::random()?, replicas.scaled(512) * BLOCK_BYTES as u64);
    let pass = || {
        in_parallel(3, |writer| {
            let path = replicas.cluster.folder().join(format!("floor-{writer}"));
            disk::write_repeatedly(&disk::open_durable(&path)?, &block, bytes)
        })
    };
    // The first pass allocates the blocks that the second overwrites.
    pass()?;
    let began = Instant::now();
    pass()?;
    Ok(3.0 * bytes as f64 / began.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_from_du_and_the_list_of_logs() {
        assert_eq!(largest_total("900\t/a/node1\n1000\t/a b/node2\n"), Some(1000));
        assert_eq!(largest_total(""), None);
        assert_eq!(kept_bytes("{\"name\":\"a\",\"bytes\":5}\n{\"bytes\":7}\n").unwrap(), 12);
        assert!(kept_bytes("{\"name\":\"a\"}\n").is_err());
    }
}
