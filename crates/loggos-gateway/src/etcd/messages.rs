//! The messages of etcd's API, with the numbers and names of its `rpc.proto`.
//!
//! They are declared here, since the crates that have them need `protoc` to be built, and have no
//! JSON. A `oneof` is its fields, which is the same on the wire. Messages with the same fields are
//! one struct. The checks under `tools/conformance/` hold all of it against etcd's own clients.

use serde_json::{Map, Value};

use super::message::{Json, Message, is_named, messages};

messages! {
    // ---- keys -------------------------------------------------------------------------------
    Header {
        1 cluster_id: u64 = (uint64),
        2 member_id: u64 = (uint64),
        3 revision: i64 = (int64),
        4 raft_term: u64 = (uint64),
    }
    Empty {}
    HeaderOnly { 1 header: Option<Header> = (message) }
    KeyValue {
        1 key: Vec<u8> = (bytes),
        2 create_revision: i64 = (int64),
        3 mod_revision: i64 = (int64),
        4 version: i64 = (int64),
        5 value: Vec<u8> = (bytes),
        6 lease: i64 = (int64),
    }
    RangeRequest {
        1 key: Vec<u8> = (bytes),
        2 range_end: Vec<u8> = (bytes),
        3 limit: i64 = (int64),
        4 revision: i64 = (int64),
        5 sort_order: i32 = (int32) ["NONE", "ASCEND", "DESCEND"],
        6 sort_target: i32 = (int32) ["KEY", "VERSION", "CREATE", "MOD", "VALUE"],
        7 serializable: bool = (bool),
        8 keys_only: bool = (bool),
        9 count_only: bool = (bool),
        10 min_mod_revision: i64 = (int64),
        11 max_mod_revision: i64 = (int64),
        12 min_create_revision: i64 = (int64),
        13 max_create_revision: i64 = (int64),
    }
    RangeResponse {
        1 header: Option<Header> = (message),
        2 kvs: Vec<KeyValue> = (message, repeated),
        3 more: bool = (bool),
        4 count: i64 = (int64),
    }
    PutRequest {
        1 key: Vec<u8> = (bytes),
        2 value: Vec<u8> = (bytes),
        3 lease: i64 = (int64),
        4 prev_kv: bool = (bool),
        5 ignore_value: bool = (bool),
        6 ignore_lease: bool = (bool),
    }
    PutResponse { 1 header: Option<Header> = (message), 2 prev_kv: Option<KeyValue> = (message) }
    DeleteRangeRequest {
        1 key: Vec<u8> = (bytes),
        2 range_end: Vec<u8> = (bytes),
        3 prev_kv: bool = (bool),
    }
    DeleteRangeResponse {
        1 header: Option<Header> = (message),
        2 deleted: i64 = (int64),
        3 prev_kvs: Vec<KeyValue> = (message, repeated),
    }
    RequestOp {
        1 request_range: Option<RangeRequest> = (message),
        2 request_put: Option<PutRequest> = (message),
        3 request_delete_range: Option<DeleteRangeRequest> = (message),
        4 request_txn: Option<TxnRequest> = (message),
    }
    ResponseOp {
        1 response_range: Option<RangeResponse> = (message),
        2 response_put: Option<PutResponse> = (message),
        3 response_delete_range: Option<DeleteRangeResponse> = (message),
        4 response_txn: Option<TxnResponse> = (message),
    }
    Compare {
        1 result: i32 = (int32) ["EQUAL", "GREATER", "LESS", "NOT_EQUAL"],
        2 target: i32 = (int32) ["VERSION", "CREATE", "MOD", "VALUE", "LEASE"],
        3 key: Vec<u8> = (bytes),
        4 version: i64 = (int64),
        5 create_revision: i64 = (int64),
        6 mod_revision: i64 = (int64),
        7 value: Vec<u8> = (bytes),
        8 lease: i64 = (int64),
        64 range_end: Vec<u8> = (bytes),
    }
    TxnRequest {
        1 compare: Vec<Compare> = (message, repeated),
        2 success: Vec<RequestOp> = (message, repeated),
        3 failure: Vec<RequestOp> = (message, repeated),
    }
    TxnResponse {
        1 header: Option<Header> = (message),
        2 succeeded: bool = (bool),
        3 responses: Vec<ResponseOp> = (message, repeated),
    }
    RevisionRequest { 1 revision: i64 = (int64) }

    // ---- watches ----------------------------------------------------------------------------
    WatchRequest {
        1 create_request: Option<WatchCreateRequest> = (message),
        2 cancel_request: Option<WatchCancelRequest> = (message),
        3 progress_request: Option<Empty> = (message),
    }
    WatchCreateRequest {
        1 key: Vec<u8> = (bytes),
        2 range_end: Vec<u8> = (bytes),
        3 start_revision: i64 = (int64),
        4 progress_notify: bool = (bool),
        5 filters: Vec<i32> = (int32, repeated) ["NOPUT", "NODELETE"],
        6 prev_kv: bool = (bool),
        7 watch_id: i64 = (int64),
        8 fragment: bool = (bool),
    }
    WatchCancelRequest { 1 watch_id: i64 = (int64) }
    Event {
        1 kind as "type": i32 = (int32) ["PUT", "DELETE"],
        2 kv: Option<KeyValue> = (message),
        3 prev_kv: Option<KeyValue> = (message),
    }
    WatchResponse {
        1 header: Option<Header> = (message),
        2 watch_id: i64 = (int64),
        3 created: bool = (bool),
        4 canceled: bool = (bool),
        5 compact_revision: i64 = (int64),
        6 cancel_reason: String = (string),
        7 fragment: bool = (bool),
        11 events: Vec<Event> = (message, repeated),
    }

    // ---- leases -----------------------------------------------------------------------------
    Lease { 1 id as "ID": i64 = (int64) }
    LeaseGrantRequest { 1 ttl as "TTL": i64 = (int64), 2 id as "ID": i64 = (int64) }
    LeaseTimeToLiveRequest { 1 id as "ID": i64 = (int64), 2 keys: bool = (bool) }
    LeaseResponse {
        1 header: Option<Header> = (message),
        2 id as "ID": i64 = (int64),
        3 ttl as "TTL": i64 = (int64),
    }
    LeaseTimeToLiveResponse {
        1 header: Option<Header> = (message),
        2 id as "ID": i64 = (int64),
        3 ttl as "TTL": i64 = (int64),
        4 granted_ttl as "grantedTTL": i64 = (int64),
        5 keys: Vec<Vec<u8>> = (bytes, repeated),
    }
    LeaseLeasesResponse {
        1 header: Option<Header> = (message),
        2 leases: Vec<Lease> = (message, repeated),
    }

    // ---- members ----------------------------------------------------------------------------
    Member {
        1 id as "ID": u64 = (uint64),
        2 name: String = (string),
        3 peer_urls as "peerURLs": Vec<String> = (string, repeated),
        4 client_urls as "clientURLs": Vec<String> = (string, repeated),
        5 is_learner as "isLearner": bool = (bool),
    }
    MemberAddRequest { 1 peer_urls: Vec<String> = (string, repeated), 2 is_learner: bool = (bool) }
    MemberAddResponse {
        1 header: Option<Header> = (message),
        2 member: Option<Member> = (message),
        3 members: Vec<Member> = (message, repeated),
    }
    MemberRequest { 1 id: u64 = (uint64), 2 peer_urls: Vec<String> = (string, repeated) }
    MemberListResponse {
        1 header: Option<Header> = (message),
        2 members: Vec<Member> = (message, repeated),
    }
    MoveLeaderRequest { 1 target_id: u64 = (uint64) }
    AuthenticateRequest { 1 name: String = (string), 2 password: String = (string) }
    AuthenticateResponse { 1 header: Option<Header> = (message), 2 token: String = (string) }
    AuthStatusResponse { 1 header: Option<Header> = (message), 2 enabled: bool = (bool) }

    // ---- maintenance ------------------------------------------------------------------------
    StatusResponse {
        1 header: Option<Header> = (message),
        2 version: String = (string),
        3 db_size as "dbSize": i64 = (int64),
        4 leader: u64 = (uint64),
        5 raft_index as "raftIndex": u64 = (uint64),
        6 raft_term as "raftTerm": u64 = (uint64),
        7 raft_applied_index as "raftAppliedIndex": u64 = (uint64),
        8 errors: Vec<String> = (string, repeated),
        9 db_size_in_use as "dbSizeInUse": i64 = (int64),
        12 db_size_quota as "dbSizeQuota": i64 = (int64),
    }
    AlarmRequest {
        1 action: i32 = (int32) ["GET", "ACTIVATE", "DEACTIVATE"],
        2 member_id: u64 = (uint64),
        3 alarm: i32 = (int32) ["NONE", "NOSPACE", "CORRUPT"],
    }
    AlarmMember {
        1 member_id as "memberID": u64 = (uint64),
        2 alarm: i32 = (int32) ["NONE", "NOSPACE", "CORRUPT"],
    }
    AlarmResponse {
        1 header: Option<Header> = (message),
        2 alarms: Vec<AlarmMember> = (message, repeated),
    }
    HashResponse {
        1 header: Option<Header> = (message),
        2 hash: u32 = (uint32),
        3 compact_revision: i64 = (int64),
        4 hash_revision: i64 = (int64),
    }
    SnapshotResponse {
        1 header: Option<Header> = (message),
        2 remaining_bytes: u64 = (uint64),
        3 blob: Vec<u8> = (bytes),
    }

    // ---- locks and elections ----------------------------------------------------------------
    CampaignRequest {
        1 name: Vec<u8> = (bytes),
        2 lease: i64 = (int64),
        3 value: Vec<u8> = (bytes),
    }
    LockResponse { 1 header: Option<Header> = (message), 2 key: Vec<u8> = (bytes) }
    UnlockRequest { 1 key: Vec<u8> = (bytes) }
    LeaderKey {
        1 name: Vec<u8> = (bytes),
        2 key: Vec<u8> = (bytes),
        3 rev: i64 = (int64),
        4 lease: i64 = (int64),
    }
    CampaignResponse {
        1 header: Option<Header> = (message),
        2 leader: Option<LeaderKey> = (message),
    }
    ProclaimRequest { 1 leader: Option<LeaderKey> = (message), 2 value: Vec<u8> = (bytes) }
    LeaderRequest { 1 name: Vec<u8> = (bytes) }
    LeaderResponse { 1 header: Option<Header> = (message), 2 kv: Option<KeyValue> = (message) }
}
