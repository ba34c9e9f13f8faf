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
        /// A known bug that can be injected. Each belongs to a numbered family of bugs found in
        /// similar systems, as listed in `docs/testing.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Mutant {
            $($(#[doc = $doc])* $name,)*
        }

        impl Mutant {
            /// Every mutant, in declaration order.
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
    /// The handshake does not check the peer's data directory, so a reformatted, restored or
    /// foreign one can vote as the member that it claims to be.
    IncarnationIgnored = 3 "incarnation-ignored",
    /// A blank node campaigns though nobody has asked it to found the cluster.
    BlankNodeCampaigns = 5 "blank-node-campaigns",
    /// A node acts on a founding that is not durable, and that a power cut can undo.
    FoundingNotDurable = 1 "founding-not-durable",
    /// Peers accept a member on an old copy of its directory, although they have seen newer state
    /// from it.
    OlderCopyAccepted = 3 "older-copy-accepted",
    // ---- paxos: elections and promises ----
    /// A restarted replica reuses the ballot of its last campaign, so two values may be proposed
    /// for one (slot, ballot).
    BallotReusedAfterRestart = 7 "ballot-reused-after-restart",
    /// A restart finds only the ballots of its accepted values: promises in the promise file are
    /// forgotten.
    PromiseForgottenAtRestart = 1 "promise-forgotten-at-restart",
    /// A promise, or a candidate's Prepare, is sent before it is durable.
    PromiseBeforeDurable = 1 "promise-before-durable",
    /// A promise leaves out the first accepted slot above the watermark.
    PromiseOmitsFirstSlot = 7 "promise-omits-first-slot",
    /// A promise omits accepted values that are not yet durable.
    PromiseOmitsUndurable = 7 "promise-omits-undurable",
    /// A duplicate promise is counted as coming from another replica.
    PromiseCountedTwice = 7 "promise-counted-twice",
    /// A campaign starts without asking whether a leader is alive: a replica that was cut off
    /// deposes a working leader.
    PreVoteIgnored = 8 "pre-vote-ignored",
    /// A leader or candidate does not step down after promising a higher ballot to another replica.
    StepDownDropped = 7 "step-down-dropped",
    /// A follower accepts at a new ballot before that ballot is durable in its promise file.
    AcceptedBeforePromise = 3 "accepted-before-promise",
    /// Damage at the end of the log is treated as a torn write unless later data proves otherwise.
    DamageTakenForTear = 3 "damage-taken-for-tear",
    /// A replica that has lost acceptances keeps promising and voting as if it had never made them.
    VoteWithoutMemory = 3 "vote-without-memory",
    /// A replica removes its truncation record before the relearnt slots are durable.
    CutForgottenEarly = 3 "cut-forgotten-early",
    // ---- paxos: reads and leases ----
    /// A leader answers reads without making sure that it still leads.
    ReadWithoutRound = 2 "read-without-round",
    /// A peer's reply to any earlier heartbeat counts towards a read's confirmation round.
    RoundMatchedWithoutId = 2 "round-matched-without-id",
    /// A leader that has just won answers reads before it knows what was chosen before it.
    NewLeaderReadsEarly = 2 "new-leader-reads-early",
    /// A follower answers a read before it has caught up with the read index.
    FollowerReadsUnapplied = 2 "follower-reads-unapplied",
    /// A leader lease is measured from the arrival of its grants, instead of from the request.
    LeaseFromReceipt = 2 "lease-from-receipt",
    /// A follower supports another candidate while its lease grant is still in force.
    GrantIgnored = 2 "grant-ignored",
    /// A restarted replica promises at once, without waiting for its earlier lease grants to
    /// expire.
    GrantForgottenAtRestart = 2 "grant-forgotten-at-restart",
    /// A read that was confirmed, and waits for slots, is forgotten when the role or the leader
    /// changes.
    ConfirmedReadDropped = 8 "confirmed-read-dropped",
    // ---- paxos: leadership transfer ----
    /// A leader keeps its lease during a leadership transfer, and continues to serve lease reads.
    LeaseKeptOverTransfer = 2 "lease-kept-over-transfer",
    /// A leader's release also cancels the lease grants that it requested afterwards.
    ReleaseOfLaterLeases = 2 "release-of-later-leases",
    /// A leadership is transferred to a replica that does not hold all that was proposed.
    TransferToReplicaBehind = 8 "transfer-to-replica-behind",
    /// Leadership is never transferred to a replica because of its higher priority.
    PriorityNeverActs = 8 "priority-never-acts",
    // ---- paxos: the values of earlier ballots ----
    /// A new leader leads without having learnt the prefix that its quorum knows to be chosen.
    RecoverySkipsPrefix = 7 "recovery-skips-prefix",
    /// A new leader treats holes as chosen no-ops, without proposing them.
    HoleFillDropped = 7 "hole-fill-dropped",
    /// A new leader re-proposes reported values only up to the first hole. Values after a hole
    /// cannot have been acknowledged, so only a check that sees all disks notices.
    RecoveryStopsAtHole = 7 "recovery-stops-at-hole",
    /// A new leader ignores reported values beyond its own last accepted slot.
    RecoveryStopsAtOwnLast = 7 "recovery-stops-at-own-last",
    /// A new leader re-proposes the value with the lowest ballot instead of the highest.
    LowestBallotTaken = 7 "lowest-ballot-taken",
    // ---- snapshots ----
    /// A snapshot is installed over newer state.
    OldSnapshotInstalled = 4 "old-snapshot-installed",
    /// Installing a snapshot discards the acceptances above its slot.
    SnapshotDropsAcceptances = 4 "snapshot-drops-acceptances",
    /// Any accepted value of a slot that a snapshot covers is treated as the chosen one.
    AnyCopyConfirmed = 7 "any-copy-confirmed",
    // ---- paxos: accepting and choosing ----
    /// A late Accept below the promise is accepted.
    AcceptBelowPromise = 7 "accept-below-promise",
    /// Accepting at a ballot does not promise it.
    AcceptDoesNotPromise = 7 "accept-does-not-promise",
    /// A duplicate acceptance is counted as coming from another replica.
    AcceptedCountedTwice = 7 "accepted-counted-twice",
    /// An acceptance of an earlier ballot of the same leader counts.
    AcceptedOfOtherBallot = 7 "accepted-of-other-ballot",
    /// A leader counts its own acceptance before its disk has it.
    OwnVoteBeforeDurable = 1 "own-vote-before-durable",
    /// The watermark passes a slot without a quorum when the next one has a quorum.
    ChosenPassesGap = 7 "chosen-passes-gap",
    /// A follower treats its values below the leader's watermark as chosen, regardless of their
    /// ballots.
    WatermarkOverOtherBallot = 7 "watermark-over-other-ballot",
    // ---- paxos: catching up, stepping down ----
    /// A replica that is asked for an accepted value reports it as chosen.
    LearnUnchosen = 7 "learn-unchosen",
    /// A leader resends a slot only if the peer is completely silent, and ignores reports of
    /// dropped slots. The slot stalls for as long as later ones are acknowledged.
    ResendOnSilenceOnly = 8 "resend-on-silence-only",
    /// A lagging replica rejects slots far above its watermark, so after a second failure there is
    /// no quorum until it has caught up.
    AcceptNeedsPrefix = 8 "accept-needs-prefix",
    /// A lagging peer is served with only one disk read at a time.
    ServesReadByRead = 8 "serves-read-by-read",
    /// Slots that the leader evicts still count towards a peer's unacknowledged bytes. Once they
    /// fill the peer's window, the leader stops sending to it.
    EvictedStayUnanswered = 8 "evicted-stay-unanswered",
    /// A leader with a stalled disk does not step down.
    StalledLeaderStays = 8 "stalled-leader-stays",
    /// A leader shuts down without transferring leadership.
    StopWithoutTransfer = 8 "stop-without-transfer",
    /// A leader keeps its role although its disk is far slower than the accept quorum's.
    SlowLeaderStays = 8 "slow-leader-stays",
    /// A leader that cannot reach a quorum does not step down.
    IsolatedLeaderStays = 8 "isolated-leader-stays",
    /// Losing the incoming connection marks a peer as disconnected, although the outgoing one stays
    /// up. Leadership is then never transferred to that peer.
    InboundLossDisconnects = 8 "inbound-loss-disconnects",
    // ---- node ----
    /// A silently failed connection stays in use until the kernel times it out.
    SilentFlowNotRedialled = 8 "silent-flow-not-redialled",
    /// An acceptance is sent with its write instead of after it.
    AcceptedBeforeDurable = 1 "accepted-before-durable",
    /// An append with an unknown outcome is reported as having had no effect.
    UnknownAnsweredAsFailed = 6 "unknown-answered-as-failed",
    // ---- server ----
    /// A subscriber is still marked as waiting after its disk read has completed.
    FollowerReadsForEver = 8 "follower-reads-for-ever",
    // ---- server: groups ----
    /// The group bits of a log id are ignored, so another group's log is confused with the local
    /// log of the same number.
    GroupOfLogIgnored = 6 "group-of-log-ignored",
    /// An append to another group's log is rejected without consuming its sequence, so the
    /// session's later appends stay out of order for ever.
    AppendRefusedOutOfTurn = 6 "append-refused-out-of-turn",
    /// The server keeps reading requests from a client that does not read its replies, which queue
    /// without bound.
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
    /// The connections of a revoked access token stay open, and its subscribers keep receiving
    /// records.
    RevokedTokenServed = 6 "revoked-token-served",
    /// Each connection of a token has the token's whole quota.
    QuotaPerConnection = 8 "quota-per-connection",
    // ---- machine: sessions, conditions, fences ----
    /// A retried session command is applied a second time.
    RepetitionAppended = 6 "repetition-appended",
    /// The parts of a repeated spanning run all get the result of the first one.
    PartResultsMixedUp = 6 "part-results-mixed-up",
    /// A rejected part of a spanning run is not marked in its slot's layout.
    RejectedPartRead = 6 "rejected-part-read",
    /// A session's window counts as full at half its size.
    WindowFullAtHalf = 6 "window-full-at-half",
    /// Sessions do not expire, so a client gets a success where it should get an expiry error.
    SessionNeverExpires = 6 "session-never-expires",
    /// A session expires after a quarter of its timeout.
    SessionExpiresEarly = 6 "session-expires-early",
    /// A full session table evicts a session that still holds results. Its client's retry is then
    /// rejected although the command took effect.
    SessionWithResultsEvicted = 6 "session-with-results-evicted",
    /// A retried request to open a session opens a second one.
    SecondSessionOfNonce = 6 "second-session-of-nonce",
    /// A restart does not restore the sessions.
    SessionsLostAtRestart = 6 "sessions-lost-at-restart",
    /// One replica applies a few slots as no-ops, so its state diverges.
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
    /// A short write is treated as complete.
    ShortWriteTakenAsWhole = 10 "short-write-taken-as-whole",
    /// A failed write is treated as successful.
    FailedWriteIgnored = 9 "failed-write-ignored",
    /// A failed flush is reported as successful, as it would be after a naive retry.
    FailedFlushRetried = 9 "failed-flush-retried",
    /// A new segment is used before its name is durable.
    SegmentNameNotDurable = 10 "segment-name-not-durable",
    /// A segment's index footer is written before the entries that it describes are durable.
    FooterBeforeDurable = 10 "footer-before-durable",
    /// The process exits when there is no space for a new segment.
    FullDiskStops = 9 "full-disk-stops",
    // ---- log: the promise file ----
    /// A new promise is kept only in memory, and the disk retains the previous one.
    PromiseKeptInMemory = 1 "promise-kept-in-memory",
    /// A promise file with one damaged copy is refused as if both were.
    OneBadPromiseRefused = 3 "one-bad-promise-refused",
    /// A promise always overwrites the same copy in its file, leaving the other one stale.
    PromiseOneCopyInPlace = 1 "promise-one-copy-in-place",
    /// A promise file with both copies damaged is treated as holding no promise.
    DamagedPromiseTakenForNone = 3 "damaged-promise-taken-for-none",
    // ---- log: recovery and reads ----
    /// Damage in the middle of the log is cut like a torn tail.
    DamageTruncated = 3 "damage-truncated",
    /// Recovery does not examine the segments after the one in which the log appears to end.
    SparesTakenForBlank = 3 "spares-taken-for-blank",
    /// The old contents of a recycled segment are treated as damage.
    OldSectorTakenForDamage = 3 "old-sector-taken-for-damage",
    /// In a recycled segment, any block that breaks the chain of entries is treated as the end of
    /// the log.
    DamageTakenForOldSector = 3 "damage-taken-for-old-sector",
    /// A torn entry is accepted because a leftover old sector has the same checksum as the new one.
    OldSectorTakenForNew = 3 "old-sector-taken-for-new",
    /// Recovery trusts a killed process's unflushed writes without flushing them.
    RecoveredNotFlushed = 1 "recovered-not-flushed",
    /// Stale entries from a segment's earlier use are accepted as part of the log. A dedicated test
    /// constructs such a block.
    StaleGenerationAccepted = 10 "stale-generation-accepted",
    /// A read that ends within an append cuts the last byte of its records.
    ReadCutsRecord = 3 "read-cuts-record",
    /// A read that ends within an append leaves out the headers and timestamps of its records.
    ReadDropsEnvelope = 3 "read-drops-envelope",
    /// A value is not verified against its checksum.
    ValueNotVerified = 3 "value-not-verified",
    /// If a slot was accepted in two segments and the first has lost its index footer, a restart
    /// recovers the older value.
    OlderValueAfterFooterLoss = 3 "older-value-after-footer-loss",
    /// The slot layouts after an index footer's rows are ignored. They record rejected commands,
    /// and the records of logs other than 0.
    LayoutsDropped = 3 "layouts-dropped",
    /// After a restart, a sealed segment's summary lists only the records of log 0.
    OtherLogsNotSummarised = 3 "other-logs-not-summarised",
    // ---- machine, log: checkpoints, and starts that do not read everything ----
    /// A checkpoint holds everything but the sessions.
    SessionsLeftOutOfCheckpoint = 4 "sessions-left-out-of-checkpoint",
    /// A deleted log reappears after a restart from a checkpoint.
    DeletedLogRestored = 4 "deleted-log-restored",
    /// Trimmed records are served for as long as they are still stored.
    TrimmedServed = 4 "trimmed-served",
    /// Trimmed records reappear after a restart from a checkpoint.
    TrimForgottenAtRestart = 4 "trim-forgotten-at-restart",
    /// Segment compaction skips a slot with retained records, but claims that they are in later
    /// slots.
    CompactionDropsRecord = 4 "compaction-drops-record",
    /// A relocation takes effect although the preceding one was not chosen.
    RelocatedBehindGap = 4 "relocated-behind-gap",
    /// Relocated records all get the timestamp of the first one.
    RelocatedTimestampLost = 4 "relocated-timestamp-lost",
    /// A leader never compacts its log.
    NeverCompacts = 4 "never-compacts",
    /// A tombstone is removed before its retention has passed.
    TombstonePurgedEarly = 15 "tombstone-purged-early",
    /// Copies from before a sweep bring back the records that it has removed.
    StaleGenerationCopied = 15 "stale-generation-copied",
    /// A read returns a cached or stored copy from before a sweep.
    UncleanedCopyServed = 15 "uncleaned-copy-served",
    /// A new leader continues a sweep without mapping its keys again.
    SweepResumedWithoutKeys = 15 "sweep-resumed-without-keys",
    /// Copies extend a run whose slots also hold their sources, which can hide a lost copy.
    RunHoldsTwoCopies = 15 "run-holds-two-copies",
    /// A scan or a backup misses a tombstone unnoticed, so that a deleted key returns.
    PurgeNotReported = 15 "purge-not-reported",
    /// A backup that a sweep overtakes lacks every version of a key.
    HorizonNotReported = 15 "horizon-not-reported",
    /// A leader admits appends based only on its own free space, so its peers use up their
    /// reserves.
    AdmittedByOwnRoom = 4 "admitted-by-own-room",
    /// A member with a full disk takes no snapshot. It waits for space to replay the log up to the
    /// very trim that would free that space.
    FullMemberTakesNoSnapshot = 4 "full-member-takes-no-snapshot",
    /// A checkpoint has the changes of slots that were applied while it was encoded.
    CheckpointSeesLaterSlots = 4 "checkpoint-sees-later-slots",
    /// A checkpoint is labelled with the slot after the one at which it was taken.
    CheckpointOfAnotherSlot = 4 "checkpoint-of-another-slot",
    /// A clean stop's checkpoint is labelled with the last durable slot, even if that slot is not
    /// applied.
    StopCheckpointOfDurable = 4 "stop-checkpoint-of-durable",
    /// A checkpoint is written before the slots that it covers are durable in the log.
    CheckpointBeforeDurable = 4 "checkpoint-before-durable",
    /// A log opens although its checkpoint refers to entries that the log has lost.
    CheckpointAheadIgnored = 4 "checkpoint-ahead-ignored",
    /// Segments are removed once a single checkpoint covers them, so damage to it loses their
    /// slots.
    OneCheckpointSuffices = 4 "one-checkpoint-suffices",
    /// A promise that is recorded only in log entries is lost when their segment is removed.
    PromiseTrimmedAway = 1 "promise-trimmed-away",
    /// A segment is removed although a member that is down still needs its slots.
    MemberLeftBehind = 4 "member-left-behind",
    /// A segment's index footer is trusted although the next segment does not chain from it.
    FooterWithoutChain = 3 "footer-without-chain",
    /// Entries that startup has skipped are never verified.
    ScrubSkipsEntries = 3 "scrub-skips-entries",
    /// Startup ignores the corruption flag.
    CorruptionFlagIgnored = 3 "corruption-flag-ignored",
    /// The room that a segment keeps for its footer is forgotten at a restart.
    RoomForgottenAtRestart = 3 "room-forgotten-at-restart",
    /// A configuration takes effect on the leader when it is proposed.
    ConfiguredWhenProposed = 5 "configured-when-proposed",
    /// A leader continues in the next epoch without running phase 1.
    NewQuorumNotAsked = 5 "new-quorum-not-asked",
    /// A leader proposes further values after a configuration that is not yet chosen.
    ProposesBehindConfiguration = 5 "proposes-behind-configuration",
    /// A leader that has proposed a configuration keeps its lease, and confirms reads.
    ReadsWhileEpochEnds = 5 "reads-while-epoch-ends",
    /// The promises and acceptances of learners count.
    LearnerCounted = 5 "learner-counted",
    /// After a restart, the core ignores the chosen configuration and treats all members as voters.
    ConfigurationForgotten = 5 "configuration-forgotten",
    /// The configuration in a snapshot is not passed to the core.
    SnapshotWithoutEpoch = 5 "snapshot-without-epoch",
    /// A membership change is reported as done, and the next one proposed, before the new quorum
    /// holds it.
    ChangeDoneAtOnce = 5 "change-done-at-once",
    /// A member reports holding an epoch that is not yet durable on its disk.
    HeldBeforeDurable = 5 "held-before-durable",
    /// A member reports holding the slots that it fetched after a snapshot, although their record
    /// locations exist only in memory.
    FetchedSlotsUnrecorded = 5 "fetched-slots-unrecorded",
    /// A witness drops applied slots without checking that the voters hold them.
    WitnessDropsEarly = 5 "witness-drops-early",
    /// The feature level is raised although a member does not support it.
    FeatureLevelRaisedEarly = 5 "feature-level-raised-early",
    // ---- key spaces ----
    /// When a key lease ends, its keys are deleted at the current revision instead of a new one.
    RevisionReused = 11 "revision-reused",
    /// A watch from a compacted revision silently skips to the remaining history.
    WatchSkipsCompaction = 11 "watch-skips-compaction",
    /// A waiting watch skips the revision that woke it.
    WokenWatchSkips = 11 "woken-watch-skips",
    /// Each tick advances the key lease clock by a full step, regardless of the elapsed time that
    /// it reports.
    LeaseEndsWithoutLogTime = 11 "lease-ends-without-log-time",
    /// Each tick reports the time since the leader's first tick, instead of since the previous one.
    TickCountsTimeAgain = 11 "tick-counts-time-again",
    /// A compare is evaluated one revision too early, as if the leader had checked it at proposal
    /// time.
    CompareCheckedAtProposal = 11 "compare-checked-at-proposal",
    /// A rejected transaction's earlier writes are not rolled back.
    RejectedTxnKept = 11 "rejected-txn-kept",
    /// A retried key change is applied a second time.
    KeyChangeRepeated = 11 "key-change-repeated",
    /// A linearizable query is answered without its read index.
    KeysReadStale = 11 "keys-read-stale",
    /// A producer's repeated batch is appended again.
    ProducerBatchRepeated = 12 "producer-batch-repeated",
    /// A producer's repeated batch is answered with position 0.
    DefaultOffsetReturned = 12 "default-offset-returned",
    /// A producer's batch is appended despite a sequence gap.
    ProducerGapAccepted = 12 "producer-gap-accepted",
    /// A repetition that is older than five batches is reported as a gap.
    OldRepetitionTakenForGap = 12 "old-repetition-taken-for-gap",
    /// A batch from an old producer epoch is checked against the current epoch's sequences.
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
    /// A revoked partition is given to another member before its holder has released it.
    AssignedBeforeRelease = 13 "assigned-before-release",
    /// A member may commit with an earlier epoch, even for a partition that it has released.
    ReleasedPartitionCommitted = 13 "released-partition-committed",
    // ---- tiering ----
    /// A leader frees the slots of an upload before its commit is chosen.
    DroppedBeforeCommit = 14 "dropped-before-commit",
    /// The search for garbage does not follow references to older indexes.
    ReferencedObjectDeleted = 14 "referenced-object-deleted",
    /// The objects of an upload that may still be committed count as garbage.
    UndecidedUploadDeleted = 14 "undecided-upload-deleted",
    /// A deposed leader's upload is committed on top of its successor's version.
    DeposedUploadCounted = 14 "deposed-upload-counted",
    /// The cache looks up a block by its offset alone, ignoring its object.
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
    /// A tier moves to a copy of its store in which an object is missing or damaged.
    BadCopyAccepted = 14 "bad-copy-accepted",
    /// A tier moves without the objects that were uploaded after its store was copied.
    MoveLeavesUploadsBehind = 14 "move-leaves-uploads-behind",
    /// A rewrite also drops the first retained record of a trimmed block.
    RewriteDropsRecord = 14 "rewrite-drops-record",
    /// A rewritten object does not name its original, and so loses its place among the others.
    RewriteLosesOrder = 14 "rewrite-loses-order",
    /// Objects are rewritten only to save space, so some deleted records stay in the store.
    DeletedRecordsKept = 14 "deleted-records-kept",
    /// A survivor's rebuild ignores the rewrites that are newer than its manifest.
    SurvivorIgnoresRewrites = 14 "survivor-ignores-rewrites",

    // ---- placement ----
    /// A replica that returns to a node takes the id of its predecessor there.
    ReplicaIdReused = 16 "replica-id-reused",
    /// A replica whose folder is gone starts again empty, with its old incarnation.
    LostFolderRecreated = 16 "lost-folder-recreated",
    /// A member founds the control group without the members that have lower ids.
    ControlFoundersChanged = 16 "control-founders-changed",
    /// A replica without a vote is deleted before its group has retired it.
    DeletedWithoutProof = 16 "deleted-without-proof",
    /// A replica's files are deleted before its tombstone is durable.
    DeletedBeforeTombstone = 16 "deleted-before-tombstone",
    /// A cancelled move leaves the map without its id being retired in the group.
    CancelledOnlyInMap = 16 "cancelled-only-in-map",
    /// A node that cannot reach the control group adopts another node's map, even an older one.
    OlderMapAccepted = 16 "older-map-accepted",
    /// Replicas move for any difference in the nodes' counts, however small.
    BalanceThresholdIgnored = 16 "balance-threshold-ignored",
    /// Clients are sent the leader's replica id in place of its node's id.
    ReplicaIdAsHint = 16 "replica-id-as-hint",
    /// A replica that returns to a node takes the incarnation of its predecessor there.
    ReplicaIncarnationReused = 16 "replica-incarnation-reused",
    /// The founders of an added group are recorded again when one of them restarts.
    AddedFoundersChanged = 16 "added-founders-changed",
    /// Group 0 acknowledges a revocation before the added groups have applied it.
    RevocationAcknowledgedEarly = 16 "revocation-acknowledged-early",
    /// A group applies a message from another group each time that it is delivered.
    MailAppliedTwice = 16 "mail-applied-twice",
    /// The list of groups omits the added ones, so a backup covers only the homes.
    OnlyHomesBackedUp = 16 "only-homes-backed-up",
    /// A leader admits writes during a backup's hold, so the cut is inconsistent.
    CutAdmitsWrites = 16 "cut-admits-writes",
    /// A backup is told that its hold has lasted, although later writes have been applied.
    LapsedHoldAccepted = 16 "lapsed-hold-accepted",
    /// A replica honours a leader lease that a transfer has released. It then ignores the campaign
    /// with which the new leader completes a move.
    ReleasedGrantKept = 16 "released-grant-kept",
    /// Every change waits for an established epoch, which a dead voter beside a full one prevents.
    RepairAwaitsFullVoter = 16 "repair-awaits-full-voter",
    /// A damaged entry of a chosen slot truncates the log, although a peer could supply it.
    ChosenDamageTruncates = 16 "chosen-damage-truncates",
    /// A move keeps the old replica until even a full or hung voter has all records.
    MoveAwaitsFullVoter = 16 "move-awaits-full-voter",

    // ---- transactions ----
    /// A log's first undecided record counts as stable.
    StablePositionInclusive = 17 "stable-position-inclusive",
    /// Reads return aborted records.
    AbortedRecordServed = 17 "aborted-record-served",
    /// Ranges of aborted records are retired when their sweep begins, not when it is complete.
    RangeRetiredEarly = 17 "range-retired-early",
    /// Tiering goes on beyond the stable position.
    UploadBeyondStable = 17 "upload-beyond-stable",
    /// An aborted record is uploaded instead of a gap.
    AbortedRecordUploaded = 17 "aborted-record-uploaded",
    /// One of several participants never learns the outcome.
    ParticipantOmitted = 17 "participant-omitted",
    /// A transaction's timeout still applies after its commit.
    TimeoutOverridesCommit = 17 "timeout-overrides-commit",
    /// The ending of an earlier transaction decides the current one.
    DelayedEndingAccepted = 17 "delayed-ending-accepted",
    /// A transactional append is accepted although its transaction has ended.
    AppendAcceptedAfterEnd = 17 "append-accepted-after-end",
    /// The cleaner maps the key of an aborted record, which then replaces a committed one.
    AbortedRecordReplaces = 17 "aborted-record-replaces",
    /// A snapshot of the consumer groups trims the records of pending offsets.
    PendingOffsetsTrimmed = 17 "pending-offsets-trimmed",
    /// The end of a transaction does not wake the readers that wait behind it.
    StaleStablePosition = 17 "stale-stable-position",
    /// A Kafka fetch that finds only aborted records returns nothing, and so never gets past them.
    BareGapFetched = 17 "bare-gap-fetched",
    /// A producer that was evicted during its transaction counts as new, and may repeat a batch.
    OpenProducerEvicted = 17 "open-producer-evicted",
    /// A backup is told that its pause has held, although a transaction has committed.
    BackupIgnoresLease = 17 "backup-ignores-lease",
}

impl Mutant {
    /// The mutant of this name.
    pub fn of_name(name: &str) -> Option<Mutant> {
        Mutant::ALL.iter().copied().find(|mutant| mutant.name() == name)
    }
}

/// Whether the named mutant is enabled on this thread. Counts a hit if it is.
#[macro_export]
macro_rules! mutant {
    ($name:ident) => {
        $crate::planted($crate::Mutant::$name)
    };
}

/// Always false, because this build does not have the `mutants` feature.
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

    // Thread-local, because each simulated cluster runs on one thread while tests run in parallel.
    thread_local! {
        static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
        static HITS: Cell<u64> = const { Cell::new(0) };
    }

    /// Enables `mutant` on this thread, replacing any previous one, and resets the hit count.
    pub fn plant(mutant: Option<Mutant>) {
        PLANTED.set(mutant);
        HITS.set(0);
    }

    /// How often the enabled mutant has altered a decision on this thread since [`plant`].
    pub fn hits() -> u64 {
        HITS.get()
    }

    /// Whether `mutant` is enabled on this thread. Counts a hit if it is.
    pub fn planted(mutant: Mutant) -> bool {
        let is_it = PLANTED.get() == Some(mutant);
        HITS.set(HITS.get() + u64::from(is_it));
        is_it
    }

    /// Runs `test` with `mutant` enabled. Returns whether the mutant was hit and the test failed.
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
            assert!((1..=17).contains(&mutant.family()));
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
