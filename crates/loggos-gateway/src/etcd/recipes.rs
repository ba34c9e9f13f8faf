//! etcd's `Lock` and `Election` services, implemented with the client library's recipes.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use loggos_client::kv::{Delete, KeyRange, KeyValue, LeaseId, Replied, Txn};
use loggos_client::recipes::{Election, Lock, Observer};
use tonic::Status;

use super::context::Context;
use super::error::EtcdError;
use super::kv::revision_of;
use super::message::Messages;
use super::messages::{
    CampaignRequest, CampaignResponse, HeaderOnly, LeaderKey, LeaderRequest, LeaderResponse,
    LockResponse, ProclaimRequest, UnlockRequest,
};

/// The TTL of the lease granted to a request that has none, as in etcd. It is never renewed.
const DEFAULT_TTL: Duration = Duration::from_mins(1);

pub(super) async fn campaign(
    at: Context,
    request: CampaignRequest,
) -> Result<CampaignResponse, EtcdError> {
    let CampaignRequest { name, lease, value } = request;
    let lease = match LeaseId(lease as u64) {
        LeaseId::NONE => at.space.grant(LeaseId::NONE, DEFAULT_TTL).await?.value.id,
        lease => lease,
    };
    let lock = Election::new(&at.space, name.clone()).campaign(lease, value).await?;
    let header = at.header(at.space.status().await?.header);
    let (key, created) = lock.keep();
    let leader = LeaderKey { name, key: key.into(), rev: created.0 as i64, lease: lease.0 as i64 };
    Ok(CampaignResponse { header, leader: Some(leader) })
}

pub(super) async fn lock(at: Context, request: CampaignRequest) -> Result<LockResponse, EtcdError> {
    let CampaignResponse { header, leader } = campaign(at, request).await?;
    Ok(LockResponse { header, key: leader.unwrap_or_default().key })
}

pub(super) async fn unlock(at: Context, request: UnlockRequest) -> Result<HeaderOnly, EtcdError> {
    let deleted = at.space.txn(Txn::of(Delete::new(KeyRange::key(request.key)))).await?;
    Ok(HeaderOnly { header: at.header(deleted.header) })
}

fn lock_of(at: &Context, leader: Option<LeaderKey>) -> Result<Lock, EtcdError> {
    let leader = leader.ok_or_else(|| EtcdError::invalid("\"leader\" field must be provided"))?;
    Ok(Lock::adopt(&at.space, leader.key.into(), revision_of(leader.rev)))
}

pub(super) async fn proclaim(
    at: Context,
    request: ProclaimRequest,
) -> Result<HeaderOnly, EtcdError> {
    let header = lock_of(&at, request.leader)?.proclaim(request.value).await?;
    Ok(HeaderOnly {
        header: at.header(header.ok_or_else(|| Status::unknown("election: not leader"))?),
    })
}

pub(super) async fn resign(at: Context, request: ProclaimRequest) -> Result<HeaderOnly, EtcdError> {
    Ok(HeaderOnly { header: at.header(lock_of(&at, request.leader)?.release().await?) })
}

fn leader_response(at: &Context, Replied { header, value }: Replied<KeyValue>) -> LeaderResponse {
    LeaderResponse { header: at.header(header), kv: Some(value.into()) }
}

pub(super) async fn leader(
    at: Context,
    request: LeaderRequest,
) -> Result<LeaderResponse, EtcdError> {
    let Replied { header, value } = Election::new(&at.space, request.name).leader().await?;
    let value = value.ok_or_else(|| Status::unknown("election: no leader"))?;
    Ok(leader_response(&at, Replied { header, value }))
}

pub(super) fn observe(at: Context, requests: Messages<LeaderRequest>) -> Messages<LeaderResponse> {
    let next = async |(at, mut observer): (Context, Observer)| {
        let response = leader_response(&at, observer.next().await?);
        Ok(Some((response, (at, observer))))
    };
    let leaders = move |request: LeaderRequest| {
        stream::try_unfold((at.clone(), Election::new(&at.space, request.name).observe()), next)
    };
    requests.take(1).map_ok(leaders).try_flatten().boxed()
}
