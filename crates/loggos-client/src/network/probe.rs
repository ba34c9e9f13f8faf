//! Checks whether another node has become the leader while a connection is silent.
//!
//! The connection's task calls this while requests are pending and nothing arrives. A silent leader
//! may be busy, stopped or partitioned, and only the other members know whether they have elected a
//! new one. A new leader is reported only after it confirms its own leadership, so a lagging member
//! never moves a client away from a working leader.
//!
//! The same handshakes keep the client's list of members up to date.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use loggos_protocol::{NodeId, RefuseReason, Welcome};

use crate::network::addresses::{AddressBook, REFRESH_INTERVAL};
use crate::network::handshake::{OpenError, connect};
use crate::network::route::Route;
use crate::network::transport::Destination;

/// The minimum pause between probes. The pause grows with the length of the silence, so that a node
/// that is merely slow does not cause a flood of probes.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(150);
/// A member that does not answer a probe within this time is skipped.
const PROBE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time limit of a handshake that only refreshes the addresses. It may be relayed.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks the other members, one at a time, which node is the leader.
#[derive(Debug)]
pub(crate) struct Prober {
    /// The node at the other end of the monitored connection.
    node: NodeId,
    route: Route,
    addresses: AddressBook,
    destination: Destination,
    /// How long the connection must be silent before the first probe.
    after: Duration,
    /// The round-robin index into the other members' addresses.
    cursor: usize,
    /// When the last probe ended.
    last_at: Option<Instant>,
    refresh_at: Instant,
}

impl Prober {
    pub(crate) fn new(
        node: NodeId,
        route: Route,
        addresses: AddressBook,
        destination: Destination,
        after: Duration,
    ) -> Prober {
        let refresh_at = Instant::now() + REFRESH_INTERVAL;
        Prober { node, route, addresses, destination, after, cursor: 0, last_at: None, refresh_at }
    }

    /// Called when the node has sent something. All other members may be replaced while this
    /// connection lasts, and only a handshake lists them, so one is made now and then. Other nodes
    /// are asked if this one refuses, as it does at the client's limit of connections.
    pub(crate) fn note_reply(&mut self, now: Instant) {
        if now < self.refresh_at {
            return;
        }
        self.refresh_at = now + REFRESH_INTERVAL;
        if self.addresses.claim_refresh(now) {
            let mut routes = vec![self.route.clone()];
            routes.extend(self.addresses.except(self.node).into_iter().map(Route::Any));
            let (addresses, destination) = (self.addresses.clone(), self.destination.clone());
            tokio::spawn(async move { refresh(routes, &addresses, &destination, || true).await });
        }
    }

    /// The time of the next probe, if the connection has been silent since `since`.
    pub(crate) fn next_at(&self, since: Instant) -> Instant {
        let first = since + self.after;
        match self.last_at {
            Some(last) if last > since => last + PROBE_PAUSE_MIN.max((last - since) / 4),
            _ => first,
        }
    }

    /// Asks the next member for the leader. Returns that leader if it is not the connected node and
    /// confirms its own leadership.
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

    /// Learns the current members after the connection was lost, unless a call reconnects anyway.
    /// The replica may have moved, and every known node may be gone before the next call.
    pub(crate) async fn refresh_members(self, is_idle: impl Fn() -> bool) {
        sleep(self.after).await;
        let routes = self.addresses.all(false).into_iter().map(Route::Any).collect();
        refresh(routes, &self.addresses, &self.destination, is_idle).await;
    }

    /// Records the end of a probe, which starts the pause before the next one.
    pub(crate) fn ended(&mut self) {
        self.last_at = Some(Instant::now());
    }
}

/// Learns the members from the first node on `routes` that knows a leader. Stops when `is_needed`
/// returns false.
async fn refresh(
    routes: Vec<Route>,
    addresses: &AddressBook,
    destination: &Destination,
    is_needed: impl Fn() -> bool,
) {
    for route in routes {
        if !is_needed() {
            return;
        }
        match timeout(REFRESH_TIMEOUT, connect::<()>(&route, destination, 1)).await {
            Ok(Ok((_, _, welcome)))
                if welcome.leader.is_some()
                    && addresses.check_cluster(&route, &welcome).is_ok() =>
            {
                return addresses.learn(&route, &welcome);
            }
            Ok(Err(OpenError::Refused { reason: RefuseReason::Unauthenticated, .. })) => return,
            _ => {}
        }
    }
}

/// Returns the handshake reply of the node on `route`, or `None` if the node is unreachable, is
/// blank or belongs to another cluster.
async fn ask(route: &Route, addresses: &AddressBook, destination: &Destination) -> Option<Welcome> {
    let connected = timeout(PROBE_TIMEOUT, connect::<()>(route, destination, 1)).await;
    let (_, _, welcome) = connected.ok()?.ok()?;
    welcome.standing.cluster?;
    addresses.check_cluster(route, &welcome).ok()?;
    addresses.learn(route, &welcome);
    Some(welcome)
}
