//! Pins the protobuf encoding and the JSON of every message, because clients depend on both.

use std::fmt::Debug;

use serde_json::{Value, json};

use super::{Json, Message};
use crate::etcd::messages::*;

fn parse<M: Message>(json: Value) -> Option<M> {
    M::from_json(&json, &[])
}

/// Decodes a hexadecimal protobuf encoding, and checks that the message encodes to the same bytes.
#[track_caller]
fn decode<M: Message>(hex: &str) -> M {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(byte).collect();
    let message = M::decode(&bytes[..]).unwrap();
    assert_eq!(message.encode_to_vec(), bytes);
    message
}

/// Checks that the JSON and the protobuf encoding are read as the same request.
#[track_caller]
fn request<M: Message + Debug + PartialEq>(json: Value, hex: &str) {
    assert_eq!(parse(json), Some(decode::<M>(hex)));
}

/// Checks the JSON of the encoded response, and that a response of defaults has no fields.
#[track_caller]
fn response<M: Message>(json: Value, hex: &str) {
    assert_eq!(decode::<M>(hex).to_json(&[]), Some(json));
    assert_eq!(M::default().to_json(&[]), Some(json!({})));
}

#[test]
fn every_request_field_keeps_its_name_and_number() {
    request::<RangeRequest>(
        json!({
            "key": "YQ==", "range_end": "Yg==", "limit": "3", "revision": "4",
            "sort_order": "DESCEND", "sort_target": "VALUE", "serializable": true,
            "keys_only": true, "count_only": true, "min_mod_revision": "10",
            "max_mod_revision": "11", "min_create_revision": "12", "max_create_revision": "13",
        }),
        "0a01611201621803200428023004380140014801500a580b600c680d",
    );
    request::<PutRequest>(
        json!({
            "key": "YQ==", "value": "Yg==", "lease": "3", "prev_kv": true, "ignore_value": true,
            "ignore_lease": true,
        }),
        "0a01611201621803200128013001",
    );
    request::<DeleteRangeRequest>(
        json!({"key": "YQ==", "range_end": "Yg==", "prev_kv": true}),
        "0a01611201621801",
    );
    request::<RequestOp>(
        json!({
            "request_range": {}, "request_put": {}, "request_delete_range": {}, "request_txn": {},
        }),
        "0a0012001a002200",
    );
    request::<Compare>(
        json!({
            "result": "NOT_EQUAL", "target": "LEASE", "key": "Yw==", "version": "4",
            "create_revision": "5", "mod_revision": "6", "value": "Zw==", "lease": "8",
            "range_end": "bA==",
        }),
        "080310041a01632004280530063a016740088204016c",
    );
    request::<TxnRequest>(
        json!({"compare": [{}], "success": [{}], "failure": [{}]}),
        "0a0012001a00",
    );
    request::<RevisionRequest>(json!({"revision": "1"}), "0801");
    request::<WatchRequest>(
        json!({"create_request": {}, "cancel_request": {}, "progress_request": {}}),
        "0a0012001a00",
    );
    request::<WatchCreateRequest>(
        json!({
            "key": "YQ==", "range_end": "Yg==", "start_revision": "3", "progress_notify": true,
            "filters": ["NODELETE"], "prev_kv": true, "watch_id": "7", "fragment": true,
        }),
        "0a0161120162180320012a0101300138074001",
    );
    request::<WatchCancelRequest>(json!({"watch_id": "1"}), "0801");
    request::<LeaseGrantRequest>(json!({"TTL": "1", "ID": "2"}), "08011002");
    request::<LeaseTimeToLiveRequest>(json!({"ID": "1", "keys": true}), "08011001");
    request::<MemberAddRequest>(json!({"peerURLs": ["a"], "isLearner": true}), "0a01611001");
    request::<MemberRequest>(json!({"ID": "1", "peerURLs": ["b"]}), "0801120162");
    request::<MoveLeaderRequest>(json!({"targetID": "1"}), "0801");
    request::<AuthenticateRequest>(json!({"name": "a", "password": "b"}), "0a0161120162");
    request::<AlarmRequest>(
        json!({"action": "DEACTIVATE", "memberID": "2", "alarm": "CORRUPT"}),
        "080210021802",
    );
    request::<CampaignRequest>(
        json!({"name": "YQ==", "lease": "2", "value": "Yw=="}),
        "0a016110021a0163",
    );
    request::<UnlockRequest>(json!({"key": "YQ=="}), "0a0161");
    request::<ProclaimRequest>(json!({"leader": {}, "value": "Yg=="}), "0a00120162");
    request::<LeaderRequest>(json!({"name": "YQ=="}), "0a0161");
}

#[test]
fn every_response_field_keeps_its_name_and_number() {
    response::<Header>(
        json!({"cluster_id": "1", "member_id": "2", "revision": "3", "raft_term": "4"}),
        "0801100218032004",
    );
    response::<Empty>(json!({}), "");
    response::<HeaderOnly>(json!({"header": {}}), "0a00");
    response::<KeyValue>(
        json!({
            "key": "YQ==", "create_revision": "2", "mod_revision": "3", "version": "4",
            "value": "ZQ==", "lease": "6",
        }),
        "0a01611002180320042a01653006",
    );
    response::<RangeResponse>(
        json!({"header": {}, "kvs": [{}], "more": true, "count": "4"}),
        "0a00120018012004",
    );
    response::<PutResponse>(json!({"header": {}, "prev_kv": {}}), "0a001200");
    response::<DeleteRangeResponse>(
        json!({"header": {}, "deleted": "2", "prev_kvs": [{}]}),
        "0a0010021a00",
    );
    response::<ResponseOp>(
        json!({
            "response_range": {}, "response_put": {}, "response_delete_range": {},
            "response_txn": {},
        }),
        "0a0012001a002200",
    );
    response::<TxnResponse>(
        json!({"header": {}, "succeeded": true, "responses": [{}]}),
        "0a0010011a00",
    );
    response::<Event>(json!({"type": "DELETE", "kv": {}, "prev_kv": {}}), "080112001a00");
    response::<WatchResponse>(
        json!({
            "header": {}, "watch_id": "2", "created": true, "canceled": true,
            "compact_revision": "5", "cancel_reason": "f", "fragment": true, "events": [{}],
        }),
        "0a00100218012001280532016638015a00",
    );
    // The requests to renew and to revoke a lease have the same field.
    request::<Lease>(json!({"ID": "1"}), "0801");
    response::<Lease>(json!({"ID": "1"}), "0801");
    response::<LeaseResponse>(json!({"header": {}, "ID": "2", "TTL": "3"}), "0a0010021803");
    response::<LeaseTimeToLiveResponse>(
        json!({"header": {}, "ID": "2", "TTL": "3", "grantedTTL": "4", "keys": ["ZQ=="]}),
        "0a001002180320042a0165",
    );
    response::<LeaseLeasesResponse>(json!({"header": {}, "leases": [{}]}), "0a001200");
    response::<Member>(
        json!({"ID": "1", "name": "b", "peerURLs": ["c"], "clientURLs": ["d"], "isLearner": true}),
        "08011201621a01632201642801",
    );
    response::<MemberAddResponse>(
        json!({"header": {}, "member": {}, "members": [{}]}),
        "0a0012001a00",
    );
    response::<MemberListResponse>(json!({"header": {}, "members": [{}]}), "0a001200");
    response::<AuthenticateResponse>(json!({"header": {}, "token": "b"}), "0a00120162");
    response::<AuthStatusResponse>(json!({"header": {}, "enabled": true}), "0a001001");
    response::<StatusResponse>(
        json!({
            "header": {}, "version": "b", "dbSize": "3", "leader": "4", "raftIndex": "5",
            "raftTerm": "6", "raftAppliedIndex": "7", "errors": ["h"], "dbSizeInUse": "9",
            "dbSizeQuota": "12",
        }),
        "0a00120162180320042805300638074201684809600c",
    );
    response::<AlarmMember>(json!({"memberID": "1", "alarm": "CORRUPT"}), "08011002");
    response::<AlarmResponse>(json!({"header": {}, "alarms": [{}]}), "0a001200");
    response::<HashResponse>(
        json!({"header": {}, "hash": 2, "compact_revision": "3", "hash_revision": "4"}),
        "0a00100218032004",
    );
    response::<SnapshotResponse>(
        json!({"header": {}, "remaining_bytes": "2", "blob": "Yw=="}),
        "0a0010021a0163",
    );
    response::<LockResponse>(json!({"header": {}, "key": "Yg=="}), "0a00120162");
    // Clients also send it back, to proclaim a value or to resign.
    request::<LeaderKey>(
        json!({"name": "YQ==", "key": "Yg==", "rev": "3", "lease": "4"}),
        "0a016112016218032004",
    );
    response::<LeaderKey>(
        json!({"name": "YQ==", "key": "Yg==", "rev": "3", "lease": "4"}),
        "0a016112016218032004",
    );
    response::<CampaignResponse>(json!({"header": {}, "leader": {}}), "0a001200");
    response::<LeaderResponse>(json!({"header": {}, "kv": {}}), "0a001200");
}

#[test]
fn requests_may_spell_names_and_numbers_either_way() {
    let spellings = [
        json!({"key": "YQ==", "target": "MOD", "mod_revision": "7", "other": 1}),
        json!({"key": "YQ==", "target": 2, "modRevision": 7, "value": null}),
    ];
    let expected = Compare { key: b"a".into(), target: 2, mod_revision: 7, ..Compare::default() };
    for spelling in spellings {
        assert_eq!(Compare::from_json(&spelling, &[]), Some(expected.clone()));
    }
    let grant = LeaseGrantRequest::from_json(&json!({"TTL": 5, "ID": "-1"}), &[]);
    assert_eq!(grant, Some(LeaseGrantRequest { ttl: 5, id: -1 }));
    assert_eq!(Compare::from_json(&json!({"target": "SIZE"}), &[]), None);
}

#[test]
fn responses_leave_defaults_out() {
    let kv = Some(KeyValue { key: b"a".into(), mod_revision: 3, ..KeyValue::default() });
    let expected = json!({"type": "DELETE", "kv": {"key": "YQ==", "mod_revision": "3"}});
    assert_eq!(Event { kind: 1, kv, prev_kv: None }.to_json(&[]), Some(expected));
}

#[test]
fn field_names_ignore_case_and_underscores() {
    for json in [json!({"ttl": 5, "id": 6}), json!({"Ttl": 5, "i_d": 6})] {
        assert_eq!(parse(json), Some(LeaseGrantRequest { ttl: 5, id: 6 }));
    }
    for name in ["peerURLs", "peerUrls", "peer_urls"] {
        let added: MemberAddRequest = parse(json!({name: ["a"]})).unwrap();
        assert_eq!(added.peer_urls, ["a"], "{name}");
    }
}

#[test]
fn null_and_unused_fields_are_ignored() {
    let nulls = json!({"key": null, "limit": null, "sort_order": null, "keys_only": null});
    assert_eq!(parse(nulls), Some(RangeRequest::default()));
    assert_eq!(parse(json!({"success": null})), Some(TxnRequest::default()));
    let compaction = json!({"revision": 3, "physical": "not even a boolean"});
    assert_eq!(parse(compaction), Some(RevisionRequest { revision: 3 }));
}

#[test]
fn values_of_the_wrong_type_are_rejected() {
    let wrong = [
        json!([]),
        json!({"limit": 1.5}),
        json!({"limit": "9223372036854775808"}),
        json!({"keys_only": "true"}),
        json!({"key": "YQ"}),
        json!({"sort_order": "ascend"}),
    ];
    for json in wrong {
        assert_eq!(parse::<RangeRequest>(json.clone()), None, "{json}");
    }
}

#[test]
fn bytes_are_read_in_both_base64_alphabets() {
    for key in ["+/8=", "-_8="] {
        assert_eq!(parse(json!({"key": key})), Some(UnlockRequest { key: vec![0xfb, 0xff] }));
    }
}

#[test]
fn numbers_keep_their_sign_and_all_64_bits() {
    response::<Header>(
        json!({"cluster_id": "18446744073709551615", "revision": "-1"}),
        "08ffffffffffffffffff0118ffffffffffffffffff01",
    );
}

#[test]
fn enums_keep_their_numbers() {
    let names = ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"];
    for (number, name) in (0..).zip(names) {
        assert_eq!(parse::<Compare>(json!({"target": name})).unwrap().target, number);
    }
    // Each method reports an unknown number with its own error.
    assert_eq!(parse::<Compare>(json!({"target": 9})).unwrap().target, 9);
    response::<AlarmMember>(json!({"alarm": 9}), "1009");
}

/// `kv::txn` rejects an operation with two requests, so it must see both of them.
#[test]
fn a_oneof_keeps_all_alternatives_that_were_sent() {
    let op: RequestOp = decode("0a001200");
    assert!(op.request_range.is_some() && op.request_put.is_some());
}
