//! No reader takes the placeholder of a lost record for a record with an empty body.

use loggos_client::{
    ClientError, ErrorCode, LOST_HEADER, NewRecord, Position, ReadOptions, RecordBatch,
};
use serde_json::{Value, json};

use crate::harness::http::{Gateways, get};
use crate::harness::{assert_refused, run};

/// The record at position 1 is lost, and the one at position 2 is empty.
fn start() -> Gateways {
    let gateways = Gateways::start(&[]);
    let lost = NewRecord::new("").with_header(LOST_HEADER, "");
    let records = [NewRecord::new("a"), lost, NewRecord::new(""), NewRecord::new("b")];
    gateways.cluster.client().append(&records).unwrap();
    gateways
}

#[test]
fn the_command_line_stops_at_a_lost_record_or_marks_it() {
    let Gateways { cluster, .. } = start();
    let stopped = run(&["read", "--target", &cluster.targets()]);
    assert_refused(&stopped, 3, &["position 1 is lost", "--skip-lost"]);
    assert_eq!(stopped.stdout, b"a\n");
    assert_eq!(cluster.command("read --count 1").unwrap(), "a\n");
    assert_eq!(cluster.command("read --skip-lost --count 3").unwrap(), "a\n\nb\n");
    let printed = cluster.command("read --json --from 1 --to 2").unwrap();
    let marked: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!((&marked["lost"], marked.get("value")), (&json!(true), None));
}

#[test]
fn http_returns_no_value_for_a_lost_record() {
    let gateways = start();
    let get = |path: &str| get(&gateways.http, &format!("/api/v1/{path}"));
    let lost = get("logs/default/records/1");
    assert_eq!((lost.status, &lost.json()["error"]["code"]), (410, &json!("lost")));
    assert_eq!(get("logs/default/records/2").status, 200);
    for (path, list, value) in
        [("logs/default/records", "records", "value"), ("log/entries", "entries", "command")]
    {
        let page = get(path).ok();
        let [lost, empty] =
            [1, 2].map(|at| (page[list][at].get("lost"), page[list][at].get(value)));
        assert_eq!([lost, empty], [(Some(&json!(true)), None), (None, Some(&json!("")))]);
    }
}

#[test]
fn the_library_fails_at_a_lost_record_unless_it_is_asked_for_placeholders() {
    let Gateways { cluster, .. } = start();
    let is_lost = |error| matches!(error, ClientError::Server { code: ErrorCode::Corrupted, .. });
    let client = cluster.client();
    let read = |from| client.read(Position(from), ReadOptions::default());
    assert_eq!(read(0).as_ref().map(RecordBatch::next), Ok(Position(1)));
    assert!(read(1).is_err_and(is_lost));
    assert_eq!(read(2).unwrap().count(), 2);
    client.block_on(async |client| {
        let mut subscriber = client.follow(Position(0));
        assert_eq!(subscriber.next_batch().await.unwrap().len(), 1);
        for _ in 0..2 {
            assert!(subscriber.next().await.is_err_and(is_lost));
        }
    });
    let all = client.with_lost_records().read(Position(0), ReadOptions::default()).unwrap();
    assert_eq!(Vec::from_iter(all.iter().map(|of| of.is_lost())), [false, true, false, false]);
}
