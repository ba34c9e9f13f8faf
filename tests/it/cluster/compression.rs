//! Compressed appends with real processes: they take less disk space, and nothing else changes.

use loggos_client::{AppendError, Compression, LogConfig, NewRecord};
use loggos_protocol::{
    AppendConditions, ErrorCode, LogId, Position, ReadLevel, Request, RequestId, push_compressed,
    push_record,
};
use serde_json::json;

use crate::harness::http::{Gateways, send};
use crate::harness::old_client::ask;
use crate::harness::segments::{append, read_own};
use crate::harness::{self, Cluster, read_all, run, wait_for};

/// About a kilobyte.
fn text(number: usize) -> String {
    format!("order {number} was paid. ").repeat(50)
}

/// The bytes that the leader writes to its log during `work`.
fn written_by(cluster: &Cluster, work: impl FnOnce()) -> u64 {
    let leader = &cluster.nodes[cluster.wait_for_leader()];
    let written = || wait_for("it answers", || leader.status()).batching.log_bytes;
    let before = written();
    work();
    written() - before
}

#[test]
fn invalid_blocks_are_refused_and_old_clients_read_valid_ones() {
    harness::secure::choose(None);
    let cluster = Cluster::start_at_level_0(1);
    let (mut plain, mut block) = (Vec::new(), Vec::new());
    (0..3).for_each(|number| push_record(&mut plain, text(number).as_bytes()));
    push_compressed(&mut block, Compression::Zstd, &plain);
    let (request, log, conditions) = (RequestId(1), LogId(0), AppendConditions::default());
    let append = |records, block: &[u8]| {
        ask(&cluster, Request::Append { request, log, conditions, records, block }).err()
    };
    assert_eq!(append(3, &block), Some(ErrorCode::Unsupported), "the feature level is 0");
    cluster.client().set_compression(Compression::Zstd).unwrap();
    assert_eq!(append(2, &block), Some(ErrorCode::BadRequest));
    assert_eq!(append(3, &block.repeat(2)), Some(ErrorCode::BadRequest));
    assert!(append(6, &[&plain[..], &block].concat()).is_some());
    // The header, and the first bytes of the data.
    for at in 0..25 {
        let mut changed = block.clone();
        changed[at] ^= 1;
        assert!(append(3, &changed).is_some(), "byte {at}");
    }
    assert_eq!(append(3, &block), None);
    let (from, level) = (Position(0), ReadLevel::ReadIndex);
    let read =
        Request::Read { request, log, from, records_max: 0, bytes_max: 0, level, wait_ms: 0 };
    assert_eq!(ask(&cluster, read), Ok(plain));
}

#[test]
fn records_survive_a_trim_within_a_block_a_compaction_and_a_crash() {
    let mut cluster = Cluster::formatted_with(1, &["--segment-bytes", "4194304"]);
    cluster.start_node_with(0, &["--compaction-slack-bytes", "0"]);
    let config = LogConfig { record_bytes_max: 2000, ..LogConfig::named("kept") };
    let log = cluster.client().create_log(&config).unwrap();
    let client = cluster.client().of_log(log);
    let records = Vec::from_iter((0..600).map(|at| NewRecord::new(text(at)).with_key("order")));
    for (codec, records) in Compression::ALL.iter().rev().zip(records.chunks(200)) {
        client.set_compression(*codec).unwrap();
        let written = written_by(&cluster, || _ = client.append(records).unwrap());
        assert_eq!(written < 50_000, codec != &Compression::None, "{codec}: {written}");
        let refused = client.append(&[[0; 2001]]);
        assert!(matches!(refused, Err(AppendError::Rejected { code: ErrorCode::TooLarge, .. })));
    }
    let counted = client.find_log("kept", ReadLevel::ReadIndex).unwrap().unwrap().bytes;
    assert!(counted > 550_000, "retention counts the uncompressed size: {counted}");
    client.trim(Position(77), None).unwrap();
    let expected = read_own(&cluster, 0, log, 77).unwrap();
    assert!(expected.iter().map(|record| record.bytes).eq((77..600).map(text)));

    let pinned = wait_for("it answers", || cluster.nodes[0].status()).applied;
    append(&cluster, 0..40);
    cluster.client().trim(Position(40), None).unwrap();
    wait_for("the original slots are gone", || {
        (cluster.nodes[0].status()?.trimmed > pinned).then_some(())
    });
    cluster.kill_node(0);
    cluster.start_node(0);
    let mut follower = cluster.client().of_log(log).follow(Position(77));
    expected.iter().for_each(|record| assert_eq!(follower.next().unwrap(), record));
}

#[test]
fn the_gateway_and_the_command_line_compress() {
    let Gateways { mut cluster, http, .. } = Gateways::start(&["--gateway-compression", "lz4"]);
    let large = text(1).repeat(100);
    let body = json!({ "records": [{ "value": large }] });
    let post = || _ = send(&http, "POST /api/v1/logs/default/records", &body).ok();
    wait_for("the gateway compresses", || (written_by(&cluster, post) < 30_000).then_some(()));

    let file = cluster.dir.path().join("record");
    std::fs::write(&file, &large).unwrap();
    let line = format!("append --file {} --compression ZSTD", file.display());
    assert!(written_by(&cluster, || _ = cluster.command(&line).unwrap()) < 30_000);
    assert!(cluster.command("append --compression gzip").unwrap_err().contains("none, lz4, zstd"));
    let records = read_all(&cluster.nodes[0].address);
    assert!(records.len() >= 2 && records.iter().all(|record| record == large.as_bytes()));

    cluster.kill_node(0);
    let listed = run(&["inspect", "--records", "--json", cluster.nodes[0].data.to_str().unwrap()]);
    assert_eq!(String::from_utf8_lossy(&listed.stdout).matches(&large).count(), records.len());
}
