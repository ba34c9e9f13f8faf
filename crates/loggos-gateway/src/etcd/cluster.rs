//! etcd's service `Cluster`, and the parts of `Auth` needed to present an access token.
//!
//! A member's id is its node's id, and its peer URL is the node's address. This gateway stands in
//! for the members that do not serve the etcd API themselves. With placement on, the members are
//! the nodes that hold the key space's group.

use std::sync::Arc;

use loggos_client::{MemberChange, MemberRole, NodeId, Secret};
use tonic::Status;

use super::context::Context;
use super::error::EtcdError;
use super::messages::{
    AuthStatusResponse, AuthenticateRequest, AuthenticateResponse, Empty, HeaderOnly, Member,
    MemberAddRequest, MemberAddResponse, MemberListResponse, MemberRequest, MoveLeaderRequest,
};
use crate::common::app::App;
use crate::common::cluster::change_members;
use crate::common::error::ApiError;
use crate::common::request_caller::Caller;

pub(super) async fn list(at: Context, _: Empty) -> Result<MemberListResponse, EtcdError> {
    let header = at.header(at.latest_status().await?.header);
    let scheme = if at.caller.app.options.https.is_some() { "https" } else { "http" };
    let members = at.space.client().status().await?.members;
    at.port.members.discover(&members).await;
    let own_url = || at.authority.as_ref().map(|own| format!("{scheme}://{own}"));
    let members = members.iter().map(|member| Member {
        id: member.id.into(),
        name: format!("node-{}", member.id),
        peer_urls: vec![format!("{scheme}://{}", member.address)],
        client_urls: Vec::from_iter(at.port.members.client_url(member, scheme).or_else(own_url)),
        is_learner: member.role == MemberRole::Learner,
    });
    Ok(MemberListResponse { header, members: members.collect() })
}

fn address_of(urls: &[String]) -> Result<&str, EtcdError> {
    let [url] = urls else {
        return Err(EtcdError::invalid("a member must have exactly one peer URL"));
    };
    Ok(url.split_once("://").map_or(&**url, |(_, address)| address).trim_end_matches('/'))
}

/// Resolves an etcd member id to a node id.
async fn node_of(at: &Context, id: u64) -> Result<NodeId, EtcdError> {
    let members = at.space.client().status().await?.members;
    let found = members.iter().find(|member| u64::from(member.id) == id);
    Ok(NodeId(found.ok_or_else(|| Status::not_found("etcdserver: member not found"))?.id))
}

async fn change(at: Context, steps: &[MemberChange]) -> Result<MemberListResponse, EtcdError> {
    change_members(at.space.client(), steps, None).await?;
    list(at, Empty {}).await.map_err(|error| ApiError::outcome_unknown(error.0.message()).into())
}

/// The new node must run already, formatted with `--join`.
pub(super) async fn add(
    at: Context,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, EtcdError> {
    at.caller.require_admin()?;
    let (client, address) = (at.space.client(), address_of(&request.peer_urls)?);
    let node = NodeId(client.status_of(address).await?.node);
    let role = if request.is_learner { MemberRole::Learner } else { MemberRole::Voter };
    let steps = MemberChange::steps_to_add(client.identify(node, address, role).await?);
    let MemberListResponse { header, members } = change(at, &steps).await?;
    let member = members.iter().find(|member| member.id == u64::from(node.0)).cloned();
    Ok(MemberAddResponse { header, member, members })
}

pub(super) async fn remove(
    at: Context,
    request: MemberRequest,
) -> Result<MemberListResponse, EtcdError> {
    let steps = MemberChange::steps_to_remove(node_of(&at, request.id).await?);
    change(at, &steps).await
}

pub(super) async fn update(
    at: Context,
    request: MemberRequest,
) -> Result<MemberListResponse, EtcdError> {
    let (node, address) = (node_of(&at, request.id).await?, address_of(&request.peer_urls)?);
    at.caller.require_admin()?;
    change(at, &[MemberChange::SetAddress(node, address.to_owned())]).await
}

pub(super) async fn promote(
    at: Context,
    request: MemberRequest,
) -> Result<MemberListResponse, EtcdError> {
    let promote = Some(node_of(&at, request.id).await?);
    change(at, &[MemberChange::SetVotes { promote, demote: None }]).await
}

pub(super) async fn move_leader(
    at: Context,
    request: MoveLeaderRequest,
) -> Result<HeaderOnly, EtcdError> {
    let to = node_of(&at, request.target_id).await?;
    // etcd sends no header where there is nothing to do.
    if at.space.status().await?.header.leader == Some(to) {
        return Ok(HeaderOnly::default());
    }
    at.space.client().transfer_leadership(to).await?;
    Ok(HeaderOnly { header: at.header(at.space.status().await?.header) })
}

/// Treats the password as an access token's secret and returns it as the etcd auth token. The user
/// name is ignored.
pub(super) async fn authenticate(
    app: Arc<App>,
    request: AuthenticateRequest,
) -> Result<AuthenticateResponse, EtcdError> {
    let invalid =
        || EtcdError::invalid("etcdserver: authentication failed, invalid user ID or password");
    let secret = Secret::new(&request.password).ok_or_else(invalid)?;
    match Caller::of_secret(&app, &Default::default(), Some(secret), false).await {
        Ok(_) => {
            Ok(AuthenticateResponse { header: Some(Default::default()), token: request.password })
        }
        Err(error) if error.status.is_client_error() => Err(invalid()),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn auth_status(at: Context, _: Empty) -> Result<AuthStatusResponse, EtcdError> {
    let enabled = at.caller.app.options.client.token.is_some();
    Ok(AuthStatusResponse { header: at.header(at.space.status().await?.header), enabled })
}
