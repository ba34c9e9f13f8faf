//! Real processes, each on its own disk (`harness/disk`). One disk becomes a hundred times slower
//! or hangs, and the remaining quorum proceeds without waiting for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use loggos::base::Position;
use loggos_client::ReadOptions;
use loggos_client::blocking::Client;

use crate::harness;
use crate::harness::disk::{Disk, Mains, available};
use crate::harness::{Cluster, TEST_TIMEOUT, patient_options, wait_for};

const NODES: usize = 3;
/// `--election-timeout` as it is by default.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(400);
/// Appends of which the median is taken.
const SAMPLE: usize = 300;
const SLOWNESS: u32 = 100;
/// What a busy host adds here and there; a disk that slow costs many times as much.
const NOISE: Duration = Duration::from_millis(4);

/// A cluster on disks, and a client that appends one record after the other.
struct Loaded {
    // Dropped in this order: the processes end before their disks go.
    cluster: Cluster,
    disks: Vec<Disk>,
    stop: Arc<AtomicBool>,
    /// When each append was begun, and how long it took.
    appends: Receiver<(Instant, Duration)>,
}

impl Loaded {
    /// `None` where the disks cannot be made.
    fn start() -> Option<Loaded> {
        if !available() {
            return None;
        }
        let mains = Mains::new();
        let disks: Vec<Disk> = (0..NODES).map(|index| Disk::new(&mains, index as u64)).collect();
        let folders = disks.iter().map(|disk| disk.path().join("data")).collect();
        let mut cluster = Cluster::formatted_on(folders, &[]);
        (0..NODES).for_each(|index| cluster.start_node(index));
        cluster.wait_for_leader();
        let (addresses, stop) = (cluster.addresses(), Arc::new(AtomicBool::new(false)));
        let (told, appends) = channel();
        let stopped = stop.clone();
        harness::spawn(move || {
            let options = patient_options();
            let client = Client::connect(addresses, options).expect("the cluster answers");
            while !stopped.load(Ordering::Relaxed) {
                let start = Instant::now();
                if client.append(&[b"a record"]).is_err() {
                    return; // the receiver says so
                }
                if told.send((start, start.elapsed())).is_err() {
                    return;
                }
            }
        });
        Some(Loaded { cluster, disks, stop, appends })
    }

    /// The median of so many appends that begin from `from` on.
    fn median(&self, from: Instant) -> Duration {
        let mut times = Vec::new();
        while times.len() < SAMPLE {
            let (start, time) = self.appends.recv_timeout(TEST_TIMEOUT).expect("appends go on");
            if start >= from {
                times.push(time);
            }
        }
        times.sort_unstable();
        times[SAMPLE / 2]
    }
}

impl Drop for Loaded {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        // What hangs would keep the process from ending.
        self.disks.iter().for_each(Disk::go_on);
    }
}

#[test]
fn a_leader_whose_disk_is_a_hundred_times_as_slow_costs_little_after_three_election_timeouts() {
    let Some(loaded) = Loaded::start() else { return };
    let healthy = loaded.median(Instant::now());
    let leader = loaded.cluster.wait_for_leader();
    loaded.disks[leader].slow_down(SLOWNESS);
    let slow = loaded.median(Instant::now() + 3 * ELECTION_TIMEOUT);
    loaded.disks[leader].slow_down(1);
    let healed = loaded.median(Instant::now() + ELECTION_TIMEOUT);
    println!("p50 {healthy:?}; with the leader's disk x{SLOWNESS} {slow:?}; afterwards {healed:?}");
    assert!(
        slow <= 2 * healthy.max(healed) + NOISE,
        "{slow:?}, healthy {healthy:?} and {healed:?}"
    );
}

#[test]
fn a_follower_whose_disk_is_a_hundred_times_as_slow_costs_nothing() {
    let Some(loaded) = Loaded::start() else { return };
    let healthy = loaded.median(Instant::now());
    let follower = (loaded.cluster.wait_for_leader() + 1) % NODES;
    loaded.disks[follower].slow_down(SLOWNESS);
    let slow = loaded.median(Instant::now());
    loaded.disks[follower].slow_down(1);
    let healed = loaded.median(Instant::now());
    println!("p50 {healthy:?}; with a follower's disk x{SLOWNESS} {slow:?}; afterwards {healed:?}");
    assert!(
        slow <= 2 * healthy.max(healed) + NOISE,
        "{slow:?}, healthy {healthy:?} and {healed:?}"
    );
}

#[test]
fn a_leader_whose_disk_hangs_is_followed_by_another_and_comes_back() {
    let Some(mut loaded) = Loaded::start() else { return };
    loaded.median(Instant::now());
    let leader = loaded.cluster.wait_for_leader();
    loaded.disks[leader].hang();
    let start = Instant::now();
    loaded.median(start);
    println!("{SAMPLE} appends on a cluster whose leader's disk hangs took {:?}", start.elapsed());
    let next =
        wait_for("another leader", || loaded.cluster.leader().filter(|next| *next != leader));
    assert_ne!(next, leader);
    let listed = || loaded.cluster.command("member list").ok();
    wait_for("the disk is reported", || listed().filter(|text| text.contains("disk-stalled")));
    loaded.disks[leader].go_on();
    // It may have ended because of that, and is started again then, as a supervisor would.
    let node = &mut loaded.cluster.nodes[leader];
    if node.ended().is_some() {
        loaded.cluster.kill_node(leader);
        loaded.cluster.start_node(leader);
    }
    loaded.stop.store(true, Ordering::Relaxed);
    loaded.cluster.wait_until_equal();
}

#[test]
fn the_check_of_the_status_fails_while_a_majority_hangs() {
    let Some(loaded) = Loaded::start() else { return };
    let leader = loaded.cluster.wait_for_leader();
    (0..NODES).filter(|index| *index != leader).for_each(|index| loaded.disks[index].hang());
    wait_for("the check names the cause", || {
        loaded.cluster.command("status --check").err().filter(|why| why.contains("disks hang"))
    });
}

#[test]
fn appends_resume_soon_after_all_disks_have_hung() {
    let Some(loaded) = Loaded::start() else { return };
    loaded.disks.iter().for_each(Disk::hang);
    wait_for("the leader steps down", || loaded.cluster.leader().is_none().then_some(()));
    loaded.disks.iter().for_each(Disk::go_on);
    loaded.cluster.default_client().append(&["after"]).expect("a leader is elected in time");
    // The append that has waited all along succeeds too, and so do those behind it.
    loaded.median(Instant::now());
}

/// Records that are read back, each in a slot of its own: a read of the log's files for each.
const STORED: usize = 1000;

/// A client gives up a connection that says nothing for its `stall_timeout`, and asks again from
/// the start.
#[test]
fn read_of_a_slow_disk_is_answered_in_parts() {
    if !available() {
        return;
    }
    let disk = Disk::new(&Mains::new(), 1);
    let mut cluster = Cluster::formatted_on(vec![disk.path().join("data")], &[]);
    cluster.start_node(0);
    let client = cluster.client();
    (0..STORED).for_each(|number| {
        client.append(&[number.to_string()]).expect("one is a quorum");
    });
    // What it has in memory is gone then.
    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_leader();
    let options = harness::secure::options();
    let client = Client::connect(cluster.addresses(), options.clone()).expect("it answers");
    // The whole would take longer than any connection may be silent.
    disk.slow_down(10 * SLOWNESS);
    let started = Instant::now();
    let batch = client.read(Position(0), ReadOptions::default()).expect("it is answered in time");
    let took = started.elapsed();
    disk.slow_down(1);
    println!("{} of {STORED} records after {took:?}", batch.iter().count());
    assert!((1..STORED).contains(&batch.iter().count()), "the disk is slow, and reads go on");
    assert!(took < options.stall_timeout, "{took:?}");
}
