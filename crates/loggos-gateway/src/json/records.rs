//! The records of a log: append and read.

mod lines;

use std::iter::from_fn;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use loggos_client::{
    AppendOptions, Client, ClientError, FenceToken, Headers, NewRecord, Position, ReadOptions,
    Record, RecordBatch, TOMBSTONE_HEADER,
};
use loggos_protocol::internal_logs::require_ordinary;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::common::app::{App, stopped};
use crate::common::body::{Chunks, JsonReply, SortedJson};
use crate::common::error::{ApiCode, ApiError};
use crate::common::expansion::hold_json_items;
use crate::common::huge_responses::Admission;
use crate::common::limits::{
    APPEND_JSON_BYTES_MAX, CHUNK_BYTES, READ_RECORDS_DEFAULT, READ_WAIT_MAX,
};
use crate::common::request::{
    InPath, InQuery, Level, accepts, check_record_count, fence, is_form, is_json, parse_json,
};
use crate::common::request_caller::Caller;
use crate::common::timeline::Timeline;

/// The largest record of any log.
pub(crate) const RECORD_BYTES_MAX: usize = 1024 * 1024;
/// The most records in one append, and in one read.
pub(crate) const RECORDS_MAX: u32 = 16 * 1024;

/// Carries the arrival time when the response body is a single raw record.
pub(crate) const TIMESTAMP_HEADER: HeaderName = HeaderName::from_static("loggos-timestamp-ms");
/// These repeat the fields of a [`RecordPage`], which NDJSON has no place for.
pub(crate) const NEXT_HEADER: HeaderName = HeaderName::from_static("loggos-next");
pub(crate) const TAIL_HEADER: HeaderName = HeaderName::from_static("loggos-tail");
const NDJSON: &str = "application/x-ndjson";

/// How bytes are represented in JSON.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(default = "auto"))]
pub(crate) enum Encoding {
    /// As text where they are UTF-8, else in base64.
    #[default]
    Auto,
    /// In base64, whatever they are.
    Base64,
}

impl Encoding {
    /// Returns the values of a text field and of its `_base64` twin. Exactly one of them is set.
    pub(crate) fn encode(self, bytes: &[u8]) -> (Option<&str>, Option<String>) {
        let text = str::from_utf8(bytes).ok().filter(|_| self == Encoding::Auto);
        (text, text.is_none().then(|| STANDARD.encode(bytes)))
    }
}

#[derive(Serialize)]
struct JsonHeader<'r> {
    name: &'r str,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Record))]
struct JsonRecord<'r> {
    position: u64,
    /// When the record arrived, in milliseconds since 1970.
    timestamp_ms: u64,
    /// The time that the writer gave the record, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_timestamp_ms: Option<u64>,
    /// The headers, in the writer's order. The header `key` is the record's key.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(test, schema(value_type = Vec<JsonNewHeader>))]
    headers: Vec<JsonHeader<'r>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'r str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    /// Present instead of a value if an operator has given the record up as lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<bool>,
}

/// Returns `value` and `value_base64`. A lost record has neither, so that it cannot be taken for an
/// empty one.
fn value_of(record: &Record, encoding: Encoding) -> (Option<&str>, Option<String>) {
    if record.is_lost() { (None, None) } else { encoding.encode(&record.bytes) }
}

/// Adds `{"position":7,"timestamp_ms":…,"value":"text"}`, or the same with `value_base64`. Headers
/// and the client's timestamp are included if the record has any.
pub(crate) fn write_json(record: &Record, encoding: Encoding, out: &mut Vec<u8>) {
    let header = |(name, bytes)| {
        let (value, value_base64) = encoding.encode(bytes);
        JsonHeader { name, value, value_base64 }
    };
    let (value, value_base64) = value_of(record, encoding);
    let record = JsonRecord {
        position: record.position.0,
        timestamp_ms: record.timestamp_ms,
        client_timestamp_ms: record.client_timestamp_ms,
        headers: record.headers.iter().map(header).collect(),
        value,
        value_base64,
        lost: record.is_lost().then_some(true),
    };
    serde_json::to_writer(out, &record).expect("memory takes numbers and text");
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct AppendQuery {
    /// Append only if this is the log's next position, and otherwise fail with 412.
    if_tail: Option<u64>,
    /// The writer's fencing token. The append fails with 409 if the log has accepted a higher one.
    #[serde(default, deserialize_with = "fence")]
    #[cfg_attr(test, param(value_type = Option<u64>, minimum = 1))]
    fence: Option<FenceToken>,
    /// With `lines`, each line of the body is one record, as in NDJSON. Blank lines are skipped.
    #[cfg_attr(test, param(inline))]
    split: Option<Split>,
}

/// How a body is divided into records.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(utoipa::ToSchema))]
enum Split {
    Lines,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct AppendBody {
    #[cfg_attr(test, schema(min_items = 1, max_items = 16384))]
    records: Vec<JsonNewRecord>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = NewRecord))]
pub(super) struct JsonNewRecord {
    /// The time that the writer gave the record, in milliseconds since 1970.
    client_timestamp_ms: Option<u64>,
    /// The headers, in the writer's order. The header `key` is the record's key.
    #[serde(default)]
    headers: Vec<JsonNewHeader>,
    /// Deletes the record's key from a compacted log. A tombstone has no value, and is read with
    /// the header `loggos-null`.
    #[serde(default)]
    tombstone: bool,
    value: Option<String>,
    value_base64: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Header))]
struct JsonNewHeader {
    name: String,
    value: Option<String>,
    value_base64: Option<String>,
}

/// Decodes whichever of `value` and `value_base64` is set. `place` names the item in errors.
fn decode(
    value: Option<String>,
    value_base64: Option<String>,
    place: impl Fn() -> String,
) -> Result<Bytes, ApiError> {
    match (value, value_base64) {
        (Some(text), None) => Ok(text.into()),
        (None, Some(text)) => STANDARD
            .decode(text)
            .map(Bytes::from)
            .map_err(|error| ApiError::bad_request(format!("{}.value_base64: {error}", place()))),
        _ => {
            let why = format!("{} needs exactly one of value and value_base64", place());
            Err(ApiError::bad_request(why))
        }
    }
}

impl JsonNewRecord {
    pub(super) fn into_record(self, index: usize) -> Result<NewRecord, ApiError> {
        let JsonNewRecord { client_timestamp_ms, headers, tombstone, value, value_base64 } = self;
        let header = |(at, header): (usize, JsonNewHeader)| {
            let JsonNewHeader { name, value, value_base64 } = header;
            let place = || format!("records[{index}].headers[{at}]");
            Ok((name, decode(value, value_base64, place)?))
        };
        let headers: Result<Headers, ApiError> =
            headers.into_iter().enumerate().map(header).collect();
        if tombstone {
            let record = NewRecord { bytes: Bytes::new(), headers: headers?, client_timestamp_ms };
            if record.headers.key().is_none() || value.or(value_base64).is_some() {
                let why = format!(
                    "records[{index}] is a tombstone, so it needs the header key and no value"
                );
                return Err(ApiError::bad_request(why));
            }
            return Ok(record.with_header(TOMBSTONE_HEADER, []));
        }
        if value.is_none() && value_base64.is_none() {
            return Err(ApiError::bad_request(format!(
                "records[{index}] needs exactly one of value and value_base64; to delete a key \
                 from a compacted log, send \"tombstone\": true"
            )));
        }
        let bytes = decode(value, value_base64, || format!("records[{index}]"))?;
        Ok(NewRecord { bytes, headers: headers?, client_timestamp_ms })
    }
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Appended {
    /// The position of the first record. The others follow it without gaps.
    first: u64,
    #[cfg_attr(test, schema(minimum = 1))]
    count: u32,
}

impl From<loggos_client::Appended> for Appended {
    fn from(appended: loggos_client::Appended) -> Appended {
        Appended { first: appended.first.0, count: appended.count }
    }
}

/// Appends records atomically, in the given order.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/logs/{name}/records", tag = "records",
    params(crate::json::openapi::LogName, AppendQuery),
    request_body(
        description = "JSON with one or more records. A body of any other type is one record. \
                       With `split=lines`, a body of any type has one record per line.",
        content(
            (inline(AppendBody) = "application/json"),
            (serde_json::Value = "application/octet-stream"),
            (String = "application/x-ndjson"),
            (String = "text/plain"),
        ),
    ),
    responses((status = 200, description = "OK", body = inline(Appended))),
))]
pub(crate) async fn append(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<AppendQuery>,
    request: Request,
) -> JsonReply<Appended> {
    let (Parts { headers, .. }, body) = request.into_parts();
    if is_form(&headers) {
        let why = match query.split {
            Some(Split::Lines) => {
                "specify content-type application/x-ndjson or text/plain; with curl, use \
                 --data-binary, because -d removes a file's line breaks"
            }
            None => {
                "specify content-type application/json, or \
                 application/octet-stream for a single raw record"
            }
        };
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, ApiCode::NoContentType, why));
    }
    let is_json = is_json(&headers);
    let bytes_max =
        if is_json || query.split.is_some() { APPEND_JSON_BYTES_MAX } else { RECORD_BYTES_MAX };
    let body = caller.memory.read_body(&headers, body, bytes_max).await?;
    let records: Vec<NewRecord> = if let Some(Split::Lines) = query.split {
        lines::split(&headers, &body)?
    } else if is_json {
        check_record_count(&body, RECORDS_MAX as usize)?;
        hold_json_items(&caller.memory, &body)?;
        let AppendBody { records } = parse_json(&body)?;
        let records = records.into_iter().enumerate();
        records.map(|(index, record)| record.into_record(index)).collect::<Result<_, _>>()?
    } else {
        vec![NewRecord::new(body)]
    };
    require_ordinary(&name, "appended to").map_err(ApiError::bad_request)?;
    let options = AppendOptions { if_tail: query.if_tail.map(Position), fence: query.fence };
    let records = &records;
    let append = |log: Client| async move { log.append_if(options, records).await };
    let appended = caller.with_log(&name, append).await?;
    Ok(SortedJson(appended.into()))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct ReadQuery {
    /// The first position to read. Defaults to the oldest retained record.
    from: Option<u64>,
    /// Start at the first record that arrived at or after this time, in milliseconds since 1970.
    /// Cannot be combined with `from`.
    since_ms: Option<u64>,
    /// Fail with 410 `timeline_changed` unless this is still the value of the response header
    /// `loggos-timeline`, which changes whenever positions may be reused.
    #[cfg_attr(test, param(value_type = Option<String>))]
    if_timeline: Option<Timeline>,
    /// The maximum number of records. Fewer are returned if they exceed 1 MiB together.
    #[cfg_attr(test, param(minimum = 1, maximum = 16384, default = json!(READ_RECORDS_DEFAULT)))]
    limit: Option<u32>,
    /// How long to wait for the first record if there is none yet.
    #[serde(default)]
    #[cfg_attr(test, param(maximum = 60000, default = 0))]
    wait_ms: u64,
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
    /// `auto` returns `value` for UTF-8 and otherwise `value_base64`. `base64` always returns
    /// `value_base64`.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    encoding: Encoding,
    /// `ndjson` returns one Record per line. Defaults to `json`, unless `Accept` names
    /// `application/x-ndjson`.
    #[cfg_attr(test, param(inline))]
    format: Option<Format>,
}

/// How a page of records is represented.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(test, derive(utoipa::ToSchema))]
enum Format {
    Json,
    Ndjson,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct RecordPage<'r> {
    /// The position to continue reading from.
    next: u64,
    /// The log's next position, as far as the responding node knows.
    tail: u64,
    // Must stay the last field: `render` streams the records into the open array.
    records: Vec<JsonRecord<'r>>,
}

/// Reads records, starting at a position, at a time or at the oldest retained record.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}/records", tag = "records",
    params(crate::json::openapi::LogName, ReadQuery),
    responses((
        status = 200, description = "OK",
        content((inline(RecordPage) = "application/json"), (String = "application/x-ndjson")),
        headers(
            ("loggos-next" = u64, description = "The position to continue reading from."),
            ("loggos-tail" = u64, description = "The log's next position."),
            ("loggos-timeline" = String, description = "The next read's `if_timeline`."),
        ),
    )),
))]
pub(crate) async fn read(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<ReadQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let options = ReadOptions {
        level: query.level.into(),
        records_max: query.limit.unwrap_or(READ_RECORDS_DEFAULT).clamp(1, RECORDS_MAX),
        bytes_max: caller.memory.read_bytes(),
        // Only a read that waits may be empty when it starts behind an open transaction.
        wait: Duration::from_millis(query.wait_ms.min(1)),
    };
    let until = Instant::now() + Duration::from_millis(query.wait_ms).min(READ_WAIT_MAX);
    let from = match (query.from, query.since_ms) {
        (Some(_), Some(_)) => return Err(ApiError::bad_request("give either from or since_ms")),
        (Some(position), None) => Start::Position(Position(position)),
        (None, Some(timestamp_ms)) => Start::Time(timestamp_ms),
        (None, None) => Start::Oldest,
    };
    let read = || async {
        let (log, timeline, mut batch) =
            read_now(&caller, &name, from, options, query.if_timeline).await?;
        if batch.is_empty() && query.wait_ms > 0 {
            // The wait stays with this log and position, even if the log is replaced or trimmed.
            batch =
                read_until(&caller.app, log, Start::Position(batch.next()), options, until).await?;
        }
        Ok((timeline, batch))
    };
    let (timeline, batch, admission) =
        caller.app.huge_responses.admit(&caller.memory, read).await?;
    let accepted = if accepts(&headers, NDJSON) { Format::Ndjson } else { Format::Json };
    // The search for a time ends early at an open transaction, or if the time has yet to come.
    let records = batch.iter().skip_while(|record| Some(record.timestamp_ms) < query.since_ms);
    let format = query.format.unwrap_or(accepted);
    let page = render(&batch, records.collect(), format, query.encoding, admission);
    Ok((timeline, page).into_response())
}

/// Reads without waiting. Also returns a client of the log that has this name, and its timeline.
async fn read_now(
    caller: &Caller,
    name: &str,
    from: Start,
    options: ReadOptions,
    if_timeline: Option<Timeline>,
) -> Result<(Client, Timeline, RecordBatch), ApiError> {
    let read = |log: Client| async move {
        match read_until(&caller.app, log.clone(), from, options, Instant::now()).await {
            // A trim on another timeline says nothing about the client's position.
            read @ (Ok(_) | Err(ClientError::Trimmed { .. })) => Ok((log, read)),
            Err(error) => Err(error),
        }
    };
    let (log, read) = caller.with_log_at(name, options.level, read).await?;
    let timeline = Timeline::of_log(&log)?.check(if_timeline)?;
    Ok((log, timeline, read?))
}

/// Where a read begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    Position(Position),
    /// At the first record that arrived at this time or later, in milliseconds since 1970.
    Time(u64),
    /// At the oldest record that is kept.
    Oldest,
}

/// Reads records, waiting for the first one until the deadline `until` or shutdown, but at least
/// for `options.wait`.
async fn read_until(
    app: &App,
    log: Client,
    from: Start,
    options: ReadOptions,
    until: Instant,
) -> Result<RecordBatch, ClientError> {
    let log = log.with_lost_records();
    let (mut next, skips_trimmed) = match from {
        Start::Position(position) => (position, false),
        Start::Time(timestamp_ms) => (log.find_time(timestamp_ms, options.level).await?, true),
        Start::Oldest => (Position(0), true),
    };
    loop {
        // The client library cuts a long wait short, to notice a node that is gone.
        let wait = if *app.stop.borrow() {
            Duration::ZERO
        } else {
            until.saturating_duration_since(Instant::now())
        };
        let mut stop = app.stop.clone();
        let options = ReadOptions { wait: wait.max(options.wait), ..options };
        let read = tokio::select! {
            // Reads that waited for the tier's store would take the permits that appends need.
            read = log.try_read(next, options) => read,
            // On shutdown, read once more without waiting and return the available records.
            () = stopped(&mut stop), if !wait.is_zero() => continue,
        };
        match read.map_err(ClientError::from) {
            Err(ClientError::Trimmed { first }) if skips_trimmed && first > next => next = first,
            Ok(batch) if batch.is_empty() && !wait.is_zero() => {}
            result => return result,
        }
    }
}

/// A [`RecordPage`], or one record per line. It is rendered while the client reads it.
fn render(
    batch: &RecordBatch,
    records: Vec<Record>,
    format: Format,
    encoding: Encoding,
    admission: Admission,
) -> Response {
    let (next, tail) = (batch.next().0, batch.tail().0);
    let (content_type, mut piece, between, end) = match format {
        Format::Json => {
            const PAGE_END: &str = "]}";
            let empty = RecordPage { next, tail, records: Vec::new() };
            let mut start = serde_json::to_vec(&empty).expect("numbers always serialize");
            start.truncate(start.len() - PAGE_END.len());
            ("application/json", start, ",", PAGE_END)
        }
        Format::Ndjson => (NDJSON, Vec::new(), "\n", if records.is_empty() { "" } else { "\n" }),
    };
    // The records share the batch's memory, so their data is not copied.
    let mut records = records.into_iter();
    let mut separator = "";
    let mut has_ended = false;
    let pieces = from_fn(move || {
        if has_ended {
            return None;
        }
        while piece.len() < CHUNK_BYTES && !has_ended {
            match records.next() {
                Some(record) => {
                    piece.extend_from_slice(separator.as_bytes());
                    write_json(&record, encoding, &mut piece);
                    separator = between;
                }
                None => {
                    piece.extend_from_slice(end.as_bytes());
                    has_ended = true;
                }
            }
        }
        Some(admission.hold(std::mem::take(&mut piece).into()))
    });
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static(content_type)),
        (header::VARY, header::ACCEPT.into()),
        (NEXT_HEADER, next.into()),
        (TAIL_HEADER, tail.into()),
    ];
    (headers, Body::new(Chunks(pieces))).into_response()
}

/// Returns the raw bytes of one record.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}/records/{position}", tag = "records",
    params(crate::json::openapi::LogName, ("position" = u64, Path)),
    responses((
        status = 200, description = "The record",
        body = serde_json::Value, content_type = "application/octet-stream",
        headers((
            "loggos-timestamp-ms" = u64,
            description = "When the record arrived, in milliseconds since 1970."
        )),
    )),
))]
pub(crate) async fn show(
    caller: Caller,
    InPath((name, position)): InPath<(String, u64)>,
) -> Result<Response, ApiError> {
    let options = ReadOptions { records_max: 1, ..ReadOptions::default() };
    let position = Position(position);
    let read =
        |log: Client| async move { log.with_lost_records().try_read(position, options).await };
    let read = || async { Ok(((), caller.with_log(&name, read).await?)) };
    let ((), batch, admission) = caller.app.huge_responses.admit(&caller.memory, read).await?;
    let record =
        batch.iter().next().filter(|record| record.position == position).ok_or_else(|| {
            let why = if batch.is_empty() {
                format!("there is no record at position {position} yet")
            } else {
                format!(
                    "compaction has removed the record at position {position}, or it was aborted"
                )
            };
            ApiError::new(StatusCode::NOT_FOUND, ApiCode::NoSuchRecord, why)
        })?;
    if record.is_lost() {
        let why = format!("the record at position {position} is lost for good");
        return Err(ApiError::new(StatusCode::GONE, ApiCode::Lost, why));
    }
    let headers = [
        (header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream")),
        (TIMESTAMP_HEADER, HeaderValue::from(record.timestamp_ms)),
    ];
    Ok((headers, admission.hold(record.bytes)).into_response())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct EntriesQuery {
    /// The first position to read. Defaults to the oldest retained record.
    start_index: Option<u64>,
    /// The last position to read. Without it, at most 1000 entries are returned.
    end_index: Option<u64>,
    /// The name of the log to read.
    #[cfg_attr(test, param(default = "default"))]
    log: Option<String>,
    /// Fail with 410 `timeline_changed` unless this is still the value of the response header
    /// `loggos-timeline`, which changes whenever positions may be reused.
    #[cfg_attr(test, param(value_type = Option<String>))]
    if_timeline: Option<Timeline>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct EntryPage {
    #[cfg_attr(test, schema(inline))]
    entries: Vec<Entry>,
    next_index: u64,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Entry {
    /// The record's position in the log.
    index: u64,
    /// The round of the current leader's ballot. Records store no ballot, so this number rises with
    /// each election.
    term: u64,
    /// When the record arrived, in milliseconds since 1970.
    timestamp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    /// Replaces `command` if the record is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    command_base64: Option<String>,
    /// Replaces `command` if an operator has given the record up as lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    lost: Option<bool>,
}

/// Reads an inclusive range of a log, using the terms of other replicated logs.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/log/entries", tag = "records",
    params(EntriesQuery),
    responses((status = 200, description = "OK", body = inline(EntryPage))),
))]
pub(crate) async fn entries(
    caller: Caller,
    InQuery(query): InQuery<EntriesQuery>,
) -> Result<Response, ApiError> {
    let EntriesQuery { start_index, end_index, log, if_timeline } = query;
    let name = log.as_deref().unwrap_or("default");
    let start = start_index.unwrap_or(0);
    let wanted = match end_index {
        Some(end) if end < start => {
            return Err(ApiError::bad_request("end_index is before start_index"));
        }
        Some(end) => (end - start).saturating_add(1).min(RECORDS_MAX.into()) as u32,
        None => READ_RECORDS_DEFAULT,
    };
    let options = ReadOptions { records_max: wanted, ..ReadOptions::default() };
    let from = start_index.map_or(Start::Oldest, |index| Start::Position(Position(index)));
    let read = || async {
        let (log, timeline, batch) = read_now(&caller, name, from, options, if_timeline).await?;
        Ok(((log, timeline), batch))
    };
    let ((log, timeline), batch, admission) =
        caller.app.huge_responses.admit(&caller.memory, read).await?;
    // A record stores no ballot, because each new leader may choose it again in a higher one.
    let term = log.status().await?.ballot.round;
    let in_range = |record: &Record| end_index.is_none_or(|end| record.position.0 <= end);
    let entries: Vec<Entry> =
        batch.iter().take_while(in_range).map(|record| entry(&record, term)).collect();
    let next_index = end_index
        .map_or(u64::MAX, |end| end.saturating_add(1))
        .clamp(batch.first().0, batch.next().0);
    let page = serde_json::json!(EntryPage { entries, next_index }).to_string();
    Ok((timeline, [(header::CONTENT_TYPE, "application/json")], admission.hold(page.into()))
        .into_response())
}

fn entry(record: &Record, term: u64) -> Entry {
    let (command, command_base64) = value_of(record, Encoding::Auto);
    Entry {
        index: record.position.0,
        term,
        timestamp: record.timestamp_ms,
        command: command.map(str::to_owned),
        command_base64,
        lost: record.is_lost().then_some(true),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_survives_json() {
        let record = |bytes: &'static [u8]| Record {
            position: Position(7),
            bytes: bytes.into(),
            timestamp_ms: 5,
            headers: Headers::default(),
            client_timestamp_ms: None,
        };
        let json = |bytes, encoding| {
            let mut out = Vec::new();
            write_json(&record(bytes), encoding, &mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            json("t\"\n".as_bytes(), Encoding::Auto),
            r#"{"position":7,"timestamp_ms":5,"value":"t\"\n"}"#
        );
        let bytes = r#"{"position":7,"timestamp_ms":5,"value_base64":"/wA="}"#;
        assert_eq!(json(b"\xff\x00", Encoding::Auto), bytes);
        assert!(json(b"a", Encoding::Base64).ends_with(r#""value_base64":"YQ=="}"#));
    }

    #[test]
    fn what_is_read_can_be_appended_again() {
        let read = |text: &str| serde_json::from_str::<JsonNewRecord>(text).unwrap().into_record(2);
        let headers =
            r#""headers":[{"name":"key","value":"k"},{"name":"b","value_base64":"/w=="}]"#;
        let text = format!(r#"{{"client_timestamp_ms":3,{headers},"value_base64":"/wA="}}"#);
        let record = read(&text).unwrap();
        assert_eq!((&record.bytes[..], record.headers.key()), (&b"\xff\x00"[..], Some(&b"k"[..])));
        let NewRecord { bytes, headers, client_timestamp_ms } = record;
        let position = Position(7);
        let record = Record { position, bytes, timestamp_ms: 5, headers, client_timestamp_ms };
        let mut out = Vec::new();
        write_json(&record, Encoding::Auto, &mut out);
        let expected = text.replacen('{', r#"{"position":7,"timestamp_ms":5,"#, 1);
        assert_eq!(String::from_utf8(out).unwrap(), expected);

        let both = read(r#"{"value":"","value_base64":""}"#).unwrap_err().to_json();
        assert!(both.to_string().contains("records[2] needs exactly"), "{both}");
        let null = read(r#"{"value":null}"#).unwrap_err().to_json();
        assert!(null.to_string().contains("tombstone"), "{null}");
        let no_value = read(r#"{"value":"","headers":[{"name":"n"}]}"#).unwrap_err().to_json();
        assert!(no_value.to_string().contains("records[2].headers[0] needs exactly"), "{no_value}");
    }
}
