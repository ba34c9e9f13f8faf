//! The supported requests and their versions, and the headers of requests and responses.

mod acls;
mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod admin;
mod alter_configs;
mod call;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_quorum;
mod describe_topic_partitions;
mod describe_transactions;
mod elect_leaders;
mod end_txn;
mod fetch;
mod find_coordinator;
mod first_batches;
mod group_requests;
mod group_settings;
mod heartbeat;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_groups;
mod list_offsets;
mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod operations;
mod outdated_offsets;
mod produce;
mod replica_set;
mod resource;
mod sasl;
mod sync_group;
mod topic_changes;
mod topic_lookup;
mod txn_offset_commit;
mod visible_topics;

use std::ops::RangeInclusive;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use loggos_budget::{Charge, EXHAUSTED};

use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Malformed, Reader, Writer};

pub(crate) use call::Call;
pub(crate) use fetch::{Fetch, Rotation};
pub(crate) use first_batches::FirstBatches;
pub(crate) use list_offsets::search::Search;
pub(crate) use produce::{Produce, RefusedPartitions, StartedProduce};
pub(crate) use sasl::{Hash, Mechanism, SaslAuthenticate, SaslHandshake};
pub(crate) use topic_changes::{Change, Changes};
pub(crate) use topic_lookup::TopicKey;

/// Used as the first flexible version of a request that never uses the flexible encoding.
const NEVER: i16 = i16::MAX;
/// About what an array element of a request takes while that is served.
const ELEMENT_BYTES: usize = 100;
/// Decoding may add this much to a request's size without being counted.
const UNCOUNTED_BYTES_MAX: usize = 64 * 1024;

/// A Kafka API (request type) and the versions of it that the gateway supports.
pub(crate) struct Api {
    pub(crate) key: Key,
    pub(crate) name: &'static str,
    versions: RangeInclusive<i16>,
    flexible_from: i16,
}

/// Defines the supported APIs. Each row has a name, the API key, the supported versions, the first
/// flexible version, and the type that implements [`Call`]. The connection itself serves the rows
/// without a type.
macro_rules! apis {
    ($($name:ident = $key:literal, $versions:expr, $flexible_from:expr $(, $call:ty)?;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Key { $($name = $key),* }

        static APIS: &[Api] = &[$(Api {
            key: Key::$name,
            name: stringify!($name),
            versions: $versions,
            flexible_from: $flexible_from,
        }),*];

        impl Request {
            /// Serves any request but Produce and Fetch.
            pub(crate) async fn serve(
                mut self,
                caller: &Caller,
                out: &mut Writer,
            ) -> Result<(), Failure> {
                // A trait object keeps the compiler from inlining every handler here.
                let (served, _decoded): (BoxFuture<'_, ()>, _) = match self.api.key {
                    $($(Key::$name => {
                        let (call, memory) = self.decode(caller, <$call>::decode)?;
                        (Box::pin(call.serve(caller, out)), memory)
                    })?)*
                    Key::Produce | Key::Fetch => unreachable!("the connection serves these"),
                };
                served.await;
                Ok(())
            }

            fn check(mut self) -> Decoded<()> {
                match self.api.key {
                    $($(Key::$name => <$call>::decode(&mut self.body).map(drop),)?)*
                    Key::Produce => Produce::decode(&mut self.body).map(drop),
                    Key::Fetch => Fetch::decode(&mut self.body).map(drop),
                }
            }
        }
    };
}

apis! {
    // Versions 0 to 2 are rejected, but librdkafka does not compress unless they are listed.
    Produce = 0, 0..=12, 9;
    Fetch = 1, 4..=17, 12;
    ListOffsets = 2, 0..=9, 6, list_offsets::ListOffsets;
    Metadata = 3, 0..=12, 9, metadata::Metadata;
    OffsetCommit = 8, 0..=9, 8, offset_commit::OffsetCommit;
    OffsetFetch = 9, 0..=9, 6, offset_fetch::OffsetFetch;
    FindCoordinator = 10, 0..=6, 3, find_coordinator::FindCoordinator;
    JoinGroup = 11, 0..=9, 6, join_group::JoinGroup;
    Heartbeat = 12, 0..=4, 4, heartbeat::Heartbeat;
    LeaveGroup = 13, 0..=5, 4, leave_group::LeaveGroup;
    SyncGroup = 14, 0..=5, 4, sync_group::SyncGroup;
    DescribeGroups = 15, 0..=5, 5, describe_groups::DescribeGroups;
    ListGroups = 16, 0..=5, 3, list_groups::ListGroups;
    SaslHandshake = 17, 0..=1, NEVER, SaslHandshake;
    ApiVersions = 18, 0..=4, 3, ApiVersions;
    CreateTopics = 19, 0..=7, 5, create_topics::CreateTopics;
    DeleteTopics = 20, 0..=6, 4, delete_topics::DeleteTopics;
    DeleteRecords = 21, 0..=2, 2, delete_records::DeleteRecords;
    InitProducerId = 22, 0..=5, 2, init_producer_id::InitProducerId;
    OffsetForLeaderEpoch = 23, 0..=4, 4, offset_for_leader_epoch::OffsetForLeaderEpoch;
    AddPartitionsToTxn = 24, 0..=3, 3, add_partitions_to_txn::AddPartitionsToTxn;
    AddOffsetsToTxn = 25, 0..=4, 3, add_offsets_to_txn::AddOffsetsToTxn;
    EndTxn = 26, 0..=5, 3, end_txn::EndTxn;
    TxnOffsetCommit = 28, 0..=5, 3, txn_offset_commit::TxnOffsetCommit;
    DescribeAcls = 29, 0..=3, 2, acls::DescribeAcls;
    CreateAcls = 30, 0..=3, 2, acls::CreateAcls;
    DeleteAcls = 31, 0..=3, 2, acls::DeleteAcls;
    DescribeConfigs = 32, 0..=4, 4, describe_configs::DescribeConfigs;
    AlterConfigs = 33, 0..=2, 2, alter_configs::AlterConfigs;
    DescribeLogDirs = 35, 0..=4, 2, describe_log_dirs::DescribeLogDirs;
    SaslAuthenticate = 36, 0..=2, 2, SaslAuthenticate;
    CreatePartitions = 37, 0..=3, 2, create_partitions::CreatePartitions;
    DeleteGroups = 42, 0..=2, 2, delete_groups::DeleteGroups;
    ElectLeaders = 43, 0..=2, 2, elect_leaders::ElectLeaders;
    IncrementalAlterConfigs = 44, 0..=1, 1, alter_configs::IncrementalAlterConfigs;
    OffsetDelete = 47, 0..=0, NEVER, offset_delete::OffsetDelete;
    DescribeQuorum = 55, 0..=2, 0, describe_quorum::DescribeQuorum;
    DescribeCluster = 60, 0..=1, 0, describe_cluster::DescribeCluster;
    DescribeProducers = 61, 0..=0, 0, describe_producers::DescribeProducers;
    DescribeTransactions = 65, 0..=0, 0, describe_transactions::DescribeTransactions;
    ListTransactions = 66, 0..=1, 0, list_transactions::ListTransactions;
    ConsumerGroupHeartbeat = 68, 0..=1, 0, consumer_group_heartbeat::ConsumerGroupHeartbeat;
    ConsumerGroupDescribe = 69, 0..=1, 0, consumer_group_describe::ConsumerGroupDescribe;
    DescribeTopicPartitions = 75, 0..=0, 0, describe_topic_partitions::DescribeTopicPartitions;
}

impl Key {
    /// Whether a delayed request of this type could undo changes that its client has made since.
    pub(crate) fn may_undo_later_requests(self) -> bool {
        use Key::*;
        matches!(
            self,
            OffsetCommit
                | ConsumerGroupHeartbeat
                | OffsetDelete
                | DeleteGroups
                | CreateTopics
                | CreatePartitions
                | DeleteTopics
                | DeleteRecords
                | AlterConfigs
                | IncrementalAlterConfigs
                | CreateAcls
                | DeleteAcls
        ) || self.changes_transaction()
    }

    pub(crate) fn changes_transaction(self) -> bool {
        use Key::*;
        matches!(
            self,
            InitProducerId | AddPartitionsToTxn | AddOffsetsToTxn | EndTxn | TxnOffsetCommit
        )
    }
}

/// A request whose header has been read.
pub(crate) struct Request {
    pub(crate) api: &'static Api,
    correlation_id: i32,
    pub(crate) client_id: String,
    pub(crate) body: Reader,
}

impl From<Malformed> for Failure {
    fn from(error: Malformed) -> Failure {
        Code::InvalidRequest.because(error)
    }
}

impl Request {
    pub(crate) fn parse(frame: Bytes) -> Result<Request, Failure> {
        let mut header = Reader::new(frame, 0, false);
        let (key, version, correlation_id) = (header.i16()?, header.i16()?, header.i32()?);
        let unsupported = |what| Code::UnsupportedVersion.because(format!("{what} is unsupported"));
        let api = APIS.iter().find(|api| api.key as i16 == key);
        let api = api.ok_or_else(|| unsupported(format!("API key {key}")))?;
        if !api.versions.contains(&version) && api.key != Key::ApiVersions {
            return Err(unsupported(format!("version {version} of {}", api.name)));
        }
        let client_id = header.nullable_string()?.unwrap_or_default();
        let mut body = Reader::new(header.into_rest(), version, version >= api.flexible_from);
        body.tags()?;
        Ok(Request { api, correlation_id, client_id, body })
    }

    /// Decodes the body, and counts the memory that this adds. Fails if there is no room for it.
    pub(crate) fn decode<T>(
        &mut self,
        caller: &Caller,
        decode: fn(&mut Reader) -> Decoded<T>,
    ) -> Result<(T, Option<Charge>), Failure> {
        let encoded_bytes = self.body.size();
        Ok((decode(&mut self.body)?, self.charge_elements(caller, encoded_bytes)?))
    }

    fn charge_elements(
        &self,
        caller: &Caller,
        encoded_bytes: usize,
    ) -> Result<Option<Charge>, Failure> {
        let added = (self.body.element_count() * ELEMENT_BYTES).saturating_sub(encoded_bytes);
        let charge = || {
            let charge = caller.account.budgets.requests.try_charge_queued(added);
            charge.ok_or_else(|| Code::RequestTimedOut.because(EXHAUSTED))
        };
        (added > UNCOUNTED_BYTES_MAX).then(charge).transpose()
    }

    /// Starts the response, with its header.
    pub(crate) fn response(&self) -> Writer {
        // If the client's ApiVersions request is too new, the protocol requires a version 0
        // response.
        let version = Some(self.body.version).filter(|asked| self.api.versions.contains(asked));
        let version = version.unwrap_or(0);
        let mut out = Writer::new(version, version >= self.api.flexible_from);
        out.i32(self.correlation_id);
        if self.api.key != Key::ApiVersions {
            out.tags();
        }
        out
    }
}

/// Decodes a request without serving it. The frame does not include its size.
///
/// # Errors
/// If the request is malformed or unsupported.
pub fn check_request(frame: Bytes) -> Result<(), Failure> {
    Ok(Request::parse(frame)?.check()?)
}

/// An ApiVersions request, reduced to its version number.
struct ApiVersions(i16);

impl Call for ApiVersions {
    fn decode(input: &mut Reader) -> Decoded<ApiVersions> {
        Ok(ApiVersions(input.version))
    }

    async fn serve(self, _: &Caller, out: &mut Writer) {
        write_versions(self.0, out);
    }
}

/// Answers an ApiVersions request of version `asked`.
pub(crate) fn write_versions(asked: i16, out: &mut Writer) {
    out.i16(if asked == out.version { Code::None } else { Code::UnsupportedVersion });
    out.structs(APIS, |out, api| {
        out.i16(api.key as i16);
        out.i16(*api.versions.start());
        out.i16(*api.versions.end());
    });
    out.since(1, Writer::throttle_time);
    out.since(3, write_features);
}

/// Announces the newer protocol of transactions (KIP-890): the supported features, the epoch of the
/// finalized ones, and those themselves.
fn write_features(out: &mut Writer) {
    let write_versions = |out: &mut Writer, versions: [i16; 2]| {
        out.structs(["transaction.version"], |out, name| {
            out.string(name);
            versions.into_iter().for_each(|version| out.i16(version));
        });
    };
    // Clients that send version 3 reject a feature whose lowest version is 0.
    out.tagged_field(|out| write_versions(out, [(out.version < 4).into(), 2]));
    out.tagged_field(|out| out.i64(1));
    out.tagged_field(|out| write_versions(out, [2, 2]));
}
