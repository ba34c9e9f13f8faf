//! Checks whether another node has become the leader while a connection is silent.
//!
//! The connection's task calls this while requests are pending and nothing arrives. A silent leader
//! may be busy, stopped or partitioned, and only the other members know whether they have elected a
//! new one. A new leader is reported only after it confirms its own leadership, so a lagging member
//! never moves a client away from a working leader.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use loggos_protocol::{NodeId, Welcome};

use crate::network::addresses::AddressBook;
use crate::network::handshake::connect;
use crate::network::route::Route;
use crate::network::transport::Destination;

/// The least pause between two probes. It grows with the silence, so that a node that is merely
/// slow is not asked about without end.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(150);
/// A member that has not answered a probe after this long is passed over.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);

/// Asks the other members in turn who leads.
#[derive(Debug)]
pub(crate) struct Prober {
    /// The node that the connection is to.
    node: NodeId,
    addresses: AddressBook,
    destination: Destination,
    /// A connection that is silent for this long is looked into.
    after: Duration,
    /// Whom to ask next.
    cursor: usize,
    /// When the last probe ended.
    last_at: Option<Instant>,
}

impl Prober {
    /// For a connection to `node`.
    pub(crate) fn new(
        node: NodeId,
        addresses: AddressBook,
        destination: Destination,
        after: Duration,
    ) -> Prober {
        Prober { node, addresses, destination, after, cursor: 0, last_at: None }
    }

    /// When to probe next, of a connection that has been silent since `since`.
    pub(crate) fn next_at(&self, since: Instant) -> Instant {
        let first = since + self.after;
        match self.last_at {
            Some(last) if last > since => last + PROBE_PAUSE_MIN.max((last - since) / 4),
            _ => first,
        }
    }

    /// One probe: asks at the next address in turn, and the leader that is named there.
    pub(crate) fn probe(&mut self) -> impl Future<Output = Option<NodeId>> + Send + use<> {
        self.cursor = self.cursor.wrapping_add(1);
        let (node, turn) = (self.node, self.cursor);
        let (addresses, destination) = (self.addresses.clone(), self.destination.clone());
        async move {
            let others = addresses.except(node);
            let asked = others.get(turn.checked_rem(others.len())?)?;
            let welcome = ask(&Route::Any(asked.clone()), &addresses, &destination).await?;
            let named = welcome.leader.filter(|named| *named != node)?;
            if named == welcome.node {
                return Some(named);
            }
            for route in addresses.routes_to(named) {
                if let Some(welcome) = ask(&route, &addresses, &destination).await
                    && welcome.node == named
                {
                    return welcome.leader.filter(|says| *says == named);
                }
            }
            None
        }
    }

    /// A probe has ended without a new leader.
    pub(crate) fn ended(&mut self) {
        self.last_at = Some(Instant::now());
    }
}

/// What the node on `route` says of itself; `None` when it does not answer.
async fn ask(route: &Route, addresses: &AddressBook, destination: &Destination) -> Option<Welcome> {
    let connected = timeout(PROBE_TIMEOUT, connect::<()>(route, destination, 1)).await;
    let (_, _, welcome) = connected.ok()?.ok()?;
    addresses.check_cluster(&welcome).ok()?;
    addresses.learn(route, &welcome);
    Some(welcome)
}
