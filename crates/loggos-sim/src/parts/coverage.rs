//! Coverage: how often a run injected each fault, reached each branch and made each check.
//!
//! Written by everything in the simulation, summed over runs, and printed by `loggos sim`. A branch
//! that a thousand seeds never reach is effectively untested.
//!
//! One branch is missing on purpose: a hole that is filled with a no-op. Connections keep the order
//! of what is sent on them, so below a peer's acceptances every slot is accepted or chosen. Only
//! the explorer, the core's chaos tests and its golden script `holes` lose single messages.

use std::collections::BTreeMap;

use loggos_testkit::disk::counts;

use super::fault_class::{Fault, named};

/// Each counter should be hit at least `HITS_MIN` times per `HITS_MIN_RUNS` runs. Rarer cases are
/// barely tested.
const HITS_MIN: u64 = 300;
const HITS_MIN_RUNS: u64 = 3_000;

named! {
    /// A branch of the product that a run should reach.
    Branch {
        OlderCopyStarted = "older copy of its own disk put in, of which all peers remember more",
        OlderCopyRefused = "older copy refused by a peer, and told so",
        ImpostorRefused = "node on another disk refused by a peer, and told so",
        AskedToFound = "node asked to found the cluster",
        FullWhileFounding = "disk without room while the cluster was being founded",
        Founded = "node learnt as what its cluster was founded",
        Elected = "leader elected",
        ElectedWithRoom = "leader elected whose disk has room",
        SteppedDown = "leader stepped down",
        CandidateFailed = "campaign failed",
        PreVoteRefused = "pre-vote refused",
        StaleBallotRefused = "stale ballot refused",
        PromiseReports = "promise that reports accepted values",
        AcceptedFetched = "accepted value asked for by a candidate",
        ValueProposedAgain = "value of an earlier ballot proposed again",
        CaughtUp = "chosen slots asked for by who is behind",
        Reopened = "node reopened its log",
        TornTailCut = "torn tail cut at start",
        PromiseRepaired = "damaged copy of the promise repaired at start",
        FooterDamaged = "damaged index footer written again",
        CheckpointWritten = "checkpoint written",
        CheckpointUsed = "node went on from a checkpoint",
        StopCheckpointed = "checkpoint of a clean stop completed",
        StopCutShort = "checkpoint of a clean stop cut short",
        StopTransferred = "leadership transferred before a clean stop",
        StopStillLed = "leader stopped cleanly without a transfer",
        SegmentScrubbed = "segment verified after the start",
        ScrubFoundDamage = "damage found by the scrub: node stopped",
        DamagedEntryFound = "damaged entry found while the node ran",
        DamagedFooterFound = "damaged index footer found while the node ran",
        DamagedCopyFound = "damaged checkpoint or promise found while the node ran",
        DamagedSlotRepaired = "damaged slot repaired from a peer",
        CorruptionFlagWritten = "corruption flag written for the next start",
        StartedFlagged = "node started with a corruption flag",
        CorruptionFlagRemoved = "corruption flag removed: all was whole",
        AcceptedRecovered = "accepted slots above the watermark recovered",
        SegmentRolled = "segment rolled",
        SegmentRemoved = "segment removed that nobody needs",
        SegmentRecycled = "dead segment used again",
        OpenRefused = "node refused to open its log",
        DamageFound = "node refused a damaged disk",
        DiskLied = "disk that lied about what it had stored: node taken out",
        StartedVoteless = "node started without a vote",
        VoteRegained = "vote regained",
        LossMadeGood = "lost acceptance of a chosen slot found made good when the vote came back",
        PromiseFileChecked = "first acceptance of a ballot found covered by the promise file",
        AcceptanceLost = "acceptance lost with the vote",
        DamageSurvived = "damaged disk opened with nothing lost",
        DiskFailed = "node stopped because of its disk",
        NewerStopped = "node stopped before a slot that it does not know",
        ClosedUnread = "connection closed before all was read: reset",
        BackPressure = "node stopped reading clients",
        LongPoll = "read waited for new records",
        ReadFromDisk = "read served from the log's files",
        AnswerNotLeader = "client answered: not the leader",
        AnswerUnknown = "client answered: outcome unknown",
        AnswerDiskFull = "client answered: disk full",
        AnswerOverloaded = "client answered: overloaded",
        AnswerUnavailable = "client answered: unavailable",
        AnswerCorrupted = "client answered: corrupted",
        AnswerTailMoved = "client answered: the tail is elsewhere",
        AnswerFenced = "client answered: fenced",
        AnswerTrimmed = "client answered: trimmed",
        AnswerSessionExpired = "client answered: session expired",
        AnswerOutOfOrder = "client answered: out of order",
        TransferRequested = "leadership transfer requested",
        TransferDone = "leadership transferred",
        GrantReleased = "grant of a lease given up by its leader",
        SessionOpened = "session opened",
        SessionFound = "opening found the session of its nonce",
        SessionRefused = "opening of a session refused",
        SessionExpired = "session ended by its time-out",
        SessionEvicted = "session without results ended for another",
        SessionRepeated = "repetition got the result of its session",
        SessionForgotten = "repetition of what its session had let go",
        LogCreated = "log created",
        ConnectionMigrated = "connection migrated to another group's thread",
        FlowRedialled = "flow that died in silence left by who dialled it",
        RecordsPushed = "records pushed to a follower",
        AppendSentAgain = "append of a session sent again",
        AppendGivenUp = "append of a session given up",
        AppendDoubtful = "append of an expired session left in doubt",
        LateOutcome = "outcome of an append that was given up",
        AppendRepeated = "append repeated after its answer",
        AnswerLimitReached = "client answered: limit reached",
        SessionClosed = "session closed by its client",
        LogDeleted = "log deleted",
        RetentionSet = "retention of a log changed",
        LogFound = "log found by its name",
        LogsListed = "logs listed",
        CrashBetweenGroups = "power cut between the starts of two groups",
        StruckCatchingUp = "transfer struck while its target catches up",
        StruckDraining = "transfer struck while the leader drains",
        StruckTold = "transfer struck once its target is told",
        GaveUpQuorumLost = "leadership given up: no quorum answers",
        GaveUpStalled = "leadership given up: the disk completes nothing",
        TransferredDiskFull = "transfer begun: the disk is full",
        TransferredDiskSlow = "transfer begun: the disk is slow",
        EvictedRetained = "slot let go before a peer has answered it",
        RejectedDiskBehind = "value refused: the disk is too far behind",
        RejectedAhead = "value refused: too much above a missing slot",
        BlockedFull = "peer sent no more: too many bytes unanswered",
        BlockedBeyond = "peer sent no more: too far above its watermark",
        BlockedProbing = "peer sent no more: one slot is tried",
        RecoveryAskedAgain = "candidate asked again for a value",
        RecoveryStuck = "candidate gave up for want of a value",
        RecoveryLearntPrefix = "candidate learnt chosen slots first",
        FetchExpired = "fetch not answered in time",
        FetchNextPeer = "fetch sent to the next peer",
        ReadsRestarted = "linearizable read asked again of a new leader",
        ReadsExpired = "linearizable read not confirmed in time",
        ReadsRefused = "linearizable read refused: too many wait for a round",
        TransferNotLeading = "transfer refused: not the leader",
        TransferBusy = "transfer refused: another one is under way",
        TransferDisconnected = "transfer refused: the target is not connected",
        TransferDeclined = "transfer declined by its target",
        TransferFailed = "transfer failed: the next one waits longer",
        TransfersFull = "transfer refused: too many wait",
        ConfirmingFull = "linearizable read refused: too many wait to be confirmed",
        PeerQueueFull = "catch-up waits: the peer's queue is full",
        PeerReadsFull = "catch-up waits: as much is read ahead as may be",
        SessionWindowFull = "append refused: too many results held",
        StartedByFooter = "segment taken by its footer at start",
        StartedByScan = "segment scanned at start",
        CheckpointPassedOver = "checkpoint passed over, another one taken",
        ShortageMet = "background work ran out of room or files",
        ShortageOver = "background work went on after a shortage",
        SecondWrite = "second write started beside the first",
        FooterEvicted = "footer evicted for another",
        FileEvicted = "open file evicted for another",
        LogReadsFull = "read of the log refused: too many in flight",
        WaitingReadsFull = "long poll refused: too many wait",
        FollowersFull = "follower refused: too many",
        DiskReadsFull = "read of old records refused: too many",
        ClientHeldBack = "client not read: it does not take its answers",
        SnapshotSent = "snapshot sent",
        SnapshotInstalled = "snapshot installed",
        CopyConfirmed = "accepted value kept that a snapshot covers",
        SnapshotResumed = "snapshot resumed after a lost chunk",
        SnapshotGivenUp = "snapshot given up for another one",
        SnapshotOutdated = "snapshot ignored: it is not newer",
        SlotBackfilled = "old slot fetched that a snapshot covers",
        ChunkReadAhead = "chunk of a segment read ahead of a scan",
        ReadByRecordIndex = "read served through a record index",
        RecordRelocated = "record proposed again by a compaction",
        RelocationRefused = "copies of records without effect",
        EpochBegun = "configuration chosen",
        MemberAdded = "member added",
        MemberRemoved = "member removed",
        VotesMoved = "member promoted or demoted",
        WitnessVotes = "change done with a witness among the voters",
        QuorumSet = "accept quorum set",
        LeaseSet = "length of leases set",
        CompressedAppended = "compressed records appended",
        CompressedRelocated = "compressed records relocated",
        ProducerRepeated = "producer's batch repeated",
        ProducerRepeatedLate = "producer's batch repeated after five later ones",
        ProducerGap = "producer's batch rejected behind a gap",
        ProducerStale = "producer's batch rejected for its epoch",
        FeatureLevelRaised = "feature level raised",
        DamageBesideWitness = "change of the members beside a damaged disk and a witness",
        DamageBesideQuorum = "change of the members beside a damaged disk and a flexible quorum",
        AddressSet = "member's address set",
        ChangeRefused = "change of the members refused",
        ChangeAbandoned = "change of the members left half done",
        ChangeStruck = "node struck within a change of the members",
        FoundersReplaced = "every founder replaced, and then all nodes lost power",
        RemovedStopped = "removed node stopped by itself",
        OldestRunsFirst = "compaction copied the oldest runs first",
        RunsMerged = "compaction merged runs of a fragmented log",
        CompactionEnded = "compaction finished",
        CompactionInterrupted = "compaction ended with its leadership or its process",
        CompactionWaited = "compaction met a slot that it could not read",
        EndedReceiving = "process ended while it received a snapshot",
        EndedInstalling = "process ended while it installed a snapshot",
        EndedBackfilling = "process ended while it fetched what a snapshot covers",
        TierCommitStale = "commit of a deposed leader's upload ignored",
        RelocatedTiered = "relocated records moved to the tier",
        MergeCopied = "entry copied into a merged index",
        MergeReferred = "older page referred to by a merged index",
        BlockRewritten = "tiered block moved to a rewritten object",
        TierCacheHit = "tiered block found in the cache",
        TierCacheMissed = "tiered block fetched for a read",
        TierJobFailed = "upload, read or collection in the tier failed",
        StruckInUpload = "node struck during an upload",
        StruckInCommit = "node struck between an upload and its commit",
        StruckInReclaim = "node struck between a commit and the reclaiming of segments",
        StruckInSearch = "node struck while it searches for garbage",
        StruckInDeletion = "node struck while it deletes objects",
        TransactionCommitted = "transaction with records committed",
        TransactionAborted = "transaction with records aborted",
        TransactionTimedOut = "transaction timed out",
        TransactionFenced = "transaction aborted by a claim of its id",
        TransactionalIdEvicted = "transactional id evicted for a new one",
        EvictedProducerRejected = "batch rejected for a producer evicted during its transaction",
        EndingIgnored = "delayed or fenced ending left a transaction open",
        LateAppendRejected = "append rejected outside its transaction",
        RangesExhausted = "transactional append rejected for want of ranges",
        AbortedSwept = "aborted records removed by a sweep of their own",
        AbortedCompacted = "aborted records removed by compaction by key",
        AbortedTiered = "aborted records uploaded as gaps",
    }
}

named! {
    /// A check that a run should exercise.
    Check {
        LibraryCall = "call of the client library answered in time",
        GroupMemberChecked = "member of a consumer group accepted only while current",
        GroupAssignmentChecked = "assignment compared with the others of its generation",
        GroupOwnersChecked = "consumer keeps its partitions until it releases them",
        GroupOffsetsChecked = "fetched offsets compared with the commits",
        KeyChangeChecked = "change of keys compared with the model",
        KeyReadChecked = "range of keys compared with the model",
        KeyEventChecked = "event of a watch compared with the model",
        WatchCompacted = "watch told of a compaction",
        LeaseExpiryChecked = "lease of keys ran out, and not early",
        LockHolderChecked = "write under a lock taken from its holder",
        AppendAcked = "append acknowledged",
        AppendUnknown = "append with unknown outcome",
        AppendFailed = "append certainly without effect",
        ReadLocal = "read or tail answered: local",
        ReadIndexed = "read or tail answered: read-index",
        ReadLeased = "read or tail answered: lease",
        FreshnessChecked = "linearizable read checked",
        TimestampChecked = "timestamp of a record found right",
        TrimChecked = "linearizable read found to know of a trim",
        ListingChecked = "linearizable list of logs found to be that of its time",
        SlotCompared = "slot compared between replicas",
        StateCompared = "state of a replica compared with the model's",
        AnswerChecked = "answer found to be what was decided",
        RefusalChecked = "refusal found to be what was decided",
        RefusalJustified = "refusal that no slot decides found to have its cause",
        PushAwaited = "push to a follower found under way",
        ReadAwaited = "linearizable read that waits for long found within its time",
        PromiseChecked = "promise found kept after a restart",
        AcceptanceChecked = "acceptance found kept after a restart",
        MessageSeen = "message between replicas seen",
        CampaignChecked = "campaign found backed by pre-votes",
        TransferCampaignChecked = "campaign without pre-votes found backed by a transfer",
        LeadershipChecked = "proposal found backed by promises",
        RoundChecked = "read found backed by a round",
        LeaseChecked = "lease found backed by grants",
        GrantChecked = "promise found permitted by grants",
        TransferTargetChecked = "target of a leadership transfer found to hold everything",
        ForeignLogRefused = "log of another group refused",
        StoredChecked = "record found stored where its node holds it",
        HoldingsChecked = "report of a node's disk found true after a restart",
        FetchedSlotsChecked = "slots that were fetched late found after a restart",
        WitnessChecked = "slots that a witness let go found on the voters' disks",
        DamagedStoredChecked = "records found stored on a disk that had been damaged",
        RecoveryDrilled = "survivor found to go on alone after a recovery",
        RecoveryHadGaps = "survivor found to name and abandon its missing records",
        RecoveryRestored = "survivor found to restore missing records from older copies",
        RecoveryNeededRemoved = "survivor found to get past slots that it had removed",
        RecoveryCompletedUpload = "survivor with missing records found to complete an upload",
        RunChecked = "run found to consist of whole appends of one client",
        SpanningRunChecked = "run that spans logs compared with the model",
        ProducedRecordChecked = "record found to be its producer's next one",
        BackupChecked = "backup found complete as of its slot",
        CheckpointChecked = "checkpoint found to hold the state of its slot",
        SnapshotChecked = "snapshot found to hold the state of its slot",
        StopChecked = "node found to go on from where it stopped cleanly",
        StopTransferChecked = "leader that stopped found to have tried every possible successor",
        SlowLeaderChecked = "slow leader found to have been succeeded, and appends to be fast",
        LagShrunk = "follower far behind found to catch up under load",
        UnequalDisksChecked = "full members found to get their room back after a trim",
        FullDisksChecked = "full disks found to keep their leader and to serve reads",
        ScrubChecked = "scrub of a damaged disk found to be right",
        NewerChecked = "world ended before a slot that nobody knows",
        QuorumChecked = "slot found accepted by a quorum",
        Inspected = "log files read by inspect",
        LivenessReached = "progress after healing",
        RestReached = "whole cluster at rest",
        RestWithoutRestart = "whole cluster at rest though no node was started again",
        PreferredLeads = "preferred leaders found in their places",
        ManifestChecked = "chosen manifest found to reach every tiered record",
        TieredRecordChecked = "record in the store found to be the chosen one",
        DeletionChecked = "deleted object found to be unused",
        AppendedWithoutStore = "appends found to succeed while the store is down",
        TierAtRest = "tier found caught up and without orphans",
        HeadChecked = "upload found restorable from the store alone",
        RestoreChecked = "restored records checked with their old timestamps",
        SweepChecked = "copies of a sweep checked for their gaps",
        ChangelogReplayed = "scan of a compacted log replayed",
        TakeoverDrilled = "lagging survivor found to take its tier over",
        MovedCopyDrilled = "copy at a new address found to leave the tier alone",
        MoveDrilled = "tier found intact after a move to a copy of its store",
        BadCopyDrilled = "move to an incomplete copy of a store found refused",
        RollbackDrilled = "disk from before a rewrite found to read its records",
        ForkDrilled = "original found intact beside a copy at its address",
        CommittedRead = "record beside transactions read as it was committed",
        AbortedSkipped = "aborted record skipped by a reader",
        ReplacedSkipped = "replaced record beside transactions skipped by a reader",
        TransactedRetryChecked = "retry within a transaction found to get its first position",
        OutcomeChecked = "transaction found to end as its writer knows",
        TransactedOffsetChecked = "offset found to follow its transaction",
    }
}

/// Anything that is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    Fault(Fault),
    Branch(Branch),
    Check(Check),
}

impl From<Fault> for Counter {
    fn from(fault: Fault) -> Counter {
        Counter::Fault(fault)
    }
}

impl From<Branch> for Counter {
    fn from(branch: Branch) -> Counter {
        Counter::Branch(branch)
    }
}

impl From<Check> for Counter {
    fn from(check: Check) -> Counter {
        Counter::Check(check)
    }
}

impl Counter {
    pub fn all() -> impl Iterator<Item = Counter> {
        let faults = Fault::ALL.iter().copied().map(Counter::Fault);
        let branches = Branch::ALL.iter().copied().map(Counter::Branch);
        faults.chain(branches).chain(Check::ALL.iter().copied().map(Counter::Check))
    }

    pub fn name(self) -> &'static str {
        match self {
            Counter::Fault(fault) => fault.name(),
            Counter::Branch(branch) => branch.name(),
            Counter::Check(check) => check.name(),
        }
    }

    /// The heading under which a report lists this counter.
    pub fn heading(self) -> &'static str {
        match self {
            Counter::Fault(_) => "faults",
            Counter::Branch(_) => "branches",
            Counter::Check(_) => "checks",
        }
    }
}

/// The counts of one or many runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    counts: BTreeMap<Counter, u64>,
    /// The counters of the disks, by name.
    disk: BTreeMap<&'static str, u64>,
}

impl Coverage {
    pub fn hit(&mut self, counter: impl Into<Counter>) {
        self.add(counter, 1);
    }

    pub fn add(&mut self, counter: impl Into<Counter>, count: u64) {
        if count > 0 {
            *self.counts.entry(counter.into()).or_default() += count;
        }
    }

    pub fn merge(&mut self, other: &Coverage) {
        other.counts.iter().for_each(|(counter, count)| self.add(*counter, *count));
        other.disk.iter().for_each(|(name, count)| self.add_disk(name, *count));
    }

    pub fn get(&self, counter: impl Into<Counter>) -> u64 {
        self.counts.get(&counter.into()).copied().unwrap_or(0)
    }

    pub(crate) fn add_disk(&mut self, name: &'static str, count: u64) {
        *self.disk.entry(name).or_default() += count;
    }

    /// The counters of the disks, by name.
    pub fn disk(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.disk.iter().map(|(name, count)| (*name, *count))
    }

    /// The name and value of every counter that runs are expected to hit.
    fn expected(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let own = Counter::all().map(move |counter| (counter.name(), self.get(counter)));
        let of_disk = move |name: &'static str| (name, self.disk.get(name).copied().unwrap_or(0));
        own.chain(counts::FAULTS.into_iter().map(of_disk))
    }

    /// The names of everything that was never counted.
    pub fn never_hit(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.expected().filter(|(_, count)| *count == 0).map(|(name, _)| name)
    }

    /// The names and values of the non-zero counters that are too low for `runs` runs.
    pub fn rarely_hit(&self, runs: u64) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        let is_rare = move |count: u64| count > 0 && count * HITS_MIN_RUNS < HITS_MIN * runs;
        self.expected().filter(move |(_, count)| is_rare(*count))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rare_hits_scale_with_runs() {
        let mut coverage = Coverage::default();
        coverage.add(Branch::Founded, HITS_MIN - 1);
        coverage.add(Branch::Elected, HITS_MIN);
        let rare = |runs| coverage.rarely_hit(runs).map(|(name, _)| name).collect::<Vec<_>>();
        assert_eq!(rare(HITS_MIN_RUNS), vec![Branch::Founded.name()]);
        assert_eq!(rare(HITS_MIN_RUNS * 2), vec![Branch::Founded.name(), Branch::Elected.name()]);
        assert!(rare(HITS_MIN_RUNS / 2).is_empty());
        assert!(!coverage.never_hit().any(|name| name == Branch::Founded.name()));
        assert!(coverage.never_hit().any(|name| name == Branch::SteppedDown.name()));
    }
}
