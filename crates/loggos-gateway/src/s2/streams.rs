//! `/v1/streams`: lists, creates, changes and deletes the streams of a basin.
//!
//! Guarantee: once a change or a deletion is acknowledged, it is in effect at every gateway.

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use s2_api::data::Json;
use s2_api::v1::access::Operation;
use s2_api::v1::config::{StreamConfig, StreamReconfiguration};
use s2_api::v1::stream::{
    CreateStreamRequest, ListStreamsRequest, ListStreamsResponse, StreamInfo,
};
use s2_common::basin::BasinName;
use s2_common::config::{self, OptionalStreamConfig};
use s2_common::http::extract::parse_header;

use super::catalog::{Entry, Phase, Stream, View, basin_of, stream_key};
use super::error::{S2Error, S2Result};
use super::extract::{JsonBody, StreamPath, optional_header, query};
use super::grant::Grant;
use super::service::{Provision, Provisioned, Shared, date, page};
use super::store::{Store, StreamRef, new_stream, nonce};

/// Describes a stream, or returns `None` if it is outside the token's scope.
fn info(grant: &Grant, key: &str, stream: &Stream) -> Option<StreamInfo> {
    let deleted_at = match stream.phase {
        Phase::Deleting { since_ms } => Some(date(since_ms)),
        _ => None,
    };
    let name = Some(key.split_once('/')?.1).filter(|name| grant.scope.streams.contains(name))?;
    let name = name.strip_prefix(&grant.scope.stream_prefix)?.parse().ok()?;
    Some(StreamInfo { name, created_at: date(stream.created_ms), deleted_at, cipher: None })
}

fn existing<'a>(view: &'a View, key: &str) -> S2Result<&'a Stream> {
    view.live_stream(key)?.ok_or_else(S2Error::no_stream)
}

fn reconfigured(old: &Stream, config: StreamConfig) -> Stream {
    if old.config == config {
        return old.clone();
    }
    let phase = Phase::Reconfiguring { nonce: nonce() };
    Stream { config, phase, empty_since: None, ..old.clone() }
}

/// Completes any pending reconfiguration of the stream, including one from another request.
async fn apply(store: &Store, key: &str, stream: &Stream) -> S2Result<()> {
    if let Phase::Reconfiguring { .. } = stream.phase {
        let stream = StreamRef { key: key.to_owned(), id: stream.id };
        store.settle(&stream).await.map_err(S2Error::after_effect)?;
    }
    Ok(())
}

pub(super) async fn list(
    service: Shared,
    grant: Grant,
    headers: HeaderMap,
    uri: Uri,
) -> S2Result<Json<ListStreamsResponse>> {
    let basin: BasinName = parse_header(&headers)?;
    let ListStreamsRequest { prefix, start_after, limit } = query(&uri)?;
    grant.basin(Operation::ListStreams, &basin)?;
    let key = |name: &str| stream_key(&basin, &format!("{}{name}", grant.scope.stream_prefix));
    let (prefix, after) = (key(&prefix.unwrap_or_default()), key(&start_after.unwrap_or_default()));
    let listed = service.store.catalog.read(|view| {
        view.basin(&basin)?;
        let keys = view.range(&prefix, &after).map(|(key, _)| key);
        Ok(page(keys.filter_map(|key| info(&grant, key, view.stream(key)?)), limit))
    });
    let (streams, has_more) = listed.await?;
    Ok(Json(ListStreamsResponse { streams, has_more }))
}

pub(super) async fn create(
    service: Shared,
    grant: Grant,
    headers: HeaderMap,
    JsonBody(body): JsonBody<CreateStreamRequest>,
) -> S2Result<Response> {
    let path = StreamPath { basin: parse_header(&headers)?, stream: body.stream };
    let key = grant.change_stream(Operation::CreateStream, &path).await?;
    provision(
        &service.store,
        &grant,
        &key,
        body.config,
        Provision::Create(optional_header(&headers)?),
    )
    .await
}

pub(super) async fn ensure(
    service: Shared,
    grant: Grant,
    path: StreamPath,
    JsonBody(config): JsonBody<Option<StreamConfig>>,
) -> S2Result<Response> {
    grant.stream(Operation::ReconfigureStream, &path)?;
    let key = grant.change_stream(Operation::CreateStream, &path).await?;
    provision(&service.store, &grant, &key, config, Provision::Ensure).await
}

async fn provision(
    store: &Store,
    grant: &Grant,
    key: &str,
    config: Option<StreamConfig>,
    how: Provision,
) -> S2Result<Response> {
    let config = OptionalStreamConfig::try_from(config.unwrap_or_default())?;
    let provisioned = store.catalog.update(key, |view| {
        let new = new_stream(view.live_basin(basin_of(key))?, config.clone())?;
        let (done, stream) = match view.live_stream(key)? {
            None => (Provisioned::Created, Stream { request: how.token(), ..new }),
            Some(old) => {
                let done = how.of_existing(&old.request, old.config == new.config)?;
                (done, reconfigured(old, new.config))
            }
        };
        Ok((Some(Entry::Stream(stream.clone())), (done, stream)))
    });
    let (done, stream) = provisioned.await?;
    apply(store, key, &stream).await?;
    Ok(how.response(done, info(grant, key, &stream)))
}

pub(super) async fn show(
    service: Shared,
    grant: Grant,
    path: StreamPath,
) -> S2Result<Json<StreamConfig>> {
    let key = grant.stream(Operation::GetStreamConfig, &path)?;
    service.store.catalog.read(|view| Ok(Json(existing(view, &key)?.config.clone()))).await
}

pub(super) async fn change(
    service: Shared,
    grant: Grant,
    path: StreamPath,
    JsonBody(patch): JsonBody<StreamReconfiguration>,
) -> S2Result<Json<StreamConfig>> {
    let key = grant.change_stream(Operation::ReconfigureStream, &path).await?;
    let patch = config::StreamReconfiguration::try_from(patch)?;
    let changed = service.store.catalog.update(&key, |view| {
        let old = existing(view, &key)?;
        let config = OptionalStreamConfig::try_from(old.config.clone())?.reconfigure(patch.clone());
        // Settings that the patch clears revert to the basin's defaults.
        let stream = reconfigured(old, new_stream(view.basin(basin_of(&key))?, config)?.config);
        Ok((Some(Entry::Stream(stream.clone())), stream))
    });
    let stream = changed.await?;
    apply(&service.store, &key, &stream).await?;
    Ok(Json(stream.config))
}

pub(super) async fn delete(
    service: Shared,
    grant: Grant,
    path: StreamPath,
) -> S2Result<StatusCode> {
    let key = grant.change_stream(Operation::DeleteStream, &path).await?;
    let id = service.store.catalog.read(|view| {
        view.basin(basin_of(&key))?;
        view.stream(&key).map(|stream| stream.id).ok_or_else(S2Error::no_stream)
    });
    let id = id.await?;
    service.store.delete(&StreamRef { key, id }).await?;
    Ok(StatusCode::ACCEPTED)
}
