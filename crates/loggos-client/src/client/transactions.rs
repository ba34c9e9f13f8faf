//! The client's requests about transactions. [`crate::transaction`] builds on them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::transaction::{
    BEYOND_EVERY_TAIL, FEATURE_LEVEL, IDS_LIMIT, IdReport, OpenTransaction, Outcomes,
    ProducerHeader, Standing, TransactionChange, TransactionRejection, TransactionReply,
    TransactionRequest, Transactor,
};
use loggos_protocol::{FenceGuard, GroupId, Position, ReadLevel};
use tokio::time::timeout;

use super::{Client, bad_answer, block_of};
use crate::appending::block_headers::BlockHeaders;
use crate::network::session::{Operation, Reply};
use crate::{
    AppendError, AppendOptions, AsRecord, ClientError, ClusterStatus, QueuedAppend, ReadOptions,
};

const LISTING_TIME_MAX: Duration = Duration::from_secs(2);

pub(crate) fn unexpected(reply: &TransactionReply) -> ClientError {
    ClientError::BadAnswer { target: "a node".to_owned(), why: format!("{reply:?}") }
}

/// # Inspecting and aborting transactions
impl Client {
    /// Raises the cluster's feature level to 9 if it is lower, which cannot be undone. That needs
    /// an administrator's token, and every member must know the level. A client's first
    /// [transaction](Client::transaction) calls this.
    ///
    /// # Errors
    /// When the cluster does not answer, or its level cannot be raised.
    pub async fn enable_transactions(&self) -> Result<(), ClientError> {
        if !self.inner.has_transactions.load(Ordering::Relaxed) {
            Box::pin(self.require_feature_level("a transaction", FEATURE_LEVEL)).await?;
            self.inner.has_transactions.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The log's *stable position*: that of its first record in an open transaction, or else its
    /// tail. Reads stop there. This needs the permission `read`.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn stable_position(&self, level: ReadLevel) -> Result<Position, ClientError> {
        let options = ReadOptions { level, ..ReadOptions::default() };
        Ok(self.read(BEYOND_EVERY_TAIL, options).await?.stable())
    }

    /// The open transactions, the oldest first, and up to 100 of each group.
    ///
    /// It asks the groups that have a leader according to `status`, and leaves out those that do
    /// not answer promptly. So it also finds a transaction that waits for a home without a quorum.
    pub async fn open_transactions(&self, status: &ClusterStatus) -> Vec<OpenTransaction> {
        let mut by_id = BTreeMap::<String, OpenTransaction>::new();
        for group in status.all_groups().iter().filter(|group| group.leader.is_some()) {
            let mut limits = group.nodes.iter().flat_map(|of| &of.status).flat_map(|of| &of.limits);
            if !limits.any(|limit| limit.name == IDS_LIMIT) {
                continue;
            }
            let client = self.of_group(GroupId(group.group.unwrap_or(0)));
            let listed = timeout(LISTING_TIME_MAX, client.open_in_group(None)).await;
            for open in listed.into_iter().flatten().flatten() {
                let logs = open.logs.clone();
                by_id
                    .entry(open.id.clone())
                    .and_modify(|known| known.logs.extend(logs))
                    .or_insert(open);
            }
        }
        let mut all = Vec::from_iter(by_id.into_values());
        all.sort_by_key(|open| Reverse(open.age_ms));
        all
    }

    /// Aborts the open transaction of a transactional id, and fences its producer. `home` is the
    /// group that decides it. Returns whether a transaction was open. Needs the permission `admin`.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn abort_transaction(&self, home: GroupId, id: &str) -> Result<bool, ClientError> {
        let (home, abort) = (self.of_group(home), TransactionChange::Abort(id.to_owned()));
        Ok(home.may_have_transactions().await? && home.change_transaction(abort).await?.is_ok())
    }

    /// Whether this client's group has the feature level. An older node would close the connection
    /// on a request about transactions.
    #[doc(hidden)]
    pub async fn may_have_transactions(&self) -> Result<bool, ClientError> {
        Ok(self.inner.has_transactions.load(Ordering::Relaxed)
            || self.status().await?.feature_level >= FEATURE_LEVEL)
    }

    /// A new random number. A transport need only tell clients apart, so it may repeat itself.
    pub(crate) fn draw_unique(&self) -> u128 {
        let count = self.inner.draws.fetch_add(1, Ordering::Relaxed);
        let scattered = count.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.inner.options.transport.draw_client_nonce() ^ u128::from(scattered)
    }

    /// A random number that identifies a claim or a pause, and its retries.
    pub(crate) fn draw_nonce(&self) -> u64 {
        let random = self.draw_unique();
        (random ^ random >> 64) as u64
    }

    /// Sends a request to this client's group.
    #[doc(hidden)]
    pub async fn ask_transactions(
        &self,
        asked: TransactionRequest,
    ) -> Result<TransactionReply, ClientError> {
        match self.ask(&Operation::Transactions(Box::new(asked))).await? {
            (Reply::Transactions(reply), _) => Ok(*reply),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// Applies a change at this client's group, which must be the home of its id.
    #[doc(hidden)]
    pub async fn change_transaction(
        &self,
        change: TransactionChange,
    ) -> Result<Result<Standing, TransactionRejection>, ClientError> {
        match self.ask_transactions(TransactionRequest::Change(change)).await? {
            TransactionReply::Changed(result) => Ok(result),
            other => Err(unexpected(&other)),
        }
    }

    /// Describes an id of which this client's group is the home.
    #[doc(hidden)]
    pub async fn describe_transaction(&self, id: &str) -> Result<Option<IdReport>, ClientError> {
        match self.ask_transactions(TransactionRequest::Describe(id.to_owned())).await? {
            TransactionReply::Ids(mut found) => Ok(found.pop()),
            other => Err(unexpected(&other)),
        }
    }

    /// The transactions that are open in this client's group, or only that of one producer id.
    #[doc(hidden)]
    pub async fn open_in_group(
        &self,
        producer: Option<u64>,
    ) -> Result<Vec<OpenTransaction>, ClientError> {
        match self.ask_transactions(TransactionRequest::ListOpen(producer)).await? {
            TransactionReply::Open(open) => Ok(open),
            other => Err(unexpected(&other)),
        }
    }

    /// The records at these positions of this client's log that have not committed. A later page
    /// may have been read at a later time.
    ///
    /// # Errors
    /// [`ClientError::Trimmed`] if the first outcomes are no longer known.
    #[doc(hidden)]
    pub async fn outcomes(&self, positions: Range<u64>) -> Result<Outcomes, ClientError> {
        let mut all = Outcomes { known: positions.start..positions.start, ..Outcomes::default() };
        while all.known.end < positions.end {
            let from = all.known.end;
            let page =
                match self.ask_transactions(TransactionRequest::Outcomes(self.log, from)).await? {
                    TransactionReply::Outcomes(page) if page.known.start > from => {
                        return Err(ClientError::Trimmed { first: Position(page.known.start) });
                    }
                    TransactionReply::Outcomes(page) if page.known.end > from => page,
                    other => return Err(unexpected(&other)),
                };
            all.known.end = page.known.end;
            all.open.extend(page.open);
            all.aborted.extend(page.aborted);
        }
        Ok(all)
    }

    /// Like [`Client::queue_guarded_block`], with a header that may name a transaction.
    #[doc(hidden)]
    pub async fn queue_producer_block(
        &self,
        (block, records): (Bytes, u32),
        options: AppendOptions,
        producer: Option<ProducerHeader>,
        guard: Option<FenceGuard>,
    ) -> QueuedAppend {
        self.queue_with_headers(block, records, options, BlockHeaders { guard, producer }).await
    }

    /// Queues an append within the open transaction of `user`.
    #[doc(hidden)]
    pub async fn queue_in_transaction<R: AsRecord>(
        &self,
        user: Transactor,
        options: AppendOptions,
        records: &[R],
    ) -> QueuedAppend {
        let header = Some(ProducerHeader::unsequenced(user));
        match block_of(records) {
            Ok(block) => {
                self.queue_producer_block((block, records.len() as u32), options, header, None)
                    .await
            }
            Err(error) => QueuedAppend::failed(AppendError::Invalid(error)),
        }
    }
}
