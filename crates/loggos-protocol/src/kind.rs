//! The frame kinds and their numbers.

/// The version of the frame layout. It changes only if the header does. The contents of frames are
/// versioned by [`crate::PROTOCOL_VERSION`].
pub const FRAME_VERSION: u8 = 1;

macro_rules! kinds {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// The kind of a frame. The numbers are part of the protocol and are never reused. Peer
        /// messages are numbered here, but their fields are defined in the node's code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        #[repr(u16)]
        pub enum FrameKind {
            $($(#[$doc])* $name = $number,)*
        }

        impl FrameKind {
            /// Every kind, by its number.
            pub const ALL: &[FrameKind] = &[$(FrameKind::$name,)*];

            /// The kind with this number.
            #[inline]
            pub fn from_number(number: u16) -> Option<FrameKind> {
                match number {
                    $($number => Some(FrameKind::$name),)*
                    _ => None,
                }
            }
        }
    };
}

kinds! {
    /// The first frame from the connecting side.
    Hello = 1,
    /// The first frame from the accepting side.
    HelloReply = 2,
    /// Between nodes: a node asks whether the others would vote for it.
    PreVote = 16,
    /// Between nodes: whether the sender would vote for the candidate.
    PreVoteReply = 17,
    /// Between nodes: a candidate asks for promises: phase 1 of Paxos.
    Prepare = 18,
    /// Between nodes: a promise, with what the sender has accepted.
    Promise = 19,
    /// Between nodes: the sender has promised a higher ballot.
    Nack = 20,
    /// Between nodes: a leader proposes a value: phase 2 of Paxos.
    Accept = 21,
    /// Between nodes: the value is durable at the sender.
    Accepted = 22,
    /// Between nodes: a leader asserts its leadership and reports which slots are chosen.
    Heartbeat = 23,
    /// Between nodes: a follower confirms its leader.
    HeartbeatReply = 24,
    /// Between nodes: a node that is behind asks for chosen values.
    Fetch = 25,
    /// Between nodes: a chosen value for a node that is behind.
    Learn = 26,
    /// Between nodes: a candidate requests a value that was listed in a promise.
    FetchAccepted = 27,
    /// Between nodes: the value that a candidate has asked for.
    AcceptedValue = 28,
    /// Between nodes: a follower requests a read index.
    ReadIndex = 29,
    /// Between nodes: the read index, which is the slot that the read must wait for.
    ReadIndexReply = 30,
    /// Between nodes: a leader asks a member to take over at once.
    TimeoutNow = 31,
    /// Between nodes: the state of the sender's connections to a member.
    Alive = 32,
    /// Between nodes: the sender has no room for a proposed value yet.
    AcceptRejected = 33,
    /// Between nodes: the hash of a node's state, to be compared.
    StateHash = 34,
    /// Between nodes: the sender's log has dropped the chosen values that it was asked for.
    SlotsTrimmed = 35,
    /// Between nodes: a node asks for a part of a snapshot.
    FetchSnapshot = 36,
    /// Between nodes: a part of a snapshot.
    SnapshotChunk = 37,
    /// Between nodes: a node asks for old slots that its snapshot covers.
    FetchCovered = 38,
    /// Between nodes: the record layout of a slot that a snapshot covers.
    CoveredLayout = 39,
    /// Between nodes: a node that lost log entries asks to regain its vote.
    Truncation = 40,
    /// Between nodes: the slot that a node which lost log entries must reach before it votes again.
    TruncationBound = 41,
    /// Between nodes: the value of a slot that a snapshot covers.
    CoveredSlot = 42,
    /// Between nodes: the cluster's founding record.
    FoundedAs = 43,
    /// Between nodes: a node requests the record layouts of slots that its snapshot covers.
    FetchLayouts = 44,
    /// Between nodes: the record layouts of several slots.
    Layouts = 45,
    /// The frame of a [`crate::Request::Append`].
    Append = 64,
    /// The frame of a [`crate::Request::Read`].
    Read = 65,
    /// The frame of a [`crate::Request::Tail`].
    Tail = 66,
    /// The frame of a [`crate::Request::Status`].
    Status = 67,
    /// The frame of a [`crate::Request::OpenSession`].
    OpenSession = 68,
    /// The frame of a [`crate::Request::CloseSession`].
    CloseSession = 69,
    /// The frame of a [`crate::Request::CreateLog`].
    CreateLog = 70,
    /// The frame of a [`crate::Request::DeleteLog`].
    DeleteLog = 71,
    /// The frame of a [`crate::Request::FindLog`].
    FindLog = 72,
    /// The frame of a [`crate::Request::ListLogs`].
    ListLogs = 73,
    /// The frame of a [`crate::Request::Follow`].
    Follow = 74,
    /// The frame of a [`crate::Request::Credit`].
    Credit = 75,
    /// The frame of a [`crate::Request::Unfollow`].
    Unfollow = 76,
    /// The frame of a [`crate::Request::TransferLeadership`].
    TransferLeadership = 77,
    /// The frame of a [`crate::Request::Init`].
    Init = 78,
    /// The frame of a [`crate::Request::Trim`].
    Trim = 79,
    /// The frame of a [`crate::Response::Appended`].
    Appended = 80,
    /// The frame of a [`crate::Response::Records`].
    Records = 81,
    /// The frame of a [`crate::Response::TailReply`].
    TailReply = 82,
    /// The frame of a [`crate::Response::StatusReply`].
    StatusReply = 83,
    /// The frame of a [`crate::Response::Failed`].
    Failed = 84,
    /// The frame of a [`crate::Response::SessionOpened`].
    SessionOpened = 85,
    /// The frame of a [`crate::Response::LogCreated`].
    LogCreated = 86,
    /// The frame of a [`crate::Response::LogsReply`].
    LogsReply = 87,
    /// The frame of a [`crate::Response::Done`].
    Done = 88,
    /// The frame of a [`crate::Response::LeadershipTransferred`].
    LeadershipTransferred = 89,
    /// The frame of a [`crate::Response::Founded`].
    Founded = 90,
    /// The frame of a [`crate::Response::Trimmed`].
    Trimmed = 91,
    /// The frame of a [`crate::Response::Tokens`].
    Tokens = 92,
    /// The frame of a [`crate::Response::Keys`].
    Keys = 93,
    /// The frame of a [`crate::Response::StoredTokens`].
    StoredTokens = 94,
    /// The frame of a [`crate::Request::SetRetention`].
    SetRetention = 96,
    /// The frame of a [`crate::Request::Abandon`].
    Abandon = 97,
    /// The frame of a [`crate::Request::ChangeMembers`].
    ChangeMembers = 98,
    /// The frame of a [`crate::Request::Restore`].
    Restore = 99,
    /// The frame of a [`crate::Request::Access`].
    Access = 100,
    /// The frame of a [`crate::Request::ChangeKeys`].
    ChangeKeys = 101,
    /// The frame of a [`crate::Request::QueryKeys`].
    QueryKeys = 102,
    /// The frame of a [`crate::Request::ConfirmClock`].
    ConfirmClock = 103,
}

impl FrameKind {
    /// Whether this is a message between replicas.
    pub fn is_peer(self) -> bool {
        (16..64).contains(&(self as u16))
    }
    /// Whether the receiving node turns the payload into a batch, as it does for a slot's value.
    pub fn has_value(self) -> bool {
        use FrameKind::{Accept, AcceptedValue, CoveredLayout, CoveredSlot, FoundedAs, Layouts};
        use FrameKind::{Learn, SnapshotChunk};
        matches!(self, Accept | Learn | AcceptedValue)
            || matches!(self, SnapshotChunk | CoveredLayout | CoveredSlot | FoundedAs | Layouts)
    }
    /// Whether this is a request from a client.
    #[inline]
    pub fn is_request(self) -> bool {
        (64..80).contains(&(self as u16)) || (96..112).contains(&(self as u16))
    }
    /// Whether this is a response to a client.
    #[inline]
    pub fn is_response(self) -> bool {
        (80..96).contains(&(self as u16))
    }
}
