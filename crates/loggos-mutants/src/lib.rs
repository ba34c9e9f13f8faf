//! Mutants: known bugs of replicated logs, each a one-line change to production code.
//!
//! They test the checkers: the simulator, the explorer and the tests enable one and must then
//! detect it. Bugs that can be injected at an interface are wrappers in the `mutants` module of
//! `loggos-sim`: a disk that lies, an altered message, a restart that loses state. Other bugs are
//! code edits (`tools/mutants/*.edits`) that `tools/hunt-mutants` applies to a copy of the source.
//! An edit has the form `if … && mutant!(Name)`, with `mutant!` evaluated last so that every hit is
//! a wrong decision.
//!
//! Guarantee: without the cargo feature `mutants`, which no release enables, [`planted`] is a
//! constant `false` and no mutant is compiled in.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

#![cfg_attr(not(test), deny(clippy::print_stderr, clippy::print_stdout))]

macro_rules! mutants {
    ($($(#[doc = $doc:literal])* $name:ident = $family:literal $text:literal,)*) => {
        /// A mistake that can be planted. Its family is a kind of bug that was found in systems
        /// like this one; `docs/testing.md` lists them by their numbers.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Mutant {
            $($(#[doc = $doc])* $name,)*
        }

        impl Mutant {
            /// Every mutant, in this order.
            pub const ALL: &'static [Mutant] = &[$(Mutant::$name,)*];

            /// The name on the command line.
            pub const fn name(self) -> &'static str {
                match self { $(Mutant::$name => $text,)* }
            }

            /// The number of its family.
            pub const fn family(self) -> u8 {
                match self { $(Mutant::$name => $family,)* }
            }
        }
    };
}

mutants! {
    // ---- identity ----
    /// A handshake does not ask which directory the peer runs from: one that was formatted again,
    /// put back or made for another cluster votes as the member it calls itself.
    IncarnationIgnored = 3 "incarnation-ignored",
    /// A blank node campaigns though nobody has asked it to found the cluster.
    BlankNodeCampaigns = 5 "blank-node-campaigns",
    /// A node goes by a founding that a power cut takes away again.
    FoundingNotDurable = 1 "founding-not-durable",
    /// An older copy of a member's own directory is let in, though its peers remember more of it.
    OlderCopyAccepted = 3 "older-copy-accepted",
    // ---- paxos: elections and promises ----
    /// A restarted replica takes the ballot of its last campaign for unused and campaigns with
    /// it again: two values may be proposed under one (slot, ballot).
    BallotReusedAfterRestart = 7 "ballot-reused-after-restart",
    /// A restart finds only the ballots of its accepted values: promises in the promise file are
    /// forgotten.
    PromiseForgottenAtRestart = 1 "promise-forgotten-at-restart",
    /// A promise (or a candidate's prepares) leaves before its own write.
    PromiseBeforeDurable = 1 "promise-before-durable",
    /// A promise leaves out the first accepted slot above the watermark.
    PromiseOmitsFirstSlot = 7 "promise-omits-first-slot",
    /// A promise leaves out what is accepted and still on its way to the disk.
    PromiseOmitsUndurable = 7 "promise-omits-undurable",
    /// The second promise of one sender counts for its neighbour as well.
    PromiseCountedTwice = 7 "promise-counted-twice",
    /// A campaign starts without asking whether a leader is alive: a replica that was cut off
    /// deposes a working leader.
    PreVoteIgnored = 8 "pre-vote-ignored",
    /// A leader or candidate that promises a higher ballot to another goes on.
    StepDownDropped = 7 "step-down-dropped",
    /// A follower accepts at a new ballot before its promise of that stands in the promise file.
    AcceptedBeforePromise = 3 "accepted-before-promise",
    /// Damage at the end of the log, which nothing behind it proves, is taken for a torn write.
    DamageTakenForTear = 3 "damage-taken-for-tear",
    /// A replica that has lost acceptances promises and votes as if it had none.
    VoteWithoutMemory = 3 "vote-without-memory",
    /// A replica takes the record of its loss away before what it has learnt again is durable.
    CutForgottenEarly = 3 "cut-forgotten-early",
    // ---- paxos: reads and leases ----
    /// A leader answers reads without making sure that it still leads.
    ReadWithoutRound = 2 "read-without-round",
    /// Any earlier answer of a peer confirms a read's round.
    RoundMatchedWithoutId = 2 "round-matched-without-id",
    /// A leader that has just won answers reads before it knows what was chosen before it.
    NewLeaderReadsEarly = 2 "new-leader-reads-early",
    /// A follower answers a read before it has learnt the slots that the leader named.
    FollowerReadsUnapplied = 2 "follower-reads-unapplied",
    /// A lease runs from when the grants arrive, not from when they were asked for.
    LeaseFromReceipt = 2 "lease-from-receipt",
    /// A follower that has granted a lease helps another candidate all the same.
    GrantIgnored = 2 "grant-ignored",
    /// A replica that starts promises at once, whatever it granted before.
    GrantForgottenAtRestart = 2 "grant-forgotten-at-restart",
    /// A read that was confirmed, and waits for slots, is forgotten when the role or the leader
    /// changes.
    ConfirmedReadDropped = 8 "confirmed-read-dropped",
    // ---- paxos: leadership transfer ----
    /// A leader keeps its lease over a transfer, and goes on answering reads by it.
    LeaseKeptOverTransfer = 2 "lease-kept-over-transfer",
    /// The release of a leader's leases is taken for one of those that it asked for later, too.
    ReleaseOfLaterLeases = 2 "release-of-later-leases",
    /// A leadership is transferred to a replica that does not hold all that was proposed.
    TransferToReplicaBehind = 8 "transfer-to-replica-behind",
    /// A replica of higher priority never gets the leadership for that.
    PriorityNeverActs = 8 "priority-never-acts",
    // ---- paxos: the values of earlier ballots ----
    /// A new leader leads without having learnt the prefix that its quorum knows to be chosen.
    RecoverySkipsPrefix = 7 "recovery-skips-prefix",
    /// A new leader takes holes for chosen no-ops, without a round.
    HoleFillDropped = 7 "hole-fill-dropped",
    /// A new leader proposes the reported values up to the first hole only. What lies behind a
    /// hole cannot have been acknowledged, so only a check that sees all disks notices.
    RecoveryStopsAtHole = 7 "recovery-stops-at-hole",
    /// A new leader proposes what it holds, and what others report up to there only.
    RecoveryStopsAtOwnLast = 7 "recovery-stops-at-own-last",
    /// Where a value was accepted at several ballots, that of the lowest is proposed again.
    LowestBallotTaken = 7 "lowest-ballot-taken",
    // ---- snapshots ----
    /// A snapshot is installed over newer state.
    OldSnapshotInstalled = 4 "old-snapshot-installed",
    /// A snapshot takes the acceptances above its slot with it.
    SnapshotDropsAcceptances = 4 "snapshot-drops-acceptances",
    /// Whatever was accepted for a slot that a snapshot covers is taken for its chosen value.
    AnyCopyConfirmed = 7 "any-copy-confirmed",
    // ---- paxos: accepting and choosing ----
    /// A late Accept below the promise is accepted.
    AcceptBelowPromise = 7 "accept-below-promise",
    /// Accepting at a ballot does not promise it.
    AcceptDoesNotPromise = 7 "accept-does-not-promise",
    /// The second acceptance of one sender counts for its neighbour as well.
    AcceptedCountedTwice = 7 "accepted-counted-twice",
    /// An acceptance of an earlier ballot of the same leader counts.
    AcceptedOfOtherBallot = 7 "accepted-of-other-ballot",
    /// A leader counts its own acceptance before its disk has it.
    OwnVoteBeforeDurable = 1 "own-vote-before-durable",
    /// The watermark passes a slot without a quorum when the next one has a quorum.
    ChosenPassesGap = 7 "chosen-passes-gap",
    /// A follower takes whatever value it holds below the leader's watermark for the chosen one.
    WatermarkOverOtherBallot = 7 "watermark-over-other-ballot",
    // ---- paxos: catching up, stepping down ----
    /// A replica that is asked for an accepted value gives it out as chosen.
    LearnUnchosen = 7 "learn-unchosen",
    /// A leader sends an unanswered slot again only when nothing at all is answered, and does not
    /// hear that a peer has dropped it: while later slots are answered it waits for ever.
    ResendOnSilenceOnly = 8 "resend-on-silence-only",
    /// A replica that is behind accepts nothing that is far above its watermark: with a second
    /// failure there is no quorum until it has caught up.
    AcceptNeedsPrefix = 8 "accept-needs-prefix",
    /// Whoever catches up is served one read after the other.
    ServesReadByRead = 8 "serves-read-by-read",
    /// What a leader lets go of before a peer has answered it stays among the bytes that the peer
    /// is still to answer: once they fill the peer's room, it is sent nothing any more.
    EvictedStayUnanswered = 8 "evicted-stay-unanswered",
    /// A leader whose disk completes no writes stays.
    StalledLeaderStays = 8 "stalled-leader-stays",
    /// A leader that is asked to stop ends without a transfer.
    StopWithoutTransfer = 8 "stop-without-transfer",
    /// A leader whose disk is far slower than the accept quorum's stays.
    SlowLeaderStays = 8 "slow-leader-stays",
    /// A leader that reaches no quorum stays.
    IsolatedLeaderStays = 8 "isolated-leader-stays",
    /// The loss of the connection from a peer is taken for the loss of the connection to it, which
    /// may stand for ever: no leadership is transferred to that peer any more.
    InboundLossDisconnects = 8 "inbound-loss-disconnects",
    // ---- node ----
    /// A connection that has died in silence is used until the kernel gives it up.
    SilentFlowNotRedialled = 8 "silent-flow-not-redialled",
    /// An acceptance is sent with its write instead of after it.
    AcceptedBeforeDurable = 1 "accepted-before-durable",
    /// An append whose outcome is unknown is answered as certainly without effect.
    UnknownAnsweredAsFailed = 6 "unknown-answered-as-failed",
    // ---- server ----
    /// A follower for which records were read from the disk is taken for one that still waits for
    /// them.
    FollowerReadsForEver = 8 "follower-reads-for-ever",
    // ---- server: groups ----
    /// The group in a log's number is not looked at: a log of another group is taken for the one of
    /// the same number here.
    GroupOfLogIgnored = 6 "group-of-log-ignored",
    /// An append to a log of another group is refused before it has had its turn in its session:
    /// those behind it are out of order for ever.
    AppendRefusedOutOfTurn = 6 "append-refused-out-of-turn",
    /// A client that does not take its answers is read all the same: they queue without a bound.
    ClientQueueUnbounded = 8 "client-queue-unbounded",
    // ---- server: access ----
    /// Any certificate of the cluster may speak for any member.
    MemberIdUnchecked = 6 "member-id-unchecked",
    /// A command whose token was revoked between its proposal and its slot takes effect.
    TokenCheckedAtProposalOnly = 6 "token-checked-at-proposal-only",
    /// A token that may append to some log appends to any.
    AppendScopeUnchecked = 6 "append-scope-unchecked",
    /// A token that may read some log reads any.
    ReadScopeUnchecked = 6 "read-scope-unchecked",
    /// The connections of a revoked token stay open, and its followers are served.
    RevokedTokenServed = 6 "revoked-token-served",
    /// Each connection of a token has the token's whole quota.
    QuotaPerConnection = 8 "quota-per-connection",
    // ---- machine: sessions, conditions, fences ----
    /// A command of a session that has been applied is applied again when it comes again.
    RepetitionAppended = 6 "repetition-appended",
    /// The parts of a repeated spanning run all get the result of the first one.
    PartResultsMixedUp = 6 "part-results-mixed-up",
    /// A rejected part of a spanning run is not marked in its slot's layout.
    RejectedPartRead = 6 "rejected-part-read",
    /// A session's window is full when half of it is.
    WindowFullAtHalf = 6 "window-full-at-half",
    /// A session never ends. Its client learns of it only by an answer that should not come.
    SessionNeverExpires = 6 "session-never-expires",
    /// A session ends at a quarter of its time-out.
    SessionExpiresEarly = 6 "session-expires-early",
    /// A full table of sessions ends one that holds results for a new one: a repetition of its
    /// client is refused that took effect.
    SessionWithResultsEvicted = 6 "session-with-results-evicted",
    /// An opening that is sent again opens a second session.
    SecondSessionOfNonce = 6 "second-session-of-nonce",
    /// The sessions are not part of the state that a restart builds up again.
    SessionsLostAtRestart = 6 "sessions-lost-at-restart",
    /// One replica counts a record more than there is, once: its state differs from then on.
    AppliesDifferently = 4 "applies-differently",
    /// A command of a kind that this version does not know is applied as a no-op.
    UnknownKindApplied = 4 "unknown-kind-applied",
    /// A condition on the tail is checked when the leader takes the append, not when it is applied.
    ConditionCheckedByLeaderOnly = 6 "condition-checked-by-leader-only",
    /// A fencing token is checked when the leader takes the append, not when it is applied.
    FenceCheckedByLeaderOnly = 6 "fence-checked-by-leader-only",
    /// Restored records get the group's time if that is later than their own.
    RestoreReplacesTimestamps = 6 "restore-replaces-timestamps",
    // ---- log: writing ----
    /// A log write is acknowledged when it has completed, before its flush has.
    LogReplyBeforeFlush = 1 "log-reply-before-flush",
    /// Log writes and promises are written without making them durable.
    LogWriteNotDurable = 1 "log-write-not-durable",
    /// A write that overtook an older one is acknowledged, and the older one with it.
    LogAcknowledgedBeyondHole = 10 "log-acknowledged-beyond-hole",
    /// A short write passes for a whole one.
    ShortWriteTakenAsWhole = 10 "short-write-taken-as-whole",
    /// A failed write passes for one that succeeded.
    FailedWriteIgnored = 9 "failed-write-ignored",
    /// A failed flush is tried again, and the second one believed.
    FailedFlushRetried = 9 "failed-flush-retried",
    /// A new segment is used before its name is durable.
    SegmentNameNotDurable = 10 "segment-name-not-durable",
    /// The index footer of a segment is written before what it tells of is durable.
    FooterBeforeDurable = 10 "footer-before-durable",
    /// Want of room for a new segment ends the process.
    FullDiskStops = 9 "full-disk-stops",
    // ---- log: the promise file ----
    /// A promise is kept in memory; what is written is the one before.
    PromiseKeptInMemory = 1 "promise-kept-in-memory",
    /// A promise file with one damaged copy is refused as if both were.
    OneBadPromiseRefused = 3 "one-bad-promise-refused",
    /// A promise overwrites one copy in its file, always the same, and the other stays old.
    PromiseOneCopyInPlace = 1 "promise-one-copy-in-place",
    /// A promise file that is damaged in both copies passes for one that promises nothing.
    DamagedPromiseTakenForNone = 3 "damaged-promise-taken-for-none",
    // ---- log: recovery and reads ----
    /// Damage in the middle of the log is cut like a torn tail.
    DamageTruncated = 3 "damage-truncated",
    /// Segments behind the one in which the log ends are not looked at.
    SparesTakenForBlank = 3 "spares-taken-for-blank",
    /// What a recycled segment held before counts as damage.
    OldSectorTakenForDamage = 3 "old-sector-taken-for-damage",
    /// In a recycled segment, whatever does not continue the chain counts as the log's end.
    DamageTakenForOldSector = 3 "damage-taken-for-old-sector",
    /// An old sector that has the checksum of the new one makes a torn entry whole.
    OldSectorTakenForNew = 3 "old-sector-taken-for-new",
    /// What a killed process left unflushed is trusted without a flush.
    RecoveredNotFlushed = 1 "recovered-not-flushed",
    /// Entries of an older use of a segment's blocks pass for entries of the log. Without a
    /// reuse of segments only a test that makes such a block notices.
    StaleGenerationAccepted = 10 "stale-generation-accepted",
    /// A read that ends within an append cuts the last byte of its records.
    ReadCutsRecord = 3 "read-cuts-record",
    /// A read that ends within an append leaves out the headers and timestamps of its records.
    ReadDropsEnvelope = 3 "read-drops-envelope",
    /// A value is not held against its checksum.
    ValueNotVerified = 3 "value-not-verified",
    /// A slot accepted in two segments, of which the first has lost its index footer, is found
    /// there with its older value after a restart.
    OlderValueAfterFooterLoss = 3 "older-value-after-footer-loss",
    /// What an index footer says behind its rows is not read: records in other logs than 0, and
    /// which commands were refused.
    LayoutsDropped = 3 "layouts-dropped",
    /// After a restart a sealed segment is known to hold records of log 0 only.
    OtherLogsNotSummarised = 3 "other-logs-not-summarised",
    // ---- machine, log: checkpoints, and starts that do not read everything ----
    /// A checkpoint holds everything but the sessions.
    SessionsLeftOutOfCheckpoint = 4 "sessions-left-out-of-checkpoint",
    /// A log that was deleted is there again after a start from a checkpoint.
    DeletedLogRestored = 4 "deleted-log-restored",
    /// Records that were trimmed are served as long as they are there.
    TrimmedServed = 4 "trimmed-served",
    /// After a start from a checkpoint, records that were trimmed are there again.
    TrimForgottenAtRestart = 4 "trim-forgotten-at-restart",
    /// A compaction passes over a slot with kept records, and says that they are in later ones.
    CompactionDropsRecord = 4 "compaction-drops-record",
    /// Copies count although the copies before them were not chosen.
    RelocatedBehindGap = 4 "relocated-behind-gap",
    /// Copies get the timestamp of the first one of them.
    RelocatedTimestampLost = 4 "relocated-timestamp-lost",
    /// A leader never compacts its log.
    NeverCompacts = 4 "never-compacts",
    /// A leader admits appends by its own room, and the others spend their reserves on them.
    AdmittedByOwnRoom = 4 "admitted-by-own-room",
    /// A full member waits for room to replay its way to the trim that would give it room.
    FullMemberTakesNoSnapshot = 4 "full-member-takes-no-snapshot",
    /// A checkpoint has the changes of slots that were applied while it was encoded.
    CheckpointSeesLaterSlots = 4 "checkpoint-sees-later-slots",
    /// A checkpoint says that it is of the slot after the one that it was taken at.
    CheckpointOfAnotherSlot = 4 "checkpoint-of-another-slot",
    /// The checkpoint before a clean stop says that it is of the last slot that is durable here,
    /// whether that has been chosen and applied or not.
    StopCheckpointOfDurable = 4 "stop-checkpoint-of-durable",
    /// A checkpoint is written before the slots that it covers are durable in the log.
    CheckpointBeforeDurable = 4 "checkpoint-before-durable",
    /// A checkpoint that tells of entries that the log has lost is no reason to refuse the log.
    CheckpointAheadIgnored = 4 "checkpoint-ahead-ignored",
    /// One checkpoint is enough for segments to go: when it is damaged, their slots are lost.
    OneCheckpointSuffices = 4 "one-checkpoint-suffices",
    /// A promise that only entries tell of goes with their segment.
    PromiseTrimmedAway = 1 "promise-trimmed-away",
    /// A segment goes though a member that is down still needs its slots.
    MemberLeftBehind = 4 "member-left-behind",
    /// A segment's index footer is believed although the next segment does not follow from it.
    FooterWithoutChain = 3 "footer-without-chain",
    /// What a start has not read is never verified.
    ScrubSkipsEntries = 3 "scrub-skips-entries",
    /// A start that finds a corruption flag goes on as if there were none.
    CorruptionFlagIgnored = 3 "corruption-flag-ignored",
    /// The room that a segment keeps for its footer is forgotten at a restart.
    RoomForgottenAtRestart = 3 "room-forgotten-at-restart",
    /// A configuration takes effect on the leader when it is proposed.
    ConfiguredWhenProposed = 5 "configured-when-proposed",
    /// A leader goes on in the next epoch without a phase 1.
    NewQuorumNotAsked = 5 "new-quorum-not-asked",
    /// A leader proposes further values behind a configuration that is not chosen yet.
    ProposesBehindConfiguration = 5 "proposes-behind-configuration",
    /// A leader that has proposed a configuration keeps its lease, and confirms reads.
    ReadsWhileEpochEnds = 5 "reads-while-epoch-ends",
    /// The promises and acceptances of learners count.
    LearnerCounted = 5 "learner-counted",
    /// After a start the core counts the votes of all members, whatever was chosen.
    ConfigurationForgotten = 5 "configuration-forgotten",
    /// The core is not told of the configuration in a snapshot.
    SnapshotWithoutEpoch = 5 "snapshot-without-epoch",
    /// A change is done, and the next one proposed, before the new quorum holds it.
    ChangeDoneAtOnce = 5 "change-done-at-once",
    /// A member reports to hold an epoch of which its disk knows nothing.
    HeldBeforeDurable = 5 "held-before-durable",
    /// A member reports to hold the slots that it has fetched after a snapshot, although only its
    /// memory knows where their records are.
    FetchedSlotsUnrecorded = 5 "fetched-slots-unrecorded",
    /// A witness drops what it has applied, whatever the voters hold.
    WitnessDropsEarly = 5 "witness-drops-early",
    /// The feature level rises while a member does not know it.
    FeatureLevelRaisedEarly = 5 "feature-level-raised-early",
    // ---- key spaces ----
    /// The keys of a lease that ends are deleted in the revision that is there already.
    RevisionReused = 11 "revision-reused",
    /// A watch from below a compaction goes on with what is left.
    WatchSkipsCompaction = 11 "watch-skips-compaction",
    /// A query that has waited goes on behind the revision that has woken it.
    WokenWatchSkips = 11 "woken-watch-skips",
    /// Each tick counts in full, whatever log time it tells of.
    LeaseEndsWithoutLogTime = 11 "lease-ends-without-log-time",
    /// The leader tells of the time since its first tick, again and again.
    TickCountsTimeAgain = 11 "tick-counts-time-again",
    /// A compare sees the keys as its leader may have when it proposed it: a revision earlier.
    CompareCheckedAtProposal = 11 "compare-checked-at-proposal",
    /// What a transaction has written before it is rejected stays.
    RejectedTxnKept = 11 "rejected-txn-kept",
    /// A change that is sent again is made again.
    KeyChangeRepeated = 11 "key-change-repeated",
    /// A linearizable query is answered without its read index.
    KeysReadStale = 11 "keys-read-stale",
    /// A producer's repeated batch is appended again.
    ProducerBatchRepeated = 12 "producer-batch-repeated",
    /// A producer's batch is appended behind a gap.
    ProducerGapAccepted = 12 "producer-gap-accepted",
    /// A repetition that is older than five batches is reported as a gap.
    OldRepetitionTakenForGap = 12 "old-repetition-taken-for-gap",
    /// A batch of an old epoch is judged by the sequences of the current one.
    StaleProducerAccepted = 12 "stale-producer-accepted",
    /// Sequences are compared without their wrap at 2^31.
    ProducerSequenceUnwrapped = 12 "producer-sequence-unwrapped",
    /// A replica that starts from a checkpoint or a snapshot has no producers.
    ProducersLostAtRestart = 12 "producers-lost-at-restart",
    /// A broker's appends are not conditional on its leader epoch.
    LeaderEpochIgnored = 12 "leader-epoch-ignored",
    /// A broker that takes over again serves the requests that have waited through its pause.
    OldRequestInNewEpoch = 12 "old-request-in-new-epoch",
    /// A broker lets an unknown producer begin at any sequence.
    FirstSequenceUnchecked = 12 "first-sequence-unchecked",
    /// A fetch that begins inside a stored batch gives the batch that offset.
    WrongBaseOffset = 12 "wrong-base-offset",
    /// The copy of a trimmed batch does not skip its first records.
    SkipCountIgnored = 12 "skip-count-ignored",
    /// A batch is fetched whole although its first records were trimmed.
    TrimmedBatchSent = 12 "trimmed-batch-sent",
    // ---- consumer groups ----
    /// A coordinator replies before its records are durable.
    GroupReplyBeforeDurable = 13 "group-reply-before-durable",
    /// A coordinator answers from its memory without confirming that it still owns the log.
    DeposedCoordinatorAnswers = 13 "deposed-coordinator-answers",
    /// Coordinators append without a fence or a condition on the tail.
    CoordinatorUnfenced = 13 "coordinator-unfenced",
    /// A shard's log is trimmed before its snapshot is written.
    GroupsTrimmedBeforeSnapshot = 13 "groups-trimmed-before-snapshot",
    /// A member of an earlier generation may commit.
    GroupGenerationUnchecked = 13 "group-generation-unchecked",
    /// Assignments exist only in the coordinator's memory.
    AssignmentNotStored = 13 "assignment-not-stored",
    /// A member's session never expires.
    SilentConsumerKept = 13 "silent-consumer-kept",
    /// A static member is still accepted after its successor has joined.
    StaticMemberUnfenced = 13 "static-member-unfenced",
    // ---- tiering ----
    /// A leader frees the slots of an upload before its commit is chosen.
    DroppedBeforeCommit = 14 "dropped-before-commit",
    /// The search for garbage does not follow references to older indexes.
    ReferencedObjectDeleted = 14 "referenced-object-deleted",
    /// The objects of an upload that may still be committed count as garbage.
    UndecidedUploadDeleted = 14 "undecided-upload-deleted",
    /// A deposed leader's upload is committed on top of its successor's version.
    DeposedUploadCounted = 14 "deposed-upload-counted",
    /// The cache finds a block by its offset, whatever its object.
    WrongObjectServed = 14 "wrong-object-served",
    /// An upload is committed without being read back.
    UploadNotReadBack = 14 "upload-not-read-back",
    /// An earlier leader's unused objects are kept, although the log has announced them.
    FailedUploadKept = 14 "failed-upload-kept",
    /// A leader holds appends back while it cannot upload.
    AppendsWaitForStore = 14 "appends-wait-for-store",
    /// A round that was collected during an upload is committed although that upload has failed.
    RoundFollowsFailedUpload = 14 "round-follows-failed-upload",
    /// The head of an upload with several rounds describes only the first one.
    HeadLacksLaterRounds = 14 "head-lacks-later-rounds",
    /// Every object that the manifest does not refer to counts as garbage.
    UnknownObjectDeleted = 14 "unknown-object-deleted",
    /// A copy of a cluster that runs at new addresses writes to the tier.
    MovedCopyWrites = 14 "moved-copy-writes",
    /// A cluster that finds a foreign head does not stop the other one's deletions.
    ForkNotMarked = 14 "fork-not-marked",
    /// A leader marks a fork without checking that it still leads.
    ForkMarkedByDeposed = 14 "fork-marked-by-deposed",
    /// A take-over does not wait to see whether the head still moves.
    LiveTierTakenOver = 14 "live-tier-taken-over",
    /// A lost index stays lost.
    IndexNotRebuilt = 14 "index-not-rebuilt",
}

impl Mutant {
    /// The mutant of this name.
    pub fn of_name(name: &str) -> Option<Mutant> {
        Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}

/// Whether the mutant of this name is planted on this thread. Counts a hit when it is.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::planted($crate::Mutant::$name)
    };
}

/// Whether `mutant` is planted on this thread. Counts a hit when it is.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn planted(_mutant: Mutant) -> bool {
    false
}

#[cfg(feature = "mutants")]
pub use planting::{hits, is_caught, plant, planted};

#[cfg(feature = "mutants")]
mod planting {
    use std::cell::Cell;

    use super::Mutant;

    // Of each thread its own: a simulated cluster lives on one thread, and tests run on several.
    thread_local! {
        static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
        static HITS: Cell<u64> = const { Cell::new(0) };
    }

    /// Plants `mutant` in place of the one before, or none; on this thread. Hits start at 0.
    pub fn plant(mutant: Option<Mutant>) {
        PLANTED.set(mutant);
        HITS.set(0);
    }

    /// How often a decision went wrong on this thread since [`plant`].
    pub fn hits() -> u64 {
        HITS.get()
    }

    /// Whether `mutant` is planted on this thread. Counts a hit when it is.
    pub fn planted(mutant: Mutant) -> bool {
        let is_it = PLANTED.get() == Some(mutant);
        HITS.set(HITS.get() + u64::from(is_it));
        is_it
    }

    /// Whether the test fails by a wrong decision while `mutant` is planted.
    pub fn is_caught(mutant: Mutant, test: impl FnOnce()) -> bool {
        plant(Some(mutant));
        let has_failed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(test)).is_err();
        let hits = hits();
        plant(None);
        has_failed && hits > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_families_name_every_mutant_once() {
        for (index, mutant) in Mutant::ALL.iter().enumerate() {
            assert_eq!(Mutant::of_name(mutant.name()), Some(*mutant));
            assert!((1..=14).contains(&mutant.family()));
            assert!(!Mutant::ALL[..index].contains(mutant));
        }
        assert_eq!(Mutant::of_name("none"), None);
    }

    #[cfg(not(feature = "mutants"))]
    #[test]
    fn nothing_is_planted_in_an_ordinary_build() {
        const { assert!(!planted(Mutant::AcceptBelowPromise)) };
    }

    #[cfg(feature = "mutants")]
    #[test]
    fn a_planted_mutant_counts_its_hits_and_no_others() {
        plant(Some(Mutant::AcceptBelowPromise));
        assert!(planted(Mutant::AcceptBelowPromise));
        assert!(!planted(Mutant::LowestBallotTaken));
        assert_eq!(hits(), 1);
        plant(None);
        assert!(!planted(Mutant::AcceptBelowPromise));
        assert_eq!(hits(), 0);
    }
}
