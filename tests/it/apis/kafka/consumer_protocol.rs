//! The consumer protocol (KIP-848): patterns, settings, and a restart of the coordinator.

use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};
use serde_json::Value;

use super::client::{Kafka, start};
use crate::harness::{run, wait_for};

#[derive(Debug, Default, PartialEq)]
struct Member {
    epoch: i32,
    interval_ms: i32,
    owned: Vec<(u128, Vec<i32>)>,
}

impl Member {
    /// Sends a full heartbeat to the group `g`, and returns the number of its partitions.
    fn beat(&mut self, kafka: &mut Kafka, id: &str, pattern: &str) -> Result<usize, i16> {
        let mut out = Writer::new(1, true);
        out.tags();
        ["g", id].into_iter().for_each(|field| out.string(field));
        out.i32(self.epoch);
        [None, None].into_iter().for_each(|field| out.nullable_string(field));
        out.i32(60_000);
        out.array(["missing"], Writer::string);
        [Some(pattern), None].into_iter().for_each(|field| out.nullable_string(field));
        out.structs(&self.owned, |out, (topic, indexes)| {
            out.uuid(*topic);
            out.array(indexes.iter().copied(), Writer::i32);
        });
        out.tags();
        let response = kafka.call(68, 1, |request| request.share(out.into_bytes()));

        let input = &mut Reader::new(response.into_rest(), 1, true);
        let (_tags, _throttle, code) = (input.tags(), input.i32(), input.i16().unwrap());
        if code != 0 {
            return Err(code);
        }
        let _message_and_id = (input.nullable_string(), input.nullable_string());
        (self.epoch, self.interval_ms) = (input.i32().unwrap(), input.i32().unwrap());
        assert_eq!(input.i8(), Ok(1), "a full request gets the assignment");
        self.owned = input.structs(|input| Ok((input.uuid()?, input.array(Reader::i32)?))).unwrap();
        Ok(self.owned.iter().map(|(_, indexes)| indexes.len()).sum())
    }

    fn wait_for_partitions(&mut self, kafka: &mut Kafka, id: &str, count: usize) {
        wait_for("its share", || (self.beat(kafka, id, "orders-.*") == Ok(count)).then_some(()));
    }
}

fn set(kafka: &mut Kafka, name: &str, value: &str) -> i16 {
    const GROUP: i8 = 32;
    let mut response = kafka.call(33, 1, |out| {
        out.array([GROUP], Writer::i8);
        out.string("g");
        out.array([name], Writer::string);
        out.string(value);
        out.bool(false);
    });
    let _throttle_and_count = (response.i32(), response.i32());
    response.i16().unwrap()
}

#[test]
fn a_pattern_follows_the_topics_and_members_outlast_their_coordinator() {
    let (mut cluster, brokers) = start(1, &[]);
    let kafka = &mut Kafka::connect(&brokers[0]);
    kafka.create_topic("orders-eu", 2);
    kafka.create_topic("old-orders-eu", 1);
    assert_eq!(set(kafka, "consumer.session.timeout.ms", "soon"), i16::from(Code::InvalidConfig));
    assert_eq!(set(kafka, "consumer.heartbeat.interval.ms", "700"), 0);
    let (mut first, mut second) = (Member::default(), Member::default());
    assert_eq!(first.beat(kafka, "a", "orders-("), Err(Code::InvalidRegularExpression.into()));
    first.wait_for_partitions(kafka, "a", 2);
    assert_eq!(first.interval_ms, 700);

    kafka.create_topic("orders-us", 4);
    first.wait_for_partitions(kafka, "a", 6);
    second.wait_for_partitions(kafka, "b", 0);
    cluster.kill_node(0);
    cluster.start_node_with(0, &["--kafka", &brokers[0]]);
    let kafka = &mut Kafka::connect(&brokers[0]);
    // A client asks for its coordinator again, which registers the broker.
    kafka.call(10, 0, |out| out.string("g"));
    second.wait_for_partitions(kafka, "b", 0);
    first.wait_for_partitions(kafka, "a", 3);
    first.wait_for_partitions(kafka, "a", 3);
    second.wait_for_partitions(kafka, "b", 3);

    let shown = run(&["kafka", "groups", "g", "--json", "--target", &cluster.nodes[0].address]);
    let report: Value = serde_json::from_slice(&shown.stdout).unwrap();
    assert_eq!((&report["state"], &report["protocol"]), (&"Stable".into(), &"uniform".into()));
    let owners = report["partitions"].as_array().unwrap().iter().map(|row| &row["member"]);
    assert_eq!(owners.filter(|owner| *owner == "b").count(), 3, "{report}");
}
