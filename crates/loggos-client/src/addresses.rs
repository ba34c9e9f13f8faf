//! The addresses at which this client can reach the nodes of a cluster.
//!
//! Shared by each group's leader search ([`crate::link::Link`]) and by the prober that queries
//! other members while the connected node is silent ([`crate::probe::Prober`]). The addresses that
//! members advertise may belong to a network that the client cannot reach. So an address that has
//! worked is remembered as long as the node remains a member with the same advertised address, and
//! no other node answers there.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use loggos_protocol::{ClusterId, NodeId, RefuseReason, Welcome};

use crate::handshake::OpenError;

/// The addresses known to one client. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct AddressBook(Arc<Mutex<Known>>);

#[derive(Debug)]
struct Known {
    /// What the user gave.
    targets: Vec<String>,
    /// As the node reached last has said.
    members: Vec<(NodeId, String)>,
    /// By which address each member was reached last.
    reached: BTreeMap<NodeId, String>,
    /// The first cluster that was found with a leader, or has told a position.
    cluster: Option<ClusterId>,
}

impl AddressBook {
    pub(crate) fn new(targets: Vec<String>) -> AddressBook {
        let (members, reached) = (Vec::new(), BTreeMap::new());
        AddressBook(Arc::new(Mutex::new(Known { targets, members, reached, cluster: None })))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().expect("nothing panics while it is held")
    }

    /// Refuses a node of another cluster than the one that this client has used. After a recovery
    /// or a restore the same positions may hold other records.
    pub(crate) fn check_cluster(&self, welcome: &Welcome) -> Result<(), OpenError> {
        let mut known = self.known();
        match (known.cluster, welcome.standing.cluster) {
            (Some(used), Some(found)) if used != found => Err(OpenError::Refused {
                reason: RefuseReason::OtherCluster,
                text: format!(
                    "it is cluster {found}, and this client has used {used}: positions may have \
                     gone back, so only a new client connects"
                ),
            }),
            // A node on a wrong disk finds no leader, and must not bind the client.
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

    /// A node of this cluster has told a position.
    pub(crate) fn bind(&self, cluster: ClusterId) {
        self.known().cluster.get_or_insert(cluster);
    }

    /// `address` has answered with `welcome`.
    pub(crate) fn learn(&self, address: &str, welcome: &Welcome) {
        let mut known = self.known();
        let Known { members, reached, .. } = &mut *known;
        reached.retain(|node, _| {
            let own = |members: &[(NodeId, String)]| {
                members.iter().find(|(member, _)| member == node).map(|(_, own)| own.clone())
            };
            let now = own(&welcome.members);
            now.is_some() && own(members) == now
        });
        // A name may lead to another node today: a client that is sent to the leader would else
        // come back to this one for ever.
        reached.retain(|_, reached_by| reached_by != address);
        members.clone_from(&welcome.members);
        reached.insert(welcome.node, address.to_owned());
    }

    /// Whether any node has been reached.
    pub(crate) fn has_reached(&self) -> bool {
        !self.known().members.is_empty()
    }

    /// Where `node` may be found, the likeliest first.
    pub(crate) fn of(&self, node: NodeId) -> Vec<String> {
        let known = self.known();
        let reached = known.reached.get(&node);
        let own = known.members.iter().find(|(member, _)| *member == node);
        let own = own.map(|(_, address)| address).filter(|own| Some(*own) != reached);
        reached.into_iter().chain(own).cloned().collect()
    }

    /// What the user gave and, unless the client is `pinned` to that, the other members' own; no
    /// doubles.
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

    /// Where others than `node` may be found.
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
    fn an_address_belongs_to_the_node_that_answered_there_last() {
        let members = [(NodeId(1), "one".to_owned()), (NodeId(3), "three".to_owned())];
        let book = AddressBook::new(vec!["three".to_owned()]);
        // The name of node 3 leads to node 1 for a while.
        book.learn("three", &welcome_of(1, Some(1), &members));
        assert_eq!(book.of(NodeId(1)), ["three", "one"]);
        book.learn("three", &welcome_of(3, Some(1), &members));
        assert_eq!(book.of(NodeId(1)), ["one"]);
        assert_eq!(book.of(NodeId(3)), ["three"]);
    }
}
