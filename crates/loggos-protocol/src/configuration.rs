//! A group's configuration (its members, their roles and its quorum sizes), and the changes that a
//! client may request.
//!
//! A configuration is chosen as the value of a slot, stored in checkpoints, and sent to peers in
//! the handshake. A decoded configuration always has a voter that can lead, and its quorums
//! intersect.
//!
//! ```text
//! configuration  epoch u32, feature level u16, accept quorum u8 (0: a majority),
//!                lease in ms u8 (255: the longest),
//!                member count u8, members, count of removed nodes u16, each u16
//! member         node u16, incarnation u128, votes u8, is a witness u8, address text
//! ```
//!
//! No node has the id 0, so a removed node 0 stands for [`Configuration::requires_tokens`]. Every
//! version replicates it unchanged, so the rule needs no feature level.

use crate::error::WireError;
use crate::fields::{FieldReader, FieldWriter};
use crate::ids::{Epoch, Incarnation, NodeId};
use crate::kind::FrameKind;
use crate::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX};
use crate::status::MemberRole;

/// The highest feature level that this version supports. It also supports every lower level, and a
/// cluster is founded at level 0. Level 1 adds access tokens, keys and a higher limit on logs.
/// Level 2 allows a group's time to be set back. Level 3 adds compressed records. Level 4 adds
/// tokens for certificates, and [extends key spaces](crate::kv::EXTENDED_FEATURE_LEVEL).
/// Level 5 adds [idempotent producers](crate::ProducerBatch), and level 6 [tiering](crate::tier).
/// Level 7 protects a tier from copies of its cluster, and adds stored Kafka batches, huge records,
/// runs that span logs, fence guards and backdated restores. Level 8 adds
/// [compaction by key](crate::compaction) and placement, and lets a tier rewrite its objects and
/// move. Level 9 adds transactions, and level 10 limits ACLs to what they permit in Kafka.
pub const FEATURE_LEVEL_MAX: u16 = 10;

/// The maximum length of the list of removed nodes. Once it is full, every unused id below the
/// first entry also counts as removed.
const REMOVED_MAX: usize = 256;
/// The entry in the list of removed nodes that stands for the token requirement.
const TOKENS_MARK: NodeId = NodeId(0);

/// One member of a [`Configuration`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id, which is never reused.
    pub node: NodeId,
    /// Identifies the member's data directory, which stays the same while it is a member.
    pub incarnation: Incarnation,
    /// Whether the member's promises and acceptances count. If not, it is a learner.
    pub votes: bool,
    /// Whether the member is a witness, which never leads and drops records once all other voters
    /// hold them.
    pub is_witness: bool,
    /// The address at which the member serves peers and clients, as `host:port`.
    pub address: String,
}

impl Member {
    /// The member's role, as shown to users.
    pub fn role(&self) -> MemberRole {
        match (self.votes, self.is_witness) {
            (false, _) => MemberRole::Learner,
            (true, false) => MemberRole::Voter,
            (true, true) => MemberRole::Witness,
        }
    }

    /// Whether the member can become the leader, which requires a vote and all records.
    pub fn may_lead(&self) -> bool {
        self.role() == MemberRole::Voter
    }

    fn write(&self, out: &mut Vec<u8>) {
        out.put_u16(self.node.0);
        out.put_u128(self.incarnation.0);
        out.put_u8(u8::from(self.votes));
        out.put_u8(u8::from(self.is_witness));
        out.put_text(&self.address, ADDRESS_BYTES_MAX);
    }

    fn read(fields: &mut FieldReader<'_>) -> Result<Member, WireError> {
        let (node, incarnation) = (NodeId(fields.u16()?), Incarnation(fields.u128()?));
        if node == NodeId(0) || incarnation == Incarnation::NONE {
            return Err(fields.malformed("a member has no id or no incarnation"));
        }
        let (votes, is_witness) = (fields.flag()?, fields.flag()?);
        Ok(Member { node, incarnation, votes, is_witness, address: address(fields)? })
    }
}

fn address(fields: &mut FieldReader<'_>) -> Result<String, WireError> {
    match fields.text()? {
        address if (1..=ADDRESS_BYTES_MAX).contains(&address.len()) => Ok(address.to_owned()),
        _ => Err(fields.malformed("an address is empty or too long")),
    }
}

/// Splits an address of the form `HOST:PORT`. An IPv6 host must be in brackets.
pub fn split_address(address: &str) -> Option<(&str, u16)> {
    let (host, port) = address.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let is_bracketed = host.starts_with('[') && host.ends_with(']');
    let is_plain = !host.is_empty() && !host.contains([':', '[', ']', '=', ',', '/', ' ']);
    (is_bracketed || is_plain).then_some((host, port))
}

/// The membership of a group during one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The previous configuration's epoch plus one.
    pub epoch: Epoch,
    /// Commands, messages and formats of this level and below may be used. It never goes down.
    pub feature_level: u16,
    /// All members, sorted by id.
    pub members: Vec<Member>,
    /// The requested size of an accept quorum, or 0 for a majority.
    pub accept_quorum_wanted: u8,
    /// The longest leader lease that may be requested. `None` means the maximum, which a node waits
    /// out on every start.
    pub lease_ms: Option<u8>,
    /// Former members, sorted by id; see [`Configuration::has_removed`]. The id 0 stands for
    /// [`Configuration::requires_tokens`].
    pub removed: Vec<NodeId>,
}

impl Configuration {
    /// The maximum encoded size, in bytes.
    pub const BYTES_MAX: usize = 11 + MEMBERS_MAX * (22 + ADDRESS_BYTES_MAX) + REMOVED_MAX * 2;

    /// Whether a node that supports feature levels up to `feature_level_max` may be a member.
    pub fn permits(&self, feature_level_max: u16) -> bool {
        self.feature_level <= feature_level_max
    }

    /// The member with this id.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.node == node)
    }

    /// The members that vote, witnesses included.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.votes)
    }

    /// How many voters must accept a value.
    pub fn accept_quorum(&self) -> usize {
        let voters = self.voters().count();
        match self.accept_quorum_wanted {
            0 => voters / 2 + 1,
            wanted => usize::from(wanted).min(voters),
        }
    }

    /// The number of voters needed to elect a leader: enough to intersect every accept quorum. It
    /// is at least a majority, so that two candidates cannot both win.
    pub fn prepare_quorum(&self) -> usize {
        let voters = self.voters().count();
        (voters + 1 - self.accept_quorum()).max(voters / 2 + 1)
    }

    /// Whether this id is retired and can never be used by a member again.
    pub fn has_removed(&self, node: NodeId) -> bool {
        let former = self.former_members();
        let is_below_list = former.len() >= REMOVED_MAX - 1 && node < former[0];
        self.member(node).is_none() && (is_below_list || former.contains(&node))
    }

    /// The ids in `removed` that were members.
    pub fn former_members(&self) -> &[NodeId] {
        &self.removed[usize::from(self.requires_tokens())..]
    }

    /// Whether every client needs an access token, whatever the flags of the node that serves it.
    pub fn requires_tokens(&self) -> bool {
        self.removed.first() == Some(&TOKENS_MARK)
    }

    /// Removes a member permanently.
    pub fn remove(&mut self, node: NodeId) {
        self.members.retain(|member| member.node != node);
        if let Err(at) = self.removed.binary_search(&node) {
            self.removed.insert(at, node);
        }
        self.limit_removed();
    }

    /// Turns the token requirement on or off.
    pub fn set_requires_tokens(&mut self, requires_tokens: bool) {
        let old_mark = ..usize::from(self.requires_tokens());
        self.removed.splice(old_mark, requires_tokens.then_some(TOKENS_MARK));
        self.limit_removed();
    }

    fn limit_removed(&mut self) {
        if self.removed.len() > REMOVED_MAX {
            self.removed.remove(usize::from(self.requires_tokens()));
        }
    }

    /// The id after the highest one ever used, or `None` if the ids are exhausted.
    pub fn next_node(&self) -> Option<NodeId> {
        let used = self.members.iter().map(|member| &member.node).chain(&self.removed);
        used.max()?.0.checked_add(1).map(NodeId)
    }

    /// Returns the encoding that the members replicate.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u32(self.epoch.0);
        out.put_u16(self.feature_level);
        out.put_u8(self.accept_quorum_wanted);
        out.put_u8(self.lease_ms.unwrap_or(u8::MAX));
        out.put_u8(self.members.len() as u8);
        self.members.iter().for_each(|member| member.write(&mut out));
        out.put_u16(self.removed.len() as u16);
        self.removed.iter().for_each(|node| out.put_u16(node.0));
        out
    }

    /// Decodes a configuration. Returns `None` unless `bytes` hold exactly one valid configuration.
    pub fn decode(bytes: &[u8]) -> Option<Configuration> {
        let fields = &mut FieldReader::new(FrameKind::Hello, bytes);
        let (epoch, feature_level) = (Epoch(fields.u32().ok()?), fields.u16().ok()?);
        let accept_quorum_wanted = fields.u8().ok()?;
        let lease_ms = Some(fields.u8().ok()?).filter(|ms| *ms < u8::MAX);
        let members = (0..fields.u8().ok()?).map(|_| Member::read(fields).ok());
        let members: Vec<Member> = members.collect::<Option<_>>()?;
        let removed = (0..fields.u16().ok()?).map(|_| fields.u16().ok().map(NodeId));
        let removed: Vec<NodeId> = removed.collect::<Option<_>>()?;
        let is_valid = fields.end().is_ok()
            && (1..u32::MAX).contains(&epoch.0)
            && members.len() <= MEMBERS_MAX
            && members.is_sorted_by(|a, b| a.node < b.node)
            && members.iter().any(Member::may_lead)
            && removed.len() <= REMOVED_MAX
            && removed.is_sorted_by(|a, b| a < b);
        is_valid.then_some(Configuration {
            epoch,
            feature_level,
            members,
            accept_quorum_wanted,
            lease_ms,
            removed,
        })
    }
}

/// One step from a configuration to the next. Each step describes a desired state, so it is safe to
/// repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds this node as a member. It starts as a learner.
    Add(Member),
    /// Promotes and demotes members in a single step.
    SetVotes {
        /// The member that becomes a voter.
        promote: Option<NodeId>,
        /// The member that stops voting.
        demote: Option<NodeId>,
    },
    /// Removes this learner from the group.
    Remove(NodeId),
    /// Sets the address of this member.
    SetAddress(NodeId, String),
    /// Sets how many voters must accept a value. 0 means a majority.
    SetAcceptQuorum(u8),
    /// Raises the feature level to at least this value. Nodes that do not support it are then
    /// refused.
    RaiseFeatureLevel(u16),
    /// Sets the leader lease duration in milliseconds, up to 250. With 0, every linearizable read
    /// contacts a quorum.
    SetLease(u8),
}

impl MemberChange {
    /// The steps to add a member: add it as a learner, then promote it if it should vote.
    pub fn steps_to_add(new: Member) -> Vec<MemberChange> {
        let vote =
            new.votes.then_some(MemberChange::SetVotes { promote: Some(new.node), demote: None });
        [MemberChange::Add(new)].into_iter().chain(vote).collect()
    }

    /// The steps to remove a member: demote it, then remove it.
    pub fn steps_to_remove(old: NodeId) -> Vec<MemberChange> {
        vec![MemberChange::SetVotes { promote: None, demote: Some(old) }, MemberChange::Remove(old)]
    }

    /// The steps to replace an old member with a new one. The vote moves in a single step.
    pub fn steps_to_replace(old: NodeId, new: Member) -> Vec<MemberChange> {
        let swap =
            MemberChange::SetVotes { promote: new.votes.then_some(new.node), demote: Some(old) };
        vec![MemberChange::Add(new), swap, MemberChange::Remove(old)]
    }

    /// Returns the encoding used in a request frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        match self {
            MemberChange::Add(member) => {
                out.put_u8(1);
                member.write(&mut out);
            }
            MemberChange::SetVotes { promote, demote } => {
                out.put_u8(2);
                out.put_u16(promote.unwrap_or_default().0);
                out.put_u16(demote.unwrap_or_default().0);
            }
            MemberChange::Remove(node) => {
                out.put_u8(3);
                out.put_u16(node.0);
            }
            MemberChange::SetAddress(node, address) => {
                out.put_u8(4);
                out.put_u16(node.0);
                out.put_text(address, ADDRESS_BYTES_MAX);
            }
            MemberChange::SetAcceptQuorum(size) => out.extend([5, *size]),
            MemberChange::SetLease(ms) => out.extend([7, *ms]),
            MemberChange::RaiseFeatureLevel(level) => {
                out.put_u8(6);
                out.put_u16(*level);
            }
        }
        out
    }

    /// Decodes a change, which must fill all of `bytes`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the encoding is invalid.
    pub fn decode(bytes: &[u8]) -> Result<MemberChange, WireError> {
        let f = &mut FieldReader::new(FrameKind::ChangeMembers, bytes);
        let change = match f.u8()? {
            1 => MemberChange::Add(Member::read(f)?),
            2 => MemberChange::SetVotes { promote: f.node_option()?, demote: f.node_option()? },
            3 => MemberChange::Remove(NodeId(f.u16()?)),
            4 => MemberChange::SetAddress(NodeId(f.u16()?), address(f)?),
            5 => MemberChange::SetAcceptQuorum(f.u8()?),
            6 => MemberChange::RaiseFeatureLevel(f.u16()?),
            7 => MemberChange::SetLease(f.u8()?),
            _ => return Err(f.malformed("an unknown change")),
        };
        f.end().map(|()| change)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn voters(count: usize) -> Configuration {
        let member = |node| Member {
            node: NodeId(node),
            incarnation: Incarnation(7),
            votes: true,
            is_witness: false,
            address: "h".repeat(ADDRESS_BYTES_MAX),
        };
        let members = (1..=count as u16).map(member).collect();
        Configuration { epoch: Epoch(1), members, ..Configuration::default() }
    }

    #[test]
    fn quorums_meet_whatever_size_is_wanted() {
        for count in 1..=MEMBERS_MAX {
            for accept_quorum_wanted in 0..=u8::MAX {
                let sized = Configuration { accept_quorum_wanted, ..voters(count) };
                let (accept, prepare) = (sized.accept_quorum(), sized.prepare_quorum());
                assert!(accept + prepare > count && accept.max(prepare) <= count);
            }
        }
    }

    #[test]
    fn removed_ids_stay_removed_beyond_the_list() {
        let mut largest = voters(MEMBERS_MAX);
        (100..1000).for_each(|node| largest.remove(NodeId(node)));
        assert!((100..1000).all(|node| largest.has_removed(NodeId(node))));
        assert!(!largest.has_removed(NodeId(1)) && !largest.has_removed(NodeId(1000)));
        assert_eq!(largest.next_node(), Some(NodeId(1000)));

        let bytes = largest.encode();
        assert_eq!(bytes.len(), Configuration::BYTES_MAX);
        assert!((0..bytes.len()).all(|end| Configuration::decode(&bytes[..end]).is_none()));
        assert_eq!(Configuration::decode(&bytes), Some(largest));
    }

    #[test]
    fn token_requirement_fits_beside_any_number_of_removed_ids() {
        for end in [100, 101, 355, 356, 1000] {
            let mut closed = voters(MEMBERS_MAX);
            (100..end).for_each(|node| closed.remove(NodeId(node)));
            for requires_tokens in [true, false] {
                closed.set_requires_tokens(requires_tokens);
                assert_eq!(closed.requires_tokens(), requires_tokens);
                assert!(closed.encode().len() <= Configuration::BYTES_MAX);
                assert_eq!(Configuration::decode(&closed.encode()).as_ref(), Some(&closed));
                assert!((100..end).all(|node| closed.has_removed(NodeId(node))));
            }
        }
    }

    #[test]
    fn configuration_without_a_possible_leader_is_refused() {
        let mut leaderless = voters(2);
        (leaderless.members[0].votes, leaderless.members[1].is_witness) = (false, true);
        assert_eq!(Configuration::decode(&leaderless.encode()), None);
    }

    #[test]
    fn changes_survive_their_encoding() {
        for change in [
            MemberChange::Add(voters(1).members.remove(0)),
            MemberChange::SetVotes { promote: None, demote: Some(NodeId(2)) },
            MemberChange::Remove(NodeId(3)),
            MemberChange::SetAddress(NodeId(4), "a:1".to_owned()),
            MemberChange::SetAcceptQuorum(2),
            MemberChange::RaiseFeatureLevel(1),
            MemberChange::SetLease(0),
        ] {
            let bytes = change.encode();
            assert!(MemberChange::decode(&bytes[..bytes.len() - 1]).is_err());
            assert_eq!(MemberChange::decode(&bytes), Ok(change));
        }
    }
}
