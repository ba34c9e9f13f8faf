//! Collects what replicas report about the tier, for monitoring.
//!
//! Collection needs no quorum, never retries, and omits replicas that do not answer in time. It
//! costs no request if the feature level is too low for tiering, and only one if the cluster has
//! neither a tier nor placement.

use std::time::Duration;

use loggos_protocol::tier::{FEATURE_LEVEL, TierReply, TierRequest, TierStatus};
use loggos_protocol::{GroupId, MemberRole, NodeId, NodeStatus, Welcome};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Tier;
use crate::admin::cluster_status::ClusterStatus;
use crate::admin::member_status::member_session;
use crate::network::session::{Operation, Reply};

/// The time limit for collecting all reports.
const TIME_MAX: Duration = Duration::from_secs(2);

fn may_have_tier(status: &NodeStatus) -> bool {
    let own = status.members.iter().find(|member| member.id == status.node);
    status.feature_level.min(status.feature_level_max) >= FEATURE_LEVEL
        && own.is_none_or(|member| member.role != MemberRole::Witness)
}

/// A node to query, and its groups that may have a tier.
struct Source {
    tier: Tier,
    address: String,
    /// If present, the node may be reached through other members of this cluster.
    member: Option<(NodeId, Welcome)>,
    groups: Vec<GroupId>,
    deadline: Instant,
}

impl Source {
    /// Queries each group's tier status. Without placement, it stops if the first group has no
    /// tier, since groups are configured in order. Returns `None` if the node gave no report.
    async fn reports(self) -> Option<Vec<TierStatus>> {
        let mut reports = Vec::new();
        for group in &self.groups {
            match self.ask(*group).await {
                // The replica has just moved away, and the node has relayed the request.
                Some((node, report)) if report.node != node.0 => {}
                Some((_, report)) if report.settings.is_some() => reports.push(report),
                Some(_) if reports.is_empty() && !self.tier.is_placed() => return Some(reports),
                Some(_) => {}
                None => break,
            }
        }
        (!reports.is_empty()).then_some(reports)
    }

    async fn ask(&self, group: GroupId) -> Option<(NodeId, TierStatus)> {
        let client = self.tier.client.of_group(group);
        let (link, address) = (client.link(), self.address.as_str());
        let session = match &self.member {
            Some((node, known)) => {
                member_session(link, known, (*node, address), self.deadline).await.ok()?
            }
            None => link.open(address, self.deadline).await.ok()?,
        };
        let request = TierRequest::Status { is_linearizable: false };
        match session.call(Operation::Tier(Box::new(request)), self.deadline).await {
            Ok(Reply::Tier(TierReply::Status(status))) => Some((session.welcome.node, *status)),
            _ => None,
        }
    }
}

fn groups_to_ask<'a>(statuses: impl IntoIterator<Item = &'a NodeStatus>) -> Vec<GroupId> {
    statuses.into_iter().filter(|of| may_have_tier(of)).map(|of| GroupId(of.group)).collect()
}

impl Tier {
    /// With placement on, `recover` can take each group back to a different time.
    fn is_placed(&self) -> bool {
        self.client.known_map().is_some()
    }

    /// Those of these groups that confirm within two seconds that they have no tier.
    #[doc(hidden)]
    pub async fn groups_without_tier(&self, groups: Vec<GroupId>) -> Vec<GroupId> {
        let (deadline, mut found) = (Instant::now() + TIME_MAX, Vec::new());
        for group in groups {
            let tier = self.client.of_group(group).tier();
            if let Ok(Ok(status)) = tokio::time::timeout_at(deadline, tier.status()).await {
                found.extend(status.settings.is_none().then_some(group));
            }
        }
        found
    }

    /// The reports of the node at `target`, which has just returned these statuses of its groups.
    /// Empty if the cluster has no tier, or the node does not answer within two seconds.
    pub async fn reports_of(&self, target: &str, statuses: &[&NodeStatus]) -> Vec<TierStatus> {
        let source = Source {
            tier: self.clone(),
            address: target.to_owned(),
            member: None,
            groups: groups_to_ask(statuses.iter().copied()),
            deadline: Instant::now() + TIME_MAX,
        };
        source.reports().await.unwrap_or_default()
    }

    /// The reports of all replicas that have a status in `cluster` and answer within two seconds,
    /// sorted by group and node. Empty if the cluster has no tier. Needs no quorum.
    pub async fn reports(&self, cluster: &ClusterStatus) -> Vec<TierStatus> {
        let deadline = Instant::now() + TIME_MAX;
        let Ok(session) = self.client.link().session(deadline).await else { return Vec::new() };
        let mut members = Vec::from_iter(cluster.all_groups().iter().flat_map(|of| &of.nodes));
        members.sort_by_key(|member| member.node);
        members.dedup_by_key(|member| member.node);
        members.sort_by_key(|member| member.lag);
        let mut sources = Vec::new();
        for member in members {
            let replicas = cluster.all_groups().iter().flat_map(|group| &group.nodes);
            let own = replicas.filter(|replica| replica.node == member.node);
            let groups = groups_to_ask(own.filter_map(|replica| replica.status.as_ref()));
            sources.extend((!groups.is_empty()).then(|| Source {
                tier: self.clone(),
                address: member.address.clone(),
                member: Some((NodeId(member.node), session.welcome.clone())),
                groups,
                deadline,
            }));
        }
        let mut sources = sources.into_iter();
        let Some(newest) = sources.next() else { return Vec::new() };
        let mut reports = match newest.reports().await {
            Some(reports) if reports.is_empty() && !self.is_placed() => return reports,
            reports => reports.unwrap_or_default(),
        };
        let mut others = JoinSet::from_iter(sources.map(Source::reports));
        while let Some(Ok(found)) = others.join_next().await {
            reports.extend(found.unwrap_or_default());
        }
        reports.sort_by_key(|report| (report.group, report.node));
        reports
    }
}
