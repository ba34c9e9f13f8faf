//! Queries the status of a particular member, at its own address or through another member.
//!
//! Used for `loggos status` and wherever a command watches one member. Seen from the client, a
//! member's address may lead nowhere, to another member or into another cluster. Guarantee: the
//! member's own answer is preferred to that of any such node.

use loggos_protocol::{NodeId, NodeStatus, Welcome};
use tokio::time::Instant;

use crate::error::ClientError;
use crate::network::link::Link;
use crate::network::route::{Race, Route};
use crate::network::session::{NoAnswer, Operation, Reply, Session};

/// Asks the node of `session` for its own status, without retrying.
pub(crate) async fn ask_status(
    session: &Session,
    deadline: Instant,
) -> Result<NodeStatus, ClientError> {
    match session.call(Operation::Status, deadline).await {
        // A node without the group relays the connection, and puts its own id into the handshake.
        Ok(Reply::Status(status)) if status.node != session.welcome.node.0 => {
            let why = format!("{} serves no replica of group {}", session.target, status.group);
            Err(ClientError::Unavailable { why })
        }
        Ok(Reply::Status(status)) => Ok(*status),
        Ok(Reply::Failed { code, text, .. }) => Err(ClientError::Server { code, text }),
        Ok(other) => Err(ClientError::BadAnswer {
            target: session.target.clone(),
            why: format!("{other:?}"),
        }),
        Err(NoAnswer { why, .. }) => Err(ClientError::Unavailable { why }),
    }
}

const OTHER_CLUSTER: &str = "a node of another cluster answers at its address";

/// The status of `node`, which advertises `address`, in the cluster of the node that sent `known`.
///
/// Without placement, this may be the status of a member that runs from another cluster's disk,
/// which `loggos status` shows. With placement, such an answer would supply a group's members.
///
/// # Errors
/// If no route reaches the member, returns the error from its direct address.
pub(crate) async fn member_status(
    link: &Link,
    known: &Welcome,
    (node, address): (NodeId, &str),
    deadline: Instant,
) -> Result<NodeStatus, String> {
    let session = match link.addresses.map() {
        Some(_) => member_session(link, known, (node, address), deadline).await?,
        None => best_session(link, known, (node, address), deadline).await?,
    };
    ask_status(&session, deadline).await.map_err(|error| error.to_string())
}

/// Opens a separate connection to a member, and never to another cluster. The arguments are those
/// of [`member_status`].
pub(crate) async fn member_session(
    link: &Link,
    known: &Welcome,
    member: (NodeId, &str),
    deadline: Instant,
) -> Result<Session, String> {
    let session = best_session(link, known, member, deadline).await?;
    match known.standing.cluster.zip(session.welcome.standing.cluster) {
        Some((own, found)) if own != found => Err(OTHER_CLUSTER.to_owned()),
        _ => Ok(session),
    }
}

/// Connects to the member, or else to a node with its id at its address.
async fn best_session(
    link: &Link,
    known: &Welcome,
    (node, address): (NodeId, &str),
    deadline: Instant,
) -> Result<Session, String> {
    // A connection that was made before `init` does not know the cluster's id.
    let is_own = |other: &Welcome| match known.standing.cluster {
        None if !link.addresses.is_translated() => known.cluster == other.cluster,
        _ => is_same_cluster(known, other),
    };
    let routes = link.addresses.routes_to_member(node, address);
    let mut race = Race::new(routes, link.options.attempt_delay);
    let mut found = Err(format!("{address} does not answer"));
    let mut deadline_of_routes = deadline;
    while let Some((route, opened)) =
        race.next(|route| link.opening(route, deadline_of_routes)).await
    {
        let opened = opened.map_err(|error| error.at(route.address()).to_string());
        let outcome = match opened {
            // The member may have been replaced by another node at the same address.
            Ok(other) if other.welcome.node != node => {
                Err(format!("node {} answers at its address", other.welcome.node))
            }
            Ok(session) if route.relayed_to().is_some() || is_own(&session.welcome) => {
                link.addresses.learn_route(&route, node);
                found = Ok(session);
                break;
            }
            Ok(other) if link.addresses.is_translated() && !is_founding(known, &other.welcome) => {
                Err(OTHER_CLUSTER.to_owned())
            }
            // The member itself is blank or runs from a wrong disk, which its status will show.
            other => other,
        };
        if found.is_err() && matches!(route, Route::Direct(..)) {
            found = outcome;
            // The direct route has answered, so limit the wait for the other routes. Otherwise a
            // relay through a stopped member would make this member appear silent too.
            if found.is_ok() && !link.addresses.is_translated() {
                deadline_of_routes = deadline.min(Instant::now() + link.options.attempt_delay);
            }
        }
    }
    found
}

fn is_same_cluster(one: &Welcome, other: &Welcome) -> bool {
    (one.cluster, one.standing.cluster) == (other.cluster, other.standing.cluster)
}

/// Whether the nodes have the same cluster name, and at least one of them has no cluster id yet.
fn is_founding(one: &Welcome, other: &Welcome) -> bool {
    one.cluster == other.cluster && one.standing.cluster.and(other.standing.cluster).is_none()
}
