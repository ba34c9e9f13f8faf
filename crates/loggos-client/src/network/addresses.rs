//! The addresses at which this client can reach the nodes of a cluster.
//!
//! Shared by each group's leader search ([`crate::network::link::Link`]) and by the prober that
//! queries other members while the connected node is silent ([`crate::network::probe::Prober`]).
//! The addresses that members advertise may belong to a network that the client cannot reach. So an
//! address that has worked is remembered as long as the node remains a member with the same
//! advertised address, and no other node answers there. A member without such an address is reached
//! through another one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use loggos_protocol::placement::{ClusterMap, NODES_MAX};
use loggos_protocol::{ClusterId, MEMBERS_MAX, NodeId, RefuseReason, Welcome};
use tokio::time::Instant;

use crate::network::handshake::OpenError;
use crate::network::route::Route;

/// After a member could be reached only through another one, new connections try that way first for
/// this long. Otherwise each group would wait for the unreachable address again.
const RELAY_PREFERRED_FOR: Duration = Duration::from_secs(10);
/// How often a busy client asks for the current members.
pub(crate) const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

/// The addresses known to one client. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct AddressBook(Arc<Mutex<Known>>);

#[derive(Debug, Default)]
struct Known {
    /// The addresses that the user passed to `connect`.
    targets: Vec<String>,
    /// The members and their advertised addresses, as reported by the most recently reached node.
    members: Vec<(NodeId, String)>,
    /// The address at which each member last answered, the most recent one last.
    reached: Vec<(NodeId, String)>,
    /// For each member, the time until which a relay is tried before the direct routes.
    relayed_until: BTreeMap<NodeId, Instant>,
    /// The cluster that this client is bound to: the first one that reported a leader or returned a
    /// position.
    cluster: Option<ClusterId>,
    /// The cluster of the node that supplied `members`.
    members_cluster: Option<ClusterId>,
    /// When a connection last began to refresh `members`.
    refreshed_at: Option<Instant>,
    /// The newest map that a call has fetched. Routing never depends on it.
    map: Option<Arc<ClusterMap>>,
    /// The most recent handshake reply, from any group.
    welcome: Option<Welcome>,
    /// The highest feature level that a status has shown, and when the last status arrived.
    feature_level: Option<(u16, Instant)>,
}

fn address_in(list: &[(NodeId, String)], node: NodeId) -> Option<&String> {
    list.iter().find(|(member, _)| *member == node).map(|(_, address)| address)
}

impl Known {
    fn prefers_relay(&self, node: NodeId) -> bool {
        self.relayed_until.get(&node).is_some_and(|until| Instant::now() < *until)
    }
}

impl AddressBook {
    pub(crate) fn new(targets: Vec<String>) -> AddressBook {
        AddressBook(Arc::new(Mutex::new(Known { targets, ..Known::default() })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().expect("nothing panics while it is held")
    }

    /// Rejects a node that belongs to a different cluster from the one this client has used. After
    /// a recovery or a restore, the same positions may hold different records.
    ///
    /// Until the client is bound, only its targets may lead to a new cluster. A recovered copy of a
    /// cluster may still list the addresses of the original, which must not get its appends.
    pub(crate) fn check_cluster(&self, route: &Route, welcome: &Welcome) -> Result<(), OpenError> {
        let mut known = self.known();
        let is_target =
            || route.relayed_to().is_none() && known.targets.iter().any(|at| at == route.address());
        match (known.cluster, welcome.standing.cluster) {
            (Some(used), Some(found)) if used != found => Err(OpenError::Refused {
                reason: RefuseReason::OtherCluster,
                text: format!(
                    "it belongs to cluster {found}, but this client was connected to {used}; \
                     positions may have gone back, so create a new client"
                ),
            }),
            (None, Some(found))
                if known.members_cluster.is_some_and(|listed| listed != found) && !is_target() =>
            {
                Err(OpenError::Failed(format!("{route} belongs to another cluster")))
            }
            // Bind only to a cluster with a leader. A node that was started on the wrong disk has
            // none, and would bind the client to the wrong cluster.
            (None, found) if welcome.leader.is_some() => {
                known.cluster = found;
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// The only cluster that this client may use, once that is decided.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.known().cluster
    }

    /// Binds the client to `cluster`, unless it is already bound. Called when a node returns a
    /// position.
    pub(crate) fn bind(&self, cluster: ClusterId) {
        self.known().cluster.get_or_insert(cluster);
    }

    /// Records the member list and the working route after a successful handshake.
    pub(crate) fn learn(&self, route: &Route, welcome: &Welcome) {
        self.learn_members(&welcome.members);
        self.learn_route(route, welcome.node);
        let mut known = self.known();
        known.members_cluster = welcome.standing.cluster.or(known.members_cluster);
        known.welcome = Some(welcome.clone());
    }

    /// Whether the caller should refresh the members. One of a client's connections is enough.
    pub(crate) fn claim_refresh(&self, now: Instant) -> bool {
        let mut known = self.known();
        let is_due = known.refreshed_at.is_none_or(|at| at + REFRESH_INTERVAL <= now);
        if is_due {
            known.refreshed_at = Some(now);
        }
        is_due
    }

    pub(crate) fn welcome(&self) -> Option<Welcome> {
        self.known().welcome.clone()
    }

    pub(crate) fn feature_level(&self) -> Option<(u16, Instant)> {
        self.known().feature_level
    }

    pub(crate) fn learn_feature_level(&self, level: u16) {
        let mut known = self.known();
        let highest = known.feature_level.map_or(level, |(before, _)| before.max(level));
        known.feature_level = Some((highest, Instant::now()));
    }

    pub(crate) fn map(&self) -> Option<Arc<ClusterMap>> {
        self.known().map.clone()
    }

    /// Keeps the map, unless it is older than the known one or belongs to another cluster.
    pub(crate) fn learn_map(&self, map: &ClusterMap) {
        let mut known = self.known();
        let is_newer =
            |old: &Arc<ClusterMap>| old.cluster != map.cluster || old.version < map.version;
        if known.cluster.is_none_or(|own| own == map.cluster)
            && known.map.as_ref().is_none_or(is_newer)
        {
            known.map = Some(Arc::new(map.clone()));
        }
    }

    fn learn_members(&self, new: &[(NodeId, String)]) {
        let mut known = self.known();
        let Known { members, reached, relayed_until, .. } = &mut *known;
        // A full list may be incomplete: with placement on, other groups may use further nodes.
        let is_omitted = |(node, address): &&(NodeId, String)| {
            new.len() == MEMBERS_MAX && new.iter().all(|(id, at)| id != node && at != address)
        };
        let all = new.iter().chain(members.iter().filter(is_omitted));
        let new = Vec::from_iter(all.take(NODES_MAX).cloned());
        let stays =
            |node| address_in(&new, node).is_some_and(|now| address_in(members, node) == Some(now));
        reached.retain(|(node, _)| stays(*node));
        relayed_until.retain(|node, _| stays(*node));
        *members = new;
    }

    /// Records that `node` was reached through `route`.
    pub(crate) fn learn_route(&self, route: &Route, node: NodeId) {
        let mut known = self.known();
        if route.relayed_to() != Some(node) {
            // A host name may now resolve to a different node, so forget the address's previous
            // owner. Otherwise redirects to that owner would lead back here for ever.
            known.reached.retain(|(other, address)| *other != node && address != route.address());
            known.reached.push((node, route.address().to_owned()));
            known.relayed_until.remove(&node);
        } else if !known.prefers_relay(node) {
            known.relayed_until.insert(node, Instant::now() + RELAY_PREFERRED_FOR);
        }
    }

    /// Whether a member has answered at an address other than the one that it advertises.
    pub(crate) fn is_translated(&self) -> bool {
        let known = self.known();
        known.reached.iter().any(|reached| !known.members.contains(reached))
    }

    /// Whether any node has been reached.
    pub(crate) fn has_reached(&self) -> bool {
        !self.known().members.is_empty()
    }

    /// The known addresses of `node`: the one that last worked, then the advertised one.
    fn of(&self, node: NodeId) -> Vec<String> {
        let known = self.known();
        let reached = address_in(&known.reached, node);
        let own = address_in(&known.members, node).filter(|own| Some(*own) != reached);
        reached.into_iter().chain(own).cloned().collect()
    }

    /// The routes to `node`, the best first. A node that has joined since the last handshake has
    /// none. The next handshake supplies its address, whereas a relay would be kept indefinitely.
    pub(crate) fn routes_to(&self, node: NodeId) -> Vec<Route> {
        let direct = self.of(node);
        if direct.is_empty() { Vec::new() } else { self.routes(node, direct) }
    }

    /// Like `routes_to`, but the caller supplies the member's advertised address, which may be
    /// newer than the one in this book.
    pub(crate) fn routes_to_member(&self, node: NodeId, advertised: &str) -> Vec<Route> {
        let is_known = address_in(&self.known().members, node).is_some_and(|own| own == advertised);
        self.routes(node, if is_known { self.of(node) } else { vec![advertised.to_owned()] })
    }

    fn routes(&self, node: NodeId, direct: Vec<String>) -> Vec<Route> {
        let aliases = self.aliases().into_iter();
        let known = self.known();
        let mut routes = Vec::from_iter(direct.into_iter().map(|at| Route::Direct(at, node)));
        if address_in(&known.reached, node).is_none() {
            let open = aliases.filter(|alias| known.reached.iter().all(|(_, at)| at != alias));
            routes.extend(open.map(|alias| Route::Guess(alias, node)));
        }
        if let Some((_, relay)) = known.reached.iter().rfind(|(other, _)| *other != node) {
            let place = if known.prefers_relay(node) { 0 } else { routes.len() };
            routes.insert(place, Route::Relayed(relay.clone(), node));
        }
        routes
    }

    /// The user's targets and, unless the client is `pinned` to them, the members' advertised
    /// addresses. The list has no duplicates.
    pub(crate) fn all(&self, pinned: bool) -> Vec<String> {
        let known = self.known();
        let members = known.members.iter().map(|(_, address)| address).filter(|_| !pinned);
        let mut all = Vec::new();
        for address in known.targets.iter().chain(members) {
            if !all.contains(address) {
                all.push(address.clone());
            }
        }
        all
    }

    /// The targets that no member advertises as its address.
    pub(crate) fn aliases(&self) -> Vec<String> {
        let known = self.known();
        let is_alias = |target: &&String| known.members.iter().all(|(_, own)| own != *target);
        known.targets.iter().filter(is_alias).cloned().collect()
    }

    /// All known addresses except those of `node`.
    pub(crate) fn except(&self, node: NodeId) -> Vec<String> {
        let its_own = self.of(node);
        self.all(false).into_iter().filter(|address| !its_own.contains(address)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::welcome_of;

    #[test]
    fn a_relay_is_the_last_route_until_it_was_needed() {
        let (node, members) =
            (NodeId(2), [(NodeId(1), "one".to_owned()), (NodeId(2), "two".to_owned())]);
        let book = AddressBook::new(vec!["a".to_owned(), "b".to_owned()]);
        book.learn(&Route::Any("a".to_owned()), &welcome_of(1, Some(2), &members));
        let direct = |address: &str| Route::Direct(address.to_owned(), node);
        let (guess, relayed) =
            (Route::Guess("b".to_owned(), node), Route::Relayed("a".to_owned(), node));
        assert_eq!(book.routes_to(node), [direct("two"), guess.clone(), relayed.clone()]);
        book.learn_route(&relayed, node);
        assert_eq!(book.routes_to(node), [relayed.clone(), direct("two"), guess.clone()]);
        book.learn_route(&guess, node);
        assert_eq!(book.routes_to(node), [direct("b"), direct("two"), relayed]);
    }

    #[test]
    fn only_a_target_leads_an_unbound_client_to_another_cluster() {
        let members = [(NodeId(1), "copy".to_owned()), (NodeId(2), "original".to_owned())];
        let book = AddressBook::new(vec!["copy".to_owned(), "target".to_owned()]);
        book.learn(&Route::Any("copy".to_owned()), &welcome_of(1, None, &members));
        let mut foreign = welcome_of(2, Some(2), &members);
        foreign.standing.cluster = Some(ClusterId(2));
        let accepts = |route| book.check_cluster(&route, &foreign).is_ok();
        assert!(!accepts(Route::Any("original".to_owned())));
        assert!(!accepts(Route::Relayed("copy".to_owned(), NodeId(2))));
        assert!(accepts(Route::Any("target".to_owned())));
    }

    #[test]
    fn only_a_list_with_room_proves_that_a_node_has_left() {
        let nodes = Vec::from_iter((1..=16).map(|id| (NodeId(id), format!("host-{id}"))));
        let (book, route) = (AddressBook::new(Vec::new()), Route::Any("host-2".to_owned()));
        book.learn(&route, &welcome_of(2, None, &nodes[..15]));
        assert!(book.routes_to(NodeId(16)).is_empty());
        book.learn(&route, &welcome_of(2, None, &nodes[1..]));
        assert_eq!([book.of(NodeId(1)), book.of(NodeId(16))], [["host-1"], ["host-16"]]);
        book.learn(&route, &welcome_of(2, None, &nodes[1..15]));
        assert!(book.of(NodeId(1)).is_empty());
    }

    #[test]
    fn an_address_belongs_to_the_node_that_answered_there_last() {
        let members = [(NodeId(1), "one".to_owned()), (NodeId(3), "three".to_owned())];
        let book = AddressBook::new(vec!["three".to_owned()]);
        // The name of node 3 leads to node 1 for a while.
        book.learn(&Route::Any("three".to_owned()), &welcome_of(1, Some(1), &members));
        assert_eq!(book.of(NodeId(1)), ["three", "one"]);
        book.learn(&Route::Any("three".to_owned()), &welcome_of(3, Some(1), &members));
        assert_eq!(book.of(NodeId(1)), ["one"]);
        assert_eq!(book.of(NodeId(3)), ["three"]);
    }
}
