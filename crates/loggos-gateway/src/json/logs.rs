//! The logs of the cluster: list, create, show, change, delete, trim, fence.

mod compaction;
mod search;
mod tier_sizes;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, Uri};
use loggos_client::{
    Client, FenceToken, LogConfig, LogId, LogStatus, Position, ReadLevel, Retention,
};
use loggos_gateway_common::kafka::topics::require_own_compaction;
use loggos_protocol::internal_logs::require_ordinary;
use serde::{Deserialize, Deserializer, Serialize};

use self::compaction::{Compaction, CompactionChange};
use crate::common::body::{JsonReply, SortedJson};
use crate::common::error::{ApiCode, ApiError};
use crate::common::limits::{LOGS_DEFAULT, LOGS_MAX};
use crate::common::request::{
    InPath, InQuery, Level, NoQuery, fence, read_json, refuse_body, refuse_parameters,
};
use crate::common::request_caller::Caller;
use crate::common::timeline::Timeline;
use search::Search;
use tier_sizes::TierSizes;

/// A log, as `loggos log list --json` prints it.
#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Log {
    /// The log's number, which is never reused.
    log: u32,
    name: String,
    /// The position of the oldest retained record.
    first: u64,
    /// The position that the next record will get.
    tail: u64,
    /// The highest fencing token that the log has accepted, or null if there is none.
    #[cfg_attr(test, schema(required, minimum = 1))]
    fence: Option<u64>,
    #[cfg_attr(test, schema(minimum = 1))]
    record_bytes_max: u32,
    /// The approximate size of the retained records.
    bytes: u64,
    #[cfg_attr(test, schema(value_type = RetentionChange))]
    retention: Retention,
    /// Present only if the request has `tier=true`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    tier: Option<TierSizes>,
    /// Present if the log is compacted by key, except in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(nullable = false))]
    compaction: Option<Compaction>,
}

impl From<LogStatus> for Log {
    fn from(status: LogStatus) -> Log {
        let LogStatus { log, name, first, tail, fence, record_bytes_max, bytes, retention, .. } =
            status;
        let fence = (fence > 0).then_some(fence);
        Log {
            log,
            name,
            first,
            tail,
            fence,
            record_bytes_max,
            bytes,
            retention,
            tier: None,
            compaction: None,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct ListQuery {
    /// List only the logs whose names sort after this one.
    #[serde(default)]
    after: String,
    /// The maximum number of logs.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = json!(LOGS_DEFAULT)))]
    limit: Option<usize>,
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
    /// List only the logs whose names start with this text.
    #[serde(default)]
    prefix: String,
    /// List only the logs whose names contain this text. A request examines a limited number of
    /// names, so a page may be short or empty: continue until `next_after` is null.
    #[serde(default)]
    contains: String,
    /// Also return the local and the tiered size, as `tier`.
    #[serde(default)]
    #[cfg_attr(test, param(default = false))]
    tier: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct LogPage {
    logs: Vec<Log>,
    /// The value of `after` for the next page, or null on the last page.
    #[cfg_attr(test, schema(required))]
    next_after: Option<String>,
}

/// Lists the logs, sorted by name.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs", tag = "logs",
    params(ListQuery),
    responses((status = 200, description = "OK", body = inline(LogPage))),
))]
pub(crate) async fn list(caller: Caller, InQuery(query): InQuery<ListQuery>) -> JsonReply<LogPage> {
    let limit = query.limit.unwrap_or(LOGS_DEFAULT).min(LOGS_MAX);
    if limit == 0 {
        return Err(ApiError::bad_request("limit must be at least 1"));
    }
    let (client, level) = (&caller.client().await?, ReadLevel::from(query.level));
    let list =
        |after: String, count| async move { client.list_logs_after(&after, count, level).await };
    let ListQuery { after, prefix, contains, .. } = &query;
    let (logs, next_after) = Search { after, prefix, contains, limit }.run(list).await?;
    let mut logs = Vec::from_iter(logs.into_iter().map(Log::from));
    if query.tier {
        tier_sizes::add(client, &mut logs).await?;
    }
    Ok(SortedJson(LogPage { logs, next_after }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct CreateBody {
    #[cfg_attr(test, schema(pattern = "^[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*$", max_length = 255))]
    name: String,
    #[cfg_attr(test, schema(minimum = 1, maximum = 16777216, default = 1048576))]
    record_bytes_max: Option<u32>,
    #[serde(default)]
    retention: RetentionChange,
    compaction: Option<CompactionChange>,
    /// Let the cluster choose the log's group, if placement has added groups.
    #[serde(default)]
    spread: bool,
}

/// Creates a log.
///
/// An existing log with this name is left unchanged. If it differs in a setting that the request
/// names, the request fails with 409 `log_exists`.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/logs", tag = "logs",
    request_body = inline(CreateBody),
    responses(
        (status = 200, description = "The log already existed", body = Log),
        (status = 201, description = "Created", body = Log),
    ),
))]
pub(crate) async fn create(
    caller: Caller,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, SortedJson<Log>), ApiError> {
    // This route destroys nothing, so it tolerates other parameters, but not a misplaced setting.
    let is_setting = |name: &str| {
        name.starts_with("retention")
            || name.starts_with("compact")
            || ["name", "record_bytes_max", "age_s", "bytes", "records"].contains(&name)
    };
    refuse_parameters(&uri, is_setting)?;
    let CreateBody { name, record_bytes_max, retention, compaction, spread } =
        read_json(&headers, body).await?;
    let (asked, compaction) =
        (compaction, compaction.map(|change| change.apply(None)).transpose()?);
    let named = LogConfig::named(&name);
    let config = LogConfig {
        record_bytes_max: record_bytes_max.unwrap_or(named.record_bytes_max),
        retention: retention.apply(Retention::default()),
        ..named
    };
    config.validate().map_err(ApiError::bad_request)?;
    let client = caller.client().await?;
    if compaction.is_some() {
        require_own_compaction(&client, &name).await?;
    }
    let (status, found) = match client.find_log(&name, ReadLevel::ReadIndex).await? {
        Some(found) => (StatusCode::OK, found),
        None => {
            let log = client.of_log(if spread {
                client.create_spread_log(&config).await?
            } else {
                client.create_log(&config).await?
            });
            if compaction.is_some() {
                log.set_compaction(compaction).await.map_err(|error| {
                    ApiError::outcome_unknown(&format!(
                        "the log was created, but may not be compacted: {error}; to finish, PATCH \
                         the log with the same `compaction`"
                    ))
                })?;
            }
            let created = caller.find_log(&name, ReadLevel::ReadIndex).await;
            (StatusCode::CREATED, created.map_err(after_effect)?)
        }
    };
    let (log, mut found) = (client.of_log(LogId(found.log)), Log::from(found));
    if status == StatusCode::OK {
        found.compaction = Compaction::of(&log, ReadLevel::ReadIndex).await?;
        if record_bytes_max.is_some_and(|bytes| bytes != found.record_bytes_max)
            || retention.apply(found.retention) != found.retention
            || asked.is_some_and(|asked| !asked.is_met_by(found.compaction.as_ref()))
        {
            let why = format!("the log {name:?} already exists with other settings");
            return Err(ApiError::new(StatusCode::CONFLICT, ApiCode::LogExists, why));
        }
    } else if compaction.is_some() {
        found.compaction =
            Compaction::of(&log, ReadLevel::ReadIndex).await.map_err(after_effect)?;
    }
    Ok((status, SortedJson(found)))
}

fn after_effect(error: impl Into<ApiError>) -> ApiError {
    ApiError::outcome_unknown(&error.into().message)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct LevelQuery {
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct ShowQuery {
    /// The read level: `read-index` and `lease` are linearizable, and `local` may be stale.
    #[serde(default)]
    #[cfg_attr(test, param(inline))]
    level: Level,
    /// Also return the local and the tiered size, as `tier`.
    #[serde(default)]
    #[cfg_attr(test, param(default = false))]
    tier: bool,
}

/// Returns the state and the settings of a log.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}", tag = "logs",
    params(crate::json::openapi::LogName, ShowQuery),
    responses((status = 200, description = "OK", body = Log)),
))]
pub(crate) async fn show(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<ShowQuery>,
) -> Result<(Timeline, SortedJson<Log>), ApiError> {
    let mut found = Log::from(caller.find_log(&name, query.level.into()).await?);
    let log = caller.client().await?.of_log(LogId(found.log));
    if query.tier {
        tier_sizes::add(&log, std::slice::from_mut(&mut found)).await?;
    }
    found.compaction = Compaction::of(&log, query.level.into()).await?;
    Ok((Timeline::of_log(&log)?, SortedJson(found)))
}

/// Deserializes a limit so that an explicit `null`, which removes it, differs from an absent field.
fn named<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    from: D,
) -> Result<Option<Option<T>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// How much of a log is kept. A record is kept as long as all of these limits permit. In a request,
/// an omitted limit stays unchanged and null removes a limit.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Retention))]
pub(crate) struct RetentionChange {
    #[serde(default, deserialize_with = "named")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1))]
    age_s: Option<Option<u64>>,
    #[serde(default, deserialize_with = "named")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1))]
    bytes: Option<Option<u64>>,
    #[serde(default, deserialize_with = "named")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1))]
    records: Option<Option<u64>>,
}

impl RetentionChange {
    fn apply(self, present: Retention) -> Retention {
        Retention {
            age_s: self.age_s.unwrap_or(present.age_s),
            bytes: self.bytes.unwrap_or(present.bytes),
            records: self.records.unwrap_or(present.records),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct ChangeBody {
    #[cfg_attr(test, schema(nullable = false))]
    retention: Option<RetentionChange>,
    /// Null turns compaction off.
    #[serde(default, deserialize_with = "named")]
    #[cfg_attr(test, schema(value_type = Option<CompactionChange>))]
    compaction: Option<Option<CompactionChange>>,
    /// Apply the change even if it deletes records that the log holds now. Without this, such a
    /// change fails with 409 `deletes_records`.
    #[serde(default)]
    force: bool,
}

/// Changes how much of a log is kept. Omitted limits stay unchanged, and null removes a limit.
#[cfg_attr(test, utoipa::path(
    patch, path = "/api/v1/logs/{name}", tag = "logs",
    params(crate::json::openapi::LogName),
    request_body = inline(ChangeBody),
    responses((status = 200, description = "OK", body = Log)),
))]
pub(crate) async fn change(
    caller: Caller,
    InPath(name): InPath<String>,
    _: NoQuery,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Log> {
    let ChangeBody { retention, compaction, force } = read_json(&headers, body).await?;
    if retention.is_none() && compaction.is_none() {
        return Err(ApiError::bad_request("give `retention`, `compaction` or both"));
    }
    let status = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    let mut found = Log::from(status.clone());
    let log = caller.client().await?.of_log(LogId(found.log));
    found.retention = retention.unwrap_or_default().apply(found.retention);
    found.retention.validate().map_err(ApiError::bad_request)?;
    found.compaction = Compaction::of(&log, ReadLevel::ReadIndex).await?;
    if compaction.is_some() {
        require_own_compaction(&log, &name).await?;
    }
    if retention.is_some() && found.retention != Retention::default() {
        require_ordinary(&name, "given a retention").map_err(ApiError::bad_request)?;
    }
    if !force {
        let begins_compaction = compaction.flatten().is_some() && found.compaction.is_none();
        let loss = if begins_compaction && found.first < found.tail {
            Some("compaction deletes all but the latest record of each key".to_owned())
        } else {
            log.retention_loss(&status, found.retention).await
        };
        if let Some(loss) = loss {
            let why = format!("{loss}; add `\"force\": true` if you mean that");
            return Err(ApiError::new(StatusCode::CONFLICT, ApiCode::DeletesRecords, why));
        }
    }
    if let Some(change) = compaction {
        log.set_compaction(
            change.map(|change| change.apply(found.compaction.as_ref())).transpose()?,
        )
        .await?;
        found.compaction =
            Compaction::of(&log, ReadLevel::ReadIndex).await.map_err(after_effect)?;
    }
    if retention.is_some() {
        let failed =
            |error| if compaction.is_some() { after_effect(error) } else { ApiError::from(error) };
        log.force_retention(found.retention).await.map_err(failed)?;
    }
    Ok(SortedJson(found))
}

/// Deletes a log with all of its records.
#[cfg_attr(test, utoipa::path(
    delete, path = "/api/v1/logs/{name}", tag = "logs",
    params(crate::json::openapi::LogName),
    responses((status = 204, description = "Deleted")),
))]
pub(crate) async fn delete(
    caller: Caller,
    InPath(name): InPath<String>,
    _: NoQuery,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, ApiError> {
    refuse_body(&headers, body).await?;
    let found = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    // Ignore `false`: another client, or a retry of this request, has already deleted the log.
    let _ = caller.client().await?.delete_log(LogId(found.log)).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Tail {
    tail: u64,
}

/// Returns the position that the next record will get.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/logs/{name}/tail", tag = "logs",
    params(crate::json::openapi::LogName, LevelQuery),
    responses((status = 200, description = "OK", body = inline(Tail))),
))]
pub(crate) async fn tail(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<LevelQuery>,
) -> Result<(Timeline, SortedJson<Tail>), ApiError> {
    let level = query.level.into();
    let read = |log: Client| async move { log.tail(level).await.map(|tail| (log, tail.0)) };
    let (log, tail) = caller.with_log_at(&name, level, read).await?;
    Ok((Timeline::of_log(&log)?, SortedJson(Tail { tail })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct TrimBody {
    /// The first position to keep. Required unless `all` is true.
    before: Option<u64>,
    #[serde(default, deserialize_with = "fence")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1))]
    fence: Option<FenceToken>,
    /// Has no effect: a position beyond the tail always fails with 412 `beyond_tail`.
    #[serde(default, rename = "strict")]
    _strict: bool,
    /// Drop all records. Cannot be combined with `before`.
    #[serde(default)]
    all: bool,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Trimmed {
    /// The position of the oldest retained record.
    first: u64,
}

/// Drops the records below a position, or all records.
///
/// A request with a position is safe to repeat.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/logs/{name}/trim", tag = "logs",
    params(crate::json::openapi::LogName),
    request_body = inline(TrimBody),
    responses((status = 200, description = "OK", body = inline(Trimmed))),
))]
pub(crate) async fn trim(
    caller: Caller,
    InPath(name): InPath<String>,
    _: NoQuery,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Trimmed> {
    let TrimBody { before, fence, all, .. } = read_json(&headers, body).await?;
    if before.is_some() == all {
        return Err(ApiError::bad_request("give either `before` or `\"all\": true`"));
    }
    require_ordinary(&name, "trimmed").map_err(ApiError::bad_request)?;
    let before = before.map(Position);
    let trim = |log: Client| async move {
        match before {
            None => Ok(log.trim_all(fence).await?),
            Some(before) => log.trim_strict(before, fence).await,
        }
    };
    match caller.with_log(&name, trim).await {
        Ok(first) => Ok(SortedJson(Trimmed { first: first.0 })),
        // The client library's error omits the current fencing token, so look it up.
        Err(error) if error.code == ApiCode::Fenced => {
            let now = caller.find_log(&name, ReadLevel::ReadIndex).await;
            Err(now.map_or(error, |log| ApiError::fenced(log.fence)))
        }
        Err(error) => Err(error),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct FenceBody {
    #[serde(deserialize_with = "fence")]
    #[cfg_attr(test, schema(value_type = u64, minimum = 1))]
    token: Option<FenceToken>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Fenced {
    tail: u64,
    #[cfg_attr(test, schema(minimum = 1))]
    fence: u64,
}

/// Raises a log's fencing token. Later appends with a lower token, or without one, are rejected.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/logs/{name}/fence", tag = "logs",
    params(crate::json::openapi::LogName),
    request_body = inline(FenceBody),
    responses((status = 200, description = "OK", body = inline(Fenced))),
))]
pub(crate) async fn raise_fence(
    caller: Caller,
    InPath(name): InPath<String>,
    _: NoQuery,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Fenced> {
    let FenceBody { token } = read_json(&headers, body).await?;
    let token = token.ok_or_else(|| ApiError::bad_request("token must be at least 1"))?;
    require_ordinary(&name, "fenced").map_err(ApiError::bad_request)?;
    let tail = caller.with_log(&name, |log| async move { log.fence(token).await }).await?;
    Ok(SortedJson(Fenced { tail: tail.0, fence: token.0 }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_changes_only_where_it_is_named() {
        let present = Retention { age_s: Some(7), bytes: Some(8), records: None };
        let change = |text: &str| serde_json::from_str::<RetentionChange>(text).unwrap();
        assert_eq!(change("{}").apply(present), present);
        let changed = change(r#"{"age_s":null,"records":9}"#).apply(present);
        assert_eq!(changed, Retention { age_s: None, bytes: Some(8), records: Some(9) });
        assert!(serde_json::from_str::<RetentionChange>(r#"{"age":1}"#).is_err());
    }
}
