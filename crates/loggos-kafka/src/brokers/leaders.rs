//! Tracks the leader and the members of each Paxos group, so that no request has to wait for a
//! node.

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{Client, FenceGuard, GroupId, MemberRole, NodeStatus, ReadLevel};
use loggos_protocol::MemberStatus;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time limit of the read that detects an isolated node.
const READ_TIME_MAX: Duration = Duration::from_secs(3);
/// A member that its leader has not heard from for this long counts as down.
const SILENCE_MS_MAX: u64 = 1000;

/// A Paxos group as one of its members sees it, with node ids as broker ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupView {
    pub leader: Option<i32>,
    pub members: Vec<i32>,
    /// The members that store records, which excludes witnesses.
    pub replicas: Vec<i32>,
    pub down: Vec<i32>,
    /// The feature level permits leader epochs.
    pub has_epochs: bool,
}

impl GroupView {
    pub(super) fn of(status: &NodeStatus) -> GroupView {
        let ids = |is_wanted: &dyn Fn(&MemberStatus) -> bool| {
            status.members.iter().filter(|of| is_wanted(of)).map(|of| of.id.into()).collect()
        };
        // Only the leader's contact times are meaningful, because followers do not talk to each
        // other regularly.
        let is_silent = |member: &MemberStatus| {
            status.leader == Some(status.node)
                && member.id != status.node
                && member.last_contact_ms > Some(SILENCE_MS_MAX)
        };
        GroupView {
            leader: status.leader.map(i32::from),
            members: ids(&|_| true),
            replicas: ids(&|member| member.role != MemberRole::Witness),
            down: ids(&|member| !member.connected || is_silent(member)),
            has_epochs: status.feature_level >= FenceGuard::FEATURE_LEVEL,
        }
    }
}

/// Keeps the view of every Paxos group current, until the runtime ends.
pub(super) async fn track(client: &Client, views: &watch::Sender<Vec<GroupView>>) {
    let count = views.borrow().len() as u16;
    join_all((0..count).map(|group| track_group(client.of_group(GroupId(group)), views))).await;
}

async fn track_group(client: Client, views: &watch::Sender<Vec<GroupView>>) {
    let index = usize::from(client.log().group().0);
    loop {
        // This does not hang on a paused node: the client resends the request to the next leader.
        let status = client.status().await;
        views.send_modify(|views| match &status {
            Ok(status) => views[index] = GroupView::of(status),
            Err(_) => views[index].leader = None,
        });
        if status.is_ok_and(|status| status.leader.is_some()) {
            sleep(POLL_INTERVAL).await;
        } else {
            sleep(ELECTION_POLL_INTERVAL).await;
            // An isolated node keeps answering status requests. A linearizable read fails there,
            // which makes the client switch to another node.
            _ = timeout(READ_TIME_MAX, client.tail(ReadLevel::ReadIndex)).await;
        }
    }
}
