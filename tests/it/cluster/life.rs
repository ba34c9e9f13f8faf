//! The lifecycle of a log with real processes: retention, compaction, snapshots and repairs
//! continue under load, while members are killed at random moments and bits flip on their disks.
//!
//! `LOGGOS_LIFE_ROUNDS` sets the number of rounds, with two kills each.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use loggos::base::rng::Rng;
use loggos_client::blocking::Client;
use loggos_client::{LogConfig, LogId, Position};

use crate::harness;
use crate::harness::segments::{entry_offsets, flip, read_own, segment_numbers, segment_path};
use crate::harness::{Cluster, wait_for};

const SEGMENT_BYTES: u64 = 4 << 20;
const FLAGS: [&str; 4] = ["--compaction-slack-bytes", "0", "--held-bytes", "0"];
const KEPT_LOGS: u64 = 4;
/// Each step appends so many bytes that are trimmed soon, and one record that is kept.
const TRIMMED_BYTES: usize = 100_000;
/// Steps that make about two compactions.
const STEPS_MAX: u64 = 400;

fn kept_record(step: u64) -> Vec<u8> {
    step.to_le_bytes().repeat(1 + step as usize % 20)
}

fn write(client: &Client, logs: &[LogId], (steps, is_over): &(AtomicU64, AtomicBool)) {
    for step in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let log = client.of_log(logs[(step % KEPT_LOGS) as usize]);
        let appended = log.append(&[kept_record(step)]).expect("a quorum runs");
        assert_eq!(appended.first, Position(step / KEPT_LOGS));
        client.append(&[vec![step as u8; TRIMMED_BYTES]]).expect("a quorum runs");
        if step % 16 == 0 {
            client.trim(Position(step.saturating_sub(8)), None).expect("a quorum runs");
        }
        steps.store(step + 1, Ordering::Relaxed);
    }
}

/// Flips a bit in a segment: in its header, in that of an entry, near its end, or anywhere.
fn flip_somewhere(data: &Path, rng: &mut Rng) {
    let numbers = segment_numbers(data);
    let number = numbers[rng.below(numbers.len() as u64) as usize];
    let bytes = std::fs::read(segment_path(data, number)).expect("it is listed");
    let anywhere = rng.below(bytes.len() as u64);
    let header = entry_offsets(&bytes[..anywhere as usize]).pop();
    let offset = match rng.below(8) {
        0 => rng.below(4096),
        1 => SEGMENT_BYTES - 1 - rng.below(4096),
        2 | 3 => header.map_or(anywhere, |header| header + rng.below(512)),
        _ => anywhere,
    };
    flip(data, number, offset);
}

fn wait_until_whole(cluster: &Cluster, index: usize, applied: u64) {
    wait_for("the member votes, and has every record", || {
        let status = cluster.nodes[index].status()?;
        let is_whole = status.snapshot.is_none() && status.damage.unrepaired_slots == 0;
        (is_whole && !status.vote_lost && status.applied >= applied).then_some(())
    });
}

#[test]
fn kills_and_flipped_bits_lose_nothing() {
    let rounds = harness::scaled("LOGGOS_LIFE_ROUNDS", 6);
    let mut cluster = Cluster::formatted_with(3, &["--segment-bytes", &SEGMENT_BYTES.to_string()]);
    (0..3).for_each(|index| cluster.start_node_with(index, &FLAGS));
    let client = cluster.client();
    let create = |number| client.create_log(&LogConfig::named(&format!("kept-{number}")));
    let logs: Vec<LogId> = (0..KEPT_LOGS).map(|number| create(number).expect("it leads")).collect();
    let progress = Arc::new((AtomicU64::new(0), AtomicBool::new(false)));
    let (written, shared) = (logs.clone(), progress.clone());
    let writer = harness::spawn(move || write(&client, &written, &shared));
    let steps = || progress.0.load(Ordering::Relaxed);
    let wait_for_steps = |count: u64| {
        let until = steps() + count;
        wait_for("appends go on", || {
            assert!(!writer.is_finished(), "an append has failed");
            (steps() >= until).then_some(())
        });
    };
    let rng = &mut Rng::new(rounds);
    for _ in 0..rounds {
        let index = rng.below(3) as usize;
        cluster.kill_node(index);
        // The same disk each time: a flip may stay unnoticed, and the others must have the slot.
        if index == 0 {
            (0..3).for_each(|_| flip_somewhere(&cluster.nodes[index].data, rng));
        }
        wait_for_steps(rng.below(STEPS_MAX));
        cluster.start_node_with(index, &FLAGS);
        // Once more, while it catches up, gets a snapshot or repairs.
        wait_for_steps(rng.below(STEPS_MAX / 10));
        cluster.kill_node(index);
        cluster.start_node_with(index, &FLAGS);
        let other = wait_for("another one answers", || cluster.nodes[(index + 1) % 3].status());
        wait_until_whole(&cluster, index, other.applied);
    }
    progress.1.store(true, Ordering::Relaxed);
    writer.join().expect("every append got its position");
    cluster.wait_until_equal();
    for (index, (number, log)) in
        (0..3).flat_map(|index| (0..).zip(&logs).map(move |log| (index, log)))
    {
        let mut step = number;
        while step < steps() {
            let read =
                wait_for("it is here", || read_own(&cluster, index, *log, step / KEPT_LOGS).ok());
            assert!(!read.is_empty(), "node {index} lacks the record of step {step}");
            for record in read.iter() {
                assert_eq!(record.bytes, kept_record(step), "node {index}");
                step += KEPT_LOGS;
            }
        }
    }
    let logged: String = cluster.nodes.iter().map(|node| node.log()).collect();
    let events =
        ["compacted the log", "a snapshot is installed", "a damaged entry", "has no vote until"];
    let counts = events.map(|event| (event, logged.matches(event).count()));
    println!("{} kills, {} steps: {counts:?}", 2 * rounds, steps());
    assert!(counts[0].1 > 0, "{counts:?}");
}
