//! `/v1/basins`: namespaces for streams, with default stream settings. A basin exists only as a
//! catalog entry.

use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::Response;
use s2_api::data::Json;
use s2_api::v1::access::Operation;
use s2_api::v1::basin::{
    BasinInfo, CreateBasinRequest, EnsureBasinRequest, ListBasinsRequest, ListBasinsResponse,
};
use s2_api::v1::config::{BasinConfig, BasinReconfiguration};
use s2_common::basin::BasinName;
use s2_common::config;

use super::catalog::{BASINS, Basin, Entry, basin_key};
use super::clock::now_ms;
use super::error::{S2Result, refuse_encryption};
use super::extract::{JsonBody, Named, optional_header, query};
use super::grant::Grant;
use super::service::{Provision, Provisioned, Shared, date, page};
use super::store::{DEFAULT_STORAGE_CLASS, Store, check_storage_class};

fn info(name: BasinName, basin: &Basin) -> BasinInfo {
    let (created_at, deleted_at) = (date(basin.created_ms), basin.deleted_ms.map(date));
    s2_common::basin::BasinInfo { name, location: None, created_at, deleted_at }.into()
}

fn checked(config: config::BasinConfig) -> S2Result<BasinConfig> {
    refuse_encryption(config.stream_cipher)?;
    check_storage_class(&config.default_stream_config)?;
    Ok(with_storage_class(config.into()))
}

/// Fills in the default, which is also missing from basins that earlier versions have stored.
fn with_storage_class(mut config: BasinConfig) -> BasinConfig {
    let streams = config.default_stream_config.get_or_insert_default();
    streams.storage_class.get_or_insert(DEFAULT_STORAGE_CLASS.into());
    config
}

pub(super) async fn list(
    service: Shared,
    grant: Grant,
    uri: Uri,
) -> S2Result<Json<ListBasinsResponse>> {
    let ListBasinsRequest { prefix, start_after, limit } = query(&uri)?;
    grant.require(Operation::ListBasins, true)?;
    let prefix = basin_key(&prefix.unwrap_or_default());
    let after = basin_key(&start_after.unwrap_or_default());
    let listed = service.store.catalog.read(|view| {
        let basins = view.range(&prefix, &after).filter_map(|(key, entry)| match entry {
            Entry::Basin(basin) => Some(info(key.strip_prefix(BASINS)?.parse().ok()?, basin)),
            Entry::Stream(_) => None,
        });
        Ok(page(basins.filter(|info| grant.scope.basins.contains(&info.name)), limit))
    });
    let (basins, has_more) = listed.await?;
    Ok(Json(ListBasinsResponse { basins, has_more }))
}

pub(super) async fn create(
    service: Shared,
    grant: Grant,
    headers: HeaderMap,
    JsonBody(body): JsonBody<CreateBasinRequest>,
) -> S2Result<Response> {
    let how = Provision::Create(optional_header(&headers)?);
    grant.change_basin(Operation::CreateBasin, &body.basin).await?;
    provision(&service.store, body.basin, body.config, how).await
}

pub(super) async fn ensure(
    service: Shared,
    grant: Grant,
    Named(name): Named<BasinName>,
    JsonBody(body): JsonBody<Option<EnsureBasinRequest>>,
) -> S2Result<Response> {
    grant.basin(Operation::ReconfigureBasin, &name)?;
    grant.change_basin(Operation::CreateBasin, &name).await?;
    provision(&service.store, name, body.and_then(|body| body.config), Provision::Ensure).await
}

async fn provision(
    store: &Store,
    name: BasinName,
    config: Option<BasinConfig>,
    how: Provision,
) -> S2Result<Response> {
    let config = checked(config.map(TryInto::try_into).transpose()?.unwrap_or_default())?;
    let key = basin_key(&name);
    let provisioned = store.catalog.update(&key, |view| {
        let config = config.clone();
        let (done, basin) = if view.get(&key).is_some() {
            let old = view.live_basin(&name)?;
            let is_same = with_storage_class(old.config.clone()) == config;
            (how.of_existing(&old.request, is_same)?, Basin { config, ..old.clone() })
        } else {
            let (created_ms, request) = (now_ms(), how.token());
            (Provisioned::Created, Basin { created_ms, deleted_ms: None, request, config })
        };
        let info = info(name.clone(), &basin);
        Ok((Some(Entry::Basin(basin)), (done, info)))
    });
    provisioned.await.map(|(done, info)| how.response(done, info))
}

pub(super) async fn show(
    service: Shared,
    grant: Grant,
    Named(name): Named<BasinName>,
) -> S2Result<Json<BasinConfig>> {
    grant.basin(Operation::GetBasinConfig, &name)?;
    let config = service.store.catalog.read(|view| Ok(view.basin(&name)?.config.clone())).await?;
    Ok(Json(with_storage_class(config)))
}

pub(super) async fn change(
    service: Shared,
    grant: Grant,
    Named(name): Named<BasinName>,
    JsonBody(patch): JsonBody<BasinReconfiguration>,
) -> S2Result<Json<BasinConfig>> {
    grant.change_basin(Operation::ReconfigureBasin, &name).await?;
    let (key, patch) = (basin_key(&name), config::BasinReconfiguration::try_from(patch)?);
    let changed = service.store.catalog.update(&key, |view| {
        let old = view.live_basin(&name)?.clone();
        let config =
            checked(config::BasinConfig::try_from(old.config)?.reconfigure(patch.clone()))?;
        Ok((Some(Entry::Basin(Basin { config: config.clone(), ..old })), Json(config)))
    });
    changed.await
}

/// Marks the basin as deleted. The sweeper then removes its streams, and finally the basin.
pub(super) async fn delete(
    service: Shared,
    grant: Grant,
    Named(name): Named<BasinName>,
) -> S2Result<StatusCode> {
    grant.change_basin(Operation::DeleteBasin, &name).await?;
    let key = basin_key(&name);
    let marked = service.store.catalog.update(&key, |view| {
        let mut basin = view.basin(&name)?.clone();
        basin.deleted_ms.get_or_insert_with(now_ms);
        Ok((Some(Entry::Basin(basin)), ()))
    });
    marked.await?;
    service.store.sweep.notify_one();
    Ok(StatusCode::ACCEPTED)
}
