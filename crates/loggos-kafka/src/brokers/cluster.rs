//! The cluster as Kafka's clients see it at one moment: its brokers, and which one leads a Paxos
//! group.

use loggos_client::{GroupId, NodeId};
use loggos_protocol::placement::{ClusterMap, PlacedNode};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::leaders::GroupView;

/// The ids of standalone gateways begin here, far above those of nodes.
const STANDALONE_ID_MIN: i32 = 1 << 29;

/// A gateway, with the address at which clients reach it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Broker {
    pub id: i32,
    pub host: String,
    pub port: u16,
    /// The advertised addresses of the broker's additional listeners.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub more_addresses: Vec<(String, u16)>,
    /// The zone of the broker's node. With placement on, the map overrides the registry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rack: Option<String>,
}

/// A hash that must stay the same in every release, so that gateways agree during an upgrade.
pub(super) fn stable_hash(text: &str) -> i32 {
    let digest = digest(&SHA256, text.as_bytes());
    i32::from_be_bytes(*digest.as_ref().first_chunk().expect("4 of 32 bytes"))
}

impl Broker {
    /// Creates a broker. An embedded gateway uses its node's id. A standalone gateway hashes its
    /// address to an id below 2^30, because Java's client uses `i32::MAX - id` for coordinator
    /// connections.
    pub(super) fn new(node: Option<NodeId>, (host, port): (String, u16)) -> Broker {
        let hash = stable_hash(&format!("{host}:{port}")).rem_euclid(STANDALONE_ID_MIN);
        let id = node.map_or(STANDALONE_ID_MIN + hash, |node| node.0.into());
        Broker { id, host, port, more_addresses: Vec::new(), rack: None }
    }

    /// The address of the listener with this index, or of the first if the broker has too few.
    pub(crate) fn address(&self, listener: usize) -> (&str, u16) {
        let other = listener.checked_sub(1).and_then(|index| self.more_addresses.get(index));
        other.map_or((&self.host, self.port), |(host, port)| (host, *port))
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.id >= STANDALONE_ID_MIN
    }

    pub(super) fn node_in<'a>(&self, map: &'a ClusterMap) -> Option<&'a PlacedNode> {
        map.node(NodeId(u16::try_from(self.id).ok()?))
    }

    pub(super) fn set_rack(&mut self, map: &ClusterMap) {
        if let Some(zone) = self.node_in(map).and_then(|node| map.zone_of(&node.host)) {
            self.rack = Some(zone.clone());
        }
    }

    /// Whether the broker's node is silent or has left. An id that the map has yet to assign
    /// belongs to a standalone gateway, or to a node that has joined since.
    pub(super) fn is_gone(&self, map: &ClusterMap) -> bool {
        let is_assigned = self.id < i32::from(map.next_node.0)
            && map.skipped.iter().all(|id| i32::from(id.0) != self.id);
        self.node_in(map).map_or(is_assigned, |node| node.is_silent)
    }
}

/// Chooses the broker for a Paxos group: the gateway on the leader's node, or else one picked by
/// rendezvous hashing. Returns `None` if the group has no leader. The choice ignores which nodes
/// seem down, because gateways can disagree about that.
pub(super) fn choose<'a>(
    brokers: &'a [Broker],
    group: GroupId,
    view: &GroupView,
) -> Option<&'a Broker> {
    let leader = view.leader?;
    let rank = |broker: &&Broker| stable_hash(&format!("{group} {}", broker.id));
    brokers.iter().find(|broker| broker.id == leader).or_else(|| brokers.iter().max_by_key(rank))
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    /// The brokers that seem to be running.
    pub brokers: Vec<Broker>,
    /// The broker to which clients should send administrative requests. Any broker serves them.
    pub controller: i32,
    /// The view of each Paxos group, with `leader` replaced by the id of the chosen broker.
    pub groups: Vec<GroupView>,
    members: Vec<i32>,
    replication_factor: usize,
}

impl Cluster {
    pub(super) fn new(own: &Broker, mut brokers: Vec<Broker>, mut groups: Vec<GroupView>) -> Self {
        for (view, group) in groups.iter_mut().zip(0..) {
            view.leader = choose(&brokers, GroupId(group), view).map(|broker| broker.id);
        }
        let leads = |id| groups.iter().any(|view| view.leader == Some(id));
        let is_down = |id| groups.iter().any(|view| view.down.contains(&id));
        brokers.retain(|broker| broker.id != own.id && (leads(broker.id) || !is_down(broker.id)));
        brokers.insert(brokers.partition_point(|broker| broker.id < own.id), own.clone());
        let controller = groups.first().and_then(|view| view.leader).unwrap_or(own.id);
        let GroupView { members, replicas, .. } = groups.first().cloned().unwrap_or_default();
        Cluster { brokers, controller, groups, members, replication_factor: replicas.len() }
    }

    /// With placement on, no single group knows all nodes. A broker that leads a group stays listed
    /// in any case, because the map may be outdated.
    pub(super) fn apply_map(&mut self, own: i32, map: &ClusterMap) {
        let leads = |id| self.groups.iter().any(|view| view.leader == Some(id));
        self.brokers.retain(|broker| broker.id == own || leads(broker.id) || !broker.is_gone(map));
        self.brokers.iter_mut().for_each(|broker| broker.set_rack(map));
        self.members = map.nodes.iter().map(|node| i32::from(node.id.0)).collect();
        self.replication_factor = map.settings.replicas.into();
    }

    /// How many copies of each record there are.
    pub(crate) fn replication_factor(&self) -> usize {
        self.replication_factor
    }

    /// The ids of all nodes, including those that are down or have no gateway.
    pub(crate) fn members(&self) -> &[i32] {
        &self.members
    }

    /// Whether a node or a running gateway has this id.
    pub(crate) fn knows(&self, id: i32) -> bool {
        self.members().contains(&id) || self.brokers.iter().any(|broker| broker.id == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leaders(brokers: &[Broker], leader: Option<i32>) -> Vec<Option<i32>> {
        let groups = vec![GroupView { leader, ..GroupView::default() }; 64];
        let cluster = Cluster::new(&brokers[0], brokers.to_vec(), groups);
        cluster.groups.iter().map(|view| view.leader).collect()
    }

    #[test]
    fn the_map_adds_racks_and_hides_nodes_that_are_gone_unless_they_lead() {
        let brokers = [1, 2, 3, 4, 5].map(|id| Broker::new(Some(NodeId(id)), (String::new(), id)));
        let nodes = [1, 2, 3].map(|id| {
            let (host, zone) = (format!("h{id}"), Some(format!("z{id}")));
            PlacedNode { id: NodeId(id), host, zone, is_silent: id > 1, ..Default::default() }
        });
        let map = ClusterMap { nodes: nodes.to_vec(), next_node: NodeId(5), ..Default::default() };
        let groups = vec![GroupView { leader: Some(2), ..GroupView::default() }];
        let mut cluster = Cluster::new(&brokers[0], brokers.to_vec(), groups);
        cluster.apply_map(1, &map);
        let listed = Vec::from_iter(cluster.brokers.iter().map(|of| (of.id, of.rack.as_deref())));
        assert_eq!(listed, [(1, Some("z1")), (2, Some("z2")), (5, None)]);
    }

    #[test]
    fn other_gateways_share_the_groups_of_a_leader_that_has_none() {
        let brokers = [(Some(NodeId(2)), 1), (None, 2), (None, 3)]
            .map(|(node, port)| Broker::new(node, ("host".to_owned(), port)));
        assert_eq!(leaders(&brokers, None), [None; 64]);
        assert_eq!(leaders(&brokers, Some(2)), [Some(2); 64]);
        let shared = leaders(&brokers, Some(1));
        assert!(brokers.iter().all(|broker| shared.contains(&Some(broker.id))));
        // Removing a gateway reassigns only its own Paxos groups, even if the leader node changes
        // too.
        for (before, after) in shared.into_iter().zip(leaders(&brokers[..2], Some(3))) {
            assert_eq!(before != after, before == Some(brokers[2].id));
        }
    }
}
