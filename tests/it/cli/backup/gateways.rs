//! Restores to a cluster whose gateways are running.

use super::*;
use crate::apis::kafka::client::Kafka;
use crate::harness::free_ports;
use crate::harness::http::{get, send, try_request, wait_until_ready};

pub(super) const MARKER: &str = "loggos/restore-in-progress";

/// Returns the HTTP and Kafka addresses too.
fn with_gateways() -> (Cluster, String, String) {
    let (mut cluster, ports) = (Cluster::formatted(1), free_ports(2));
    let [http, broker] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    cluster.start_node_with(0, &["--http", &http, "--kafka", &broker]);
    wait_until_ready(&http);
    (cluster, http, broker)
}

#[test]
fn gateways_leave_the_catalogs_alone_until_an_interrupted_restore_has_ended() {
    secure::choose(None);
    let (source, http, broker) = with_gateways();
    Kafka::connect(&broker).create_topic("clicks", 1);
    assert_eq!(send(&http, "POST /v1/basins", &json!({"basin": "my-basin"})).status, 201);
    create(&source.client(), "last").append(&["x"]).unwrap();
    backup(&source, &folder(&source));

    // This log rejects its record, which stops the restore after the catalogs are written.
    let (target, http, broker) = with_gateways();
    let obstacle = create(&target.client(), "last");
    obstacle.fence(FenceToken(1)).unwrap();
    create(&target.client(), MARKER);
    let mut kafka = Kafka::connect(&broker);
    kafka.fetch("clicks", 0).unwrap_err();
    assert_eq!(restore(&target, &folder(&source), &["--resume"]), Some(4));
    assert_eq!(get(&http, "/v1/basins").status, 503);
    kafka.fetch("clicks", 0).unwrap_err();
    let options = loggos_client::ClientOptions::default().for_restore();
    let restore_client = Client::connect([target.targets()], options).unwrap();
    let (original, partial) = (contents(&source), contents_for(&restore_client));
    assert!(partial.contains_key(MARKER));
    target.command("status --check healthy").unwrap_err();
    assert!(target.command("status").unwrap().contains("a restore is unfinished"));
    for catalog in ["s2/catalog", "loggos/kafka/topics"] {
        assert_eq!(partial[catalog].1, original[catalog].1);
    }

    obstacle.delete_log(obstacle.log()).unwrap();
    assert_eq!(restore(&target, &folder(&source), &["--resume"]), Some(0));
    assert_eq!(get(&http, "/v1/basins").ok()["basins"][0]["name"], "my-basin");
    wait_for("the topic is served", || kafka.fetch("clicks", 0).ok());
    assert_eq!(restore(&target, &folder(&source), &["--resume"]), Some(0));
    assert!(!contents(&target).contains_key(MARKER), "a needless attempt locks nobody out");
}

#[test]
fn restore_that_began_without_retention_or_tokens_is_only_resumed_without_them() {
    let source = Cluster::start(1);
    let set = folder(&source);
    create(&source.client(), "last").append(&["x"]).unwrap();
    backup(&source, &set);
    for flag in ["--without-retention", "--without-tokens"] {
        let target = Cluster::start(1);
        let obstacle = create(&target.client(), "last");
        obstacle.fence(FenceToken(1)).unwrap();
        create(&target.client(), MARKER);
        assert_eq!(restore(&target, &set, &["--resume", flag]), Some(4));

        obstacle.delete_log(obstacle.log()).unwrap();
        let said = messages(&command(&target, &["restore", "--from", &set, "--resume"]), 3);
        assert!(said.contains(&format!("add --resume and {flag}")), "{said}");
        assert_eq!(restore(&target, &set, &["--resume", flag]), Some(0));
    }
}

#[test]
fn restore_is_not_resumed_from_a_point_before_a_trim_or_with_another_age() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let (set, log) = (folder(&source), create(&source.client(), "last"));
    log.force_retention(Retention { age_s: Some(3600), ..Retention::default() }).unwrap();
    log.append(&["x", "y"]).unwrap();
    backup(&source, &set);
    log.trim(Position(1), None).unwrap();
    backup(&source, &set);
    create(&target.client(), "last").fence(FenceToken(1)).unwrap();
    create(&target.client(), MARKER);
    assert_eq!(restore(&target, &set, &["--resume"]), Some(4));
    let resumed = command(&target, &["restore", "--from", &set, "--resume", "--point", "1"]);
    assert!(messages(&resumed, 3).contains("with --point 2"));

    target.command("restore --abandon").unwrap();
    create(&target.client(), MARKER);
    // The fence interrupts each attempt that is not refused.
    for (age, code) in [("1ms", 4), ("2ms", 3), ("1ms", 4)] {
        let resumed = command(
            &target,
            &["restore", "--from", &set, "--resume", "--allow-gaps", "--until", age],
        );
        assert_eq!(messages(&resumed, code).contains("with --until"), code == 3);
    }
}

#[test]
fn restore_notices_a_foreign_record_in_a_catalog_of_the_right_length() {
    let (source, target) = (Cluster::start(1), Cluster::start(1));
    let set = folder(&source);
    create(&source.client(), "s2/catalog").append(&["a", "b", "c"]).unwrap();
    backup(&source, &set);
    create(&target.client(), "s2/catalog").append(&["a", "foreign", "c"]).unwrap();
    let said = messages(&command(&target, &["restore", "--from", &set, "--resume"]), 4);
    assert!(said.contains("differs from the backup") && !said.contains("--resume"), "{said}");
}

#[test]
fn topics_and_streams_keep_the_limits_that_a_restore_has_lifted() {
    secure::choose(None);
    let (source, http, _) = with_gateways();
    create(&source.client(), "kafka/clicks/0").append(&["x"]).unwrap();
    source.command("kafka topics create clicks").unwrap();
    assert_eq!(send(&http, "POST /v1/basins", &json!({"basin": "my-basin"})).status, 201);
    let in_basin = |http: &str, line: &str, body: &Value| {
        let headers = [("s2-basin", "my-basin"), ("content-type", "application/json")];
        try_request(http, line, &headers, body.to_string().as_bytes()).unwrap()
    };
    let stream = json!({"stream": "s", "config": {"retention_policy": {"infinite": {}}}});
    assert_eq!(in_basin(&http, "POST /v1/streams", &stream).status, 201);
    let records = json!({"records": [{"body": "x"}]});
    in_basin(&http, "POST /v1/streams/s/records", &records).ok();
    let until = std::time::UNIX_EPOCH.elapsed().unwrap().as_millis().to_string();
    std::thread::sleep(std::time::Duration::from_millis(20));
    source.command("kafka topics set clicks retention.ms=7654000 --yes").unwrap();
    in_basin(&http, "PATCH /v1/streams/s", &json!({"retention_policy": {"age": 7654}})).ok();
    let limited = |cluster: &Cluster| {
        contents(cluster).values().filter(|(log, _)| log.retention.age_s == Some(7654)).count()
    };
    assert_eq!(limited(&source), 2);
    backup(&source, &folder(&source));

    for flag in ["--without-retention", &format!("--until={until}")] {
        let (target, http, _) = with_gateways();
        assert_eq!(restore(&target, &folder(&source), &[flag]), Some(0));
        assert_eq!(restore(&target, &folder(&source), &[flag, "--resume"]), Some(0));
        assert_eq!(limited(&target), 0, "{flag}");
        // Each of these applies the catalog's retention to the log.
        target.command("kafka topics set clicks max.message.bytes=5000").unwrap();
        in_basin(&http, "POST /v1/streams/s/records", &records).ok();
        assert_eq!(limited(&target), 0, "{flag}");
    }
}
