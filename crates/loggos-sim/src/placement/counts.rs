//! Counts the notable events of a run, and lists the rarer ones for the report of a failure.

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::parts::fault_class::named;
use crate::parts::time::{self, Time};

named! {
    /// An event that runs with placement should reach.
    Count {
        TurnedOn = "placement turned on",
        TwoOperators = "two operators turned placement on at once",
        TurnOnInterrupted = "turning placement on interrupted",
        Joined = "node joined",
        Drained = "drain requested",
        Undrained = "undrain requested",
        MoveRequested = "move requested",
        CancelRequested = "cancellation requested",
        RequestFailed = "operator's request refused or unanswered",
        MovePlanned = "move planned",
        RepairPlanned = "repair planned",
        MoveCancelled = "move cancelled",
        Configured = "configuration chosen",
        Moved = "vote given to a new replica",
        MovedBack = "replica created on a node that had one before",
        SnapshotInstalled = "snapshot installed",
        Retired = "tombstone checked against the voters' disks",
        Deleted = "replica deleted",
        GroupsRequested = "more groups requested",
        GroupFounded = "founders of an added group recorded",
        GroupActivated = "added group activated",
        GroupAbandoned = "added group abandoned",
        NewGroupStruck = "crash aimed at a new group",
        MailRepeated = "old mail delivered again",
        Killed = "process killed",
        PowerCut = "power cut",
        KeeperInterrupted = "crash between the keeper's disk calls",
        Paused = "process paused",
        RivalController = "controller outlived its leadership",
        Partitioned = "network partitioned",
        ZoneOutage = "zone outage",
        ControlOutage = "control group lost its quorum",
        Destroyed = "node destroyed",
        FolderLost = "replica's folder lost",
        RepairedBesideFull = "host replaced beside a full voter",
        RebuiltBesideFull = "lost replica rebuilt beside a full voter",
        DrainedBesideFull = "node drained beside a full voter",
        RepairedBesideDamage = "host replaced beside a damaged entry",
        HungReplaced = "hung disk replaced",
        HungBesideFull = "hung disk replaced beside a full voter",
        Healed = "all faults ended",
        Appended = "append acknowledged",
        AppendTimed = "append timed in a run without faults",
        Read = "record read",
        Trimmed = "log trimmed",
        LogSpread = "creation answered with a log in an added group",
        LogDeleted = "log deleted",
        Listed = "listing checked",
        BackedUp = "backup checked",
        CutAmidWrites = "cut found between two writes of a chain",
        TokenUsed = "append with a new token acknowledged",
        RuleWithdrawn = "token's rule withdrawn",
        TokenRevoked = "token revoked",
        TokenRecreated = "token's creation repeated after its revocation began",
        HintChecked = "leader hint checked",
        CommittedAcrossGroups = "transaction committed across groups",
        TransactionAborted = "transaction aborted after a failed append",
        RecordAbandoned = "record left to its transaction's timeout",
        BackupSuspended = "backup suspended beside transactions",
        TransactionBackedUp = "transaction across groups found whole in a backup",
        OutcomeFoundOut = "outcome of an unanswered commit found out",
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(BTreeMap<Count, u64>);

impl Counts {
    pub fn get(&self, count: Count) -> u64 {
        self.0.get(&count).copied().unwrap_or(0)
    }

    pub(super) fn merge(&mut self, other: &Counts) {
        for (count, hits) in &other.0 {
            *self.0.entry(*count).or_default() += hits;
        }
    }
}

#[derive(Default)]
pub(super) struct Journal {
    pub counts: Counts,
    pub lines: Vec<String>,
}

impl Journal {
    pub(super) fn count(&mut self, count: Count) {
        *self.counts.0.entry(count).or_default() += 1;
    }

    /// Counts an event and lists it.
    pub(super) fn note(&mut self, count: Count, details: impl Display) {
        self.count(count);
        let (now, name) = (time::of_thread().unwrap_or(Time(0)), count.name());
        tracing::info!("{name}: {details}");
        self.lines.push(format!("  {now}  {name}: {details}"));
    }
}
