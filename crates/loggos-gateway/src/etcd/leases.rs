//! etcd's service `Lease`. Asking for the remaining time of an expired lease is not an error.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};
use loggos_client::kv::{KvError, LeaseId, LeaseStatus, Rejection, Replied};
use loggos_protocol::kv::TTL_S_MAX;

use super::context::Context;
use super::error::EtcdError;
use super::message::Messages;
use super::messages::{
    Header, HeaderOnly, Lease, LeaseGrantRequest, LeaseLeasesResponse, LeaseResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

pub(super) async fn grant(
    at: Context,
    request: LeaseGrantRequest,
) -> Result<LeaseResponse, EtcdError> {
    let ttl = Duration::from_secs(request.ttl.max(1) as u64);
    // etcd checks its alarms before the time to live.
    if ttl.as_secs() > TTL_S_MAX && at.space.raised_alarms().await.is_ok_and(|all| !all.is_empty())
    {
        return Err(Rejection::NoSpace.into());
    }
    let Replied { header, value } = at.space.grant(LeaseId(request.id as u64), ttl).await?;
    Ok(LeaseResponse { header: at.header(header), id: value.id.0 as i64, ttl: value.ttl_s as i64 })
}

pub(super) async fn revoke(at: Context, lease: Lease) -> Result<HeaderOnly, EtcdError> {
    Ok(HeaderOnly { header: at.header(at.space.revoke(LeaseId(lease.id as u64)).await?) })
}

/// Splits a reply into its header and its lease, which is `None` if the lease does not exist.
async fn unless_ended(
    at: &Context,
    replied: Result<Replied<LeaseStatus>, KvError>,
) -> Result<(Option<Header>, Option<LeaseStatus>), EtcdError> {
    match replied {
        Ok(Replied { header, value }) => Ok((at.header(header), Some(value))),
        Err(KvError::Rejected(Rejection::LeaseNotFound)) => {
            Ok((at.header(at.space.status().await?.header), None))
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) fn keep_alive(at: Context, requests: Messages<Lease>) -> Messages<LeaseResponse> {
    /// A client sends the renewals of all its leases on one stream.
    const RENEWALS_MAX: usize = 64;
    let renew = move |Lease { id }| {
        let at = at.clone();
        async move {
            let renewed = at.space.keep_alive(LeaseId(id as u64)).await;
            let (header, lease) = unless_ended(&at, renewed).await?;
            Ok(LeaseResponse { header, id, ttl: lease.map_or(0, |lease| lease.ttl_s as i64) })
        }
    };
    requests.map_ok(renew).try_buffered(RENEWALS_MAX).boxed()
}

pub(super) async fn time_to_live(
    at: Context,
    LeaseTimeToLiveRequest { id, keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, EtcdError> {
    let (header, lease) =
        unless_ended(&at, at.limited_space().lease(LeaseId(id as u64), keys).await).await?;
    let mut response = LeaseTimeToLiveResponse { header, id, ttl: -1, ..Default::default() };
    if let Some(lease) = lease {
        // Round down to whole seconds, as etcd does.
        response.ttl = (lease.remaining_ms.saturating_sub(1) / 1000) as i64;
        response.granted_ttl = lease.ttl_s as i64;
        response.keys = lease.keys.into_iter().map(Vec::from).collect();
    }
    Ok(response)
}

pub(super) async fn list(
    at: Context,
    _: super::messages::Empty,
) -> Result<LeaseLeasesResponse, EtcdError> {
    let Replied { header, value } = at.space.leases().await?;
    let leases = value.into_iter().map(|id| Lease { id: id.0 as i64 }).collect();
    Ok(LeaseLeasesResponse { header: at.header(header), leases })
}
