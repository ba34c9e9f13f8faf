//! Transactions: an atomic append to several logs, its outcome, and the open ones.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, StatusCode};
use loggos_client::transaction::TransactionError;
use loggos_client::{Action, AppendOptions, FenceToken, LogId, NewRecord, Position, ReadLevel};
use loggos_protocol::internal_logs::{require_ordinary, takes_transactions};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::records::{Appended, JsonNewRecord, RECORDS_MAX};
use crate::common::body::{JsonReply, SortedJson};
use crate::common::error::{ApiCode, ApiError};
use crate::common::expansion::hold_json_items;
use crate::common::limits::APPEND_JSON_BYTES_MAX;
use crate::common::request::{InQuery, NoQuery, fence, is_json, parse_json, refuse_body};
use crate::common::request_caller::Caller;

/// The most appends in one transaction.
const APPENDS_MAX: usize = 1024;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct TransactionBody {
    /// Together they may have 16,384 records.
    #[cfg_attr(test, schema(inline, min_items = 1, max_items = 1024))]
    appends: Vec<JsonAppend>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct JsonAppend {
    /// The name of the log.
    log: String,
    /// Abort with 412 unless this is the log's next position.
    if_tail: Option<u64>,
    /// The writer's fencing token. Abort with 409 if the log has accepted a higher one.
    #[serde(default, deserialize_with = "fence")]
    #[cfg_attr(test, schema(value_type = Option<u64>, minimum = 1))]
    fence: Option<FenceToken>,
    #[cfg_attr(test, schema(min_items = 1))]
    records: Vec<JsonNewRecord>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Committed {
    /// The positions of each append, in the order of the request.
    #[cfg_attr(test, schema(inline))]
    appends: Vec<Appended>,
}

/// Counts the appends and records before they are parsed, which takes far more memory.
fn check_counts(body: &[u8]) -> Result<(), ApiError> {
    #[derive(Deserialize)]
    struct Counted {
        appends: Vec<CountedAppend>,
    }
    #[derive(Deserialize)]
    struct CountedAppend {
        records: Vec<IgnoredAny>,
    }
    let Counted { appends } = parse_json(body)?;
    let records: usize = appends.iter().map(|append| append.records.len()).sum();
    if appends.len() > APPENDS_MAX || records > RECORDS_MAX as usize {
        let why =
            format!("a transaction is limited to {APPENDS_MAX} appends and {RECORDS_MAX} records");
        return Err(ApiError::too_large(why));
    }
    if appends.is_empty() {
        Err(ApiError::bad_request("appends must not be empty"))
    } else {
        Ok(())
    }
}

/// Names the append that has caused an error.
fn in_append(index: usize, mut error: ApiError) -> ApiError {
    error.message = format!("appends[{index}]: {}", error.message);
    error
}

fn api_error(error: TransactionError) -> ApiError {
    let (is_aborted, message) = (error.is_aborted(), error.to_string());
    let error = match error {
        TransactionError::Append { index, source, .. } => in_append(index, source.into()),
        TransactionError::Aborted(error) => error.into(),
        _ => ApiError::outcome_unknown(&message),
    };
    // Whatever has become of a single step, no reader gets the records of an aborted transaction.
    if is_aborted && error.code == ApiCode::OutcomeUnknown {
        return ApiError::unavailable(message);
    }
    error
}

/// Appends to several logs atomically. Readers get all of the records, or none.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/transactions", tag = "records", request_body = inline(TransactionBody),
    responses((status = 200, description = "OK", body = inline(Committed))),
))]
pub(crate) async fn commit(caller: Caller, _: NoQuery, request: Request) -> JsonReply<Committed> {
    let (Parts { headers, .. }, body) = request.into_parts();
    if !is_json(&headers) {
        let why = "specify content-type application/json";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, ApiCode::NoContentType, why));
    }
    let body = caller.memory.read_body(&headers, body, APPEND_JSON_BYTES_MAX).await?;
    hold_json_items(&caller.memory, &body)?;
    check_counts(&body)?;
    let TransactionBody { appends } = parse_json(&body)?;
    let (mut transaction, mut logs) = (caller.client().await?.transaction(), BTreeMap::new());
    for (index, JsonAppend { log, if_tail, fence, records }) in appends.into_iter().enumerate() {
        let records = records.into_iter().enumerate().map(|(at, record)| record.into_record(at));
        let records: Vec<NewRecord> =
            records.collect::<Result<_, _>>().map_err(|error| in_append(index, error))?;
        if !logs.contains_key(&log) {
            let found = find_log(&caller, &log).await.map_err(|error| in_append(index, error))?;
            logs.insert(log.clone(), found);
        }
        let options = AppendOptions { if_tail: if_tail.map(Position), fence };
        transaction = transaction.append_if(logs[&log], options, &records);
    }
    // The caller's own token may not be allowed to raise the feature level.
    Box::pin(caller.app.client().await?.enable_transactions()).await?;
    let appended = Box::pin(transaction.commit()).await.map_err(api_error)?;
    Ok(SortedJson(Committed { appends: appended.into_iter().map(Appended::from).collect() }))
}

async fn find_log(caller: &Caller, name: &str) -> Result<LogId, ApiError> {
    require_ordinary(name, "appended to").map_err(ApiError::bad_request)?;
    if !takes_transactions(name) {
        return Err(ApiError::bad_request("the logs of S2's streams take no transactions"));
    }
    if caller.token().is_some_and(|token| !token.permits(Action::Append, name)) {
        return Err(ApiError::denied(format!("the token may not append to {name:?}")));
    }
    Ok(LogId(Box::pin(caller.find_log(name, ReadLevel::ReadIndex)).await?.log))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
pub(crate) struct OutcomeQuery {
    /// The id in the message of the transaction's 504 response.
    id: String,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct Outcome {
    /// Null if the id is unknown. Ids are kept for 15 minutes.
    #[cfg_attr(test, schema(required))]
    committed: Option<bool>,
}

/// Finds out whether a transaction has committed, after aborting it if it is still undecided.
#[cfg_attr(test, utoipa::path(
    post, path = "/api/v1/transactions/outcome", tag = "records", params(OutcomeQuery),
    responses((status = 200, description = "OK", body = inline(Outcome))),
))]
pub(crate) async fn outcome(
    caller: Caller,
    InQuery(query): InQuery<OutcomeQuery>,
    headers: HeaderMap,
    body: Body,
) -> JsonReply<Outcome> {
    refuse_body(&headers, body).await?;
    let committed = Box::pin(caller.client().await?.transaction_outcome(&query.id)).await?;
    Ok(SortedJson(Outcome { committed }))
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(crate) struct OpenList {
    /// The oldest first, and at most 100 of each group.
    #[cfg_attr(test, schema(inline))]
    transactions: Vec<Open>,
}

#[derive(Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Open {
    /// The transactional id. Those of Kafka's producers begin with `kafka-transactions/`.
    id: String,
    /// The group that decides the transaction.
    home: u16,
    age_ms: u64,
    /// The logs whose readers wait, each with the position of the transaction's first record.
    logs: BTreeMap<String, u64>,
}

/// Lists the open transactions. Groups that have no leader are left out.
#[cfg_attr(test, utoipa::path(
    get, path = "/api/v1/transactions", tag = "records",
    responses((status = 200, description = "OK", body = inline(OpenList))),
))]
pub(crate) async fn list(caller: Caller, _: NoQuery) -> JsonReply<OpenList> {
    let (status, client) = (caller.app.cluster_status().await?, caller.client().await?);
    let open = Box::pin(client.open_transactions(&status)).await.into_iter().map(|open| Open {
        id: open.id,
        home: open.home,
        age_ms: open.age_ms,
        logs: open.logs.into_iter().collect(),
    });
    Ok(SortedJson(OpenList { transactions: open.collect() }))
}
