//! Atomic appends to several logs, in any groups.
//!
//! Readers get either all of a transaction's records or none. Until its outcome is known, reads of
//! its logs stop before its first record. The records of an aborted transaction keep their
//! positions, which readers skip like the gaps of a [compacted](crate::compaction) log.
//!
//! ```no_run
//! # use loggos_client::{Client, LogId};
//! # async fn example(client: Client, orders: LogId, invoices: LogId)
//! # -> Result<(), Box<dyn std::error::Error>> {
//! let appended = client
//!     .transaction()
//!     .append(orders, &["order 17: paid"])
//!     .append(invoices, &["invoice for order 17"])
//!     .commit()
//!     .await?;
//! println!("the invoice is at position {}", appended[1].first);
//! # Ok(()) }
//! ```

use bytes::Bytes;
pub use loggos_protocol::transaction::OpenTransaction;
use loggos_protocol::transaction::{
    Claim, Ending, GroupSet, ProducerHeader, Stage, TIMEOUT_MS_MAX, TransactionChange,
    TransactionRejection, Transactor,
};
use loggos_protocol::{ErrorCode, GROUPS_MAX, GroupId, LogId, ReadLevel};

use crate::client::block_of;
use crate::idle_ids::ClaimedId;
use crate::{
    AppendError, AppendOptions, Appended, AsRecord, Client, ClientError, ProduceError, SubmitError,
};

/// The prefix of this library's transactional ids. The home's number and a random number follow.
const ID_PREFIX: &str = "native/";

/// A transaction times out after this many times the client's `operation_timeout`: once each for
/// joining, appending and committing.
const STEPS: u64 = 3;

/// Why a transaction has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// One of the appends has failed. No reader gets any of the records, even if `source` says that
    /// the outcome of that append is unknown.
    #[error("append {index} of the transaction failed, so nothing was committed: {source}")]
    #[non_exhaustive]
    Append {
        /// The index of the append, in the order in which the appends were added.
        index: usize,
        /// Why it has failed.
        source: AppendError,
    },
    /// The transaction could not begin, or has timed out. No reader gets any of the records.
    #[error("the transaction was not committed: {0}")]
    Aborted(ClientError),
    /// The commit was sent, but not answered. [`Client::transaction_outcome`] can find out more.
    #[error("the outcome of the transaction {id} is unknown: {why}")]
    #[non_exhaustive]
    OutcomeUnknown {
        /// The id under which to look the outcome up.
        id: String,
        /// Why no definite reply was received.
        why: String,
    },
}

impl TransactionError {
    /// Whether it is certain that the transaction has not committed, and never will.
    pub fn is_aborted(&self) -> bool {
        !matches!(self, TransactionError::OutcomeUnknown { .. })
    }
}

impl From<ClientError> for TransactionError {
    fn from(error: ClientError) -> TransactionError {
        TransactionError::Aborted(error)
    }
}

fn refused(refusal: TransactionRejection) -> TransactionError {
    let code = match refusal {
        TransactionRejection::TooManyIds | TransactionRejection::TooManyOpen => {
            ErrorCode::LimitReached
        }
        _ => ErrorCode::Unavailable,
    };
    TransactionError::Aborted(ClientError::Server { code, text: refusal.to_string() })
}

#[derive(Clone, Debug)]
struct Part {
    log: LogId,
    options: AppendOptions,
    records: u32,
    block: Result<Bytes, SubmitError>,
}

/// The appends of one transaction. Nothing is sent before [`Transaction::commit`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    client: Client,
    parts: Vec<Part>,
}

impl Transaction {
    /// Adds an append, which has the usual limits. A log may have several, which keep their order.
    pub fn append<R: AsRecord>(self, log: LogId, records: &[R]) -> Transaction {
        self.append_if(log, AppendOptions::default(), records)
    }

    /// Like [`Transaction::append`], but the whole transaction aborts unless the conditions hold.
    ///
    /// They are checked when the append is applied, not at the commit. `if_tail` counts undecided
    /// and aborted records too, and a raised fence stays raised even if the transaction aborts. In
    /// a transaction without fences, an `if_tail` that is out of date from the start appends
    /// nothing to any log.
    pub fn append_if<R: AsRecord>(
        mut self,
        log: LogId,
        options: AppendOptions,
        records: &[R],
    ) -> Transaction {
        let (block, records) = (block_of(records), records.len() as u32);
        self.parts.push(Part { log, options, records, block });
        self
    }

    /// Appends all records and commits them. Returns the positions of each append once the decision
    /// is durable. The transaction runs to its end even if the future is dropped.
    ///
    /// # Errors
    /// [`TransactionError`]. Use [`TransactionError::is_aborted`] before trying again.
    pub async fn commit(self) -> Result<Vec<Appended>, TransactionError> {
        let mut blocks = Vec::with_capacity(self.parts.len());
        for (index, part) in self.parts.iter().enumerate() {
            let invalid =
                |error| TransactionError::Append { index, source: AppendError::Invalid(error) };
            blocks.push(part.block.clone().map_err(invalid)?);
        }
        // Without its own task, a cancelled transaction would hold up readers until its timeout.
        tokio::spawn(self.run(blocks)).await.unwrap_or_else(|error| {
            Err(TransactionError::OutcomeUnknown { id: String::new(), why: error.to_string() })
        })
    }

    async fn run(self, blocks: Vec<Bytes>) -> Result<Vec<Appended>, TransactionError> {
        let Some(first) = self.parts.first() else { return Ok(Vec::new()) };
        // If all logs are in the home, no message has to travel between groups.
        let home = self.client.of_group(first.log.group());
        home.enable_transactions().await?;
        self.check_tails().await?;
        let id = begin(&home, self.parts.iter().map(|part| part.log.group()).collect()).await?;
        let appended = self.append_all(id.user, blocks).await;
        let ending = Ending { commits: appended.is_ok(), number: None };
        let ended =
            home.change_transaction(TransactionChange::End(id.name.clone(), id.user, ending));
        let why = match ended.await {
            Ok(Ok(standing)) => {
                let idle = ClaimedId { user: standing.transactor, ..id };
                home.idle_ids().lock().entry(first.log.group()).or_default().push(idle);
                return appended;
            }
            _ if appended.is_err() => return appended,
            // A full table may have dropped the id after an earlier attempt had committed.
            Ok(Err(refusal @ TransactionRejection::UnknownProducer)) => refusal.to_string(),
            Ok(Err(refusal)) => return Err(refused(refusal)),
            Err(error) => error.to_string(),
        };
        Err(TransactionError::OutcomeUnknown { id: id.name, why })
    }

    /// Fails if a log is already past its `if_tail`. Otherwise the other appends would leave
    /// aborted records, and their conditions would fail in the caller's next attempt.
    async fn check_tails(&self) -> Result<(), TransactionError> {
        // A writer that has been fenced must learn that, and not that the tail has moved.
        if self.parts.len() == 1 || self.parts.iter().any(|part| part.options.fence.is_some()) {
            return Ok(());
        }
        let lookups = self.parts.iter().enumerate().filter_map(|(index, part)| {
            let (expected, log) = (part.options.if_tail?, self.client.of_log(part.log));
            Some((index, expected, tokio::spawn(async move { log.tail(ReadLevel::Lease).await })))
        });
        for (index, expected, lookup) in Vec::from_iter(lookups) {
            // The append itself reports any other problem.
            if let Ok(Ok(tail)) = lookup.await
                && tail > expected
            {
                let source = AppendError::TailMoved { tail };
                return Err(TransactionError::Append { index, source });
            }
        }
        Ok(())
    }

    async fn append_all(
        &self,
        user: Transactor,
        blocks: Vec<Bytes>,
    ) -> Result<Vec<Appended>, TransactionError> {
        let (header, mut queued) = (Some(ProducerHeader::unsequenced(user)), Vec::new());
        for (part, block) in self.parts.iter().zip(blocks) {
            let log = self.client.of_log(part.log);
            queued.push(
                log.queue_producer_block((block, part.records), part.options, header, None).await,
            );
        }
        let mut appended = Vec::with_capacity(queued.len());
        for (index, (append, part)) in queued.into_iter().zip(&self.parts).enumerate() {
            let first = append.await.map_err(|error| match error {
                ProduceError::Append(source) => TransactionError::Append { index, source },
                _ => refused(TransactionRejection::Fenced),
            })?;
            appended.push(Appended { first, count: part.records });
        }
        Ok(appended)
    }
}

/// Opens a transaction with these participants, under an idle id or else a new one.
async fn begin(home: &Client, groups: GroupSet) -> Result<ClaimedId, TransactionError> {
    let (group, options) = (home.log().group(), home.for_keys().0);
    let join = async |id: ClaimedId| {
        let join = TransactionChange::Join(id.name.clone(), id.user, groups);
        Ok::<_, ClientError>(match home.change_transaction(join).await? {
            Ok(_) => Ok(id),
            Err(refusal @ TransactionRejection::TooManyOpen) => {
                home.idle_ids().lock().entry(group).or_default().push(id);
                Err(refusal)
            }
            Err(refusal) => Err(refusal),
        })
    };
    let idle = home.idle_ids().lock().get_mut(&group).and_then(Vec::pop);
    // The home forgets an id that has been idle for long.
    if let Some(id) = idle
        && let joined @ (Ok(_) | Err(TransactionRejection::TooManyOpen)) = join(id).await?
    {
        return joined.map_err(refused);
    }
    let random = home.draw_unique();
    let timeout_ms = u64::try_from(options.operation_timeout.as_millis()).unwrap_or(u64::MAX);
    let timeout_ms = timeout_ms.saturating_mul(STEPS).clamp(1, TIMEOUT_MS_MAX);
    let claim = Claim { nonce: home.draw_nonce(), timeout_ms, expected: None };
    let name = format!("{ID_PREFIX}{group}/{random:032x}");
    let claimed = home.change_transaction(TransactionChange::Claim(name.clone(), claim)).await?;
    let id = ClaimedId { name, user: claimed.map_err(refused)?.transactor };
    join(id).await?.map_err(refused)
}

/// # Appending to several logs atomically
impl Client {
    /// Starts an empty [transaction](crate::transaction).
    pub fn transaction(&self) -> Transaction {
        Transaction { client: self.clone(), parts: Vec::new() }
    }

    /// Finds out whether the transaction of a [`TransactionError::OutcomeUnknown`] has committed.
    /// If it is still undecided, this aborts it. Returns `None` if the cluster does not know the
    /// id, which it keeps for 15 minutes. Use the access token that has run the transaction.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn transaction_outcome(&self, id: &str) -> Result<Option<bool>, ClientError> {
        let group =
            id.strip_prefix(ID_PREFIX).and_then(|rest| rest.split_once('/')?.0.parse().ok());
        let Some(group) = group.filter(|group: &u16| usize::from(*group) < GROUPS_MAX) else {
            return Ok(None);
        };
        let home = self.of_group(GroupId(group));
        if !home.may_have_transactions().await? {
            return Ok(None);
        }
        loop {
            let Some(report) = home.describe_transaction(id).await? else { return Ok(None) };
            if report.stage != Stage::Open {
                return Ok(Some(report.stage == Stage::Committed));
            }
            // This raises the epoch, so delayed requests cannot commit an empty transaction later.
            let ending = Ending { commits: false, number: None };
            let abort = TransactionChange::End(id.to_owned(), report.standing.transactor, ending);
            if home.change_transaction(abort).await? == Err(TransactionRejection::NotOwner) {
                return Ok(None);
            }
        }
    }
}
