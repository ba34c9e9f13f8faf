//! Reads that compete for a slow disk.

use std::time::Duration;

use loggos_base::{LogId, Position};
use loggos_client::ReadRequest;
use loggos_node::server::ServerLimits;
use loggos_node::wire::ReadLevel;

use crate::machines::lone_node::LoneNode;
use crate::machines::single_node::start;

/// Starts `count` reads of a whole log, on a node that serves one at a time. Returns how many
/// milliseconds of simulated time pass until the first is answered.
fn first_reply_ms(count: usize) -> u64 {
    let (mut servers, io) = start(1);
    let limits = ServerLimits { disk_reads_max: 1, ..ServerLimits::default() };
    let mut lone = LoneNode::leading((vec![servers.remove(0).with_limits(limits)], io));
    (0..500).for_each(|_| lone.append(&[7; 2000]).unwrap());
    lone.run(3);
    lone.io.disk.set_read_time(Duration::from_millis(30), Duration::from_millis(31));

    let read = ReadRequest {
        log: LogId(0),
        from: Position(0),
        records_max: 500,
        bytes_max: 1 << 20,
        level: ReadLevel::Local,
        wait_ms: 0,
    };
    let began = lone.now();
    (1..count).for_each(|_| lone.submit(|client| client.read((), &read)));
    assert!(!lone.ask(|client| client.read((), &read)).unwrap().is_empty());
    (lone.now().0 - began.0) / 1_000_000
}

#[test]
fn a_long_read_ends_early_only_if_another_one_waits() {
    let (alone, contended) = (first_reply_ms(1), first_reply_ms(2));
    assert!(alone >= 500, "{alone} ms");
    assert!(contended < 150, "{contended} ms");
}
