//! The logs of the cluster: list, create, show, change, delete, trim, fence.

use axum::Json;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use loggos_client::{FenceToken, LogConfig, LogStatus, Position, ReadLevel, Retention};
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::error::{ApiCode, ApiError};
use crate::limits::{LOGS_DEFAULT, LOGS_MAX};
use crate::request::{InPath, InQuery, Level, fence, read_json};

type JsonReply = Result<Json<Value>, ApiError>;

/// As `loggos log list --json` prints it: a fence that was never raised is null.
pub(crate) fn to_json(log: &LogStatus) -> Value {
    let LogStatus { log, name, first, tail, fence, record_bytes_max, bytes, retention, .. } = log;
    json!({
        "log": log, "name": name, "first": first, "tail": tail,
        "fence": (*fence > 0).then_some(fence),
        "record_bytes_max": record_bytes_max, "bytes": bytes, "retention": retention,
    })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ListQuery {
    #[serde(default)]
    after: String,
    limit: Option<usize>,
    #[serde(default)]
    level: Level,
}

/// A page of logs, and where the next one begins, if there may be one.
pub(crate) async fn list(caller: Caller, InQuery(query): InQuery<ListQuery>) -> JsonReply {
    let limit = query.limit.unwrap_or(LOGS_DEFAULT).min(LOGS_MAX);
    if limit == 0 {
        return Err(ApiError::bad_request("limit is from 1 on"));
    }
    let client = caller.client().await?;
    let logs = client.list_logs_after(&query.after, limit, query.level.into()).await?;
    let next = logs.last().filter(|_| logs.len() == limit).map(|log| log.name.clone());
    let logs: Vec<Value> = logs.iter().map(to_json).collect();
    Ok(Json(json!({ "logs": logs, "next_after": next })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateBody {
    name: String,
    record_bytes_max: Option<u32>,
    #[serde(default)]
    retention: RetentionChange,
}

/// A log of this name, new (201) or there before (200) and left as it is.
pub(crate) async fn create(
    caller: Caller,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<Value>), ApiError> {
    let CreateBody { name, record_bytes_max, retention } = read_json(&headers, body).await?;
    let named = LogConfig::named(&name);
    let config = LogConfig {
        record_bytes_max: record_bytes_max.unwrap_or(named.record_bytes_max),
        retention: retention.apply(Retention::default()),
        ..named
    };
    config.validate().map_err(ApiError::bad_request)?;
    let client = caller.client().await?;
    if let Some(found) = client.find_log(&name, ReadLevel::ReadIndex).await? {
        return Ok((StatusCode::OK, Json(to_json(&found))));
    }
    client.create_log(&config).await?;
    let created = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    Ok((StatusCode::CREATED, Json(to_json(&created))))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LevelQuery {
    #[serde(default)]
    level: Level,
}

pub(crate) async fn show(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<LevelQuery>,
) -> JsonReply {
    Ok(Json(to_json(&caller.find_log(&name, query.level.into()).await?)))
}

/// A limit that a request names, be it to lift it with `null`.
fn named<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Option<u64>>, D::Error> {
    Option::deserialize(from).map(Some)
}

/// The limits that change; those that are not named stay.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RetentionChange {
    #[serde(deserialize_with = "named")]
    age_s: Option<Option<u64>>,
    #[serde(deserialize_with = "named")]
    bytes: Option<Option<u64>>,
    #[serde(deserialize_with = "named")]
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
pub(crate) struct ChangeBody {
    retention: RetentionChange,
}

/// Changes how much of the log is kept.
pub(crate) async fn change(
    caller: Caller,
    InPath(name): InPath<String>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply {
    let ChangeBody { retention } = read_json(&headers, body).await?;
    let found = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    let retention = retention.apply(found.retention);
    caller.with_log(&name, |log| async move { log.set_retention(retention).await }).await?;
    Ok(Json(to_json(&LogStatus { retention, ..found })))
}

pub(crate) async fn delete(
    caller: Caller,
    InPath(name): InPath<String>,
) -> Result<StatusCode, ApiError> {
    let found = caller.find_log(&name, ReadLevel::ReadIndex).await?;
    // False: somebody else was faster, or a lost answer was asked for again.
    let _ = caller.client().await?.delete_log(loggos_client::LogId(found.log)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// The next position to be given out.
pub(crate) async fn tail(
    caller: Caller,
    InPath(name): InPath<String>,
    InQuery(query): InQuery<LevelQuery>,
) -> JsonReply {
    let level = query.level.into();
    let tail = caller.with_log(&name, |log| async move { log.tail(level).await }).await?;
    Ok(Json(json!({ "tail": tail.0 })))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct TrimBody {
    before: u64,
    #[serde(default, deserialize_with = "fence")]
    fence: Option<FenceToken>,
}

/// Drops the records below a position; tells the oldest one that is kept.
pub(crate) async fn trim(
    caller: Caller,
    InPath(name): InPath<String>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply {
    let TrimBody { before, fence } = read_json(&headers, body).await?;
    let trimmed =
        caller.with_log(&name, |log| async move { log.trim(Position(before), fence).await }).await;
    match trimmed {
        Ok(first) => Ok(Json(json!({ "first": first.0 }))),
        // The client library does not hand on the token that stood in the way.
        Err(error) if error.code == ApiCode::Fenced => {
            let now = caller.find_log(&name, ReadLevel::ReadIndex).await;
            Err(now.map_or(error, |log| ApiError::fenced(log.fence)))
        }
        Err(error) => Err(error),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FenceBody {
    #[serde(deserialize_with = "fence")]
    token: Option<FenceToken>,
}

/// Raises the fencing token without a record; tells the tail from then on.
pub(crate) async fn raise_fence(
    caller: Caller,
    InPath(name): InPath<String>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply {
    let FenceBody { token } = read_json(&headers, body).await?;
    let token = token.ok_or_else(|| ApiError::bad_request("token is a number from 1 on"))?;
    let tail = caller.with_log(&name, |log| async move { log.fence(token).await }).await?;
    Ok(Json(json!({ "tail": tail.0, "fence": token.0 })))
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
