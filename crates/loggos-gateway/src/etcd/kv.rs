//! etcd's service `KV`: ranges, puts, deletions, transactions and compactions.

use loggos_client::ReadLevel;
use loggos_client::kv::{
    self, Delete, Field, KeyRange, KeySpace, KvError, LeaseId, Op, OpResult, Put, Range,
    RangeResult, Rejection, Relation, Replied, Revision, SortBy, Txn, TxnResult,
};

use super::context::Context;
use super::error::EtcdError;
use super::messages::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, Header, HeaderOnly, KeyValue, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseOp, RevisionRequest, TxnRequest,
    TxnResponse,
};

pub(super) async fn range(at: Context, request: RangeRequest) -> Result<RangeResponse, EtcdError> {
    let space = reading(&at, request.serializable);
    let Replied { header, value } = space.range(range_of(request)?).await?;
    Ok(range_response(value, at.header(header)))
}

pub(super) async fn put(at: Context, request: PutRequest) -> Result<PutResponse, EtcdError> {
    let put = put_of(request)?;
    // If both the lease and the key are missing, etcd reports the lease.
    let lease = put.lease.filter(|lease| put.value.is_none() && *lease != LeaseId::NONE);
    let done = single(&at, put.into()).await;
    if let (Err(KvError::Rejected(Rejection::KeyNotFound)), Some(lease)) = (&done, lease)
        && let Err(KvError::Rejected(missing)) = at.space.lease(lease, false).await
    {
        return Err(missing.into());
    }
    Ok(done?.response_put.unwrap_or_default())
}

pub(super) async fn delete_range(
    at: Context,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, EtcdError> {
    Ok(single(&at, delete_of(request)?.into()).await?.response_delete_range.unwrap_or_default())
}

pub(super) async fn txn(at: Context, request: TxnRequest) -> Result<TxnResponse, EtcdError> {
    let ops = || request.success.iter().chain(&request.failure);
    let is_serializable =
        |op: &RequestOp| op.request_range.as_ref().is_some_and(|of| of.serializable);
    let space = reading(&at, ops().next().is_some() && ops().all(is_serializable));
    let txn = txn_of(request)?;
    txn.validate()?;
    super::duplicates::check(&txn)?;
    let Replied { header, value } = space.txn(txn).await?;
    Ok(txn_response(value, at.header(header)))
}

pub(super) async fn compact(
    at: Context,
    request: RevisionRequest,
) -> Result<HeaderOnly, EtcdError> {
    let header = match at.space.compact(revision_of(request.revision)).await {
        // etcd accepts revision 0 before the first compaction.
        Err(KvError::Rejected(Rejection::Compacted(Revision::NONE))) if request.revision == 0 => {
            at.space.status().await?.header
        }
        compacted => compacted?,
    };
    Ok(HeaderOnly { header: at.header(header) })
}

fn reading(at: &Context, is_serializable: bool) -> KeySpace {
    at.limited_space().with_level(if is_serializable {
        ReadLevel::Local
    } else {
        ReadLevel::ReadIndex
    })
}

async fn single(at: &Context, op: Op) -> Result<ResponseOp, KvError> {
    let Replied { header, value } = at.limited_space().txn(Txn::of(op)).await?;
    Ok(txn_response(value, at.header(header)).responses.pop().unwrap_or_default())
}

// ---- requests -----------------------------------------------------------------------------------

/// A negative revision stands for none.
pub(super) fn revision_of(number: i64) -> Revision {
    Revision(number.max(0) as u64)
}

pub(super) fn keys_of(key: Vec<u8>, range_end: Vec<u8>) -> KeyRange {
    KeyRange { start: key.into(), end: range_end.into() }
}

/// etcd refuses an empty key even as the start of a range, so that a variable which was never set
/// cannot select every key. Its clients start at `\0` for that. Only a watch may omit the key.
fn require_key(key: &[u8]) -> Result<(), EtcdError> {
    if key.is_empty() { Err(Rejection::EmptyKey.into()) } else { Ok(()) }
}

fn range_of(request: RangeRequest) -> Result<Range, EtcdError> {
    use SortBy::{CreateRevision, Key, ModRevision, Value, Version};
    require_key(&request.key)?;
    let targets = [Key, Version, CreateRevision, ModRevision, Value];
    let sort_by =
        targets.get(request.sort_target as usize).filter(|_| (0..=2).contains(&request.sort_order));
    // A negative upper bound excludes every key.
    let excludes_all = request.max_mod_revision.min(request.max_create_revision) < 0;
    Ok(Range {
        keys: keys_of(request.key, request.range_end),
        revision: revision_of(request.revision),
        limit: request.limit.max(0) as u64,
        sort_by: *sort_by.ok_or_else(|| EtcdError::invalid("etcdserver: invalid sort option"))?,
        is_descending: request.sort_order == 2,
        keys_only: request.keys_only,
        count_only: request.count_only || excludes_all,
        mod_revision_min: revision_of(request.min_mod_revision),
        mod_revision_max: revision_of(request.max_mod_revision),
        create_revision_min: revision_of(request.min_create_revision),
        create_revision_max: revision_of(request.max_create_revision),
    })
}

fn put_of(request: PutRequest) -> Result<Put, EtcdError> {
    let PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    require_key(&key)?;
    if ignore_value && !value.is_empty() {
        return Err(EtcdError::invalid("etcdserver: value is provided"));
    }
    if ignore_lease && lease != 0 {
        return Err(EtcdError::invalid("etcdserver: lease is provided"));
    }
    Ok(Put {
        key: key.into(),
        value: (!ignore_value).then(|| value.into()),
        lease: (!ignore_lease).then_some(LeaseId(lease as u64)),
        returns_previous: prev_kv,
    })
}

fn delete_of(request: DeleteRangeRequest) -> Result<Delete, EtcdError> {
    require_key(&request.key)?;
    Ok(Delete { keys: keys_of(request.key, request.range_end), returns_previous: request.prev_kv })
}

fn compare_of(of: Compare) -> Result<kv::Compare, EtcdError> {
    use Relation::{Equal, Greater, Less, NotEqual};
    require_key(&of.key)?;
    let unknown = || EtcdError::invalid("a compare has an unknown target or result");
    let relation = *[Equal, Greater, Less, NotEqual].get(of.result as usize).ok_or_else(unknown)?;
    let (number, field): (i64, fn(u64) -> Field) = match of.target {
        0 => (of.version, Field::Version),
        1 => (of.create_revision, |number| Field::CreateRevision(Revision(number))),
        2 => (of.mod_revision, |number| Field::ModRevision(Revision(number))),
        3 | 4 => {
            let lease = Field::Lease(LeaseId(of.lease as u64));
            let field = if of.target == 3 { Field::Value(of.value.into()) } else { lease };
            return Ok(kv::Compare { keys: keys_of(of.key, of.range_end), relation, field });
        }
        _ => return Err(unknown()),
    };
    // Stored numbers are unsigned, so a comparison with a negative number has a fixed result.
    // Compare with `u64::MAX` to get that result.
    let (relation, number) = match (u64::try_from(number), relation) {
        (Ok(number), _) => (relation, number),
        (Err(_), Greater | NotEqual) => (Less, u64::MAX),
        (Err(_), Less | Equal) => (Greater, u64::MAX),
    };
    Ok(kv::Compare { keys: keys_of(of.key, of.range_end), relation, field: field(number) })
}

fn op_of(op: RequestOp) -> Result<Op, EtcdError> {
    match (op.request_range, op.request_put, op.request_delete_range, op.request_txn) {
        (Some(range), None, None, None) => range_of(range).map(Op::Range),
        (None, Some(put), None, None) => put_of(put).map(Op::Put),
        (None, None, Some(delete), None) => delete_of(delete).map(Op::Delete),
        (None, None, None, Some(txn)) => txn_of(txn).map(Op::Txn),
        // This is etcd's error for an empty operation.
        (None, None, None, None) => Err(Rejection::KeyNotFound.into()),
        _ => Err(EtcdError::invalid(
            "an operation must be exactly one range, put, deletion or transaction",
        )),
    }
}

fn txn_of(request: TxnRequest) -> Result<Txn, EtcdError> {
    let ops = |ops: Vec<RequestOp>| ops.into_iter().map(op_of).collect::<Result<_, _>>();
    let compares = request.compare.into_iter().map(compare_of).collect::<Result<_, _>>()?;
    Ok(Txn { compares, success: ops(request.success)?, failure: ops(request.failure)? })
}

// ---- responses ----------------------------------------------------------------------------------

impl From<kv::KeyValue> for KeyValue {
    fn from(kv: kv::KeyValue) -> KeyValue {
        KeyValue {
            key: kv.key.into(),
            create_revision: kv.create_revision.0 as i64,
            mod_revision: kv.mod_revision.0 as i64,
            version: kv.version as i64,
            value: kv.value.into(),
            lease: kv.lease.0 as i64,
        }
    }
}

fn range_response(found: RangeResult, header: Option<Header>) -> RangeResponse {
    let kvs = found.kvs.into_iter().map(KeyValue::from).collect();
    RangeResponse { header, kvs, more: found.has_more, count: found.count as i64 }
}

fn txn_response(result: TxnResult, header: Option<Header>) -> TxnResponse {
    let mut is_before_write = result.results.iter().any(OpResult::has_written);
    nested_response(result, header, &mut is_before_write)
}

/// The operations before the first write report the revision before the transaction.
fn nested_response(
    result: TxnResult,
    last: Option<Header>,
    is_before_write: &mut bool,
) -> TxnResponse {
    let response = |result| {
        *is_before_write &= matches!(result, OpResult::Txn(_)) || !result.has_written();
        let header =
            last.map(|of| Header { revision: of.revision - i64::from(*is_before_write), ..of });
        let mut op = ResponseOp::default();
        match result {
            OpResult::Range(found) => op.response_range = Some(range_response(found, header)),
            OpResult::Put(previous) => {
                let prev_kv = previous.map(KeyValue::from);
                op.response_put = Some(PutResponse { header, prev_kv });
            }
            OpResult::Delete(count, previous) => {
                let deleted = count as i64;
                let prev_kvs = previous.into_iter().map(KeyValue::from).collect();
                op.response_delete_range = Some(DeleteRangeResponse { header, deleted, prev_kvs });
            }
            OpResult::Txn(nested) => {
                op.response_txn = Some(nested_response(nested, last, is_before_write))
            }
        }
        op
    };
    let responses = result.results.into_iter().map(response).collect();
    TxnResponse { header: last, succeeded: result.succeeded, responses }
}
