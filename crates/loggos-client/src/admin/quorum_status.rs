//! The health of a group's quorum: how many members can vote, how many more may fail, and which
//! ones to start or repair.
//!
//! [`crate::ClusterStatus`] includes this for each group. It is computed from the members' replies.
//! A member that does not reply counts as failed, even if its peers can still reach it.

use loggos_protocol::{LimitStatus, MemberRole, NodeStatus, RoleStatus};
use serde::Serialize;

/// The overall health of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum QuorumState {
    /// No member that answers is part of a founded cluster.
    #[default]
    Blank,
    /// Every member has a vote, and can store appends.
    Healthy,
    /// A majority can vote, but some members cannot vote, cannot store appends or do not reply.
    Degraded,
    /// A majority replies, but too few members can vote, because the others lost their votes to log
    /// damage. Only a leader can restore votes, and if there is none, none can be elected.
    VotesLost,
    /// Fewer than a majority answer.
    Lost,
}

impl QuorumState {
    /// The name used in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            QuorumState::Blank => "blank",
            QuorumState::Healthy => "healthy",
            QuorumState::Degraded => "degraded",
            QuorumState::VotesLost => "votes-lost",
            QuorumState::Lost => "lost",
        }
    }
}

/// A summary of which members of a group can vote.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct QuorumStatus {
    /// The overall state, derived from the counts below.
    pub state: QuorumState,
    /// How many voters the group has, witnesses included.
    pub members: usize,
    /// How many members answer and have a vote.
    pub voting: usize,
    /// How many votes a leader needs: the larger of the two quorums.
    pub majority: usize,
    /// How many more members can fail, in the worst case, before elections or appends stop.
    pub failures_survivable: usize,
    /// The members that do not answer, and should be started.
    pub to_start: Vec<u16>,
    /// The members that answer and have lost their vote.
    pub to_repair: Vec<u16>,
}

/// Whether more than half of the other responding members refuse connections from `node`. The node
/// is then running on the wrong disk, and no leader counts its vote.
fn is_refused(node: u16, answers: &[&NodeStatus]) -> bool {
    let others: Vec<_> = answers.iter().filter(|other| other.node != node).collect();
    let refuses = |other: &&&&NodeStatus| {
        other.members.iter().any(|member| member.id == node && member.refused.is_some())
    };
    others.iter().filter(refuses).count() * 2 > others.len()
}

/// A member counts as cut off, rather than reconnecting, once its leader has not heard from it for
/// this long.
const CUT_OFF_MS: u64 = 2000;

/// Whether the member answers this client, but has lost contact with the group's leader.
pub(crate) fn is_cut_off(status: &NodeStatus, answers: &[&NodeStatus]) -> bool {
    let leaders =
        answers.iter().filter(|of| of.group == status.group && of.role == RoleStatus::Leader);
    let Some(leader) = leaders.max_by_key(|of| of.ballot.round) else { return false };
    leader.members.iter().filter(|member| member.id == status.node).any(|member| {
        let silence_ms = member.last_contact_ms.unwrap_or(leader.resources.uptime_ms);
        silence_ms.min(status.resources.uptime_ms) >= CUT_OFF_MS
            && (!member.connected || status.leader != Some(leader.node))
    })
}

/// The limit of this name, if the member has reached it.
pub(crate) fn reached_limit<'a>(status: &'a NodeStatus, name: &str) -> Option<&'a LimitStatus> {
    status.limits.iter().find(|limit| limit.name == name && limit.used >= limit.max)
}

impl QuorumStatus {
    /// Computes the quorum status from each member's id and its status, which is `None` if the
    /// member did not reply.
    pub(crate) fn of(members: &[(u16, Option<&NodeStatus>)]) -> QuorumStatus {
        let newest =
            members.iter().filter_map(|(_, status)| *status).max_by_key(|of| (of.epoch, of.chosen));
        let listed = |node| newest?.members.iter().find(|member| member.id == node);
        let is_changed = newest.is_some_and(|of| of.epoch > 0);
        let mut members = members.to_vec();
        members.retain(|(node, _)| {
            listed(*node).map_or(!is_changed, |member| member.role != MemberRole::Learner)
        });
        let answers: Vec<&NodeStatus> = members.iter().filter_map(|(_, status)| *status).collect();
        let silent = members.iter().filter(|(_, status)| status.is_none());
        let larger = newest.map_or(0, |of| of.accept_quorum.max(of.prepare_quorum));
        let majority = larger.max(members.len() / 2 + 1);
        let accept_quorum = newest.map(|of| of.accept_quorum).filter(|size| *size > 0);
        let (mut voting, mut to_repair) = (0, Vec::new());
        // A member with a full disk still helps to elect a leader.
        let (mut electing, mut storing) = (0_usize, 0_usize);
        for status in &answers {
            if status.role == RoleStatus::Blank || is_refused(status.node, &answers) {
                continue;
            }
            if status.vote_lost {
                to_repair.push(status.node);
            } else {
                voting += 1;
                let takes_part = reached_limit(status, LimitStatus::DISK_WAIT_MS).is_none()
                    && !is_cut_off(status, &answers);
                electing += usize::from(takes_part);
                storing += usize::from(takes_part && !status.disk_full);
            }
        }
        let is_blank = |status: &&NodeStatus| status.role == RoleStatus::Blank;
        let state = if !answers.is_empty() && answers.iter().all(is_blank) {
            QuorumState::Blank
        } else if storing == members.len() {
            QuorumState::Healthy
        } else if voting >= majority {
            QuorumState::Degraded
        } else if voting + to_repair.len() >= majority {
            QuorumState::VotesLost
        } else {
            QuorumState::Lost
        };
        QuorumStatus {
            state,
            members: members.len(),
            voting,
            majority,
            failures_survivable: electing
                .saturating_sub(majority)
                .min(storing.saturating_sub(accept_quorum.unwrap_or(majority))),
            to_start: silent.map(|(node, _)| *node).collect(),
            to_repair,
        }
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::MemberStatus;

    use super::*;

    /// Builds a status from one character per member: `v` votes, `d` has lost its vote to damage,
    /// `b` is blank, and `-` does not answer.
    fn quorum(members: &str) -> QuorumStatus {
        let answer = |(node, kind): (u16, char)| {
            let role = if kind == 'b' { RoleStatus::Blank } else { RoleStatus::Follower };
            let status = NodeStatus { node, role, vote_lost: kind == 'd', ..NodeStatus::default() };
            (node, (kind != '-').then_some(status))
        };
        let answers: Vec<_> = (1..).zip(members.chars()).map(answer).collect();
        let answers: Vec<_> =
            answers.iter().map(|(node, status)| (*node, status.as_ref())).collect();
        QuorumStatus::of(&answers)
    }

    #[test]
    fn states_follow_from_the_votes() {
        use QuorumState::*;
        for (members, state, voting, survivable) in [
            ("v", Healthy, 1, 0),
            ("vvv", Healthy, 3, 1),
            ("vvvv", Healthy, 4, 1),
            ("vvvvv", Healthy, 5, 2),
            ("vvvv-", Degraded, 4, 1),
            ("vdvv-", Degraded, 3, 0),
            ("vv-", Degraded, 2, 0),
            ("vvb", Degraded, 2, 0),
            ("vdd", VotesLost, 1, 0),
            ("vd-", VotesLost, 1, 0),
            ("ddd", VotesLost, 0, 0),
            ("v--", Lost, 1, 0),
            ("vb-", Lost, 1, 0),
            ("d--", Lost, 0, 0),
            ("bbb", Blank, 0, 0),
            ("b--", Blank, 0, 0),
        ] {
            let found = quorum(members);
            assert_eq!((found.state, found.voting), (state, voting), "{members}");
            assert_eq!(found.failures_survivable, survivable, "{members}");
            let json = serde_json::to_value(found.state).unwrap();
            assert_eq!(json, found.state.name());
        }
        let found = quorum("vd--d");
        assert_eq!((found.majority, found.to_start, found.to_repair), (3, vec![3, 4], vec![2, 5]));
    }

    #[test]
    fn refused_member_has_no_vote() {
        // Members 1 and 3 refuse member 2, which refuses them.
        let refusing = |node: u16, refused: &[u16]| {
            let member = |id: &u16| MemberStatus {
                id: *id,
                refused: Some("an older copy of its disk".to_owned()),
                ..MemberStatus::default()
            };
            let members = refused.iter().map(member).collect();
            NodeStatus { node, members, ..NodeStatus::default() }
        };
        let answers = [refusing(1, &[2]), refusing(2, &[1, 3]), refusing(3, &[2])];
        let members: Vec<_> = answers.iter().map(|status| (status.node, Some(status))).collect();
        let found = QuorumStatus::of(&members);
        assert_eq!((found.state, found.voting), (QuorumState::Degraded, 2));
        // With member 1 down, members 2 and 3 refuse each other, so neither vote counts.
        let found = QuorumStatus::of(&[(1, None), members[1], members[2]]);
        assert_eq!((found.state, found.voting), (QuorumState::Lost, 0));
    }
}
