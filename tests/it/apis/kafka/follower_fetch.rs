//! Consumers that name their rack read from a replica in that zone.

use std::time::{Duration, Instant};

use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};

use super::client::{Kafka, batch, produce_at_leader, record};
use super::transactions::Producer;
use crate::harness::proxy::Proxies;
use crate::harness::{Cluster, free_address, secure, wait_for};

/// Far more than the gateways' status requests carry during one step of a test.
const LARGE_BYTES: usize = 900_000;
/// A busy machine should not move the leader in the middle of a test.
const TIMING: [&str; 2] = ["--heartbeat-interval=250", "--election-timeout=2500"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reply {
    Records,
    Nothing,
    /// The index of the preferred node.
    Redirect(usize),
    Failed(i16),
}

fn failed(code: Code) -> Reply {
    Reply::Failed(code.into())
}

fn zone(node: usize) -> String {
    format!("zone-{node}")
}

struct Consumer {
    kafka: Kafka,
    rack: String,
    is_committed: bool,
    wait_ms: i32,
    /// The id and the next epoch of the fetch session.
    session: [i32; 2],
}

impl Consumer {
    /// Asks for these partitions of `t`, all at the same offset.
    fn send(&mut self, partitions: std::ops::Range<i32>, offset: i64) {
        self.kafka.send(1, 11, |out| {
            [-1, self.wait_ms, 1, i32::MAX].into_iter().for_each(|field| out.i32(field));
            out.i8(self.is_committed.into());
            self.session.into_iter().for_each(|field| out.i32(field));
            out.array(["t"], Writer::string);
            out.structs(partitions, |out, index| {
                [index, -1].into_iter().for_each(|field| out.i32(field));
                [offset, -1].into_iter().for_each(|field| out.i64(field));
                out.i32(i32::MAX);
            });
            out.empty_array();
            out.string(&self.rack);
        });
    }

    fn receive(&mut self) -> Vec<Reply> {
        let mut response = self.kafka.receive().unwrap();
        assert_eq!(response.i32().and(response.i16()), Ok(0));
        let id = response.i32().unwrap();
        self.session = if id == 0 { [0, 0] } else { [id, self.session[1] + 1] };
        let answer = |input: &mut Reader| {
            let code = input.i32().and(input.i16())?;
            let _bounds_and_aborted = (input.i64()?, input.i64()?, input.i64()?, input.i32()?);
            Ok(match (code, input.i32()?, input.bytes()?.is_empty()) {
                (0, -1, false) => Reply::Records,
                (0, -1, true) => Reply::Nothing,
                (0, broker, true) => Reply::Redirect(broker as usize - 1),
                (code, -1, true) => Reply::Failed(code),
                other => panic!("a contradictory answer: {other:?}"),
            })
        };
        let topics = response.structs(|input| input.string().and_then(|_| input.structs(answer)));
        topics.unwrap().concat()
    }

    fn fetch(&mut self, offset: i64) -> Reply {
        self.send(0..1, offset);
        self.receive()[0]
    }

    /// Repeats a refused fetch, because a busy machine can delay a follower's probe. It reconnects,
    /// or the follower would give in and serve it from another node.
    fn fetch_patiently(&mut self, offset: i64) -> Reply {
        let refused = failed(Code::NotLeaderOrFollower);
        wait_for("the follower serves", || {
            let answer = self.fetch(offset);
            if answer == refused {
                self.kafka = Kafka::connect(&self.kafka.0.peer_addr().unwrap().to_string());
                self.session = [0, 0];
            }
            (answer != refused).then_some(answer)
        })
    }
}

/// Nodes in a zone each. What a gateway reads from another node passes a proxy.
struct Zones {
    cluster: Cluster,
    proxies: Proxies,
    brokers: Vec<String>,
}

impl Zones {
    fn start(partitions: i32) -> Zones {
        secure::choose(None);
        let (cluster, proxies) = Proxies::start_formatted(3, &["--segment-bytes", "4194304"], &[]);
        let brokers = Vec::from_iter((0..4).map(|_| free_address()));
        let mut zones = Zones { cluster, proxies, brokers };
        (0..3).for_each(|node| zones.cluster.kill_node(node));
        (0..3).for_each(|node| zones.start_node(node, &[]));
        zones.cluster.wait_for_leader();
        let mut kafka = Kafka::connect(&zones.brokers[0]);
        wait_for("the topic exists", || {
            let code = kafka.create_topics(&["t"], partitions, &[])[0];
            [Code::None, Code::TopicAlreadyExists].map(i16::from).contains(&code).then_some(())
        });
        zones
    }

    fn start_node(&mut self, node: usize, more: &[&str]) {
        let (zone, host) = (zone(node), format!("host-{node}"));
        let own = ["--kafka", &self.brokers[node], "--zone", &zone, "--host", &host];
        let flags = [&own[..], &TIMING, more].concat();
        if node < self.proxies.listen.len() {
            self.proxies.start_node(&mut self.cluster, node, &flags);
        } else {
            self.cluster.start_node_with(node, &flags);
        }
    }

    /// A consumer in the zone of the node `home`, which is connected to the broker `at`.
    fn consumer(&self, at: usize, home: usize) -> Consumer {
        let kafka = Kafka::connect(&self.brokers[at]);
        Consumer { kafka, rack: zone(home), is_committed: false, wait_ms: 0, session: [0, 0] }
    }

    fn leader(&self) -> usize {
        let running = self.cluster.nodes.iter().position(|node| node.is_running()).unwrap();
        let mut kafka = Kafka::connect(&self.brokers[running]);
        wait_for("the partition has a leader", || {
            let leaders = kafka.metadata(&["t"], false).topics.remove(0).1.ok()?;
            usize::try_from(leaders[0] - 1).ok()
        })
    }

    /// Waits until the leader gives this answer to a new consumer in the zone of `home`.
    fn wait_for_answer(&self, home: usize, offset: i64, answer: Reply) {
        wait_for(&format!("the leader answers {answer:?}"), || {
            (self.consumer(self.leader(), home).fetch(offset) == answer).then_some(())
        });
    }

    /// Returns the leader and its followers, once it knows their racks.
    fn roles(&self) -> [usize; 3] {
        let leader = self.leader();
        let [one, other] = [1, 2].map(|step| (leader + step) % 3);
        for home in [one, other] {
            self.wait_for_answer(home, 0, Reply::Redirect(home));
        }
        [leader, one, other]
    }

    fn produce(&self, leader: usize, bytes: usize) -> i64 {
        let batch = batch(None, &[record(&vec![7; bytes])]);
        produce_at_leader(&self.brokers[leader..=leader], &batch).unwrap()
    }

    /// Whether a gateway has read a large record from another node during `step`.
    fn crosses(&self, step: impl FnOnce()) -> bool {
        let before = self.proxies.bytes_to_clients();
        step();
        self.proxies.bytes_to_clients() - before >= LARGE_BYTES
    }
}

#[test]
fn records_stay_in_the_consumers_zone() {
    let mut zones = Zones::start(1);
    // A gateway that starts while a leader is known connects its usual clients to that leader.
    for node in zones.roles().into_iter().skip(1) {
        zones.cluster.kill_node(node);
        zones.start_node(node, &[]);
        Kafka::connect(&zones.brokers[node]).metadata(&["t"], false);
    }
    let [leader, follower, other] = zones.roles();
    zones.produce(leader, LARGE_BYTES);
    assert_eq!(zones.consumer(leader, leader).fetch(0), Reply::Records);
    assert_eq!(zones.consumer(leader, 9).fetch(0), Reply::Records, "no node is in that zone");
    wait_for("a consumer of another zone reads through the leader", || {
        if zones.crosses(|| assert_eq!(zones.consumer(other, 9).fetch(0), Reply::Records)) {
            return Some(());
        }
        // On a busy host, the gateway may have started before its node knew the leader.
        zones.cluster.kill_node(other);
        zones.start_node(other, &[]);
        Kafka::connect(&zones.brokers[other]).metadata(&["t"], false);
        None
    });

    for (is_committed, tail) in [(false, 1), (true, 2)] {
        let mut consumer = Consumer { is_committed, ..zones.consumer(follower, follower) };
        assert!(!zones.crosses(|| assert_eq!(consumer.fetch_patiently(0), Reply::Records)));
        consumer.wait_ms = 200;
        assert_eq!(consumer.fetch_patiently(tail), Reply::Nothing);
        assert!(!zones.crosses(|| {
            zones.produce(leader, LARGE_BYTES);
            consumer.wait_ms = 30_000;
            assert_eq!(consumer.fetch_patiently(tail), Reply::Records);
        }));
    }

    // A client asks the leader to confirm this error, and must not be sent back.
    assert_eq!(Kafka::connect(&zones.brokers[leader]).delete_records("t", 1), Ok(1));
    for (at, offset) in [(follower, 4), (leader, 4), (follower, 0), (leader, 0)] {
        let mut consumer = zones.consumer(at, follower);
        wait_for("the offset is out of range", || {
            (consumer.fetch(offset) == failed(Code::OffsetOutOfRange)).then_some(())
        });
    }
}

#[test]
fn a_follower_hides_open_and_aborted_transactions() {
    let zones = Zones::start(1);
    let [leader, follower, _] = zones.roles();
    let mut hasty = zones.consumer(follower, follower);
    let mut consumer = Consumer { is_committed: true, ..zones.consumer(follower, follower) };
    let mut producer = Producer::start(&zones.brokers[leader], true);
    producer.send(0).unwrap();
    assert_eq!(hasty.fetch_patiently(0), Reply::Records);
    consumer.wait_ms = 200;
    assert_eq!(consumer.fetch_patiently(0), Reply::Nothing);
    producer.end(false).unwrap();
    producer.send(0).unwrap();
    producer.end(true).unwrap();
    consumer.wait_ms = 30_000;
    assert_eq!(consumer.fetch_patiently(1), Reply::Records);
    assert_eq!(super::transactions::committed_up_to(&mut consumer.kafka, 0, 2), [1]);
}

#[test]
fn a_session_reports_redirects_and_a_returning_consumer_is_served() {
    const PARTITIONS: i32 = 20;
    let mut zones = Zones::start(PARTITIONS);
    let [leader, follower, _] = zones.roles();
    zones.cluster.kill_node(follower);
    zones.wait_for_answer(follower, 0, Reply::Nothing);
    let mut consumer = Consumer { wait_ms: 50, ..zones.consumer(leader, follower) };
    let mut fetch = |partitions| {
        consumer.send(partitions, 0);
        consumer.receive()
    };
    assert_eq!(fetch(0..PARTITIONS), [Reply::Nothing; PARTITIONS as usize]);
    assert_eq!(fetch(0..0), []);

    zones.start_node(follower, &[]);
    let news = wait_for("news", || Some(fetch(0..0)).filter(|news| !news.is_empty()));
    assert_eq!(news, [Reply::Redirect(follower); PARTITIONS as usize]);
    // The consumer stays, as if it could not reach the follower.
    zones.produce(leader, 1);
    let news = wait_for("news", || Some(fetch(0..0)).filter(|news| !news.is_empty()));
    assert_eq!(news, [Reply::Records]);
}

#[test]
fn a_follower_that_falls_behind_sends_its_consumers_back_without_a_reset() {
    let zones = Zones::start(1);
    let [leader, follower, other] = zones.roles();
    let mut consumer = zones.consumer(follower, follower);
    zones.produce(leader, 1);
    assert_eq!(consumer.fetch_patiently(0), Reply::Records);

    consumer.wait_ms = 30_000;
    consumer.send(0..1, 1);
    zones.proxies.cut_off(Some(follower as u16 + 1));
    let mut ahead = zones.consumer(follower, follower);
    (0..2).for_each(|_| _ = zones.produce(leader, 1));
    // The follower's replica lacks this offset. Its gateway can still reach the leader.
    let refused = failed(Code::NotLeaderOrFollower);
    assert!([Reply::Records, refused].contains(&ahead.fetch(2)));
    assert!([Reply::Records, refused].contains(&consumer.receive()[0]));
    wait_for("the follower refuses", || (ahead.fetch(2) == refused).then_some(()));
    zones.wait_for_answer(follower, 1, Reply::Records);

    zones.proxies.cut_off(None);
    zones.wait_for_answer(follower, 1, Reply::Redirect(follower));
    assert_eq!(ahead.fetch_patiently(2), Reply::Records);

    // Now a gateway is cut off too, so its lookups would wait for their timeout of 10 s.
    let mut consumer = zones.consumer(other, other);
    assert_eq!(consumer.fetch_patiently(0), Reply::Records);
    zones.proxies.cut_off(Some(other as u16 + 1));
    zones.proxies.silence_clients();
    let began = Instant::now();
    assert_eq!(consumer.fetch(4), refused);
    assert!(began.elapsed() < Duration::from_secs(8), "{:?}", began.elapsed());
}

#[test]
fn a_witness_is_never_preferred() {
    let mut zones = Zones::start(1);
    let address = free_address();
    let witness = zones.cluster.format_newcomer(address.clone());
    zones.start_node(witness, &[]);
    zones.cluster.command(&format!("member add {}={address} --witness", witness + 1)).unwrap();
    let [leader, ..] = zones.roles();
    let mut kafka = Kafka::connect(&zones.brokers[leader]);
    wait_for("the witness is a broker", || {
        (kafka.metadata(&[], false).brokers.len() == 4).then_some(())
    });
    zones.produce(leader, 1);
    assert_eq!(zones.consumer(leader, witness).fetch(0), Reply::Records);
}

#[test]
fn consumers_follow_a_replica_that_placement_moves() {
    let mut zones = Zones::start(1);
    let setting = "cluster set --replicas 3 --groups 1 --moves off";
    wait_for("placement is on", || zones.cluster.command(setting).ok());
    let (targets, newcomer) = (zones.cluster.targets(), zones.cluster.add_node());
    let address = zones.cluster.nodes[newcomer].address.clone();
    zones.start_node(newcomer, &["--join", &targets, "--listen", &address]);
    let [leader, follower, _] = zones.roles();
    zones.produce(leader, LARGE_BYTES);
    let mut consumer = zones.consumer(follower, follower);
    assert!(!zones.crosses(|| assert_eq!(consumer.fetch_patiently(0), Reply::Records)));
    assert_eq!(zones.consumer(leader, newcomer).fetch(0), Reply::Records);

    for (from, to) in [(follower, newcomer), (newcomer, follower)] {
        let command = format!("group move 0 --from {} --to {}", from + 1, to + 1);
        wait_for("the move begins", || zones.cluster.command(&command).ok());
        zones.wait_for_answer(to, 0, Reply::Redirect(to));
        zones.wait_for_answer(from, 0, Reply::Records);
        let mut left = zones.consumer(from, from);
        wait_for("the former replica refuses", || {
            (left.fetch(0) == failed(Code::NotLeaderOrFollower)).then_some(())
        });
        wait_for("a consumer that stays is served", || {
            (left.fetch(0) == Reply::Records).then_some(())
        });
        let mut moved = zones.consumer(to, to);
        assert_eq!(moved.fetch_patiently(0), Reply::Records);
        assert!(!zones.crosses(|| assert_eq!(moved.fetch_patiently(0), Reply::Records)));
    }
}
