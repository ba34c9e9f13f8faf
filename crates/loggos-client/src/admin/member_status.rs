//! Queries the status of a particular member, at its own address or through another member.
//!
//! Used for `loggos status` and wherever a command watches one member. Seen from the client, a
//! member's address may lead nowhere, to another member or into another cluster. Guarantee: the
//! member's own answer is preferred to that of any such node.

use loggos_protocol::{ErrorCode, NodeId, NodeStatus, Welcome};
use tokio::time::Instant;

use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::link::Link;
use crate::network::route::{Race, Route};
use crate::network::session::{NoAnswer, Operation, Reply, Session};

/// # For operators: nodes and leadership
impl Client {
    /// Returns the status of the connected node, which is the leader of the client's group if there
    /// is one.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status(&self) -> Result<NodeStatus, ClientError> {
        match self.ask(&Operation::Status).await? {
            (Reply::Status(status), _) => Ok(*status),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Transfers leadership of the client's group to the member `to`. On return, that member has
    /// started its election or is already the leader. If the transfer fails, it is not retried and
    /// the current leader stays in place.
    ///
    /// # Errors
    /// [`ClientError::Server`] if the member does not exist, or did not take over because it is
    /// disconnected, is too far behind, or another member took over.
    ///
    /// ```no_run
    /// # use loggos_client::{Client, ClientError, NodeId};
    /// # async fn example(client: Client) -> Result<(), ClientError> {
    /// client.transfer_leadership(NodeId(2)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transfer_leadership(&self, to: NodeId) -> Result<(), ClientError> {
        match self.ask(&Operation::Lead { node: to }).await? {
            (Reply::LeadershipTransferred(led), _) if led == to => Ok(()),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Returns the status of the client's group on the node at `target`. Uses a separate connection
    /// and does not retry.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status_of(&self, target: &str) -> Result<NodeStatus, ClientError> {
        let deadline = self.deadline();
        let session = self.link().open(target, deadline).await?;
        ask_status(&session, deadline).await
    }

    /// Returns the status of the client's group on a member. If the client cannot reach the
    /// member's address, another member relays the request. Does not retry.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status_of_member(&self, node: NodeId) -> Result<NodeStatus, ClientError> {
        let deadline = self.deadline();
        let known = &self.link().session(deadline).await?.welcome;
        let Some((_, address)) = known.members.iter().find(|(member, _)| *member == node) else {
            let text = format!("there is no node {node}");
            return Err(ClientError::Server { code: ErrorCode::BadRequest, text });
        };
        let status = member_status(self.link(), known, (node, address), deadline).await;
        status.map_err(|why| ClientError::Unavailable { why: format!("node {node}: {why}") })
    }

    /// The members and their addresses, as reported by the connected node.
    ///
    /// # Errors
    /// [`ClientError`] when no node can be reached.
    pub async fn members(&self) -> Result<Vec<(NodeId, String)>, ClientError> {
        Ok(self.link().session(self.deadline()).await?.welcome.members.clone())
    }
}

/// Asks the node of `session` for its status, without retrying.
pub(crate) async fn ask_status(
    session: &Session,
    deadline: Instant,
) -> Result<NodeStatus, ClientError> {
    match session.call(Operation::Status, deadline).await {
        Ok(Reply::Status(status)) => Ok(*status),
        Ok(Reply::Failed { code, text, .. }) => Err(ClientError::Server { code, text }),
        Ok(other) => Err(ClientError::BadAnswer {
            target: session.target.clone(),
            why: format!("{other:?}"),
        }),
        Err(NoAnswer { why, .. }) => Err(ClientError::Unavailable { why }),
    }
}

/// The status of `node`, which advertises `address`, in the cluster of the node that sent `known`.
///
/// # Errors
/// If no route reaches the member, returns the error from its direct address.
pub(crate) async fn member_status(
    link: &Link,
    known: &Welcome,
    (node, address): (NodeId, &str),
    deadline: Instant,
) -> Result<NodeStatus, String> {
    let session = member_session(link, known, (node, address), deadline).await?;
    ask_status(&session, deadline).await.map_err(|error| error.to_string())
}

/// Opens a separate connection to a member. The arguments are those of [`member_status`].
pub(crate) async fn member_session(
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
                Err("a node of another cluster answers at its address".to_owned())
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
