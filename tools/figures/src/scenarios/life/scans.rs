//! Cold scans of a large log: their speed, and their effect on commits.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use serde_json::json;

use super::replicas::{BATCHES, LARGE, RECORD_BYTES, Replicas};
use crate::error::Error;
use crate::local::cluster::Cluster;
use crate::os::disk::{self, BLOCK_BYTES, Block};
use crate::os::job::Job;
use crate::report::lines::emit;

/// The length of each load of commits, in seconds.
const COMMITS_S: f64 = 5.0;
/// The rate at which a follower starts to catch up, in MiB a second.
const CATCH_UP_BLOCKS_PER_S: f64 = 128.0;
/// The newest segments are left out of the disk's baseline: they may be in use, or still empty.
const NEWEST_SEGMENTS: usize = 4;

pub fn scan(replicas: &mut Replicas, gb: f64) -> Result<(), Error> {
    let cluster = &replicas.cluster;
    replicas.set_retention()?;
    let passed = replicas.fill(9.0 * gb, LARGE)?.bytes;
    cluster.ask("log set default --retention-bytes none")?;
    let first = cluster.tail()?;
    cluster.ask(&format!("trim --before {first}"))?;
    replicas.fill(gb, BATCHES)?;
    let (positions, status) = (first..cluster.tail()?, cluster.status()?);
    let (bytes, [node]) = ((positions.end - first) * RECORD_BYTES, status.followers()?);
    let log_bytes = status.max(|node| node.log_bytes);
    emit("kept", json!({ "bytes": bytes, "passed_before": passed, "disk": log_bytes }));

    let data = cluster.data(node);
    let disk = read_bandwidth(&data).map_err(Error::at(&data))?;
    for clients in [1, 4, 1, 4] {
        let began = Instant::now();
        for reader in start_scans(cluster, node, &positions, clients)? {
            reader.output()?;
        }
        let rate = bytes as f64 / began.elapsed().as_secs_f64();
        emit("scan", json!({ "clients": clients, "bytes_per_s": rate, "over_disk": rate / disk }));
    }
    let disk_after = read_bandwidth(&data).map_err(Error::at(&data))?;
    emit("disk", json!({ "bytes_per_s": [disk, disk_after] }));

    for _ in 0..3 {
        replicas.cluster.kill(node)?;
        let began = Instant::now();
        replicas.restart(node)?;
        emit("restart", json!({ "seconds": began.elapsed().as_secs_f64() }));
    }
    Ok(())
}

pub fn beside(replicas: &mut Replicas, gb: f64) -> Result<(), Error> {
    replicas.fill(gb, BATCHES)?;
    let positions = 0..replicas.cluster.tail()?;
    let [scanned, lagging] = replicas.cluster.status()?.followers()?;
    let seconds = COMMITS_S * replicas.scale;
    for rate in [500, 20_000] {
        let measure = |replicas: &Replicas, what: &str, scans: u64| -> Result<(), Error> {
            let mut readers = start_scans(&replicas.cluster, scanned, &positions, scans)?;
            let latency_us = replicas.load(seconds, &format!("--rate {rate}"))?.latency_us;
            let behind = replicas.cluster.status()?.records_behind();
            readers.retain_mut(Job::is_running);
            let figures = json!({
                "rate": rate,
                "latency_us": latency_us,
                "records_behind": behind,
                "scans_left": readers.len(),
            });
            emit(what, figures);
            Ok(())
        };
        measure(replicas, "alone", 0)?;
        measure(replicas, "beside scans", 4)?;

        replicas.cluster.kill(lagging)?;
        replicas.fill(1.2 * replicas.scale, LARGE)?;
        replicas.restart(lagging)?;
        measure(replicas, "beside scans and a catching up", 4)?;
        while replicas.cluster.status()?.records_behind() > 0 {
            replicas.sleep(0.5)?;
        }
        measure(replicas, "alone", 0)?;

        let path = replicas.cluster.folder().join("floor");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| write_like_a_follower(&path, seconds));
            measure(replicas, "beside another program", 0)?;
            writer.join().expect("the writer has panicked").map_err(Error::at(&path))
        })?;
    }
    Ok(())
}

/// Divides `positions` into `count` consecutive ranges.
fn divide(positions: &Range<u64>, count: u64) -> impl Iterator<Item = Range<u64>> {
    let at = move |part| positions.start + (positions.end - positions.start) * part / count;
    (0..count).map(move |part| at(part)..at(part + 1))
}

/// Starts `count` readers on one node, which share out the positions.
fn start_scans(
    cluster: &Cluster,
    node: u16,
    positions: &Range<u64>,
    count: u64,
) -> Result<Vec<Job>, Error> {
    let start = |Range { start, end }| {
        let read =
            cluster.command_at(node, &format!("read --level local --from {start} --to {end}"));
        Job::start_with(&read, "", Some(Stdio::null()), &cluster.loggos.stop)
    };
    divide(positions, count).map(start).collect()
}

/// The segment files in a data directory, oldest first.
fn segments(data: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in data.read_dir()? {
        let folder = entry?.path();
        if !folder.is_dir() {
            continue;
        }
        for file in folder.read_dir()? {
            let name = file?.file_name().to_string_lossy().into_owned();
            if name.starts_with("segment-") && name.ends_with(".log") {
                found.push(folder.join(name));
            }
        }
    }
    found.sort();
    Ok(found)
}

/// The bytes a second at which one thread reads a node's segments, 1 MiB at a time.
fn read_bandwidth(data: &Path) -> io::Result<f64> {
    let (mut block, began, mut bytes) = (Block::zeroed(), Instant::now(), 0);
    let segments = segments(data)?;
    for segment in &segments[..segments.len().saturating_sub(NEWEST_SEGMENTS)] {
        bytes += disk::read_direct(segment, &mut block)?;
    }
    Ok(bytes as f64 / began.elapsed().as_secs_f64())
}

/// Writes durably at the rate of a follower that catches up.
fn write_like_a_follower(path: &Path, seconds: f64) -> io::Result<()> {
    let (block, began) = (Block::random()?, Instant::now());
    let (file, blocks) =
        (disk::open_durable(path)?, (seconds * CATCH_UP_BLOCKS_PER_S).ceil() as u64);
    fallocate(&file, FallocateFlags::empty(), 0, blocks * BLOCK_BYTES as u64)?;
    for number in 0..blocks {
        file.write_all_at(&block, number * BLOCK_BYTES as u64)?;
        let due = Duration::from_secs_f64(number as f64 / CATCH_UP_BLOCKS_PER_S);
        std::thread::sleep(due.saturating_sub(began.elapsed()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_readers_cover_every_position_once() {
        assert_eq!(divide(&(10..20), 3).collect::<Vec<_>>(), [10..13, 13..16, 16..20]);
        assert_eq!(divide(&(10..20), 0).count(), 0);
    }

    #[test]
    fn only_segments_are_read_and_in_order() {
        let data = tempfile::tempdir().unwrap();
        std::fs::create_dir(data.path().join("group")).unwrap();
        let names = ["group/segment-1.log", "group/segment-2.log", "group/checkpoint", "lock"];
        let paths = names.map(|name| data.path().join(name));
        paths.iter().rev().for_each(|path| std::fs::write(path, "").unwrap());
        assert_eq!(segments(data.path()).unwrap(), paths[..2]);
    }
}
