//! Links between the nodes that carry far less than writers offer, or than a member has missed.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::{join, join_all};
use loggos_client::blocking::Client;
use loggos_client::{AppendError, ClientOptions, LogConfig, Position};

use crate::harness::proxy::Proxies;
use crate::harness::segments::{append, check_records, record};
use crate::harness::{Cluster, secure, wait_for};

/// With these flags, a busy test machine does not cause elections.
const PATIENT: [&str; 2] = ["--election-timeout", "1000"];

fn narrow_cluster(bytes_per_s: u32) -> Cluster {
    let (cluster, proxies) = Proxies::start_cluster(3, &PATIENT);
    cluster.client().append(&["first"]).unwrap();
    proxies.limit_peers(bytes_per_s);
    cluster
}

#[test]
fn overload_fails_appends_cleanly() {
    let cluster = narrow_cluster(1_000_000);
    let options = ClientOptions { operation_timeout: Duration::from_secs(8), ..secure::options() };
    let (client, records) =
        (Client::connect(cluster.addresses(), options).unwrap(), [vec![7; 65_536]]);
    let results =
        client.block_on(async |client| join_all((0..400).map(|_| client.append(&records))).await);
    let appended = results.iter().flatten().count();
    assert!((1..400).contains(&appended), "{appended}");
    for result in results.iter().filter(|result| result.is_err()) {
        assert!(matches!(result, Err(AppendError::Unavailable(_))), "{result:?}");
    }
    assert_eq!(cluster.client().append(&["last"]).unwrap().first.0, 1 + appended as u64);
}

#[test]
fn a_light_writer_overtakes_the_backlog_of_a_bulk_writer() {
    let cluster = narrow_cluster(4_000_000);
    let (records, answered) = ([vec![7; 65_536]], Cell::new(0));
    let (_, overtook_at) = cluster.client().block_on(async |bulk| {
        let light =
            loggos_client::Client::connect(cluster.addresses(), secure::options()).await.unwrap();
        light.append(&["opens its session"]).await.unwrap();
        let append_bulk = async |_| {
            bulk.append(&records).await.unwrap();
            answered.set(answered.get() + 1);
        };
        let append_light = async {
            // By now, the bulk writer has sent nearly all of its records.
            while answered.get() < 100 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            light.append(&["light"]).await.unwrap().first.0
        };
        join(join_all((0..200).map(append_bulk)), append_light).await
    });
    assert!(overtook_at < 150, "it is at position {overtook_at}");
}

#[test]
fn a_value_that_travels_for_several_election_timeouts_causes_no_election() {
    let cluster = narrow_cluster(350_000);
    let ballots = || Vec::from_iter(cluster.nodes.iter().map(|node| node.status().unwrap().ballot));
    cluster.wait_until_equal();
    let before = ballots();
    cluster.client().append(&[vec![7; 1_000_000]]).unwrap();
    assert_eq!(ballots(), before);
}

/// Each record takes about twice the usual timeout of a request.
#[test]
fn slow_records_after_a_snapshot_are_not_fetched_again_and_again() {
    let flags = ["--held-bytes", "0"];
    let (mut cluster, proxies) =
        Proxies::start_formatted(3, &["--segment-bytes", "4194304"], &flags);
    append(&cluster, 0..1);
    cluster.wait_until_equal();
    let missed = cluster.nodes[2].status().unwrap().applied + 1;
    cluster.kill_node(2);
    append(&cluster, 1..48);
    cluster.client().trim(Position(40), None).unwrap();
    for index in 0..2 {
        wait_for("it trims its log", || {
            (cluster.nodes[index].status()?.trimmed > missed).then_some(())
        });
        // A restarted leader no longer has the proposals that it would send without being asked.
        cluster.kill_node(index);
        proxies.start_node(&mut cluster, index, &flags);
    }
    cluster.wait_for_leader();

    proxies.limit_peers(600_000);
    let before = proxies.bytes_between_peers();
    proxies.start_node(&mut cluster, 2, &flags);
    cluster.nodes[2].wait_for_log("has fetched all of its missing records");
    let (sent, needed) = (proxies.bytes_between_peers() - before, 8 * record(0).len());
    assert!((needed..needed * 7 / 4).contains(&sent), "{sent} bytes were sent for {needed}");
    check_records(&cluster, 2, 40..48);
}

#[test]
fn a_quiet_log_overtakes_a_backlog_in_the_same_client() {
    assert!(quiet_logs_overtake(&[]));
}

#[test]
fn a_quiet_log_is_served_where_a_second_connection_is_refused() {
    assert!(!quiet_logs_overtake(&["--limit-connections", "1"]));
}

/// Appends to quiet logs behind a backlog, and returns whether any of them passes it.
fn quiet_logs_overtake(flags: &[&str]) -> bool {
    let (mut cluster, proxies) = Proxies::start_cluster(3, &PATIENT);
    // Founding takes several connections, so the flags come afterwards.
    for index in 0..3 {
        cluster.kill_node(index);
        proxies.start_node(&mut cluster, index, &[&PATIENT, flags].concat());
    }
    proxies.limit_peers(4_000_000);
    let records = [vec![7; 65_536]];
    let (positions, overtaking) =
        cluster.client().block_on(async |bulk| {
            bulk.order_appends_by_log();
            let mut quiet = Vec::new();
            for log in 0..20 {
                quiet.push(bulk.of_log(
                    bulk.create_log(&LogConfig::named(&format!("log-{log}"))).await.unwrap(),
                ));
            }
            let answered = Cell::new(0);
            let append_bulk = async |_| {
                let position = bulk.append(&records).await.unwrap().first.0;
                answered.set(answered.get() + 1);
                position
            };
            // The first of them find no second connection yet.
            let append_light = async |(log, turn): (&loggos_client::Client, u64)| {
                tokio::time::sleep(Duration::from_millis(50 * turn)).await;
                log.append(&["light"]).await.unwrap();
                answered.get() < 150
            };
            join(
                join_all((0..200).map(&append_bulk)),
                join_all(quiet.iter().zip(1..).map(&append_light)),
            )
            .await
        });
    assert!(positions.into_iter().eq(0..200));
    overtaking.contains(&true)
}
