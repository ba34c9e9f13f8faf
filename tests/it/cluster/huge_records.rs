//! Records of up to 16 MiB, wherever records are copied or recovered.

use std::io::{BufRead, Write};
use std::time::Duration;

use loggos_client::blocking::Client;
use loggos_client::{AppendError, ClientOptions, ErrorCode, LogConfig, LogId, Position, ReadLevel};
use loggos_protocol::{
    FrameEncoder, FrameKind, GroupId, HUGE_RECORD_BYTES_MAX, LARGE_APPEND_BYTES_MAX, PayloadStamp,
};

use crate::harness::disk::{Disk, Mains, available};
use crate::harness::loop_disk::LoopDisk;
use crate::harness::proxy::Proxies;
use crate::harness::segments::{append, read_own};
use crate::harness::{self, Cluster, LARGE_SEGMENTS, free_address, http, old_client, wait_for};

/// One for each number of checksum levels and for each kind of frame.
const SIZES: [usize; 4] = [1_500_000, 3 << 20, 10, HUGE_RECORD_BYTES_MAX];

fn record(position: u64, size: usize) -> Vec<u8> {
    let mut bytes = format!("record {position} of many. ").repeat(size / 16 + 1).into_bytes();
    bytes.truncate(size);
    bytes
}

fn config() -> LogConfig {
    LogConfig { record_bytes_max: HUGE_RECORD_BYTES_MAX as u32, ..LogConfig::named("huge") }
}

fn start() -> Cluster {
    Cluster::start_with(1, &LARGE_SEGMENTS, &[])
}

fn impatient_client(cluster: &Cluster, log: LogId) -> Client {
    let options =
        ClientOptions { operation_timeout: Duration::from_secs(3), ..harness::secure::options() };
    let client = Client::connect(cluster.addresses(), options).unwrap().of_log(log);
    wait_for("the cluster takes huge records", || client.allow_huge_records().ok());
    client
}

fn fill(cluster: &Cluster) -> LogId {
    let client = cluster.client();
    let client = client.of_log(client.create_log(&config()).unwrap());
    (0..)
        .zip(SIZES)
        .for_each(|(position, size)| _ = client.append(&[record(position, size)]).unwrap());
    client.log()
}

fn check(cluster: &Cluster, node: usize, sizes: &[usize]) {
    let log = LogId(cluster.client().find_log("huge", ReadLevel::ReadIndex).unwrap().unwrap().log);
    for (position, size) in (0..).zip(sizes) {
        let found = wait_for("the node has the record", || {
            read_own(cluster, node, log, position).ok()?.iter().next()
        });
        assert!(found.bytes == record(position, *size), "position {position}");
    }
}

#[test]
fn they_reach_a_member_that_was_away_and_survive_a_relocation() {
    let (mut cluster, flags) =
        (Cluster::formatted_with(3, &LARGE_SEGMENTS), ["--compaction-slack-bytes", "0"]);
    (0..3).for_each(|node| cluster.start_node_with(node, &flags));
    cluster.client().allow_huge_records().unwrap();
    cluster.kill_node(2);
    fill(&cluster);
    cluster.start_node_with(2, &flags);
    check(&cluster, 2, &SIZES);
    let (pinned, mut next) = (wait_for("it answers", || cluster.nodes[2].status()).applied, 0);
    while wait_for("it answers", || cluster.nodes[2].status()).trimmed <= pinned {
        assert!(next < 2000, "the original slots are never freed");
        append(&cluster, next..next + 10);
        next += 10;
        cluster.client().trim(Position(next), None).unwrap();
    }
    cluster.kill_node(2);
    cluster.start_node(2);
    check(&cluster, 2, &SIZES);
}

#[test]
fn they_survive_backups_and_the_tier() {
    let cluster = start();
    let [early, late, tier] =
        ["early", "late", "tier"].map(|name| cluster.dir.path().join(name).display().to_string());
    fill(&cluster);
    cluster.command(&format!("backup --to {early}")).unwrap();
    cluster.set_quick_tier(&tier).unwrap();
    cluster.wait_until_all_tiered("huge");
    cluster.command(&format!("backup --to {late}")).unwrap();
    check(&cluster, 0, &SIZES);
    for source in
        [format!("--from {early}"), format!("--from {late}"), format!("--from-tier {tier}")]
    {
        let target = start();
        target.command(&format!("restore {source}")).unwrap();
        check(&target, 0, &SIZES);
    }
}

#[test]
fn they_survive_power_cuts() {
    if !available() {
        return;
    }
    let (mains, size) = (Mains::new(), 7 << 20);
    let disk = Disk::new(&mains, 1);
    let mut cluster = Cluster::formatted_on(vec![disk.path().join("data")], &LARGE_SEGMENTS);
    cluster.start_node(0);
    let log = cluster.client().create_log(&config()).unwrap();
    let mut tail = 0;
    for changes in [3, 20, 45, 90] {
        let client = impatient_client(&cluster, log);
        disk.cut_at_change(changes);
        while client.append(&[record(tail, size)]).is_ok() {
            tail += 1;
        }
        mains.cut();
        cluster.kill_node(0);
        disk.power_on();
        cluster.start_node(0);
        let recovered = cluster.client().of_log(log);
        let found = recovered.tail(ReadLevel::ReadIndex).unwrap().0;
        assert!(
            found == tail || found == tail + 1,
            "{found} records after {tail} were acknowledged"
        );
        recovered.allow_huge_records().unwrap();
        tail = recovered.append(&[record(found, size)]).unwrap().first.0 + 1;
    }
    check(&cluster, 0, &vec![size; tail as usize]);
}

#[test]
fn they_need_a_log_segments_and_a_reader_that_take_them() {
    harness::secure::choose(None);
    let cluster = start();
    let (log, client) = (fill(&cluster), cluster.client());
    assert_eq!(old_client::read(&cluster, log, 1), Err(ErrorCode::TooLarge));
    assert!(old_client::read(&cluster, log, 2).unwrap().ends_with(&record(2, 10)));
    let limited = client
        .create_log(&LogConfig { record_bytes_max: 2 << 20, ..LogConfig::named("limited") })
        .unwrap();
    for log in [LogId(0), limited] {
        let refused = client.of_log(log).append(&[record(0, 3 << 20)]);
        assert!(
            matches!(refused, Err(AppendError::Rejected { code: ErrorCode::TooLarge, .. })),
            "{refused:?}"
        );
    }

    let small = Cluster::start_with(1, &["--segment-bytes", "4194304"], &[]);
    small.command("log create huge --record-bytes-max 16MiB").unwrap();
    let file = small.dir.path().join("record");
    std::fs::write(&file, record(0, 3 << 20)).unwrap();
    let line = format!("append --log huge --file {}", file.display());
    assert!(small.command(&line).unwrap_err().contains("segments of at least 64 MiB"));
    cluster.command(&line).unwrap();

    // The largest record that fits small segments can be restored to them.
    std::fs::write(&file, record(0, LARGE_APPEND_BYTES_MAX - 20)).unwrap();
    small.command(&line).unwrap();
    let (set, mut target) =
        (small.dir.path().join("set"), Cluster::formatted_with(1, &["--segment-bytes", "4194304"]));
    small.command(&format!("backup --to {}", set.display())).unwrap();
    target.start_node(0);
    target.command(&format!("restore --from {}", set.display())).unwrap();
}

#[test]
fn more_clients_than_may_upload_at_once_all_get_through() {
    harness::secure::choose(None);
    let cluster = start();
    cluster.wait_for_leader();
    let _stalled = [(); 10].map(|()| {
        let (mut stream, mut encoder, mut head) =
            (harness::handshake(&cluster.nodes[0].address, 0).0, FrameEncoder::new(), Vec::new());
        encoder.encode(FrameKind::Hello, GroupId(0), &[], &[], &mut Vec::new());
        encoder.encode_head(
            FrameKind::Append,
            GroupId(0),
            &[],
            PayloadStamp { size: 3 << 20, ..PayloadStamp::NONE },
            &mut head,
        );
        stream.write_all(&head).unwrap();
        stream
    });
    std::thread::scope(|scope| {
        for client in [(); 12].map(|()| cluster.client()) {
            let client = client.of_log(client.create_log(&config()).unwrap());
            scope.spawn(move || {
                (0..2).for_each(|_| _ = client.append(&[record(0, 3 << 20)]).unwrap())
            });
        }
    });
    assert_eq!(cluster.client().find_log("huge", ReadLevel::ReadIndex).unwrap().unwrap().tail, 24);
}

#[test]
fn their_segments_are_recycled() {
    // With tokens, the audit log holds on to the first segment until its records are compacted.
    let cluster = Cluster::start_with(1, &LARGE_SEGMENTS, &["--compaction-slack-bytes", "0"]);
    let (client, record) = (cluster.client(), record(0, 12 << 20));
    let client = client.of_log(client.create_log(&config()).unwrap());
    for position in 0..40 {
        assert_eq!(client.append(&[&record]).unwrap().first, Position(position));
        client.trim(Position(position), None).unwrap();
    }
    wait_for("segments are reclaimed", || {
        (cluster.nodes[0].status()?.activity.reclaimed_segments > 0).then_some(())
    });
}

#[test]
fn a_trim_makes_room_for_one_that_was_refused() {
    let disk = match LoopDisk::new(660 << 20) {
        Ok(disk) => disk,
        Err(why) => return harness::skip(&why),
    };
    let mut cluster = Cluster::formatted_on(vec![disk.mount().join("node")], &LARGE_SEGMENTS);
    cluster.start_node(0);
    let (client, record) = (cluster.client(), record(0, HUGE_RECORD_BYTES_MAX));
    client.append(&["only a compaction frees the segments from here on"]).unwrap();
    let client = client.of_log(client.create_log(&config()).unwrap());
    // A client retries on a full disk until its timeout.
    let hasty = impatient_client(&cluster, client.log());
    wait_for("the disk is full", || {
        hasty.append(&[&record]).err().filter(|error| error.to_string().contains("disk is full"))
    });
    // A later append would still fit, but it must not overtake.
    let (huge, small, tail) = ([&record], ["small"], client.tail(ReadLevel::ReadIndex).unwrap());
    let (huge, small, _) = client.block_on(async |client| {
        let trim = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            client.trim(tail, None).await.unwrap()
        };
        tokio::join!(biased; client.append(&huge), client.append(&small), trim)
    });
    assert!(huge.unwrap().first < small.unwrap().first);
}

#[test]
fn only_a_few_http_responses_hold_one_at_a_time() {
    harness::secure::choose(None);
    let (mut cluster, address) = (Cluster::formatted_with(1, &LARGE_SEGMENTS), free_address());
    cluster.start_node_with(0, &["--http", &address]);
    fill(&cluster);
    let path = "/api/v1/logs/huge/records/3";
    let unread = [(); 4].map(|()| http::open(&address, &format!("GET {path}"), &[], b"").unwrap());
    assert_eq!(http::get(&address, "/api/v1/logs/huge/records/2").body, record(2, 10));
    std::thread::scope(|scope| {
        let fifth = scope.spawn(|| http::get(&address, path).body);
        std::thread::sleep(Duration::from_secs(2));
        assert!(!fifth.is_finished());
        drop(unread);
        assert!(fifth.join().unwrap() == record(3, HUGE_RECORD_BYTES_MAX));
    });
}

#[test]
fn only_a_few_http_subscribers_hold_one_at_a_time() {
    harness::secure::choose(None);
    let (mut cluster, address) = (Cluster::formatted_with(1, &LARGE_SEGMENTS), free_address());
    cluster.start_node_with(0, &["--http", &address]);
    fill(&cluster);
    let follow_up_to_the_huge_record = || {
        let request = "GET /api/v1/logs/huge/follow?from=2";
        let mut lines = http::open(&address, request, &[], b"").unwrap().body.lines();
        let ids = lines.by_ref().map(Result::unwrap).filter(|line| line.starts_with("id: "));
        assert_eq!(Vec::from_iter(ids.take(2)), ["id: 2", "id: 3"]);
        lines
    };
    let unread = [(); 4].map(|()| follow_up_to_the_huge_record());
    std::thread::scope(|scope| {
        let fifth = scope.spawn(|| follow_up_to_the_huge_record().next().unwrap().unwrap());
        std::thread::sleep(Duration::from_secs(2));
        assert!(!fifth.is_finished());
        drop(unread);
        assert!(fifth.join().unwrap().len() > HUGE_RECORD_BYTES_MAX);
    });
}

#[test]
fn one_that_replicates_slowly_is_sent_once() {
    harness::secure::choose(None);
    let (cluster, proxies) =
        Proxies::start_formatted(2, &LARGE_SEGMENTS, &["--election-timeout", "1000"]);
    let log = cluster.client().create_log(&config()).unwrap();
    // Without a session, a connection that is given up leaves the outcome unknown.
    let options = ClientOptions {
        exactly_once: false,
        stall_timeout: Duration::from_secs(2),
        operation_timeout: harness::TEST_TIMEOUT,
        ..ClientOptions::default()
    };
    let client = Client::connect(cluster.addresses(), options).unwrap().of_log(log);
    client.allow_huge_records().unwrap();
    proxies.limit_peers(6_000_000);
    client.append(&[record(0, HUGE_RECORD_BYTES_MAX)]).unwrap();
}
