//! Finds data that is lost, unreadable or endangered, from what the nodes already know.
//!
//! `loggos status`, its `--check healthy` and the metric `loggos_danger` all use these findings.
//! Members that are down are reported separately, by [`crate::QuorumStatus`].

mod catalogs;
mod placement;
mod summary;

use std::fmt;

use loggos_protocol::tier::TierStatus;
use loggos_protocol::{GroupId, LimitStatus, LostRecords, NodeStatus, RoleStatus};
use serde::{Serialize, Serializer};

#[doc(hidden)]
pub use self::summary::{GroupSummary, MoveSummary, NodeSummary, PlacementSummary};
use crate::admin::cluster_status::ClusterStatus;
use crate::admin::quorum_status::{is_cut_off, reached_limit};
use crate::client::Client;

/// The cause of a [`Danger`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum DangerKind {
    /// A member has no disk space for appends.
    DiskFull,
    /// A member's disk does not respond.
    DiskStalled,
    /// A member's key spaces have used their share of its memory.
    MemoryFull,
    /// A member runs, but has no contact with the leader.
    CutOff,
    /// A member lacks records, because of damage or an unfinished snapshot.
    CopiesMissing,
    /// A member lacks records that none of its peers has supplied.
    RecordsLost,
    /// Two members have applied the same commands with different results.
    StateDiffers,
    /// The clocks have jumped forward, and retention by age will follow them.
    ClockJump,
    /// A member cannot use the tier, or has found a problem in it.
    Tier,
    /// An internal log of the Kafka or the S2 gateway is unusable, or has a retention policy.
    Catalog,
    /// With placement on, a group has fewer voters than the cluster's number of replicas.
    TooFewVoters,
    /// With placement on, a move that a group needs cannot start or continue.
    MoveBlocked,
    /// With placement on, a node that is not drained does not answer.
    NodeSilent,
    /// With placement on, the control group has no quorum or no leader.
    ControlGroup,
}

impl DangerKind {
    /// Every kind that this version knows.
    pub const ALL: &[DangerKind] = &[
        DangerKind::DiskFull,
        DangerKind::DiskStalled,
        DangerKind::MemoryFull,
        DangerKind::CutOff,
        DangerKind::CopiesMissing,
        DangerKind::RecordsLost,
        DangerKind::StateDiffers,
        DangerKind::ClockJump,
        DangerKind::Tier,
        DangerKind::Catalog,
        DangerKind::TooFewVoters,
        DangerKind::MoveBlocked,
        DangerKind::NodeSilent,
        DangerKind::ControlGroup,
    ];

    /// The name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            DangerKind::DiskFull => "disk_full",
            DangerKind::DiskStalled => "disk_stalled",
            DangerKind::MemoryFull => "memory_full",
            DangerKind::CutOff => "cut_off",
            DangerKind::CopiesMissing => "copies_missing",
            DangerKind::RecordsLost => "records_lost",
            DangerKind::StateDiffers => "state_differs",
            DangerKind::ClockJump => "clock_jump",
            DangerKind::Tier => "tier",
            DangerKind::Catalog => "catalog",
            DangerKind::TooFewVoters => "too_few_voters",
            DangerKind::MoveBlocked => "move_blocked",
            DangerKind::NodeSilent => "node_silent",
            DangerKind::ControlGroup => "control_group",
        }
    }
}

impl Serialize for DangerKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// A sign that data is lost, unreadable or endangered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Danger {
    /// The cause, for programs and metrics.
    pub kind: DangerKind,
    /// The member, unless the finding concerns the whole cluster.
    pub node: Option<u16>,
    /// The group in which it was found.
    pub group: u16,
    /// A description for people.
    pub text: String,
}

impl fmt::Display for Danger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.node {
            Some(node) => write!(f, "node {node}: {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

impl Danger {
    /// Finds the dangers in these replica and tier reports, which may cover several groups.
    pub fn in_reports(statuses: &[&NodeStatus], tier: &[TierStatus]) -> Vec<Danger> {
        let mut dangers = Vec::new();
        for status in statuses {
            let (node, group) = (Some(status.node), status.group);
            let found = of_replica(status, statuses).into_iter();
            dangers.extend(found.map(|(kind, text)| Danger { kind, node, group, text }));
        }
        for report in tier {
            dangers.extend(tier_problems(report).map(|problem| Danger {
                kind: DangerKind::Tier,
                node: Some(report.node),
                group: report.group,
                text: format!("the tier has a problem: {problem}"),
            }));
        }
        dangers
    }
}

fn tier_problems(report: &TierStatus) -> impl Iterator<Item = &String> {
    let of_uploads = report.progress.iter().flat_map(|progress| &progress.error);
    of_uploads.filter(|error| report.problem.as_ref() != Some(error)).chain(&report.problem)
}

fn cleaning_shortage(status: &NodeStatus) -> Option<u64> {
    reached_limit(status, LimitStatus::CLEANING_ROOM_BYTES).map(|room| room.used - room.max)
}

fn of_replica(status: &NodeStatus, all: &[&NodeStatus]) -> Vec<(DangerKind, String)> {
    let mut found = Vec::new();
    let mut add = |kind, text: &str| found.push((kind, text.to_owned()));
    if status.disk_full {
        add(DangerKind::DiskFull, "it has no disk space for new records");
    }
    // Only the leader knows that a cleaning is waiting, but a follower may need more space.
    if status.role == RoleStatus::Leader && cleaning_shortage(status).is_some() {
        let members = all.iter().filter(|other| other.group == status.group);
        let bytes = members.filter_map(|other| cleaning_shortage(other)).max().unwrap_or(0);
        let text = format!(
            "compaction by key is waiting for disk space: add {} MiB on each full member",
            bytes.div_ceil(1 << 20).max(1)
        );
        add(DangerKind::DiskFull, &text);
    }
    if let Some(wait) = reached_limit(status, LimitStatus::DISK_WAIT_MS) {
        let text = format!("its disk has not responded for {} s", wait.used / 1000);
        add(DangerKind::DiskStalled, &text);
    }
    if reached_limit(status, "key_memory").is_some() {
        add(DangerKind::MemoryFull, "its keys have used up their memory (`serve --memory-bytes`)");
    }
    if is_cut_off(status, all) {
        add(DangerKind::CutOff, "it has no contact with the leader, so it gets no new records");
    }
    if let Some(LostRecords { log, first, .. }) = status.damage.lost.first() {
        let text = format!("it finds no copy of some records, such as {first} of the log {log:?}");
        add(DangerKind::RecordsLost, &text);
    } else if status.vote_lost || status.damage.unrepaired_slots > 0 || status.snapshot.is_some() {
        add(DangerKind::CopiesMissing, "it has yet to fetch some records from its peers");
    }
    if let Some(other) = status.state.differs.first() {
        add(DangerKind::StateDiffers, &format!("its state differs from node {}'s", other.node));
    }
    // Ignore a jump seen at startup: it cannot be distinguished from a long period without appends.
    if status.role == RoleStatus::Leader && status.clock.jump_ms > 0 && !status.clock.jump_at_start
    {
        add(
            DangerKind::ClockJump,
            "the clocks have jumped, and retention may delete records early",
        );
    }
    found
}

/// A cluster's status with its dangers, as `loggos status --json` prints it.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ClusterHealth {
    /// The combined status reports of the members.
    #[serde(flatten)]
    pub status: ClusterStatus,
    /// Empty if all is well.
    pub dangers: Vec<Danger>,
    /// `None` while placement is off.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placement: Option<PlacementSummary>,
}

/// # For operators: cluster health
impl Client {
    /// Adds the dangers to a status that [`Client::cluster_status`] has just returned. Needs no
    /// quorum, and takes at most a few seconds. It skips checks that do not finish in that time,
    /// and internal logs that the client's access token does not cover.
    pub async fn health(&self, status: ClusterStatus) -> ClusterHealth {
        let tier = self.tier().reports(&status).await;
        let replicas = status.all_groups().iter().flat_map(|group| &group.nodes);
        let statuses = Vec::from_iter(replicas.filter_map(|replica| replica.status.as_ref()));
        let mut dangers = Danger::in_reports(&statuses, &tier);
        if status.all_groups().iter().all(|group| group.leader.is_some()) {
            dangers.extend(catalogs::dangers(self).await);
            dangers.extend(Box::pin(self.missing_tiers(&statuses, &tier)).await);
        }
        let map = self.known_map();
        if let Some(map) = &map {
            dangers.retain(|danger| !danger.is_part_of_move(map, &statuses));
            dangers.extend(Box::pin(placement::dangers(self, map, &status)).await);
        }
        ClusterHealth { status, dangers, placement: map.as_deref().map(PlacementSummary::of) }
    }

    /// Finds the groups that lack the others' tier, after `recover` or an interrupted command.
    async fn missing_tiers(&self, statuses: &[&NodeStatus], tier: &[TierStatus]) -> Vec<Danger> {
        let mut unreported = Vec::from_iter(statuses.iter().map(|of| GroupId(of.group)));
        unreported.dedup();
        unreported.retain(|group| !tier.is_empty() && tier.iter().all(|of| of.group != group.0));
        let danger = |GroupId(group)| {
            let text = format!("group {group} has no tier: repeat `loggos cluster set --tier`");
            Danger { kind: DangerKind::Tier, node: None, group, text }
        };
        self.tier().groups_without_tier(unreported).await.into_iter().map(danger).collect()
    }
}

#[cfg(test)]
mod tests {
    use loggos_protocol::tier::TierProgress;
    use loggos_protocol::{MemberStatus, SnapshotStatus};

    use super::*;
    use crate::{QuorumState, QuorumStatus};

    /// Three members that have run for a minute. The first one leads.
    fn healthy() -> [NodeStatus; 3] {
        let member = |id| MemberStatus {
            id,
            connected: true,
            last_contact_ms: Some(1),
            ..Default::default()
        };
        [1, 2, 3].map(|node| {
            let role = if node == 1 { RoleStatus::Leader } else { RoleStatus::Follower };
            let members = (1..=3).map(member).collect();
            let mut status =
                NodeStatus { node, role, leader: Some(1), members, ..Default::default() };
            status.resources.uptime_ms = 60_000;
            status
        })
    }

    fn reached(name: &str) -> LimitStatus {
        LimitStatus { name: name.to_owned(), key_space: None, used: 3000, max: 2000 }
    }

    #[track_caller]
    fn expect(kinds: &[DangerKind], survivable: usize, change: impl Fn(&mut [NodeStatus; 3])) {
        let mut statuses = healthy();
        change(&mut statuses);
        let found = Danger::in_reports(&statuses.each_ref(), &[]);
        assert_eq!(Vec::from_iter(found.iter().map(|danger| danger.kind)), kinds);
        let quorum = QuorumStatus::of(&statuses.each_ref().map(|of| (of.node, Some(of))));
        assert_eq!(quorum.failures_survivable, survivable);
        assert_eq!(quorum.state == QuorumState::Healthy, survivable == 1);
    }

    #[test]
    fn each_danger_of_a_replica_is_found() {
        use DangerKind::*;
        expect(&[], 1, |_| {});
        expect(&[DiskFull], 0, |of| of[1].disk_full = true);
        expect(&[DiskStalled], 0, |of| of[1].limits.push(reached(LimitStatus::DISK_WAIT_MS)));
        expect(&[MemoryFull], 1, |of| of[1].limits.push(reached("key_memory")));
        expect(&[], 1, |of| of[1].leader = None);
        expect(&[CutOff], 0, |of| (of[1].leader, of[0].members[1].last_contact_ms) = (None, None));
        expect(&[CopiesMissing], 1, |of| of[1].damage.unrepaired_slots = 1);
        expect(&[CopiesMissing], 1, |of| of[1].snapshot = Some(SnapshotStatus::default()));
        expect(&[RecordsLost], 1, |of| of[0].damage.lost.push(LostRecords::default()));
        expect(&[StateDiffers], 1, |of| {
            of[0].state.differs.push(loggos_protocol::StateDiffers::default())
        });
        expect(&[ClockJump], 1, |of| of[0].clock.jump_ms = 9000);
        expect(&[], 1, |of| (of[0].clock.jump_ms, of[0].clock.jump_at_start) = (9000, true));
    }

    #[test]
    fn a_failing_tier_is_a_danger() {
        let (mut report, mut progress) = (TierStatus::default(), TierProgress::default());
        progress.error = Some("access denied".to_owned());
        (report.node, report.progress) = (2, Some(progress));
        let mut follower = TierStatus::default();
        (follower.node, follower.problem) = (3, Some("no mount".to_owned()));
        let found = Danger::in_reports(&[], &[TierStatus::default(), report, follower]);
        let texts = Vec::from_iter(found.iter().map(Danger::to_string));
        assert_eq!(
            texts,
            [
                "node 2: the tier has a problem: access denied",
                "node 3: the tier has a problem: no mount"
            ]
        );
    }
}
