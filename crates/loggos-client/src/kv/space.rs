//! The operations on a key space.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::kv::{
    ALL_SPACES, Encoded, FEATURE_LEVEL, Query, QueryRequest, SpaceChange, SpaceRequest,
    check_space_name,
};

use super::{
    Alarm, Change, Delete, Header, KeyRange, KeyValue, KvError, LeaseId, LeaseStatus, Once,
    OpResult, Outcome, Put, Range, RangeResult, Rejection, Replied, Revision, Settings, SortBy,
    SpaceStatus, Txn, TxnResult,
};
use crate::client::bad_answer;
use crate::network::session::{Operation, Reply};
use crate::{Client, ClientError, ErrorCode, GroupId, ReadLevel, SubmitError};

/// Extracts the value from an outcome that matches `$shape`. Any other outcome becomes a
/// `BadAnswer` error.
macro_rules! unpack {
    ($replied:expr, $shape:pat => $value:expr) => {
        match $replied {
            Replied { header, value: $shape } => Ok(Replied { header, value: $value }),
            Replied { value, .. } => Err(KvError::Client($crate::ClientError::BadAnswer {
                target: "the key space".to_owned(),
                why: format!("{value:?}"),
            })),
        }
    };
}

pub(super) use unpack;

/// A client of one key space. It is cheap to clone, and calls run concurrently, in no set order.
///
/// Every call is retried until the client's `operation_timeout`, and reports failure as a
/// [`KvError`]. A change raises the cluster's feature level if it needs a higher one.
#[derive(Clone, Debug)]
pub struct KeySpace {
    client: Client,
    name: Arc<str>,
    level: ReadLevel,
    results: Option<Arc<dyn ResultLimit>>,
}

/// Limits the memory in which a gateway collects the results of one request.
#[doc(hidden)]
pub trait ResultLimit: std::fmt::Debug + Send + Sync + std::panic::RefUnwindSafe {
    /// Counts further keys of this size, or fails the read.
    fn admit(&self, bytes: usize) -> Result<(), ClientError>;
}

fn size_of_keys(kvs: &[KeyValue]) -> usize {
    kvs.iter().map(KeyValue::size).sum()
}

impl KeySpace {
    /// Opens the named key space, which is empty until its first change.
    ///
    /// # Errors
    /// [`ClientError::Options`] if the name is invalid.
    pub async fn open(client: &Client, name: &str) -> Result<KeySpace, ClientError> {
        check_space_name(name).map_err(ClientError::Options)?;
        let client = client.of_group(GroupId::of_log_name(name, client.group_count().await?));
        Ok(KeySpace { client, name: name.into(), level: ReadLevel::ReadIndex, results: None })
    }

    /// The names of the key spaces in the group of `client`, sorted. A token must be permitted to
    /// read `kv/*`.
    ///
    /// # Errors
    /// [`ErrorCode::BadRequest`] from a node that is too old to list them.
    pub async fn list(client: &Client) -> Result<Vec<String>, KvError> {
        let (name, level) = (ALL_SPACES.into(), ReadLevel::ReadIndex);
        let all = KeySpace { client: client.clone(), name, level, results: None };
        let replied = all.query(QueryRequest::list_spaces().query).await?;
        let found = unpack!(replied, Outcome::Range(found, None) => found)?.value;
        Ok(found.kvs.iter().map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect())
    }

    /// Returns a handle to the same key space that reads at this level. [`ReadLevel::Local`] is
    /// what etcd calls serializable.
    pub fn with_level(&self, level: ReadLevel) -> KeySpace {
        KeySpace { level, ..self.clone() }
    }

    /// Returns a handle whose ranges count against `limit`, page by page.
    #[doc(hidden)]
    pub fn with_result_limit(self, limit: Arc<dyn ResultLimit>) -> KeySpace {
        KeySpace { results: Some(limit), ..self }
    }

    /// The name of the key space.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The consistency level of this handle's reads.
    pub fn level(&self) -> ReadLevel {
        self.level
    }

    /// A client for the group that holds this key space.
    pub fn client(&self) -> &Client {
        &self.client
    }

    // ---- keys -------------------------------------------------------------------------------

    /// Returns the latest version of a key, or `None` if the key does not exist.
    pub async fn get(&self, key: impl Into<Bytes>) -> Result<Option<KeyValue>, KvError> {
        Ok(self.range(Range::new(KeyRange::key(key))).await?.value.kvs.pop())
    }

    /// Sets a key to a value, and returns the revision of the write.
    pub async fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<Revision, KvError> {
        Ok(self.txn(Txn::of(Put::new(key, value))).await?.header.revision)
    }

    /// Deletes keys, 1,048,576 at most, and returns how many there were.
    ///
    /// An empty prefix fails with [`Rejection::EmptyKey`]. [`KeySpace::delete_all`] deletes every
    /// key.
    pub async fn delete(&self, keys: KeyRange) -> Result<u64, KvError> {
        let done = self.txn(Txn::of(Delete::new(keys))).await?;
        let counts = done.value.results.iter().map(|result| match result {
            OpResult::Delete(count, _) => *count,
            _ => 0,
        });
        Ok(counts.sum())
    }

    /// Deletes keys like [`KeySpace::delete`], but refuses any range from the empty key.
    pub async fn delete_strict(&self, keys: KeyRange) -> Result<u64, KvError> {
        if keys.start.is_empty() {
            return Err(Rejection::EmptyKey.into());
        }
        self.delete(keys).await
    }

    /// Deletes every key, 1,048,576 at most, and returns how many there were.
    pub async fn delete_all(&self) -> Result<u64, KvError> {
        self.delete(KeyRange::starting_at("\0")).await
    }

    /// Reads a range of any size at a single revision. A large range is fetched in pages, and the
    /// read fails if that revision is compacted between pages.
    pub async fn range(&self, range: Range) -> Result<Replied<RangeResult>, KvError> {
        // Sorting across pages happens here, so a sort by value must fetch the values.
        let keys_only = range.keys_only && range.sort_by != SortBy::Value;
        let mut rest = Range { keys_only, ..range.clone() };
        let Replied { header, value: (mut all, mut next) } = self.page(rest.clone()).await?;
        if rest.revision == Revision::NONE {
            rest.revision = header.revision;
        }
        let (mut bytes, mut admitted) = (size_of_keys(&all.kvs), 0);
        loop {
            if let Some(limit) = self.results.as_ref().filter(|_| bytes > admitted) {
                limit.admit(bytes - std::mem::replace(&mut admitted, bytes))?;
            }
            let Some(start) = next else { break };
            rest.keys.start = start;
            rest.count_only |= all.has_more && range.is_in_key_order();
            let found;
            (found, next) = self.page(rest.clone()).await?.value;
            bytes += size_of_keys(&found.kvs);
            all.kvs.extend(found.kvs);
            all.count += found.count;
            all.has_more |= found.has_more;
            if range.limit > 0 {
                rest.finish(&mut all);
                bytes = size_of_keys(&all.kvs);
            }
        }
        range.finish(&mut all);
        Ok(Replied { header, value: all })
    }

    /// Reads as much of a range as fits in one reply. Also returns the key at which the rest
    /// begins.
    pub async fn page(
        &self,
        range: Range,
    ) -> Result<Replied<(RangeResult, Option<Bytes>)>, KvError> {
        let replied = self.query(Query::Range(range)).await?;
        unpack!(replied, Outcome::Range(found, next) => (found, next))
    }

    pub(super) async fn txn_in_one_reply(&self, txn: Txn) -> Result<Replied<TxnResult>, KvError> {
        let replied = if txn.writes() {
            self.change(Change::Txn(txn)).await?
        } else {
            self.query(Query::Txn(txn)).await?
        };
        unpack!(replied, Outcome::Txn(result) => result)
    }

    // ---- leases -----------------------------------------------------------------------------

    /// Grants a lease for `ttl`, rounded up to seconds. If `id` is `LeaseId::NONE`, a new id is
    /// assigned. Use [`Lease`](crate::recipes::Lease) to keep a lease alive automatically.
    pub async fn grant(&self, id: LeaseId, ttl: Duration) -> Result<Replied<LeaseStatus>, KvError> {
        let ttl_s = ttl.as_secs().saturating_add(u64::from(ttl.subsec_nanos() > 0));
        unpack!(self.change(Change::Grant(id, ttl_s)).await?, Outcome::Lease(lease) => lease)
    }

    /// Renews a lease: it lasts at least its time to live from the moment of this call.
    pub async fn keep_alive(&self, id: LeaseId) -> Result<Replied<LeaseStatus>, KvError> {
        unpack!(self.change_as(None, Change::KeepAlive(id)).await?, Outcome::Lease(lease) => lease)
    }

    /// Ends a lease, and deletes its keys in one revision.
    pub async fn revoke(&self, id: LeaseId) -> Result<Header, KvError> {
        Ok(self.change(Change::Revoke(id)).await?.header)
    }

    /// Returns the status of a lease, optionally with its keys.
    pub async fn lease(
        &self,
        id: LeaseId,
        with_keys: bool,
    ) -> Result<Replied<LeaseStatus>, KvError> {
        let ask = async |with_keys| {
            let replied = self.query(Query::Lease(id, with_keys)).await?;
            unpack!(replied, Outcome::Lease(lease) => lease)
        };
        match ask(with_keys).await {
            Err(KvError::Rejected(Rejection::TooManyKeys)) => {}
            replied => return replied,
        }
        // The lease's keys do not fit in one reply, so scan all keys and filter them by lease.
        let mut lease = ask(false).await?;
        let all = Range { keys_only: true, ..Range::new(KeyRange::prefix("")) };
        let all = self.range(Range { revision: lease.header.revision, ..all }).await?.value.kvs;
        lease.value.keys = all.into_iter().filter(|kv| kv.lease == id).map(|kv| kv.key).collect();
        Ok(lease)
    }

    /// The ids of all leases.
    pub async fn leases(&self) -> Result<Replied<Vec<LeaseId>>, KvError> {
        unpack!(self.query(Query::Leases).await?, Outcome::Leases(ids) => ids)
    }

    // ---- the key space as a whole -----------------------------------------------------------

    /// Returns the key space's sizes, settings and alarm state.
    pub async fn status(&self) -> Result<Replied<SpaceStatus>, KvError> {
        unpack!(self.query(Query::Status).await?, Outcome::Status(status) => status)
    }

    /// Drops the history below `revision`.
    pub async fn compact(&self, revision: Revision) -> Result<Header, KvError> {
        Ok(self.change(Change::Compact(revision)).await?.header)
    }

    /// Sets the key space's quota and how much history it keeps.
    pub async fn configure(&self, settings: Settings) -> Result<Header, KvError> {
        Ok(self.change(Change::Configure(settings)).await?.header)
    }

    /// Drops the key space with its keys, leases, history and settings, and returns whether it
    /// existed. Its watches fail with [`Rejection::Compacted`]. If the name is used again, the
    /// revisions continue, so that fencing tokens keep rising.
    pub async fn remove(&self) -> Result<bool, KvError> {
        Ok(self.administer(SpaceChange::Remove).await?.value)
    }

    /// Raises or clears an alarm, and returns whether that changed anything. The changes that an
    /// alarm blocks fail with [`Rejection::NoSpace`].
    pub async fn set_alarm(&self, alarm: Alarm, is_raised: bool) -> Result<bool, KvError> {
        Ok(self.administer(SpaceChange::SetAlarm(alarm, is_raised)).await?.value)
    }

    /// The alarms that were raised with [`KeySpace::set_alarm`].
    pub async fn raised_alarms(&self) -> Result<Vec<Alarm>, KvError> {
        let replied = match self.query(Query::list_alarms()).await {
            // A node that does not know the query cannot have such alarms.
            Err(KvError::Client(ClientError::Server { code: ErrorCode::BadRequest, .. })) => {
                return Ok(Vec::new());
            }
            replied => replied?,
        };
        let found = unpack!(replied, Outcome::Range(found, None) => found)?.value;
        Ok(found.kvs.iter().filter_map(|kv| Alarm::decode(&kv.key)).collect())
    }

    pub(super) async fn administer(&self, change: SpaceChange) -> Result<Replied<bool>, KvError> {
        unpack!(self.send_once(change).await?, Outcome::Txn(result) => result.succeeded)
    }

    /// Applies an arbitrary change exactly once.
    pub async fn change(&self, change: Change) -> Result<Replied<Outcome>, KvError> {
        self.send_once(SpaceChange::Keys(change)).await
    }

    /// Applies a change using the caller's own client name and sequence number for deduplication.
    /// Without them, each retry may apply the change again.
    pub async fn change_as(
        &self,
        once: Option<Once>,
        change: Change,
    ) -> Result<Replied<Outcome>, KvError> {
        self.send(once, SpaceChange::Keys(change)).await
    }

    async fn send_once(&self, change: SpaceChange) -> Result<Replied<Outcome>, KvError> {
        let (options, shared) = self.client.for_keys();
        let (once, _open) = shared.begin(options.operation_timeout);
        self.send(Some(once), change).await
    }

    async fn send(
        &self,
        once: Option<Once>,
        change: SpaceChange,
    ) -> Result<Replied<Outcome>, KvError> {
        let request = SpaceRequest { space: self.name.as_ref().to_owned(), once, change };
        request.validate()?;
        let block = request.to_block();
        let level = request.feature_level(block.len());
        let operation = Operation::Keys(None, block.into());
        match self.ask(&operation).await {
            // An older node reports an unknown kind of change as a bad request.
            Err(KvError::Client(ClientError::Server { code, .. }))
                if code == ErrorCode::Unsupported
                    || (code == ErrorCode::BadRequest && level > FEATURE_LEVEL) =>
            {
                // Boxed, so that this rare branch does not enlarge the future of every call.
                Box::pin(self.upgrade(level)).await?;
                self.ask(&operation).await
            }
            replied => replied,
        }
    }

    /// Raises the feature level if necessary. After an error the change itself has had no effect.
    async fn upgrade(&self, level: u16) -> Result<(), ClientError> {
        let _turn = self.client.for_keys().1.upgrade.lock().await;
        if self.client.status().await?.feature_level >= level {
            return Ok(());
        }
        self.client.require_feature_level("this change of keys", level).await
    }

    pub(super) async fn query(&self, query: Query) -> Result<Replied<Outcome>, KvError> {
        let request = QueryRequest { space: self.name.as_ref().to_owned(), query };
        request.validate()?;
        let mut encoded = Vec::with_capacity(128);
        request.put(&mut encoded);
        self.ask(&Operation::Keys(Some(self.level), encoded.into())).await
    }

    async fn ask(&self, operation: &Operation) -> Result<Replied<Outcome>, KvError> {
        match self.client.ask(operation).await? {
            (Reply::Keys { term, leader, reply }, _) => {
                let header = Header { revision: reply.revision, slot: reply.slot, term, leader };
                match reply.outcome {
                    Outcome::Rejected(rejection) => Err(rejection.into()),
                    value => Ok(Replied { header, value }),
                }
            }
            (Reply::Invalid(SubmitError::TooLarge { .. }), _) => Err(Rejection::TooLarge.into()),
            (other, target) => Err(bad_answer(target, &other).into()),
        }
    }
}
