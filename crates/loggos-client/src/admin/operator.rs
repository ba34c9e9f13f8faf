//! Administrative operations: cluster status, membership changes and backups.
//!
//! Used by the CLI and the gateway. A membership change completes each step in every group before
//! starting the next step. Leaders keep no state for a request, and each step describes a desired
//! state, so an interrupted change can be finished by repeating it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::placement::{self, PlacementRequest};
use loggos_protocol::{
    Epoch, ErrorCode, GroupId, Incarnation, LogStatus, Member, MemberChange, MemberRole, NodeId,
    NodeStatus,
};
use tokio::time::{Instant, sleep, timeout};

use crate::admin::cluster_status::{ClusterStatus, GroupStatus};
use crate::admin::listing::list_group;
use crate::admin::member_status::{ask_status, member_session};
use crate::admin::replicas::{DIRECT_SILENCE_MAX, SILENCE_MAX};
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::route::{Race, Route};
use crate::network::session::{NoAnswer, Operation, Reply, Session};

/// The pause before a leader is asked again.
const ASK_INTERVAL: Duration = Duration::from_millis(20);

/// Options for a membership change.
#[derive(Clone, Copy, Debug)]
pub struct ChangeOptions {
    /// Start only if group 0 is still in this epoch, which rules out intervening changes.
    pub if_epoch: Option<Epoch>,
    /// The time limit for all steps together, including the time a new member needs to catch up.
    pub wait: Duration,
}

impl Default for ChangeOptions {
    fn default() -> ChangeOptions {
        ChangeOptions { if_epoch: None, wait: Duration::from_hours(1) }
    }
}

fn refused(text: String) -> ClientError {
    ClientError::Server { code: ErrorCode::BadRequest, text }
}

/// # For operators: nodes and leadership
impl Client {
    /// Returns the status of the connected node, which is the leader of the client's group if there
    /// is one.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status(&self) -> Result<NodeStatus, ClientError> {
        match self.ask(&Operation::Status).await? {
            (Reply::Status(status), _) => {
                self.link().addresses.learn_feature_level(status.feature_level);
                Ok(*status)
            }
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Waits until the client has lost its connection to its group, or returns at once if it has
    /// none. This is the first sign that the leader has crashed.
    #[doc(hidden)]
    pub async fn disconnected(&self) {
        if let Some(session) = self.link().live_session() {
            session.ended().await;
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
    /// [`ClientError`], also when placement is on and the node holds no replica of the group.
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
        Ok(self.reach_member(node, self.deadline()).await?.1)
    }

    /// Opens a separate connection to a member. Its status proves that no other node answers.
    async fn reach_member(
        &self,
        node: NodeId,
        deadline: Instant,
    ) -> Result<(Session, NodeStatus), ClientError> {
        let known = &self.link().session(deadline).await?.welcome;
        let mut members = known.members.clone();
        if members.iter().all(|(member, _)| *member != node) {
            // The node may have become a member since the handshake.
            let current = self.status().await?.members;
            members = current.into_iter().map(|of| (NodeId(of.id), of.address)).collect();
        }
        let Some((_, address)) = members.iter().find(|(member, _)| *member == node) else {
            let text = format!("there is no node {node}");
            return Err(ClientError::Server { code: ErrorCode::BadRequest, text });
        };
        let silent = |why| ClientError::Unavailable { why: format!("node {node}: {why}") };
        let session = member_session(self.link(), known, (node, address), deadline).await;
        let session = session.map_err(silent)?;
        let status = ask_status(&session, deadline).await.map_err(|why| silent(why.to_string()))?;
        Ok((session, status))
    }

    /// The members and their addresses, as reported by the connected node. With placement on, these
    /// are the nodes of the client's group and other nodes, up to 15 in all.
    ///
    /// # Errors
    /// [`ClientError`] when no node can be reached.
    pub async fn members(&self) -> Result<Vec<(NodeId, String)>, ClientError> {
        Ok(self.link().session(self.deadline()).await?.welcome.members.clone())
    }
}

/// # For operators: members, recovery and backups
impl Client {
    /// Abandons the records in a `slot` of this client's group that the leader's status lists as
    /// lost. Each becomes a record with no body and the header [`crate::LOST_HEADER`].
    ///
    /// Returns once the leader has started. The operation is complete when
    /// [`NodeStatus::first_needed`] is above the slot. It is safe to repeat, and must be repeated
    /// if the leader changes.
    ///
    /// # Errors
    /// [`ClientError`], including when the leader does not consider the slot lost.
    pub async fn abandon(&self, slot: u64) -> Result<(), ClientError> {
        self.ask_done(&Operation::Abandon(slot)).await
    }

    /// Like [`Client::abandon`], but only if `node` is the leader. Use this after a recovery, when
    /// another leader might lack records that `node` can restore. Does not retry.
    ///
    /// # Errors
    /// As for [`Client::abandon`], and [`ErrorCode::NotLeader`] if `node` does not lead.
    pub async fn abandon_on_member(&self, node: NodeId, slot: u64) -> Result<(), ClientError> {
        let deadline = self.deadline();
        let (session, _) = self.reach_member(node, deadline).await?;
        match session.call(Operation::Abandon(slot), deadline).await {
            Ok(Reply::Done) => Ok(()),
            Ok(Reply::Failed { code, text, .. }) => Err(ClientError::Server { code, text }),
            Ok(other) => Err(bad_answer(session.target.clone(), &other)),
            Err(NoAnswer { why, .. }) => Err(ClientError::OutcomeUnknown { why }),
        }
    }

    /// Confirms in every group that the members' clocks are correct. A clock jump is accepted
    /// immediately, so age-based retention may delete records. If a group's time is ahead of the
    /// clocks, it is set back.
    ///
    /// # Errors
    /// [`ErrorCode::Unsupported`] if a node is too old, or if the time must be set back and the
    /// feature level is below [`crate::ClockStatus::FEATURE_LEVEL`]. An error after the first group
    /// becomes [`ClientError::OutcomeUnknown`].
    pub async fn confirm_clock(&self) -> Result<(), ClientError> {
        let confirm = async |client: Client| {
            client.require_level_2("confirm the clocks").await?;
            match client.ask_done(&Operation::ConfirmClock).await {
                Err(ClientError::Server { code: ErrorCode::Unsupported, .. })
                    if self.raise_to_founders_level().await? =>
                {
                    client.ask_done(&Operation::ConfirmClock).await
                }
                confirmed => confirmed,
            }
        };
        for group in self.groups().await? {
            confirm(self.of_group(group)).await.map_err(|error| after_effect(group.0, error))?;
        }
        Ok(())
    }

    /// Fails unless the node supports feature level 2. An older node would close the connection on
    /// an unknown request.
    pub(super) async fn require_level_2(&self, purpose: &str) -> Result<(), ClientError> {
        let status = self.status().await?;
        if status.feature_level_max >= 2 {
            return Ok(());
        }
        let text = format!("node {} is too old to {purpose}: upgrade it", status.node);
        Err(ClientError::Server { code: ErrorCode::Unsupported, text })
    }

    /// Queries all members in parallel for the status of each group. Members that do not reply
    /// within 750 ms (2 s behind a NAT), directly or through another one, are reported as silent.
    ///
    /// With placement on, each group lists only its own members, which have 2 s to reply. The new
    /// replica of a move is omitted until it replies or votes.
    ///
    /// # Errors
    /// [`ClientError`] when no member can be reached.
    pub async fn cluster_status(&self) -> Result<ClusterStatus, ClientError> {
        let mut status = ClusterStatus::default();
        if self.known_map().is_some() {
            self.recent_map().await;
        } else {
            status = self.ask_all_members().await?;
            Box::pin(self.look_for_map(&status)).await;
        }
        let Some((map, known)) = self.known_map().zip(self.link().addresses.welcome()) else {
            return Ok(status);
        };
        // A recovered group serves its logs even before it is active again.
        let recovered = map.placements().filter(|(_, of)| of.is_recovered).map(|(group, _)| group);
        let groups = Vec::from_iter(BTreeSet::from_iter(map.log_groups().chain(recovered)));
        Ok(self.ask_groups(&known, &map, &groups).await)
    }

    /// Fetches the map, if there is one, from a member that has just answered. The connected node
    /// may be paused, and must not delay the status of a cluster without placement.
    async fn look_for_map(&self, status: &ClusterStatus) {
        let newest = status.first.newest();
        if let Some(newest) = newest {
            self.link().addresses.learn_feature_level(newest.feature_level);
            if !self.may_ask_for_map() {
                return;
            }
        }
        let node = newest.map(|of| of.node);
        if let Some(member) = status.first.nodes.iter().find(|of| Some(of.node) == node) {
            let (first, asked) = (self.of_group(GroupId(0)), PlacementRequest::Map { after: None });
            let map = first.ask_map_of((NodeId(member.node), &member.address), asked);
            if let Ok(Ok(_)) = timeout(SILENCE_MAX, map).await {
                return;
            }
        }
        self.recent_map().await;
    }

    /// The status of a cluster in which every member holds every group.
    async fn ask_all_members(&self) -> Result<ClusterStatus, ClientError> {
        let welcome = self.link().session(self.deadline()).await?.welcome.clone();
        let status = self.ask_members(&welcome, welcome.members.clone()).await?;
        // The members, and even all of their addresses, may have changed since the handshake.
        let mut newest: Vec<_> =
            status.all_groups().iter().filter_map(GroupStatus::newest).cloned().collect();
        if newest.is_empty()
            && let Ok(Ok(connected)) = timeout(DIRECT_SILENCE_MAX, self.status()).await
        {
            newest.push(connected);
        }
        let listed = newest.iter().flat_map(|of| &of.members);
        let members: BTreeMap<_, _> =
            listed.map(|of| (NodeId(of.id), of.address.clone())).collect();
        let members = Vec::from_iter(members);
        let has_changed = newest.iter().any(|of| of.epoch > 0) && members != welcome.members;
        if has_changed { self.ask_members(&welcome, members).await } else { Ok(status) }
    }

    /// Lists all logs of this client's group as of a single slot, which each entry reports. The
    /// listing reflects everything acknowledged before the call.
    ///
    /// # Errors
    /// [`ClientError`], including when the connection is repeatedly lost between pages.
    pub async fn list_logs_at_one_slot(&self) -> Result<Vec<LogStatus>, ClientError> {
        Ok(list_group(self).await?.logs)
    }

    /// Asks this client's group to apply batches built by `loggos restore`, each prefixed with its
    /// length (u32). The call is safe to repeat.
    ///
    /// # Errors
    /// [`ClientError`], including when the batches contain anything that a restore does not write.
    pub async fn restore(&self, values: Bytes) -> Result<(), ClientError> {
        self.ask_done(&Operation::Restore(values)).await
    }

    /// Queries the identity of the node at `address`, and returns it as a member with this role.
    /// Waits up to `operation_timeout` for a node that is still starting. If the client reaches the
    /// node at another address, that must be one of its targets.
    ///
    /// # Errors
    /// [`ClientError`] when it does not answer, is not `node`, or was not formatted to join this
    /// cluster.
    pub async fn identify(
        &self,
        node: NodeId,
        address: &str,
        role: MemberRole,
    ) -> Result<Member, ClientError> {
        self.identify_by(node, address, role, self.deadline()).await
    }

    async fn identify_by(
        &self,
        node: NodeId,
        address: &str,
        role: MemberRole,
        deadline: Instant,
    ) -> Result<Member, ClientError> {
        let first = self.of_group(GroupId(0));
        let (cluster, found) =
            (first.status().await?, first.await_node(node, address, deadline).await?);
        if found.cluster_id != cluster.cluster_id {
            let text = format!("the node at {address} was not formatted for this cluster");
            return Err(refused(format!("{text}: create it with `loggos format --join`")));
        }
        if found.node != node.0 {
            return Err(refused(format!("{address} is node {}, not node {node}", found.node)));
        }
        let incarnation = u128::from_str_radix(&found.incarnation, 16).map_err(|error| {
            ClientError::BadAnswer { target: address.to_owned(), why: error.to_string() }
        })?;
        Ok(Member {
            node,
            incarnation: Incarnation(incarnation),
            votes: role != MemberRole::Learner,
            is_witness: role == MemberRole::Witness,
            address: address.to_owned(),
        })
    }

    /// Polls the node at `address` until it returns its status or `deadline` passes. Makes at least
    /// one attempt.
    async fn await_node(
        &self,
        node: NodeId,
        address: &str,
        deadline: Instant,
    ) -> Result<NodeStatus, ClientError> {
        let link = self.link();
        let advertises_it = |status: &NodeStatus| {
            status.node == node.0
                && status.members.iter().any(|own| own.id == node.0 && own.address == address)
        };
        let ask = |route: Route| {
            let client = self.clone();
            async move { client.status_of(route.address()).await }
        };
        loop {
            let aliases = link.addresses.aliases().into_iter().map(|at| Route::Guess(at, node));
            let routes = [Route::Any(address.to_owned())].into_iter().chain(aliases).collect();
            let mut race = Race::new(routes, link.options.attempt_delay);
            let mut outcome = Err(ClientError::Unavailable { why: format!("{address} is silent") });
            while let Some((route, status)) = race.next(ask).await {
                match (route, status) {
                    (_, Ok(status)) if advertises_it(&status) => return Ok(status),
                    (Route::Any(_), status) => outcome = status,
                    _ => {}
                }
            }
            match outcome {
                Err(ClientError::Unavailable { .. }) if Instant::now() < deadline => {
                    sleep(ASK_INTERVAL).await
                }
                outcome => return outcome,
            }
        }
    }

    /// Performs these steps (see, for example, [`MemberChange::steps_to_add`]) and returns when the
    /// last one is complete in every group. Former voters are no longer needed after that.
    /// `on_wait` is called repeatedly with the reason a group is waiting. The call is safe to
    /// repeat.
    ///
    /// # Errors
    /// [`ClientError::OutcomeUnknown`] if part of the change was or may have been applied, and the
    /// rest was rejected or timed out. Any other error means that nothing changed.
    pub async fn change_members(
        &self,
        steps: &[MemberChange],
        options: ChangeOptions,
        mut on_wait: impl FnMut(GroupId, &str),
    ) -> Result<(), ClientError> {
        self.check_steps(steps).await?;
        let began = Instant::now();
        let homes = Vec::from_iter((0..self.group_count().await?).map(GroupId));
        self.change_groups(&homes, steps, options, &mut on_wait).await?;
        let wait = options.wait.saturating_sub(began.elapsed());
        Box::pin(self.extend_settings(steps, wait, &mut on_wait)).await.map_err(|error| {
            ClientError::OutcomeUnknown { why: format!("partly done, then failed: {error}") }
        })
    }

    /// Completes each step in all of these groups before the next one.
    pub(super) async fn change_groups(
        &self,
        groups: &[GroupId],
        steps: &[MemberChange],
        options: ChangeOptions,
        on_wait: &mut impl FnMut(GroupId, &str),
    ) -> Result<(), ClientError> {
        let (began, mut has_proposed) = (Instant::now(), false);
        let failed = |has_proposed, error| match error {
            ClientError::OutcomeUnknown { .. } => error,
            _ if has_proposed => {
                ClientError::OutcomeUnknown { why: format!("partly done, then failed: {error}") }
            }
            _ => error,
        };
        if let ([step @ MemberChange::RaiseFeatureLevel(_)], None, 2..) =
            (steps, options.if_epoch, groups.len())
        {
            // Each group waits for a keepalive, which would add up to many seconds in turn.
            for &group in groups {
                let asked = self.of_group(group).ask_change(step, None).await;
                let waiting = asked.map_err(|error| failed(has_proposed, error))?;
                has_proposed |= waiting.is_some_and(|(is_proposed, _)| is_proposed);
            }
        }
        for step in steps {
            while let MemberChange::SetVotes { promote, demote } = *step {
                let checked = self.tier().check_votes(promote, demote).await;
                let Some(why) = checked.map_err(|error| failed(has_proposed, error))? else {
                    break;
                };
                if began.elapsed() >= options.wait {
                    return Err(failed(has_proposed, ClientError::Unavailable { why }));
                }
                on_wait(GroupId(0), &why);
                sleep(ASK_INTERVAL).await;
            }
            for &group in groups {
                let client = self.of_group(group);
                loop {
                    let if_epoch =
                        options.if_epoch.filter(|_| group == GroupId(0) && !has_proposed);
                    let asked = client.ask_change(step, if_epoch).await;
                    let Some((is_proposed, text)) = asked.map_err(|e| failed(has_proposed, e))?
                    else {
                        break;
                    };
                    has_proposed |= is_proposed;
                    if began.elapsed() >= options.wait {
                        return Err(failed(has_proposed, ClientError::Unavailable { why: text }));
                    }
                    on_wait(group, &text);
                    sleep(ASK_INTERVAL).await;
                }
            }
        }
        Ok(())
    }

    /// Rejects operator mistakes that the leader would not catch.
    async fn check_steps(&self, steps: &[MemberChange]) -> Result<(), ClientError> {
        let status = self.of_group(GroupId(0)).status().await?;
        let can_spare = |node: NodeId| {
            let voters = status.members.iter().filter(|member| member.role != MemberRole::Learner);
            let others = voters.filter(|member| member.id != node.0).count();
            others >= status.accept_quorum.max(status.prepare_quorum)
        };
        for step in steps {
            match step {
                // A leader would report success, since an unknown node has no vote.
                MemberChange::SetVotes { demote: Some(node), .. }
                    if status.next_node.is_some_and(|next| node.0 >= next) =>
                {
                    return Err(refused(format!("there has never been a node {node}")));
                }
                // An address can normally be changed before the node moves. If a quorum needs the
                // node, it must already answer at the new address.
                MemberChange::SetAddress(node, address) if !can_spare(*node) => {
                    self.identify_by(*node, address, MemberRole::Voter, Instant::now()).await?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Requests one step of a change. Returns `None` once the step is complete. Otherwise returns
    /// whether a change may have been proposed, and the reason the leader is waiting.
    async fn ask_change(
        &self,
        step: &MemberChange,
        if_epoch: Option<Epoch>,
    ) -> Result<Option<(bool, String)>, ClientError> {
        match self.ask(&Operation::ChangeMembers(step.clone(), if_epoch)).await? {
            (Reply::Done, _) => Ok(None),
            (Reply::ChangePending { is_proposed, text }, _) => Ok(Some((is_proposed, text))),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }
}

/// The time limit for raising the feature level.
pub(super) const UPGRADE_TIME_MAX: Duration = Duration::from_secs(10);

/// Turns an error in any group but the first into `OutcomeUnknown`, because the earlier groups have
/// already been changed.
pub(super) fn after_effect(group: u16, error: ClientError) -> ClientError {
    match group {
        0 => error,
        _ => ClientError::OutcomeUnknown { why: format!("group {group} is not changed: {error}") },
    }
}

impl Client {
    /// Raises the feature level, unless every group has reached it.
    pub(crate) async fn require_feature_level(
        &self,
        feature: &str,
        level: u16,
    ) -> Result<(), ClientError> {
        if self.has_feature_level(level).await? {
            return Ok(());
        }
        self.raise_feature_level(level).await.map_err(|error| {
            let remedy = "run `loggos cluster upgrade --finalize`";
            let text = format!("{feature} needs feature level {level}: {remedy} ({error})");
            ClientError::Server { code: ErrorCode::Unsupported, text }
        })
    }

    /// Whether every group has reached the feature level.
    pub(crate) async fn has_feature_level(&self, level: u16) -> Result<bool, ClientError> {
        let count = self.group_count().await?;
        let groups = if level > placement::FEATURE_LEVEL {
            Box::pin(self.groups()).await?
        } else {
            (0..count).map(GroupId).collect()
        };
        for group in groups {
            // Placement implies its level in every group, even in one that is down.
            if level <= placement::FEATURE_LEVEL && self.known_map().is_some() {
                break;
            }
            let client = self.of_group(group);
            let found = client.status().await?.feature_level;
            if found < level {
                return Ok(false);
            }
            if group == GroupId(0) && count > 1 {
                Box::pin(client.recent_map()).await;
            }
        }
        Ok(true)
    }

    /// Raises the feature level to at least `level`, on the first use of a feature. Every member
    /// must be known to support that level.
    pub(crate) async fn raise_feature_level(&self, level: u16) -> Result<(), ClientError> {
        self.raise_to_founders_level().await?;
        self.raise_exactly_to(level).await
    }

    pub(crate) async fn raise_exactly_to(&self, level: u16) -> Result<(), ClientError> {
        let options = ChangeOptions { if_epoch: None, wait: UPGRADE_TIME_MAX };
        self.change_members(&[MemberChange::RaiseFeatureLevel(level)], options, |_, _| {}).await
    }
}
