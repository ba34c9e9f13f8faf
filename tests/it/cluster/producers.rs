//! Idempotent producers with real processes: a batch takes effect once through any client.

use loggos_client::{
    AppendError, AppendOptions, AsRecord, Client, Compression, ErrorCode, LogConfig, NewRecord,
    Position, ProduceError, ProducerBatch, QueuedAppend, ReadOptions,
};
use loggos_protocol::{LARGE_APPEND_BYTES_MAX, RECORD_PREFIX_SIZE, push_record_parts};
use tokio::runtime::Runtime;

use crate::harness::segments::{append, read_own};
use crate::harness::{Cluster, patient_options, read_all, run, secure, wait_for};

/// A client with a session of its own, which sends the batches of one producer.
struct Gateway {
    runtime: Runtime,
    client: Client,
    epoch: u16,
}

impl Gateway {
    fn connect(cluster: &Cluster) -> Gateway {
        let runtime = Runtime::new().unwrap();
        let options = patient_options();
        let client = runtime.block_on(Client::connect(cluster.addresses(), options)).unwrap();
        Gateway { runtime, client, epoch: 1 }
    }

    fn enable(&self) {
        self.runtime.block_on(self.client.enable_producers()).unwrap();
    }

    fn queue_records(&self, first_sequence: u32, records: [impl AsRecord; 2]) -> QueuedAppend {
        let mut block = Vec::new();
        records.iter().for_each(|record| push_record_parts(&mut block, &record.as_record()));
        let batch = Some(ProducerBatch { producer: u64::MAX, epoch: self.epoch, first_sequence });
        self.runtime.block_on(self.client.queue_block(
            block.into(),
            2,
            AppendOptions::default(),
            batch,
        ))
    }

    /// Queues the batch with the records `2 * number` and `2 * number + 1`.
    fn queue(&self, number: u32) -> QueuedAppend {
        let record = |index| NewRecord::new(text(2 * number + index)).with_key("order");
        self.queue_records(2 * number, [0, 1].map(record))
    }

    fn wait(&self, queued: QueuedAppend) -> Result<u64, ProduceError> {
        self.runtime.block_on(queued).map(|first| first.0)
    }

    fn send(&self, number: u32) -> Result<u64, ProduceError> {
        self.wait(self.queue(number))
    }
}

fn text(sequence: u32) -> String {
    format!("order {sequence} was paid. ").repeat(20)
}

#[test]
fn batches_take_effect_once_over_a_leader_kill_and_a_restart() {
    let mut cluster = Cluster::start(3);
    let (first, mut second) = (Gateway::connect(&cluster), Gateway::connect(&cluster));
    first.enable();
    first.runtime.block_on(first.client.set_compression(Compression::Lz4)).unwrap();
    assert_eq!([0, 1].map(|number| first.send(number)), [Ok(0), Ok(2)]);

    let leader = cluster.wait_for_leader();
    let in_flight = [2, 3, 4, 5].map(|number| first.queue(number));
    cluster.kill_node(leader);
    let retried = [1, 2, 3, 4, 5].map(|number| second.queue(number));
    assert_eq!(retried.map(|queued| second.wait(queued)), [2, 4, 6, 8, 10].map(Ok));
    assert_eq!(in_flight.map(|queued| first.wait(queued)), [4, 6, 8, 10].map(Ok));

    cluster.start_node(leader);
    cluster.kill_and_restart_all();
    let expected =
        [Err(ProduceError::AlreadyAppended), Ok(2), Err(ProduceError::SequenceGap), Ok(12)];
    assert_eq!([0, 1, 7, 6].map(|number| second.send(number)), expected);
    second.epoch += 1;
    assert_eq!([second.send(0), first.send(7)], [Ok(14), Err(ProduceError::StaleEpoch)]);

    assert_eq!(cluster.wait_until_equal(), 16);
    let expected = Vec::from_iter((0..14).chain(0..2).map(|at| text(at).into_bytes()));
    cluster.nodes.iter().for_each(|node| assert_eq!(read_all(&node.address), expected));
    let read =
        first.runtime.block_on(first.client.read(Position(1), ReadOptions::default())).unwrap();
    let records = Vec::from_iter(read.iter());
    assert!(read.parts().eq(records.iter().map(|of| (of.as_record(), of.timestamp_ms))));

    cluster.store_chosen_watermark();
    cluster.kill_node(0);
    let listed = run(&["inspect", "--records", "--json", cluster.nodes[0].data.to_str().unwrap()]);
    let listed = String::from_utf8_lossy(&listed.stdout);
    let copies = Vec::from_iter(listed.lines().filter(|line| line.contains(&text(2))));
    assert!(copies[0].contains(r#""position":2,"#) && copies[1].contains(r#""refused":true"#));
}

#[test]
fn invalid_batches_are_rejected_and_the_session_goes_on() {
    secure::choose(None);
    let cluster = Cluster::start_at_level_0(1);
    let gateway = Gateway::connect(&cluster);
    let assert_rejected = |queued, expected, cause| match gateway.wait(queued) {
        Err(ProduceError::Append(AppendError::Rejected { code, text })) => {
            assert!(code == expected && text.contains(cause), "{code:?}: {text}");
        }
        other => panic!("{other:?}"),
    };
    assert_rejected(gateway.queue(0), ErrorCode::Unsupported, "feature level 5");
    gateway.enable();
    assert_rejected(gateway.queue(1 << 30), ErrorCode::BadRequest, "below 2^31");

    // Each block has one record. The batch behind a rejected first one must not overtake its retry.
    let batch = Some(ProducerBatch { producer: u64::MAX, epoch: 1, first_sequence: 0 });
    let [miscounted, neighbour, produced] =
        [(2, None), (1, None), (2, batch)].map(|(count, batch)| {
            let (block, options) = (vec![0; 4].into(), AppendOptions::default());
            gateway.runtime.block_on(gateway.client.queue_block(block, count, options, batch))
        });
    assert_eq!(gateway.send(1), Err(ProduceError::SequenceGap));
    assert_rejected(miscounted, ErrorCode::BadRequest, "2 were declared");
    assert_rejected(produced, ErrorCode::BadRequest, "2 were declared");
    assert_eq!([gateway.wait(neighbour), gateway.send(0), gateway.send(1)], [0, 1, 3].map(Ok));
}

#[test]
fn producers_outlive_a_trim_a_compaction_and_a_crash_but_not_their_log() {
    let mut cluster = Cluster::formatted_with(1, &["--segment-bytes", "4194304"]);
    cluster.start_node_with(0, &["--compaction-slack-bytes", "0"]);
    let (mut gateway, client) = (Gateway::connect(&cluster), cluster.client());
    gateway.enable();
    let log = client.create_log(&LogConfig::named("kept")).unwrap();
    gateway.client = gateway.client.of_log(log);
    assert_eq!([0, 1, 1, 2].map(|number| gateway.send(number)), [0, 2, 2, 4].map(Ok));
    client.of_log(log).trim(Position(3), None).unwrap();
    let last_slot = client.status().unwrap().applied;
    append(&cluster, 0..40);
    client.trim(Position(40), None).unwrap();
    wait_for("the batches' slots are gone", || {
        client.status().ok().filter(|of| of.trimmed > last_slot)
    });
    cluster.kill_node(0);
    cluster.start_node(0);

    assert_eq!([0, 2, 3].map(|number| gateway.send(number)), [0, 4, 6].map(Ok));
    let kept = read_own(&cluster, 0, log, 3).unwrap();
    assert!(kept.iter().map(|record| record.bytes).eq((3..8).map(text)));
    let rows =
        || client.status().unwrap().limits.iter().find(|of| of.name == "producers").unwrap().used;
    assert_eq!((rows(), client.delete_log(log), rows()), (1, Ok(true), 0));
}

#[test]
fn large_batches_are_pipelined_without_rejections() {
    let cluster = Cluster::start(3);
    let gateway = Gateway::connect(&cluster);
    gateway.enable();
    // Each small batch leaves room for an ordinary append, but not for the largest one behind it.
    let bodies =
        [10_000, LARGE_APPEND_BYTES_MAX / 2 - RECORD_PREFIX_SIZE].map(|size| vec![7; size]);
    let queue = |at: u32| gateway.queue_records(2 * at, [&bodies[at as usize % 2]; 2]);
    for (at, queued) in (0..).zip(Vec::from_iter((0..32).map(queue))) {
        assert_eq!(gateway.wait(queued), Ok(2 * at));
    }
    for node in &cluster.nodes {
        let failures = wait_for("it answers", || node.status()).failures;
        assert_eq!(failures.get(ErrorCode::Overloaded.name()).unwrap_or(&0), &0);
    }
}

#[test]
fn large_batch_is_compressed() {
    let cluster = Cluster::start(1);
    let (gateway, client) = (Gateway::connect(&cluster), cluster.client());
    gateway.enable();
    gateway.runtime.block_on(gateway.client.set_compression(Compression::Lz4)).unwrap();
    let records = [vec![1; 600_000], vec![2; 600_000]];
    assert_eq!(gateway.wait(gateway.queue_records(0, records.clone())), Ok(0));
    assert!(client.status().unwrap().batching.log_bytes < 200_000);
    assert_eq!(client.find_log("default", Default::default()).unwrap().unwrap().bytes, 1_200_008);
    assert!(read_all(&cluster.nodes[0].address) == records);
}
