//! The leader's checks of an append's records, before it proposes them.
//!
//! Replicas and readers rely on these checks. The exception is the contents of a Kafka batch, which
//! a node does not look into.

use loggos_protocol::kafka::StoredBatch;
use loggos_protocol::transaction::ProducerHeader;
use loggos_protocol::{
    APPEND_RECORDS_MAX, CompressedBlock, CompressionError, ErrorCode, FenceGuard, ProducerBatch,
    RECORD_BYTES_MAX, RecordsError, SessionId, check_record_block, is_huge_record,
};
use loggos_state::Command;

use super::commands::invalid_argument;
use super::error::RequestError;
use super::limits::ServerLimits;
use crate::node::Node;

/// Checks an append; its record block may have at most `bytes_max` bytes.
#[inline(always)]
pub(super) fn check_append(append: &Command<'_>, bytes_max: usize) -> Result<(), RequestError> {
    // An empty append is valid if it consumes a session's sequence number or sets a fence.
    let may_be_empty =
        append.conditions.session != SessionId::NONE || append.conditions.fence.is_some();
    let is_empty = append.records == 0 && append.block.is_empty() && may_be_empty;
    if !is_empty && let Err(error) = check_record_block(append.block, append.records) {
        return Err(invalid_records(error.into()));
    }
    check_size(append.block.len(), bytes_max)
}

/// Checks an append whose block has a header: for a fence guard, a producer or compression.
pub(super) fn check_append_with_header(
    node: &Node,
    limits: &ServerLimits,
    append: &Command<'_>,
) -> Result<(), RequestError> {
    let (guard, block) = FenceGuard::split(append.block);
    if guard.is_some() {
        check_level(node, "a guarded append", limits.guards_feature_level)?;
    }
    let (producer, block) = ProducerHeader::split(block);
    if producer.is_some_and(|header| header.is_transactional) {
        check_level(node, "a transaction", limits.transactions_feature_level)?;
    }
    if let Some(batch) = producer.and_then(|header| header.sequenced()) {
        check_level(node, "an idempotent producer", limits.producers_feature_level)?;
        if batch.first_sequence > ProducerBatch::SEQUENCE_MAX {
            return Err(invalid_argument("a producer's sequence must be below 2^31"));
        }
    }
    let append = Command { block, ..*append };
    let bytes_max = node.options().large_append_bytes_max();
    if !CompressedBlock::begins(block) {
        return check_append(&append, bytes_max)
            .or_else(|error| check_huge_record(node, limits, &append, error));
    }
    if is_indivisible(&append) {
        check_level(node, "a stored Kafka batch", limits.batches_feature_level)?;
        return check_huge_size(node, block.len());
    }
    check_level(node, "compression", limits.compression_feature_level)?;
    check_compressed_append(&append, if producer.is_some() { 2 } else { 1 }, bytes_max)
}

pub(super) fn check_level(node: &Node, feature: &str, level: u16) -> Result<(), RequestError> {
    if node.feature_level() >= level {
        return Ok(());
    }
    // Redirect to the leader, because a follower's feature level may be out of date.
    if !node.leads() {
        return Err(node.gate().not_leader().into());
    }
    let remedy = "run `loggos cluster upgrade --finalize`";
    let text = format!("{feature} needs feature level {level}: {remedy}");
    Err(RequestError::new(ErrorCode::Unsupported, text))
}

/// Checks a compressed block by decompressing it, because replicas and readers trust its header.
fn check_compressed_append(
    append: &Command<'_>,
    blocks_max: usize,
    bytes_max: usize,
) -> Result<(), RequestError> {
    CompressedBlock::parse(append.block).map_err(invalid_records)?;
    let blocks = || {
        CompressedBlock::all(append.block)
            .take(blocks_max)
            .filter(|block| StoredBatch::of(block).is_none())
    };
    let records: u64 = blocks().map(|block| u64::from(block.records)).sum();
    let bytes: usize = blocks().map(|block| block.framed().len()).sum();
    if (records, bytes) != (append.records.into(), append.block.len()) {
        return Err(invalid_records(CompressionError::Mismatch));
    }
    if append.records as usize > APPEND_RECORDS_MAX {
        return Err(invalid_records(RecordsError::TooMany(append.records).into()));
    }
    check_size(blocks().map(|block| block.plain_bytes).sum(), bytes_max)?;
    blocks().try_for_each(|block| block.decompress(&mut Vec::new())).map_err(invalid_records)
}

#[inline]
pub(super) fn check_size(bytes: usize, bytes_max: usize) -> Result<(), RequestError> {
    if bytes > bytes_max {
        let text = format!("{bytes} bytes are over this node's limit of {bytes_max}");
        return Err(RequestError::new(ErrorCode::TooLarge, text));
    }
    Ok(())
}

fn invalid_records(error: CompressionError) -> RequestError {
    use RecordsError::{BlockTooLarge, RecordTooLarge, TooMany};
    let code = match error {
        CompressionError::Records(RecordTooLarge(_) | BlockTooLarge(_) | TooMany(_)) => {
            ErrorCode::TooLarge
        }
        CompressionError::UnknownCodec(_) => ErrorCode::Unsupported,
        _ => ErrorCode::BadRequest,
    };
    RequestError::new(code, error.to_string())
}

/// Whether the append is one Kafka batch or one huge record, which may exceed the usual size limit.
pub(super) fn is_indivisible(append: &Command<'_>) -> bool {
    match StoredBatch::parse(append.block) {
        Some(batch) => batch.block.records == append.records,
        None => append.records == 1 && is_huge_record(append.block),
    }
}

/// Takes an append that [`check_append`] has refused with `error`, and accepts it if it is a huge
/// record that its log permits.
#[cold]
pub(super) fn check_huge_record(
    node: &Node,
    limits: &ServerLimits,
    append: &Command<'_>,
    error: RequestError,
) -> Result<(), RequestError> {
    let log = node.machine().logs().get(append.log);
    let is_permitted =
        log.is_none_or(|log| log.config.record_bytes_max as usize > RECORD_BYTES_MAX);
    if !is_permitted || !is_indivisible(append) {
        return Err(error);
    }
    check_level(node, "a record above 1 MiB", limits.batches_feature_level)?;
    check_huge_size(node, append.block.len())
}

/// Checks that all members can store a single record or Kafka batch of this size.
pub(super) fn check_huge_size(node: &Node, bytes: usize) -> Result<(), RequestError> {
    let ordinary_bytes_max = node.options().large_append_bytes_max();
    if bytes <= ordinary_bytes_max {
        return Ok(());
    }
    if let Some(member) = node.gate().member_with_small_segments() {
        let text = format!(
            "an append above {ordinary_bytes_max} bytes needs segments of at least 64 MiB, \
             but node {member} has smaller ones"
        );
        return Err(RequestError::new(ErrorCode::TooLarge, text));
    }
    check_size(bytes, node.options().huge_append_bytes_max())?;
    Ok(node.gate().check_huge_room(bytes)?)
}
