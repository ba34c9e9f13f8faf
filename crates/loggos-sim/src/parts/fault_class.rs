//! Fault classes: everything that the simulator can inject, and sets of classes.
//!
//! A seed draws a [`FaultSet`]; the flags `--only` and `--without` of `loggos sim` restrict it, and
//! shrinking leaves classes out. These flags take the names, which are part of the trace hash too.

/// Defines an enum whose variants have names for reports.
macro_rules! named {
    ($(#[$attribute:meta])* $enum:ident { $($variant:ident = $name:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $enum {
            $(#[doc = $name] $variant,)*
        }

        impl $enum {
            /// All variants, in the order of reports.
            pub const ALL: &[$enum] = &[$($enum::$variant,)*];

            pub fn name(self) -> &'static str {
                match self { $($enum::$variant => $name,)* }
            }
        }
    };
}
pub(crate) use named;

named! {
    /// A fault class. New ones are added at the end: the random streams of some classes depend on
    /// their number.
    Fault {
        PartitionOneWay = "partition: one direction of one pair",
        PartitionPair = "partition: one pair",
        PartitionGroups = "partition: two groups",
        PartitionIsolate = "partition: one node alone",
        PartitionChain = "partition: only neighbours are connected",
        LinkFlap = "link flaps",
        TransferDelayed = "leadership transfer delayed by a slow link",
        LinkSlow = "link slow for a while",
        FarAway = "node far away from all others for a while",
        ConnectionReset = "connection reset",
        ConnectionResetMidFrame = "connection reset between two bytes",
        ConnectRefused = "connection attempt refused",
        ConnectLost = "connection attempt unanswered",
        SenderTimeout = "connection given up by the sender",
        HalfOpen = "connection half open after a power cut",
        Succession = "leader dies while a follower catches up",
        LeftBehind = "leader cut off while paused or with a slow clock",
        Kill = "process killed",
        PowerCut = "power cut on one node",
        PowerCutAll = "power cut on all nodes at once",
        PowerCutAllBitRot = "power cut on all nodes at once with bit rot in the last entry of one",
        PowerCutMinority = "power cut on a minority at once",
        Pause = "process paused",
        ClockDrift = "clock drifts within the bound",
        ClockRate = "clock runs at another rate",
        ClockJump = "clock jumps forward",
        ClientDies = "client drops its connection",
        DiskSlow = "disk slow for a while",
        DiskStall = "disk stands still for a while",
        DiskFull = "disk full for a while",
        DiskWriteFails = "disk fails a write",
        DiskWriteShort = "disk writes too little",
        DiskWriteFull = "disk refuses a write for want of room",
        DiskFlushFails = "disk fails a flush",
        DiskReadFails = "disk fails a read",
        DiskNameFails = "disk fails to open or rename",
        DiskNameFull = "disk refuses to create or rename for want of room",
        DiskNoFile = "process may open no more files for a moment",
        DiskWriteLost = "disk loses a write and says nothing",
        DiskWriteMisdirected = "disk writes to another place and says nothing",
        DamageFlip = "latent corruption: bit flip",
        DamagePromise = "latent corruption: both copies of the promise",
        DamageFooters = "latent corruption: many index footers",
        DamageUnreadable = "latent corruption: unreadable block",
        DamageZeroed = "latent corruption: zeroed block",
        DiskWiped = "disk wiped",
        DiskOldCopy = "disk's old copy put back",
        DamageSealed = "latent corruption: bit flip in a full segment",
        CheckpointDamaged = "latent corruption: checkpoint",
        CheckpointLost = "checkpoint lost",
        CheckpointStale = "checkpoint replaced by another",
        LeftPoweredOff = "left for good: without power",
        LeftPaused = "left for good: paused",
        LeftIsolated = "left for good: cut off from all nodes",
        LeftHanging = "left for good: connected to one node only",
        LeftStalled = "left for good: disk stands still",
        StoppedCleanly = "node stopped cleanly",
        NewerCommand = "leader proposed a command that nobody knows",
        FlowSilenced = "flow dies in silence",
        NodeMoved = "node moves to another address",
        LookupFailed = "look-up of a name fails",
        LookupHangs = "look-up of a name hangs for a while",
        LookupWrong = "look-up of a name finds another node's address",
        FormattedAgain = "node formatted again",
        MajorityFormattedAgain = "majority of the nodes formatted again",
        DisksSwapped = "disks of two nodes swapped",
        ForeignDisk = "disk of another cluster of the same name",
        CrashedWhileFounding = "node crashed while the cluster was being founded",
        ShortLivedClients = "client left its session for another",
        LeaderDiskSlow = "leader's disk slow for good",
        AllDisksFull = "all disks full for long",
        SecondFailure = "leader dies when a follower far behind returns",
        TinyLimits = "limits of nodes drawn tiny",
        HostSlow = "start takes time, and turns",
        LinkNarrow = "links carry little",
        FarApart = "nodes far apart for good",
        WireFlip = "bit flipped on the wire",
        SlowReads = "disks read slowly under endless load",
        NoMercy = "world without mercies, for safety only",
        ManyLogs = "many logs",
        LargeRecords = "records up to the limit",
        ClientReadsSlowly = "client reads its answers slowly",
        AppendAbandoned = "append abandoned by who waited for it",
        LogsManaged = "logs deleted, found and listed",
        ClientPaused = "client paused",
        ClientPowerCut = "power cut on a client",
        AllDisksSlow = "all disks slow at once",
        HostSuspended = "host suspended whole",
        PowerCutAtRename = "power cut at a rename",
        PowerCutAtFolderSync = "power cut at the flush of a folder",
        PowerCutAtPromise = "power cut at the second copy of a promise",
        CrashInStart = "power cut within a start",
        TransferStruck = "leader or successor struck within a transfer",
        CandidateStruck = "candidate cut off from a peer that it asks for values",
        LeaderStalled = "leader's disk stands still until it must give up",
        LeaderDiskFull = "leader's disk full until it transfers the leadership",
        LogTrimmed = "log trimmed by a client",
        AwayForLong = "node away until the others have dropped what it missed",
        LightTraffic = "light traffic with a far follower",
        SnapshotStruck = "node struck while it gets a snapshot",
        TargetStalled = "transfer to a node whose disk stands still",
        MembersChanged = "change of the members proposed",
        Tiered = "records move to a tier",
        TieringStruck = "node struck between two steps of tiering",
        StoreSlow = "store slow for a while",
        StoreDown = "store down for a while",
        StoreDenies = "store denies access for a while",
        StoreLeftDown = "store left down until appends have succeeded",
        StoreFailsWithEffect = "store fails a request that takes effect later",
        StoreRepeats = "store repeats a request later",
        StoreListsStale = "store returns a stale listing",
        StoreFlipsBit = "store returns a flipped bit",
        StoreTruncates = "store returns too few bytes",
        StoreHidesObject = "store reports an object as missing",
        StoreMixesObjects = "store returns another object",
        StoreDamagesWrite = "store acknowledges a truncated object",
        StoreLosesIndex = "store loses an index",
        GatewayPaused = "gateway paused with requests waiting",
        UnequalHosts = "nodes differ in memory and speed",
        UnequalDisks = "disks of unequal size fill up",
        RecordsIndexed = "small logs are read through record indexes",
        LateCopies = "copies from before a sweep are chosen late",
        Transactions = "transactions commit and abort",
    }
}

impl Fault {
    /// The faults that stay on the unhealed nodes throughout the liveness phase.
    pub(crate) const PERMANENT: [Fault; 5] = [
        Fault::LeftPoweredOff,
        Fault::LeftPaused,
        Fault::LeftIsolated,
        Fault::LeftHanging,
        Fault::LeftStalled,
    ];

    /// Whether this fault stays on an unhealed node throughout the liveness phase.
    pub(crate) fn is_permanent(self) -> bool {
        Fault::PERMANENT.contains(&self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FaultSet(u128);

const _: () = assert!(Fault::ALL.len() <= u128::BITS as usize);

impl FaultSet {
    pub const NONE: FaultSet = FaultSet(0);

    pub fn all() -> FaultSet {
        Fault::ALL.iter().copied().fold(FaultSet::NONE, FaultSet::with)
    }

    pub fn with(self, fault: Fault) -> FaultSet {
        FaultSet(self.0 | 1 << fault as u32)
    }

    pub fn without(self, fault: Fault) -> FaultSet {
        FaultSet(self.0 & !(1 << fault as u32))
    }

    pub(crate) fn union(self, other: FaultSet) -> FaultSet {
        FaultSet(self.0 | other.0)
    }

    pub(crate) fn intersection(self, other: FaultSet) -> FaultSet {
        FaultSet(self.0 & other.0)
    }

    pub fn has(self, fault: Fault) -> bool {
        self.0 & 1 << fault as u32 != 0
    }

    pub fn iter(self) -> impl Iterator<Item = Fault> {
        Fault::ALL.iter().copied().filter(move |fault| self.has(*fault))
    }
}
