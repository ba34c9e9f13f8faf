//! No route destroys the gateways' internal logs, and `status` reports those that are missing.

use loggos_client::{FenceToken, LogConfig, LogId, Position, ReadLevel, Retention};
use serde_json::{Value, json};

use super::kafka::client::Kafka;
use crate::harness::http::{Gateways, get, send, try_request};
use crate::harness::{free_address, wait_for};

#[test]
fn every_route_refuses_to_destroy_a_catalog() {
    let broker = free_address();
    let Gateways { cluster, http, .. } = &Gateways::start(&["--kafka", &broker]);
    Kafka::connect(&broker).create_topic("orders", 1);
    for basin in ["first-basin", "second-basin"] {
        send(http, "POST /v1/basins", &json!({"basin": basin})).ok();
    }
    let client = cluster.client();
    let retention = Retention { records: Some(1), ..Retention::default() };
    for name in ["loggos/kafka/topics", "s2/catalog"] {
        let find = || client.find_log(name, ReadLevel::ReadIndex).unwrap().expect("it exists");
        let before = find();
        for line in [
            format!("log set {name} --retention-age 1s"),
            format!("log delete {name}"),
            format!("log fence --log {name} --token 9"),
            format!("trim --log {name} --before 1 --fence 1"),
            format!("append --log {name}"),
        ] {
            let error = cluster.command(&line).expect_err(&line);
            assert!(error.contains("is internal"), "{line}: {error}");
        }

        let path = format!("/api/v1/logs/{}", name.replace('/', "%2F"));
        for reply in [
            send(http, &format!("PATCH {path}"), &json!({"retention": {"age_s": 1}})),
            send(http, &format!("POST {path}/trim"), &json!({"all": true})),
            send(http, &format!("POST {path}/fence"), &json!({"token": 9})),
            send(
                http,
                &format!("POST {path}/records?fence=1"),
                &json!({"records": [{"value": ""}]}),
            ),
            try_request(http, &format!("DELETE {path}"), &[], &[]).unwrap(),
        ] {
            let body = reply.json().to_string();
            assert!(reply.status == 400 && body.contains("is internal"), "{body}");
        }

        let log = client.of_log(LogId(before.log));
        log.set_retention(retention).unwrap_err();
        log.trim_all((before.fence > 0).then_some(FenceToken(before.fence))).unwrap_err();
        log.trim(Position(1), None).unwrap_err();
        log.trim(Position(0), Some(FenceToken(9))).unwrap_err();
        log.fence(FenceToken(9)).unwrap_err();
        log.delete_log(log.log()).unwrap_err();
        assert_eq!(find(), before);
    }
    let limited = LogConfig { retention, ..LogConfig::named("loggos/kafka/groups/3") };
    client.create_log(&limited).unwrap_err();
    wait_for("it is healthy", || cluster.command("status --check healthy").ok());
}

#[test]
fn missing_catalogs_are_reported_everywhere() {
    let Gateways { cluster, http, .. } = &Gateways::start(&[]);
    let has_metric = |count: u32| {
        let sample = format!("loggos_danger{{kind=\"catalog\"}} {count}");
        String::from_utf8_lossy(get(http, "/metrics").body.as_ref()).contains(&sample)
    };
    assert!(has_metric(0));
    for name in ["s2/my-basin-1/a.0123456789abcdef", "kafka/orders/0", "loggos/kafka/groups/0"] {
        cluster.command(&format!("log create {name}")).unwrap();
    }
    let text = cluster.command("status --check").expect("it is available");
    assert_eq!(text.matches("danger: the internal log").count(), 2, "{text}");
    let (_, closed) = std::io::pipe().unwrap();
    let mut check = crate::harness::loggos();
    check.args(["status", "--check", "healthy", "--target", &cluster.targets()]).stdout(closed);
    assert_eq!(check.output().unwrap().status.code(), Some(1));
    let error = cluster.command("status --check healthy").unwrap_err();
    assert!(error.contains("\"s2/catalog\" is missing"), "{error}");
    let status: Value = serde_json::from_str(&cluster.command("status --json").unwrap()).unwrap();
    assert_eq!(status["dangers"][0]["kind"], "catalog");
    wait_for("the metric counts both", || has_metric(2).then_some(()));
    assert_eq!(get(http, "/api/v1/cluster/status").ok()["dangers"], status["dangers"]);
}
