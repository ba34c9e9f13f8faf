//! Keys over HTTP: `/api/v1/consensus/…`.
//!
//! Guarantee: a change with a `client_id` and a `sequence` takes effect once, however often it is
//! sent and through whichever gateway. It returns the same `index` and `revision` each time.

use std::num::NonZeroU64;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use loggos_client::GroupId;
use loggos_client::kv::{
    Change, Compare, DEFAULT_SPACE, Delete, Event, Field, Header, KeyRange, KeySpace, KeyValue,
    KvError, Once, OpResult, Outcome, Put, Range, Replied, Revision, Txn, TxnResult, Watch,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use crate::common::app::stopped;
use crate::common::body::{EVENT_STREAM, JsonReply, SortedJson, session_response};
use crate::common::error::{ApiCode, ApiError};
use crate::common::limits::{APPEND_JSON_BYTES_MAX, HEARTBEAT_INTERVAL};
use crate::common::memory::RequestMemory;
use crate::common::request::{InQuery, Level, parse_json};
use crate::common::request_caller::Caller;
use crate::common::revisions::RevisionReaders;
use crate::common::subscription::{Start, Subscription, error_event, locate};
use crate::common::timeline::Timeline;
use crate::json::records::Encoding;

/// The number of most recent sequence numbers per client whose replies are kept.
const SEQUENCES_KEPT: u64 = 128;
/// The default and maximum time that replies are kept after a client's last change, in seconds.
const KEEP_S: u64 = Once::KEEP_S_MAX;
/// The default number of keys on one page of a range.
const RANGE_KEYS_DEFAULT: u64 = 1000;
/// The pause before resuming a watch after the client library's own retries have failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

async fn open(caller: &Caller, space: Option<&str>) -> Result<KeySpace, ApiError> {
    Ok(KeySpace::open(&caller.client().await?, space.unwrap_or(DEFAULT_SPACE)).await?)
}

/// Decodes a value that is given either as text in `name` or as base64 in `name_base64`.
fn bytes_of(
    name: &str,
    text: Option<String>,
    digits: Option<String>,
) -> Result<Option<Bytes>, ApiError> {
    match (text, digits.map(|digits| STANDARD.decode(digits))) {
        (text, None) => Ok(text.map(Bytes::from)),
        (None, Some(Ok(bytes))) => Ok(Some(bytes.into())),
        _ => Err(ApiError::bad_request(format!("give `{name}`, or base64 in `{name}_base64`"))),
    }
}

// ---- answers ------------------------------------------------------------------------------------

/// The fields that every successful response about keys has.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Consensus {
    #[cfg_attr(test, schema(inline))]
    status: Status,
    /// The slot of the change. For a read, the last applied slot.
    index: u64,
    /// The round of the current leader's ballot.
    term: u64,
    /// The node number of the current leader, or null if none is known.
    #[cfg_attr(test, schema(required))]
    leader: Option<u16>,
    /// The revision of the key space.
    revision: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(utoipa::ToSchema))]
enum Status {
    Ok,
}

impl From<Header> for Consensus {
    fn from(header: Header) -> Consensus {
        Consensus {
            status: Status::Ok,
            index: header.slot,
            term: header.term,
            leader: header.leader.map(|leader| leader.0),
            revision: header.revision.0,
        }
    }
}

/// One version of a key. Bytes that are not UTF-8 are in the fields that end in `_base64`.
#[derive(Default, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Key {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    create_revision: Option<u64>,
    mod_revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(schema_with = crate::json::openapi::deletion_flag))]
    deleted: Option<bool>,
}

fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    let (text, base64) = Encoding::Auto.encode(bytes);
    (text.map(str::to_owned), base64)
}

impl From<&KeyValue> for Key {
    fn from(kv: &KeyValue) -> Key {
        let (key, key_base64) = text_or_base64(&kv.key);
        let common = Key { key, key_base64, mod_revision: kv.mod_revision.0, ..Key::default() };
        if kv.is_tombstone() {
            return Key { deleted: Some(true), ..common };
        }
        let (value, value_base64) = text_or_base64(&kv.value);
        Key {
            value,
            value_base64,
            create_revision: Some(kv.create_revision.0),
            version: Some(kv.version),
            lease: (kv.lease.0 != 0).then_some(kv.lease.0),
            ..common
        }
    }
}

/// Converts a version of a key to the JSON used by the API and by `loggos kv --json`.
pub fn key_json(kv: &KeyValue) -> Value {
    json!(Key::from(kv))
}

// ---- changes ------------------------------------------------------------------------------------

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct SpaceQuery {
    /// The name of the key space.
    #[cfg_attr(test, param(default = json!(DEFAULT_SPACE)))]
    space: Option<String>,
}

/// The body of any change. Each path rejects the fields that it does not use.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Change))]
struct ChangeBody {
    key: Option<String>,
    /// For a deletion, an alternative to `key`.
    prefix: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    /// Apply the change only if this is the key's `mod_revision`. 0 means that the key must not
    /// exist.
    if_revision: Option<u64>,
    /// Apply the change only if the key has this value.
    if_value: Option<String>,
    /// Together with `sequence`, makes the change take effect only once.
    client_id: Option<String>,
    sequence: Option<u64>,
    /// For how many seconds a repetition is recognised: 1 to 3600, which is the default. Give 600
    /// at most if each request has its own `client_id`.
    keep_s: Option<u64>,
    /// Has no effect: a deletion always rejects an empty `prefix`.
    #[serde(default)]
    strict: bool,
    /// For a deletion: delete all keys. An alternative to `key` and `prefix`.
    #[serde(default)]
    all: bool,
}

impl ChangeBody {
    async fn read(
        caller: &Caller,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<ChangeBody, ApiError> {
        parse_json(&caller.memory.read_body(headers, body, APPEND_JSON_BYTES_MAX).await?)
    }

    fn deletion(&self) -> Result<Txn, ApiError> {
        if self.value.is_some() || self.value_base64.is_some() {
            return Err(ApiError::bad_request(
                "a deletion has no value; `if_value` is a condition",
            ));
        }
        if self.key.is_none() && (self.if_revision.is_some() || self.if_value.is_some()) {
            return Err(ApiError::bad_request("a condition needs a `key`"));
        }
        let keys = match (self.key.clone(), self.prefix.clone(), self.all) {
            (None, Some(prefix), false) if prefix.is_empty() => {
                return Err(ApiError::bad_request("`prefix` is empty; `all` deletes all keys"));
            }
            (Some(key), None, false) => KeyRange::key(key),
            (None, Some(prefix), false) => KeyRange::prefix(prefix),
            (None, None, true) => KeyRange::prefix(""),
            _ => return Err(ApiError::bad_request("give one of `key`, `prefix` and `all`")),
        };
        Ok(Txn::of(Delete::new(keys)))
    }

    fn put(&mut self) -> Result<Txn, ApiError> {
        if self.strict || self.all {
            return Err(ApiError::bad_request("`strict` and `all` are only for deletions"));
        }
        let value = bytes_of("value", self.value.take(), self.value_base64.take())?;
        let value =
            value.ok_or_else(|| ApiError::bad_request("give `value`, or `value_base64`"))?;
        match (&self.key, &self.prefix) {
            (Some(key), None) => Ok(Txn::of(Put::new(key.clone(), value))),
            _ => Err(ApiError::bad_request("give `key`, and no `prefix`")),
        }
    }

    /// Runs `txn` with the conditions from the request body added.
    async fn apply(self, space: KeySpace, mut txn: Txn) -> Result<Replied<TxnResult>, ApiError> {
        let revision = self.if_revision.map(|at| Field::ModRevision(Revision(at)));
        let fields = revision.into_iter().chain(self.if_value.map(|of| Field::Value(of.into())));
        let key = Bytes::from(self.key.unwrap_or_default());
        txn.compares.extend(fields.map(|field| Compare::equal(key.clone(), field)));
        if !txn.compares.is_empty() {
            txn = txn.or_else(Range { keys_only: true, ..Range::new(KeyRange::key(key)) });
        }
        let done = match (self.client_id, self.sequence) {
            _ if self.keep_s.is_some_and(|keep_s| !(1..=KEEP_S).contains(&keep_s)) => {
                return Err(ApiError::bad_request("`keep_s` must be from 1 to 3600"));
            }
            (None, None) if self.keep_s.is_some() => {
                return Err(ApiError::bad_request("`keep_s` needs `client_id` and `sequence`"));
            }
            (None, None) => space.change(Change::Txn(txn)).await?,
            (Some(client), Some(sequence)) if client.len() <= 128 => {
                let sequence_min = sequence.saturating_sub(SEQUENCES_KEPT - 1);
                let keep_s = self.keep_s.unwrap_or(KEEP_S);
                let once = Once { client: client.into(), sequence, sequence_min, keep_s };
                space.change_as(Some(once), Change::Txn(txn)).await?
            }
            _ => {
                return Err(ApiError::bad_request(
                    "give both `client_id` (at most 128 bytes) and `sequence`, or neither",
                ));
            }
        };
        match done.value {
            Outcome::Txn(value) if value.succeeded => Ok(Replied { header: done.header, value }),
            Outcome::Txn(value) => {
                Err(ApiError::compare_failed(value.first_key().map_or(0, |kv| kv.mod_revision.0)))
            }
            other => Err(ApiError::outcome_unknown(&format!("{other:?}"))),
        }
    }
}

/// Sets a key to a value.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/consensus/propose", tag = "keys",
    params(SpaceQuery),
    request_body = ChangeBody,
    responses((status = 200, description = "OK", body = Consensus)),
))]
pub(crate) async fn propose(
    caller: Caller,
    InQuery(query): InQuery<SpaceQuery>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Consensus> {
    put(&caller, query, ChangeBody::read(&caller, &headers, body).await?).await
}

/// Sets a key to a value if a condition holds. The condition is required.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/consensus/compare-and-set", tag = "keys",
    params(SpaceQuery),
    request_body = ChangeBody,
    responses((status = 200, description = "OK", body = Consensus)),
))]
pub(crate) async fn compare_and_set(
    caller: Caller,
    InQuery(query): InQuery<SpaceQuery>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Consensus> {
    let body = ChangeBody::read(&caller, &headers, body).await?;
    if body.if_revision.is_none() && body.if_value.is_none() {
        return Err(ApiError::bad_request("give `if_revision`, or `if_value`"));
    }
    put(&caller, query, body).await
}

async fn put(caller: &Caller, query: SpaceQuery, mut body: ChangeBody) -> JsonReply<Consensus> {
    let txn = body.put()?;
    let done = body.apply(open(caller, query.space.as_deref()).await?, txn).await?;
    Ok(SortedJson(done.header.into()))
}

fn keys_of(key: Option<String>, prefix: Option<String>) -> Result<KeyRange, ApiError> {
    match (key, prefix) {
        (Some(key), None) => Ok(KeyRange::key(key)),
        (None, Some(prefix)) => Ok(KeyRange::prefix(prefix)),
        _ => Err(ApiError::bad_request("give `key`, or `prefix`")),
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Deleted {
    #[serde(flatten)]
    consensus: Consensus,
    /// The number of deleted keys.
    deleted: u64,
}

/// Deletes a key, the keys with a prefix, or all keys.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/consensus/delete", tag = "keys",
    params(SpaceQuery),
    request_body = ChangeBody,
    responses((status = 200, description = "OK", body = inline(Deleted))),
))]
pub(crate) async fn delete(
    caller: Caller,
    InQuery(query): InQuery<SpaceQuery>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Deleted> {
    let body = ChangeBody::read(&caller, &headers, body).await?;
    let txn = body.deletion()?;
    let done = body.apply(open(&caller, query.space.as_deref()).await?, txn).await?;
    let deleted = if let [OpResult::Delete(count, _)] = done.value.results[..] { count } else { 0 };
    Ok(SortedJson(Deleted { consensus: done.header.into(), deleted }))
}

// ---- reads --------------------------------------------------------------------------------------

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct SpaceList {
    /// The names, sorted. Each group has at most 1,024 key spaces.
    spaces: Vec<String>,
}

/// Lists the key spaces. An access token must be permitted to read `kv/*`.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/consensus/spaces", tag = "keys",
    responses((status = 200, description = "OK", body = inline(SpaceList))),
))]
pub(crate) async fn spaces(caller: Caller) -> JsonReply<SpaceList> {
    let client = caller.client().await?;
    let mut spaces = Vec::new();
    for group in (0..client.group_count().await?).map(GroupId) {
        spaces.extend(KeySpace::list(&client.of_group(group)).await?);
    }
    spaces.sort();
    Ok(SortedJson(SpaceList { spaces }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct KeyQuery {
    /// The name of the key space.
    #[cfg_attr(test, param(default = json!(DEFAULT_SPACE)))]
    space: Option<String>,
    /// The key to read.
    key: String,
    /// Read as of this revision. Defaults to the newest.
    #[serde(default)]
    revision: u64,
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct FoundKey {
    #[serde(flatten)]
    consensus: Consensus,
    #[serde(flatten)]
    key: Key,
}

/// Reads one version of a key.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/consensus/query", tag = "keys",
    params(KeyQuery),
    responses((status = 200, description = "OK", body = inline(FoundKey))),
))]
pub(crate) async fn query(
    caller: Caller,
    InQuery(query): InQuery<KeyQuery>,
) -> JsonReply<FoundKey> {
    let space = open(&caller, query.space.as_deref()).await?.with_level(query.level.into());
    let range =
        Range { revision: Revision(query.revision), ..Range::new(KeyRange::key(query.key)) };
    let found = space.range(range).await?;
    let none =
        || ApiError::new(StatusCode::NOT_FOUND, ApiCode::NoSuchKey, "the key does not exist");
    let key = found.value.kvs.first().ok_or_else(none)?.into();
    Ok(SortedJson(FoundKey { consensus: found.header.into(), key }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct RangeQuery {
    /// The name of the key space.
    #[cfg_attr(test, param(default = json!(DEFAULT_SPACE)))]
    space: Option<String>,
    /// Read only the keys with this prefix.
    #[serde(default)]
    prefix: String,
    /// The first key to read, such as the previous page's `next`.
    from: Option<String>,
    /// Replaces `from` for a key that is not UTF-8.
    from_base64: Option<String>,
    /// Stop before this key.
    to: Option<String>,
    /// Fail with 410 `timeline_changed` unless this is still the value of the response header
    /// `loggos-timeline`, which changes whenever revisions may be reused.
    #[cfg_attr(test, param(value_type = Option<String>))]
    if_timeline: Option<Timeline>,
    /// The maximum number of keys.
    #[cfg_attr(test, param(
        value_type = Option<u64>, minimum = 1, default = json!(RANGE_KEYS_DEFAULT),
    ))]
    limit: Option<NonZeroU64>,
    /// Read as of this revision. Defaults to the newest.
    #[serde(default)]
    revision: u64,
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct KeyPage {
    #[serde(flatten)]
    consensus: Consensus,
    keys: Vec<Key>,
    /// The value of `from` for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    next: Option<String>,
    /// Replaces `next` if that key is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    next_base64: Option<String>,
}

/// Reads one page of a range of keys.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/consensus/range", tag = "keys",
    params(RangeQuery),
    responses((status = 200, description = "OK", body = inline(KeyPage))),
))]
pub(crate) async fn range(
    caller: Caller,
    InQuery(query): InQuery<RangeQuery>,
) -> Result<(Timeline, SortedJson<KeyPage>), ApiError> {
    let space = open(&caller, query.space.as_deref()).await?.with_level(query.level.into());
    let mut keys = KeyRange::prefix(query.prefix);
    if let Some(to) =
        query.to.filter(|to| keys.contains(to.as_bytes()) || to.as_bytes() < &keys.start[..])
    {
        // In a `KeyRange`, an empty end means a single key and a zero byte means no upper bound.
        if to.as_bytes() <= &b"\0"[..] {
            return Err(ApiError::bad_request("`to` is before every key"));
        }
        keys.end = to.into();
    }
    keys.start =
        keys.start.max(bytes_of("from", query.from, query.from_base64)?.unwrap_or_default());
    // Fetch one extra key to learn where the next page begins.
    let limit = query.limit.map_or(RANGE_KEYS_DEFAULT, u64::from);
    let range = Range {
        revision: Revision(query.revision),
        limit: limit.saturating_add(1),
        ..Range::new(keys)
    };
    let page = space.page(range).await;
    // A change of timeline explains why the revision is missing, so it is reported first.
    let timeline = Timeline::of_keys(space.client())?.check(query.if_timeline)?;
    let Replied { header, value: (mut found, next) } = page?;
    let next = if found.kvs.len() as u64 > limit { found.kvs.pop().map(|kv| kv.key) } else { next };
    let (next, next_base64) = next.as_deref().map(text_or_base64).unwrap_or_default();
    let keys = found.kvs.iter().map(Key::from).collect();
    Ok((timeline, SortedJson(KeyPage { consensus: header.into(), keys, next, next_base64 })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct WatchQuery {
    /// The name of the key space.
    #[cfg_attr(test, param(default = json!(DEFAULT_SPACE)))]
    space: Option<String>,
    /// Watch only this key. Cannot be combined with `prefix`.
    key: Option<String>,
    /// Watch all keys with this prefix.
    prefix: Option<String>,
    /// The first revision to report. Defaults to the next one. `Last-Event-ID` overrides it.
    from: Option<u64>,
    /// Fail with 410 `timeline_changed` unless this is still the value of the response header
    /// `loggos-timeline`, which changes whenever revisions may be reused.
    #[cfg_attr(test, param(value_type = Option<String>))]
    if_timeline: Option<Timeline>,
}

/// Streams the changes of keys as Server-Sent Events.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/consensus/watch", tag = "keys",
    params(WatchQuery),
    responses((
        status = 200, body = String, content_type = "text/event-stream",
        description = "One event per revision, with the revision as its id and a list of Key as \
                       its data. An `error` event ends the stream.",
    )),
))]
pub(crate) async fn watch(
    caller: Caller,
    InQuery(query): InQuery<WatchQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let (permit, keys) = (caller.admit_subscriber()?, keys_of(query.key, query.prefix)?);
    let name = query.space.as_deref().unwrap_or(DEFAULT_SPACE);
    let space = KeySpace::open(&caller.followers().await?, name).await?;
    let subscription = Subscription::new(&headers, query.if_timeline)?;
    let find = |level| {
        let space = space.with_level(level);
        async move {
            let Replied { header, value: status } = space.status().await?;
            let (timeline, tail) = (Timeline::of_keys(space.client())?, header.revision.next().0);
            let start = subscription.start(timeline, query.from.unwrap_or(tail), tail)?;
            if start.next < status.compacted.0 {
                return Err(ApiError::compacted(status.compacted.0));
            }
            Ok(start)
        }
    };
    let start = locate(find).await?;
    let (pieces, response) = session_response(EVENT_STREAM, permit);
    let mut stop = caller.app.stop.clone();
    tokio::spawn(async move {
        let watch_from = |next| space.watch(keys.clone(), Revision(next));
        let limits = (&caller.memory, &caller.app.revision_readers);
        tokio::select! {
            _ = feed(watch_from, start, &pieces, limits) => {}
            () = pieces.closed() => {}
            () = stopped(&mut stop) => {}
        }
    });
    Ok((start.timeline, response).into_response())
}

/// Ends when the client has gone, or with an event that says why the watch cannot go on.
async fn feed(
    watch_from: impl Fn(u64) -> Watch,
    start: Start,
    pieces: &mpsc::Sender<Bytes>,
    (memory, readers): (&RequestMemory, &RevisionReaders),
) -> Result<(), mpsc::error::SendError<Bytes>> {
    // Send an id, so that a client that reconnects before its first event resumes from here.
    let opening = format!(": watching\nid: {}\n\n", start.next.saturating_sub(1));
    pieces.send((opening + &start.cursor(start.next)).into()).await?;
    let (mut next, mut sent_at) = (start.next, Instant::now());
    let (mut watch, mut is_large) = (watch_from(next), false);
    loop {
        let page = if is_large { readers.read(&mut watch).await } else { watch.progress().await };
        let progress = page.map(|Replied { header, value: events }| {
            // A lagging replica reports an earlier revision.
            next = next.max(header.revision.next().0);
            events
        });
        // A large revision is read again from its start, when it is this watch's turn.
        is_large = watch.is_within_revision();
        if is_large {
            watch = watch_from(next).resumed();
        }
        let text = match progress {
            Ok(events) if !events.is_empty() => render(&events, start),
            Ok(_) if sent_at.elapsed() < HEARTBEAT_INTERVAL => continue,
            // The cursor advances, so that an idle watch can resume after a history compaction.
            Ok(_) => format!(": heartbeat\n\n{}", start.cursor(next)),
            Err(error) if KvError::is_transient(&error) => {
                sleep(RETRY_PAUSE).await;
                ": no node answers, trying again\n\n".to_owned()
            }
            Err(error) => return pieces.send(error_event(&error.into()).into()).await,
        };
        match memory.charge_piece(text.into()) {
            Ok(piece) => pieces.send(piece).await?,
            Err(error) => return pieces.send(error_event(&error).into()).await,
        }
        sent_at = Instant::now();
    }
}

fn render(events: &[Event], start: Start) -> String {
    let event = |events: &[Event]| {
        let changes: Value = events.iter().map(|event| key_json(&event.kv)).collect();
        let revision = events[0].kv.mod_revision;
        format!("id: {revision}\ndata: {changes}\n\n{}", start.cursor(revision.next().0))
    };
    events.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision).map(event).collect()
}
