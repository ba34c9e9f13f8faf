//! Manual and priority-based leadership transfers on a real cluster under load: nothing
//! acknowledged is lost, no append is left in doubt, and the gap is short.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use loggos::base::NodeId;
use loggos_client::AppendError;
use loggos_client::blocking::Client;

use crate::harness;
use crate::harness::{Cluster, json_output, read_all, run, wait_for};

/// How often the leadership goes on to the next node.
const TRANSFERS: usize = 12;
/// Threads that append, each with a client of its own.
const WRITERS: usize = 4;
/// No gap may be longer, however slow and busy the machine: an election after a lost leader alone
/// takes 400 to 800 ms, and what a transfer takes is printed.
const GAP_MAX: Duration = Duration::from_secs(5);

/// What the writers have seen.
#[derive(Debug, Default)]
struct Seen {
    /// Position and value of each acknowledged append.
    acknowledged: Vec<(u64, String)>,
    acknowledged_at: Vec<Instant>,
    unknown: u64,
    refused: Vec<AppendError>,
}

struct Load {
    stop: Arc<AtomicBool>,
    seen: Arc<Mutex<Seen>>,
    writers: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(cluster: &Cluster) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::new(Mutex::new(Seen::default()));
        let writers = (0..WRITERS).map(|writer| {
            let (client, stop, seen) = (cluster.default_client(), stop.clone(), seen.clone());
            harness::spawn(move || write(&client, writer, &stop, &seen))
        });
        let writers = writers.collect();
        Load { stop, seen, writers }
    }

    fn acknowledged(&self) -> usize {
        self.seen.lock().expect("no writer panics").acknowledged.len()
    }

    /// Waits until some more appends have been acknowledged.
    fn progress(&self) {
        let before = self.acknowledged();
        wait_for("appends are acknowledged", || (self.acknowledged() > before + 20).then_some(()));
    }

    fn end(self) -> Seen {
        self.stop.store(true, Ordering::Relaxed);
        self.writers.into_iter().for_each(|writer| writer.join().expect("no writer panics"));
        Arc::into_inner(self.seen).expect("no writer is left").into_inner().expect("as before")
    }
}

fn write(client: &Client, writer: usize, stop: &AtomicBool, seen: &Mutex<Seen>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let value = format!("{writer}-{number}");
        let result = client.append(&[&value]);
        let mut seen = seen.lock().expect("no writer panics");
        match result {
            Ok(appended) => {
                seen.acknowledged.push((appended.first.0, value));
                seen.acknowledged_at.push(Instant::now());
            }
            Err(error) if error.had_no_effect() => seen.refused.push(error),
            Err(_) => seen.unknown += 1,
        }
    }
}

fn round(cluster: &Cluster) -> u64 {
    let rounds = cluster.nodes.iter().filter_map(|node| Some(node.status()?.ballot.round));
    rounds.max().expect("some node answers")
}

/// The longest time without an acknowledgement in each interval, in ascending order.
fn sorted_gaps(seen: &Seen, intervals: &[(Instant, Instant)]) -> Vec<Duration> {
    let mut gaps = Vec::new();
    for &(from, to) in intervals {
        let mut at = seen.acknowledged_at.clone();
        at.retain(|at| (from..=to).contains(at));
        at.extend([from, to]);
        at.sort_unstable();
        gaps.push(at.array_windows().map(|&[a, b]| b - a).max().unwrap_or_default());
    }
    gaps.sort_unstable();
    gaps
}

/// Checks that no append was refused or lost. Returns the number of records in the log.
fn check_log(cluster: &Cluster, seen: &Seen) -> usize {
    let tail = cluster.wait_until_equal();
    let records = read_all(&cluster.nodes[0].address);
    assert_eq!(records.len() as u64, tail);
    for (position, value) in &seen.acknowledged {
        assert_eq!(records[*position as usize], value.as_bytes(), "position {position}");
    }
    assert_eq!(seen.refused.len(), 0, "the clients find the new leader: {:?}", seen.refused);
    records.len()
}

#[test]
fn the_leadership_goes_round_under_load_and_no_append_is_lost_or_in_doubt() {
    let cluster = Cluster::start(3);
    let mut leader = cluster.wait_for_leader();
    let hand = cluster.default_client();
    let load = Load::start(&cluster);
    load.progress();
    let began = round(&cluster);
    let mut moments = Vec::new();
    for _ in 0..TRANSFERS {
        let next = (leader + 1) % 3;
        let start = Instant::now();
        hand.transfer_leadership(NodeId(cluster.nodes[next].id)).expect("the node is up to date");
        wait_for("it leads", || (cluster.leader() == Some(next)).then_some(()));
        leader = next;
        load.progress();
        moments.push((start, Instant::now()));
    }
    let elections = round(&cluster) - began;
    let seen = load.end();
    let records = check_log(&cluster, &seen);
    let gaps = sorted_gaps(&seen, &moments);
    println!(
        "{TRANSFERS} transfers, {elections} elections, {} appends: gaps {gaps:?}",
        seen.acknowledged.len()
    );
    assert!(gaps[TRANSFERS - 1] < GAP_MAX, "{gaps:?}");
    // A machine that stands still for long enough brings elections that nobody asked for, and those
    // leave appends in doubt.
    if elections == TRANSFERS as u64 {
        assert_eq!(seen.unknown, 0, "a transfer leaves nothing in doubt");
        assert_eq!(records, seen.acknowledged.len(), "every append is there once");
    }
}

/// How often a leader is stopped.
const STOPS: usize = 6;
/// Without a transfer the clients wait until the leases of the stopped leader have run out: 250 ms
/// from its last heartbeat, which is at most 50 ms old.
const LEASE_LEFT_MIN: Duration = Duration::from_millis(190);

#[test]
fn stopped_leader_transfers_first() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster);
    let mut moments = Vec::new();
    for _ in 0..STOPS {
        let leader = cluster.wait_for_leader();
        load.progress();
        let start = Instant::now();
        cluster.nodes[leader].terminate();
        let status = cluster.nodes[leader].wait();
        assert!(status.success(), "{status}");
        load.progress();
        moments.push((start, Instant::now()));
        let log = cluster.nodes[leader].log();
        assert!(log.contains("taken_over=true"), "{log}");
        cluster.start_node(leader);
        wait_for("it follows", || cluster.nodes[leader].status()?.leader);
    }
    let seen = load.end();
    check_log(&cluster, &seen);
    let gaps = sorted_gaps(&seen, &moments);
    println!("{STOPS} leaders stopped, {} unknown: gaps {gaps:?}", seen.unknown);
    assert!(gaps[0] < LEASE_LEFT_MIN && gaps[STOPS - 1] < GAP_MAX, "{gaps:?}");
}

#[test]
fn the_command_says_who_leads_or_why_not() {
    let mut cluster = Cluster::start(3);
    let leader = cluster.wait_for_leader();
    let (next, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let targets = cluster.targets();
    let id = |index: usize| (index + 1).to_string();
    let lead = |node: &str| run(&["lead", "--target", &targets, "--node", node, "--json"]);

    let output = lead(&id(next));
    let report = json_output(&output);
    assert_eq!(report["leader"], next as u64 + 1, "{report}");
    assert!(report["took_ms"].as_f64().expect("a number") > 0.0);

    let nobody = lead("9");
    assert_eq!(nobody.status.code(), Some(2), "{}", String::from_utf8_lossy(&nobody.stderr));
    cluster.kill_node(other);
    let dead = lead(&id(other));
    assert!(!dead.status.success());
    let said = String::from_utf8_lossy(&dead.stderr).into_owned();
    assert!(said.contains("has not taken over"), "{said}");
    // The leader stays the leader, and commits.
    cluster.default_client().append(&[b"still"]).expect("two of three are a quorum");
    assert_eq!(cluster.wait_for_leader(), next);
}

#[test]
fn the_node_of_the_highest_priority_comes_to_lead_and_comes_back() {
    let mut cluster = Cluster::formatted(3);
    for (index, priority) in ["0", "3", "7"].into_iter().enumerate() {
        cluster.start_node_with(index, &["--priority", priority]);
    }
    wait_for("node 3 leads", || (cluster.leader() == Some(2)).then_some(()));
    cluster.default_client().append(&[b"one"]).expect("it commits");
    cluster.kill_node(2);
    wait_for("node 2 leads", || (cluster.leader() == Some(1)).then_some(()));
    cluster.default_client().append(&[b"two"]).expect("it commits");
    cluster.start_node_with(2, &["--priority", "7"]);
    wait_for("node 3 leads again", || (cluster.leader() == Some(2)).then_some(()));
    assert_eq!(cluster.wait_until_equal(), 2);
}
