//! Every path that a release of the crate `loggos` has made public. Programs may use any of them,
//! so this file must always compile. Add to it; never remove a line.

#![expect(unused_imports, reason = "the imports are the test")]

use loggos::base::limits::{
    APPEND_BYTES_MAX, APPEND_RECORDS_MAX, BLOCK_SIZE, ENTRY_HEADER_SIZE, GROUPS_MAX, KIB,
    LOG_NAME_BYTES_MAX, LOG_NUMBER_BITS, LOGS_PER_BATCH_MAX, MEMBERS_MAX, MIB, RECORD_BYTES_MAX,
    SECTOR_SIZE, SESSION_WINDOW_MAX, VALUE_BYTES_MAX, block_align,
};
use loggos::base::records::push_record;
use loggos::base::rng::Rng;
use loggos::base::sectors::{
    CHECKSUMS_AT, CHECKSUMS_END, EntryIntegrity, entry_size, is_zero, seal, value_bytes_max, verify,
};
use loggos::base::{
    Abandonment, AppendConditions, Ballot, Batch, BlockBuf, BlockPool, Checksum, ClusterDigest,
    ClusterId, Configuration, Epoch, FenceToken, Founding, GroupId, Incarnation, Instant,
    LogConfig, LogId, NodeId, Position, Retention, SESSION_CONFIG_SIZE, Sequence, SessionConfig,
    SessionId, Slot, SlotLayout, TokenId,
};
use loggos::cli::main;
use loggos::delegate_storage;
use loggos::io::{
    Channel, Clock, Disk, DiskEvent, Event, FileId, FileOptions, Io, Net, Storage, Sync, Token,
    Wait, WritePart,
};
use loggos::log::{Entry, Log, LogEvent, LogOptions, PositionLookup, layout_bytes_max};
use loggos::node::{Node, NodeIdentity, NodeOptions};
use loggos::paxos::{
    Config, Core, Effect, Effects, Input, Membership, Message, Outgoing, PersistId, Recovered,
    Role, SnapshotMessage, Value,
};
use loggos::server::{Server, run};
#[cfg(feature = "sim")]
use loggos::sim::fuzz::{ClientRun, LogRun, ServerRun, drive_client, drive_server, recover_log};
use loggos::state_machine::{
    BATCH_HEADER_SIZE, BatchBuilder, BatchView, Command, CommandKind, StateEncoding, StateMachine,
};
use loggos::uring::{DirectStorage, DrainStatus, Uring, UringOptions, Waker};
use loggos::wire::client::{decode_request, encode_request, encode_response};
use loggos::wire::fuzz::{decode_fields, decode_stream};
use loggos::wire::hello::decode_hello;
use loggos::wire::status::{IoBackend, NodeStatus as _, ResourceStatus, RoleStatus};
use loggos::wire::{
    FrameDecoder, FrameEncoder, FrameKind, HelloRole, NodeStatus, Request, RequestId, Response,
    decode_message, encode_message,
};
