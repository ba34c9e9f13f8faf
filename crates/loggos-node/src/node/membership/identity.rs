//! The handshake rules: this node's identity, and which peers may connect to it.
//!
//! Used by the node when it dials, and by the server when it is dialled. A peer that does not
//! belong to the cluster is rejected with a description of the mismatch.

use loggos_base::{
    ClusterDigest, ClusterId, Configuration, Epoch, FEATURE_LEVEL_MAX, Founding, GroupId,
    Incarnation, Member, NodeId,
};
use loggos_log::Identity;

use crate::wire::hello::members_digest;
use crate::wire::status::MemberRole;
use crate::wire::{
    Hello, HelloReply, HelloRole, Limits, PROTOCOL_VERSION, RefuseReason, Standing, Welcome,
};

/// The advice in the error for a member that does not run from its original data directory.
const REMEDY: &str = "it was formatted again, or another disk is in its place: put back the disk \
    that it was founded with, or replace the node with `loggos member replace`";

/// The identity that `format` wrote to the data directory, plus the founding and membership learned
/// since.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeIdentity {
    /// The name of the cluster.
    pub cluster_name: String,
    /// The digest of `cluster_name`.
    pub cluster: ClusterDigest,
    /// The random id that `format` gave this data directory.
    pub incarnation: Incarnation,
    /// The id of this node.
    pub node: NodeId,
    /// The newest known members with their addresses, sorted by id; this node is among them.
    pub members: Vec<(NodeId, String)>,
    /// The number of groups of the cluster.
    pub group_count: u16,
    /// The cluster's id and initial members, as fixed by `loggos init`. `None` until known.
    pub founding: Option<Founding>,
    /// A founding that the node has accepted or is proposing, and that is not yet known to be
    /// chosen.
    pub pending: Option<Founding>,
    /// Whether the node holds entries of an existing cluster, although it does not know that
    /// cluster's founding yet. Such a node must not found a new cluster.
    pub is_used: bool,
    /// The newest chosen configuration that includes this node, learned from the local log or from
    /// a peer. `None` in epoch 0, and before the node has joined.
    pub configuration: Option<Configuration>,
}

impl NodeIdentity {
    /// Whether the node has or had peers. A repair leaves the damaged entry in the log, so a node
    /// must keep skipping damaged entries even after its peers are removed.
    pub(crate) fn has_had_peers(&self) -> bool {
        self.members.len() > 1
            || self.configuration.as_ref().is_some_and(|known| !known.former_members().is_empty())
    }

    /// The identity at startup, as stored in the data directory.
    pub fn of_disk(disk: &Identity) -> NodeIdentity {
        NodeIdentity {
            cluster: ClusterDigest::of_name(&disk.cluster),
            cluster_name: disk.cluster.clone(),
            incarnation: disk.incarnation,
            founding: disk.founding.clone(),
            pending: None,
            is_used: false,
            configuration: None,
            node: disk.node,
            members: disk.members.iter().map(|of| (of.node, of.address.clone())).collect(),
            group_count: disk.group_count,
        }
    }

    /// The ids of all members, this node included.
    pub fn member_ids(&self) -> Vec<NodeId> {
        self.members.iter().map(|(id, _)| *id).collect()
    }

    /// The id of the cluster, once that is founded.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.founding.as_ref().map(|founding| founding.cluster)
    }

    /// Whether the cluster is not founded yet, as far as this node knows. A blank node serves
    /// nothing but its status and the request to found the cluster.
    pub fn is_blank(&self) -> bool {
        self.founding.is_none()
    }

    /// Whether the newest known member list includes this node with its current data directory.
    pub fn is_admitted(&self) -> bool {
        self.incarnation_of(self.node) == Some(self.incarnation)
    }

    pub(crate) fn role_of(&self, node: NodeId) -> Option<MemberRole> {
        self.newest_configuration().member(node).map(Member::role)
    }

    /// The number of clocks needed to determine the time of day: a majority of the voters.
    pub(crate) fn clock_quorum(&self) -> usize {
        let voters = self.configuration.as_ref().map(|known| known.voters().count());
        voters.unwrap_or(self.members.len()) / 2 + 1
    }

    pub(crate) fn is_member(&self, node: NodeId) -> bool {
        self.members.iter().any(|(id, _)| *id == node)
    }

    /// The epoch of the newest known configuration.
    pub(crate) fn epoch(&self) -> Epoch {
        self.configuration.as_ref().map_or(Epoch(0), |configuration| configuration.epoch)
    }

    /// The newest known configuration, or the founding one if membership has never changed.
    pub(crate) fn newest_configuration(&self) -> Configuration {
        let founder = |(node, address): &(NodeId, String)| Member {
            node: *node,
            incarnation: self.incarnation_of(*node).unwrap_or_default(),
            votes: self.founding.is_none() || self.incarnation_of(*node).is_some(),
            is_witness: false,
            address: address.clone(),
        };
        self.configuration.clone().unwrap_or_else(|| Configuration {
            members: self.members.iter().map(founder).collect(),
            ..Configuration::default()
        })
    }

    /// Adopts a chosen configuration if it is newer and lists this node's data directory. Returns
    /// whether it was adopted.
    pub(crate) fn adopt(&mut self, chosen: &Configuration) -> bool {
        let own = chosen.member(self.node).map(|member| member.incarnation);
        let is_newer = chosen.epoch > self.epoch() && own == Some(self.incarnation);
        if is_newer {
            let members = chosen.members.iter();
            self.members = members.map(|member| (member.node, member.address.clone())).collect();
            self.configuration = Some(chosen.clone());
        }
        is_newer
    }

    /// The id of the data directory that `node` must run from, as far as this node knows.
    pub(crate) fn incarnation_of(&self, node: NodeId) -> Option<Incarnation> {
        match &self.configuration {
            Some(configuration) => configuration.member(node).map(|member| member.incarnation),
            None => self.founding.as_ref()?.incarnation_of(node),
        }
    }

    /// The node that holds a replica. The two ids differ only with placement on. Everything that
    /// clients, operators and certificates see must be translated with this.
    pub fn node_of(&self, replica: NodeId) -> NodeId {
        let is_own = replica == self.node;
        let incarnation =
            if is_own { Some(self.incarnation) } else { self.incarnation_of(replica) };
        incarnation.and_then(Incarnation::node).unwrap_or(replica)
    }

    /// The node to name as the leader. A replica that is no longer a member has none.
    pub(crate) fn hint(&self, leader: Option<NodeId>) -> Option<NodeId> {
        leader.filter(|id| self.is_member(*id)).map(|id| self.node_of(id))
    }

    /// The node that holds this replica.
    pub fn own_node(&self) -> NodeId {
        self.node_of(self.node)
    }

    /// The member that `node` holds.
    pub(crate) fn replica_on(&self, node: NodeId) -> Option<NodeId> {
        self.members.iter().map(|(id, _)| *id).find(|id| self.node_of(*id) == node)
    }

    /// Whether this node is a witness, which keeps records only until the full voters have them.
    pub fn is_witness(&self) -> bool {
        self.own_member().is_some_and(|member| member.is_witness)
    }

    /// This node in the newest configuration that it knows.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        self.configuration.as_ref()?.member(self.node)
    }

    /// Whether the founding lists `at` as the id of `node`'s data directory.
    pub(crate) fn is_listed(&self, founding: &Founding, node: NodeId, at: Incarnation) -> bool {
        founding.incarnation_of(node) == Some(at)
    }

    /// The cluster and directory ids to send in a handshake with `peer`, or with a client if
    /// `None`.
    fn standing_to(&self, peer: Option<NodeId>) -> Standing {
        Standing {
            cluster: self.cluster_id(),
            incarnation: self.incarnation,
            expects: peer.and_then(|peer| self.incarnation_of(peer)),
            is_used: self.is_used,
            // `peer_durability` fills in the fields about durable state.
            ..Standing::default()
        }
    }

    /// The member that should lead `group` if it can: the groups are spread over the voters.
    pub fn preferred_leader(&self, group: GroupId) -> Option<NodeId> {
        let mut able = self.newest_configuration().members;
        able.retain(Member::may_lead);
        able.get(usize::from(group.0) % able.len().max(1)).map(|member| member.node)
    }

    /// The handshake message that opens a connection to `peer` for `group`.
    pub fn hello_to(&self, peer: NodeId, group: GroupId) -> Hello {
        Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster: Some(self.cluster),
            role: HelloRole::Peer {
                node: self.node,
                to: peer,
                members_digest: members_digest(&self.members),
                group_count: self.group_count,
                standing: self.standing_to(Some(peer)),
                pending: self.pending.clone(),
                configuration: self.configuration.clone(),
                feature_level_max: FEATURE_LEVEL_MAX,
            },
            group,
            token: None,
        }
    }

    /// The reply of this node's `group` to a handshake: a welcome, or a refusal with its reason.
    pub(crate) fn reply_to(
        &self,
        hello: &Hello,
        group: GroupId,
        leader: Option<NodeId>,
        limits: Limits,
    ) -> HelloReply {
        let protocol_version = PROTOCOL_VERSION;
        match self.check_hello(hello, group) {
            Err((reason, text)) => HelloReply::Refused { protocol_version, reason, text },
            Ok(()) => HelloReply::Welcome(Welcome {
                standing: match &hello.role {
                    HelloRole::Peer { node, .. } => self.standing_to(Some(*node)),
                    HelloRole::Client => self.standing_to(None),
                },
                pending: self.pending.clone(),
                protocol_version,
                node: self.node,
                cluster: self.cluster,
                cluster_name: self.cluster_name.clone(),
                group_count: self.group_count,
                members: self.members.clone(),
                leader,
                limits,
            }),
        }
    }

    /// Checks a handshake with `group`.
    fn check_hello(&self, hello: &Hello, group: GroupId) -> Result<(), (RefuseReason, String)> {
        if hello.protocol_version != PROTOCOL_VERSION {
            let text = format!(
                "protocol version {} is not supported; this node speaks {PROTOCOL_VERSION}",
                hello.protocol_version
            );
            return Err((RefuseReason::OtherVersion, text));
        }
        let name = &self.cluster_name;
        if let Some(cluster) = hello.cluster
            && cluster != self.cluster
        {
            let text = format!("cluster {cluster} where this is `{name}` ({})", self.cluster);
            return Err((RefuseReason::OtherCluster, text));
        }
        match &hello.role {
            HelloRole::Client => {}
            HelloRole::Peer {
                node,
                to,
                members_digest,
                group_count,
                standing,
                configuration,
                feature_level_max,
                ..
            } => {
                self.check_not_removed(*node, standing)?;
                // Compare member lists only if neither side has seen a membership change. After a
                // change, one side may simply be ahead.
                let are_founders = self.configuration.is_none() && configuration.is_none();
                self.check_peer(*node, *to, are_founders.then_some(*members_digest), *group_count)?;
                self.check_standing(*node, standing)?;
                if self
                    .configuration
                    .as_ref()
                    .is_some_and(|known| !known.permits(*feature_level_max))
                {
                    let text = format!("node {node} needs a newer version for the feature level");
                    return Err((RefuseReason::OtherVersion, text));
                }
            }
        }
        if group != GroupId(0) && self.founding.is_none() {
            return Err((RefuseReason::NotFounded, self.not_founded()));
        }
        if hello.group != group {
            // If the requested group existed, the connection would have been migrated to it.
            let text = format!("there is no group {}, of {}", hello.group, self.group_count);
            return Err((RefuseReason::NoSuchGroup, text));
        }
        Ok(())
    }

    /// The error message for requests that need a founded cluster.
    pub fn not_founded(&self) -> String {
        format!("node {} is blank: the cluster is not yet founded, run `loggos init`", self.node)
    }

    /// Checks the cluster and the data directory of a member. Both sides of a handshake apply the
    /// same rule.
    pub(crate) fn check_standing(
        &self,
        node: NodeId,
        theirs: &Standing,
    ) -> Result<(), (RefuseReason, String)> {
        let Standing { cluster, incarnation, expects, .. } = *theirs;
        if let (Some(own), Some(other)) = (self.cluster_id(), cluster)
            && own != other
        {
            let text = format!(
                "node {node} belongs to cluster {other}, and node {} to {own}, of the same name: \
                 one of them is a copy, or has the disk of another cluster; put its own disk back",
                self.node
            );
            return Err((RefuseReason::OtherCluster, text));
        }
        let refused = |of: NodeId, listed: Incarnation, found: Incarnation| {
            let text = format!(
                "node {of} was founded on the directory of incarnation {listed}, and runs on \
                 {found}: {REMEDY}"
            );
            Err((RefuseReason::OtherIncarnation, text))
        };
        if let Some(listed) = expects
            && listed != self.incarnation
        {
            return refused(self.node, listed, self.incarnation);
        }
        // A peer that has no cluster id yet must match the founding that is being proposed.
        let list = self.pending.as_ref().filter(|_| cluster.is_none());
        if let Some(listed) = self.incarnation_of(node).or_else(|| list?.incarnation_of(node))
            && listed != incarnation
        {
            return refused(node, listed, incarnation);
        }
        if self.founding.is_none() && cluster.is_some() && expects.is_none() {
            let text = format!("node {node} belongs to a cluster without node {}", self.node);
            return Err((RefuseReason::OtherCluster, text));
        }
        Ok(())
    }

    /// Rejects a removed member. The rejection stops that node permanently, so it is never sent to
    /// a node of another cluster.
    fn check_not_removed(
        &self,
        node: NodeId,
        theirs: &Standing,
    ) -> Result<(), (RefuseReason, String)> {
        let is_of_cluster = match theirs.cluster {
            None => self
                .founding
                .as_ref()
                .is_some_and(|founding| self.is_listed(founding, node, theirs.incarnation)),
            cluster => cluster == self.cluster_id(),
        };
        if is_of_cluster && self.configuration.as_ref().is_some_and(|known| known.has_removed(node))
        {
            return Err((
                RefuseReason::Removed,
                format!("node {node} was removed from the cluster"),
            ));
        }
        Ok(())
    }

    fn check_peer(
        &self,
        node: NodeId,
        to: NodeId,
        digest: Option<u64>,
        group_count: u16,
    ) -> Result<(), (RefuseReason, String)> {
        if to != self.node {
            let text = format!("this is node {}, not node {}", self.node, to);
            return Err((RefuseReason::WrongNode, text));
        }
        let is_known = self.founding.is_none() || self.incarnation_of(node).is_some();
        if node == self.node || !self.is_member(node) || !is_known {
            let text = format!(
                "node {node} is not another member of this cluster: a newcomer waits for `loggos \
                 member add`"
            );
            return Err((RefuseReason::NotMember, text));
        }
        if digest.is_some_and(|digest| digest != members_digest(&self.members)) {
            let text = "the member lists differ: format all nodes with the same --members";
            return Err((RefuseReason::MembersMismatch, text.to_owned()));
        }
        if group_count != self.group_count {
            let text = format!(
                "the peer has {} groups, but this node has {}",
                group_count, self.group_count
            );
            return Err((RefuseReason::GroupCountMismatch, text));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(node: u16) -> NodeIdentity {
        let members = (1..=3).map(|id| (NodeId(id), format!("127.0.0.1:{id}"))).collect();
        NodeIdentity {
            cluster_name: "test".to_owned(),
            cluster: ClusterDigest::of_name("test"),
            incarnation: Incarnation(u128::from(node)),
            node: NodeId(node),
            members,
            group_count: 1,
            founding: None,
            pending: None,
            is_used: false,
            configuration: None,
        }
    }

    fn founded(node: u16, cluster: u128) -> NodeIdentity {
        let members = (1..=3).map(|node| (NodeId(node), Incarnation(u128::from(node)))).collect();
        let founding = Some(Founding { cluster: ClusterId(cluster), members });
        NodeIdentity { founding, ..identity(node) }
    }

    #[test]
    fn refuses_other_directories_on_both_sides() {
        let (one, two) = (founded(1, 7), founded(2, 7));
        let wiped = NodeIdentity { incarnation: Incarnation(99), ..identity(2) };
        let said = |from: &NodeIdentity, to: u16| from.hello_to(NodeId(to), GroupId(0));
        assert_eq!(reason(&one, &said(&two, 1)), None);
        let refused = Some(RefuseReason::OtherIncarnation);
        assert_eq!(reason(&one, &said(&wiped, 1)), refused, "it was formatted again");
        assert_eq!(reason(&wiped, &said(&one, 2)), refused, "and so does the other side");
        let blank = identity(2);
        assert_eq!(
            reason(&one, &said(&blank, 1)),
            None,
            "listed, without knowing the founding yet"
        );
        assert_eq!(reason(&blank, &said(&one, 2)), None);
        let other = founded(2, 8);
        assert_eq!(reason(&one, &said(&other, 1)), Some(RefuseReason::OtherCluster));
        let mut stranger = founded(1, 8);
        stranger.founding.as_mut().unwrap().members.remove(1);
        assert_eq!(reason(&blank, &said(&stranger, 2)), Some(RefuseReason::OtherCluster));
    }

    #[test]
    fn pending_founding_binds_blank_members() {
        let begun = NodeIdentity { founding: None, pending: founded(1, 7).founding, ..identity(1) };
        let wiped = NodeIdentity { incarnation: Incarnation(99), ..identity(2) };
        let said = |from: &NodeIdentity| from.hello_to(NodeId(1), GroupId(0));
        assert_eq!(reason(&begun, &said(&identity(2))), None);
        assert_eq!(reason(&begun, &said(&wiped)), Some(RefuseReason::OtherIncarnation));
    }

    #[test]
    fn blank_node_refuses_other_groups() {
        let (one, two) = (identity(1), identity(2));
        let hello = one.hello_to(NodeId(2), GroupId(1));
        assert_eq!(two.check_hello(&hello, GroupId(1)).unwrap_err().0, RefuseReason::NotFounded);
    }

    fn reason(identity: &NodeIdentity, hello: &Hello) -> Option<RefuseReason> {
        identity.check_hello(hello, GroupId(0)).err().map(|(reason, _)| reason)
    }

    #[test]
    fn refuses_unknown_groups() {
        let (one, two) = (identity(1), identity(2));
        let hello = one.hello_to(NodeId(2), GroupId(1));
        assert_eq!(reason(&two, &hello), Some(RefuseReason::NoSuchGroup));
        assert_eq!(founded(2, 7).check_hello(&hello, GroupId(1)), Ok(()));
    }

    #[test]
    fn refuses_mismatches_with_their_reason() {
        let (one, two) = (identity(1), identity(2));
        assert_eq!(reason(&two, &one.hello_to(NodeId(2), GroupId(0))), None);
        assert_eq!(
            reason(&two, &one.hello_to(NodeId(3), GroupId(0))),
            Some(RefuseReason::WrongNode)
        );
        assert_eq!(
            reason(&two, &two.hello_to(NodeId(2), GroupId(0))),
            Some(RefuseReason::NotMember)
        );

        let mut other = identity(1);
        other.cluster = ClusterDigest::of_name("other");
        assert_eq!(
            reason(&two, &other.hello_to(NodeId(2), GroupId(0))),
            Some(RefuseReason::OtherCluster)
        );
        let mut other = identity(1);
        other.members[2].1 = "127.0.0.1:9".to_owned();
        assert_eq!(
            reason(&two, &other.hello_to(NodeId(2), GroupId(0))),
            Some(RefuseReason::MembersMismatch)
        );
        let mut other = identity(1);
        other.group_count = 2;
        let refused = reason(&two, &other.hello_to(NodeId(2), GroupId(0)));
        assert_eq!(refused, Some(RefuseReason::GroupCountMismatch));
        let mut hello = one.hello_to(NodeId(2), GroupId(0));
        hello.protocol_version += 1;
        assert_eq!(reason(&two, &hello), Some(RefuseReason::OtherVersion));
        let client =
            Hello { cluster: None, role: HelloRole::Client, ..one.hello_to(NodeId(2), GroupId(0)) };
        assert_eq!(reason(&two, &client), None);
    }
}
