//! Runs that span logs keep the result, the order and the single effect of every append.

use futures_util::future::join_all;
use loggos_client::blocking::Client;
use loggos_client::{
    AppendError, ClientOptions, ErrorCode, FenceToken, GroupId, LogConfig, LogId, ReadLevel,
    Secret, Token,
};

use crate::harness::secure::{self, Keys};
use crate::harness::{Cluster, TEST_TIMEOUT, read_log, scratch_dir, wait_for};

fn create(client: &Client, name: &str) -> LogId {
    client.create_log(&LogConfig::named(name)).unwrap()
}

/// Appends to these logs in turn, all at once. Returns the position of each record.
fn interleave(
    client: &Client,
    logs: &[LogId],
    records: &[Vec<u8>],
) -> Vec<Result<u64, AppendError>> {
    client.block_on(async |client| {
        let append = async |(log, record): (&LogId, &Vec<u8>)| {
            Ok(client.of_log(*log).append(&[record]).await?.first.0)
        };
        join_all(logs.iter().cycle().zip(records).map(&append)).await
    })
}

/// Waits until the client's runs span logs, which the text of an error gives away.
fn wait_until_spanning(client: &Client) {
    wait_for("a run spans logs", || {
        let results = interleave(client, &[LogId(9000), LogId(9001)], &vec![vec![]; 20]);
        results[0].as_ref().unwrap_err().to_string().contains("is no such log").then_some(())
    });
}

#[test]
fn a_refusal_concerns_only_its_own_append() {
    let folder = scratch_dir();
    secure::choose(Some(&Keys::make(folder.path().join("keys"), "test", 1)));
    let cluster = Cluster::start(1);
    let root = cluster.client();
    let [open, fenced, denied] = ["a-open", "a-fenced", "b"].map(|name| create(&root, name));
    let narrow = root
        .create_log(&LogConfig { record_bytes_max: 4, ..LogConfig::named("a-narrow") })
        .unwrap();
    root.of_log(fenced).fence(FenceToken(3)).unwrap();
    let secret = cluster.command("token create a --allow append --log a-*").unwrap();
    let token = Secret::new(&secret);
    let options = ClientOptions { token, operation_timeout: TEST_TIMEOUT, ..secure::options() };
    let client = Client::connect(cluster.addresses(), options).unwrap();
    wait_until_spanning(&client);

    let codes = |results: Vec<_>| {
        Vec::from_iter(results.into_iter().map(|result| match result {
            Err(AppendError::Fenced { token: FenceToken(3) }) => Err(ErrorCode::Fenced),
            Err(AppendError::Rejected { code, .. }) => Err(code),
            other => Ok(other.unwrap()),
        }))
    };
    let logs = [open, narrow, fenced, narrow, denied, narrow, open];
    let records = [1, 3, 1, 5, 1, 4, 9].map(|size| vec![7; size]);
    // By the second round, the client has learned which sizes the logs accept.
    for first in [0, 2] {
        use ErrorCode::{Denied, Fenced, TooLarge};
        let expected = [
            Ok(first),
            Ok(first),
            Err(Fenced),
            Err(TooLarge),
            Err(Denied),
            Ok(first + 1),
            Ok(first + 1),
        ];
        assert_eq!(codes(interleave(&client, &logs, &records)), expected);
    }
    assert_eq!(read_log(&cluster.nodes[0].address, narrow), [3, 4, 3, 4].map(|size| vec![7; size]));

    wait_until_spanning(&root);
    let audit =
        root.find_log(&Token::audit_log(GroupId(0), 1), ReadLevel::ReadIndex).unwrap().unwrap();
    let results = interleave(&root, &[open, LogId(audit.log)], &records[..2]);
    assert_eq!(codes(results), [Ok(4), Err(ErrorCode::NoSuchLog)]);
}

#[test]
fn every_append_lands_once_and_in_order_while_leaders_die() {
    let mut cluster = Cluster::start(3);
    let client = cluster.client();
    let logs = Vec::from_iter((0..20).map(|log| create(&client, &format!("log-{log}"))));
    wait_until_spanning(&client);
    let records = Vec::from_iter((0..30_000).map(|number: u32| number.to_string().into_bytes()));
    let mut positions = Vec::new();
    for round in records.chunks(10_000) {
        let (leader, watcher) = (cluster.wait_for_leader(), cluster.client().of_log(logs[0]));
        let before = watcher.tail(ReadLevel::ReadIndex).unwrap();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| interleave(&client, &logs, round));
            while watcher.tail(ReadLevel::ReadIndex).unwrap() == before && !writer.is_finished() {}
            cluster.kill_node(leader);
            cluster.start_node(leader);
            positions.extend(writer.join().unwrap().into_iter().map(Result::unwrap));
        });
    }
    assert!(positions.into_iter().eq((0..30_000).map(|number| number / 20)));
    // The last leader may have died before it announced its last chosen slot.
    assert_eq!(client.of_log(logs[19]).tail(ReadLevel::ReadIndex).unwrap().0, 1500);
    cluster.wait_until_equal();
    for (index, log) in logs.iter().enumerate() {
        let stored = read_log(&cluster.nodes[index % 3].address, *log);
        assert!(stored.iter().eq(records[index..].iter().step_by(20)), "log {log}");
    }
}

#[test]
fn an_upgraded_cluster_keeps_its_level_until_it_is_finalized() {
    secure::choose(None);
    let cluster = Cluster::start_at_level_0(1);
    let client = cluster.client();
    let logs = [LogId(0), create(&client, "other")];
    for _ in 0..3 {
        assert!(interleave(&client, &logs, &vec![vec![1]; 100]).iter().all(Result::is_ok));
    }
    assert_eq!(client.status().unwrap().feature_level, 0);
    cluster.command("cluster upgrade --finalize").unwrap();
    wait_until_spanning(&client);
}
