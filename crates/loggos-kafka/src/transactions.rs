//! Passes Kafka's requests about transactions on to the homes of their ids.
//!
//! The nodes hold all state, so any broker can act as the coordinator of any id. A connection only
//! remembers what its own requests have joined.

use std::sync::PoisonError;

use loggos_client::{Client, ClientError, ErrorCode, GroupId};
use loggos_protocol::transaction::{
    self, Ending, GroupSet, ID_BYTES_MAX, KAFKA_PREFIX, Standing, TransactionChange,
    TransactionRejection, Transactor,
};

use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader};

/// Reads a producer id and its epoch. Negative ones match no producer.
pub(crate) fn read_transactor(input: &mut Reader) -> Decoded<Transactor> {
    Ok(Transactor { producer: input.i64()? as u64, epoch: input.i16()? as u16 })
}

/// A transactional id that the caller may use.
pub(crate) struct TransactionalId<'a> {
    caller: &'a Caller,
    /// The id with its prefix, as the nodes and access tokens know it.
    pub(crate) name: String,
    pub(crate) home: GroupId,
}

impl<'a> TransactionalId<'a> {
    pub(crate) fn new(caller: &'a Caller, id: &str) -> Result<TransactionalId<'a>, Code> {
        let name = format!("{KAFKA_PREFIX}{id}");
        if !transaction::permits(caller.account.token(), &name) {
            return Err(Code::TransactionalIdAuthorizationFailed);
        }
        if id.is_empty() || name.len() > ID_BYTES_MAX {
            return Err(Code::InvalidRequest);
        }
        Ok(TransactionalId { caller, home: GroupId::of_log_name(&name, caller.app.homes), name })
    }

    /// The caller's client for the home, once the cluster has the feature level.
    async fn client(&self) -> Result<Client, Code> {
        self.caller.app.client.enable_transactions().await.map_err(|error| {
            tracing::warn!(%error, "transactional Kafka producers have to wait");
            Code::CoordinatorLoadInProgress
        })?;
        Ok(self.caller.client.of_group(self.home))
    }

    async fn try_change(
        &self,
        change: TransactionChange,
    ) -> Result<Result<Standing, TransactionRejection>, Code> {
        self.client().await?.change_transaction(change).await.map_err(code_of_error)
    }

    pub(crate) async fn change(&self, change: TransactionChange) -> Result<Standing, Code> {
        self.try_change(change).await?.map_err(code_of_refusal)
    }

    /// Adds participants to the open transaction, or begins one with them.
    pub(crate) async fn join(&self, user: Transactor, groups: GroupSet) -> Result<(), Code> {
        // If the request fails, the connection no longer knows which transaction is open.
        let before = self.caller.last_join.of(user);
        self.caller.last_join.set(None);
        let standing =
            self.change(TransactionChange::Join(self.name.clone(), user, groups)).await?;
        let earlier = before.filter(|(of, _)| *of == standing).map_or(0, |(_, groups)| groups.0);
        self.caller.last_join.set(Some((standing, GroupSet(earlier | groups.0))));
        Ok(())
    }

    /// Joins `group`, unless this connection has done so. That can be known only in the newer
    /// protocol, where an epoch has one transaction. `more` is joined in the same request.
    pub(crate) async fn join_implicitly(
        &self,
        user: Transactor,
        group: GroupId,
        more: GroupSet,
    ) -> Result<(), Code> {
        if self.caller.last_join.of(user).is_some_and(|(_, joined)| joined.contains(group)) {
            return Ok(());
        }
        Box::pin(self.join(user, more.iter().chain([group]).collect())).await
    }

    /// Ends the transaction in the newer protocol, and returns the next epoch.
    ///
    /// On a busy host, Java's client can send a commit ahead of the transaction's first batch. It
    /// would treat `INVALID_TXN_STATE` as fatal, whereas a retry waits for the batches. So a commit
    /// without an open transaction fails for good only the second time.
    pub(crate) async fn end(&self, user: Transactor, commits: bool) -> Result<Transactor, Code> {
        let end = TransactionChange::End(self.name.clone(), user, Ending { commits, number: None });
        let ended = self.try_change(end).await?;
        if ended == Err(TransactionRejection::NotOpen) {
            let early = self.caller.early_committer.lock();
            if early.unwrap_or_else(PoisonError::into_inner).replace(user) != Some(user) {
                return Err(Code::CoordinatorLoadInProgress);
            }
        }
        Ok(ended.map_err(code_of_refusal)?.transactor)
    }

    /// Ends the transaction in the older protocol, whose request does not say which one it means.
    ///
    /// A delayed request could otherwise decide a later transaction. So it applies only to the one
    /// that this connection has joined. If there is none, it applies to the one that is current
    /// now, and the connection cancels the request if its client has gone by then.
    pub(crate) async fn end_in_epoch(&self, user: Transactor, commits: bool) -> Result<(), Code> {
        let joined = self.caller.last_join.of(user);
        self.caller.last_join.set(None);
        let number = match joined {
            Some((standing, _)) => standing.number,
            None => {
                let found = self.client().await?.describe_transaction(&self.name).await;
                let found = found.map_err(code_of_error)?.ok_or(Code::InvalidProducerIdMapping)?;
                tokio::task::yield_now().await;
                found.standing.number
            }
        };
        let ending = Ending { commits, number: Some(number) };
        self.change(TransactionChange::End(self.name.clone(), user, ending)).await.map(drop)
    }
}

fn code_of_refusal(refusal: TransactionRejection) -> Code {
    match refusal {
        TransactionRejection::UnknownProducer => Code::InvalidProducerIdMapping,
        TransactionRejection::Fenced => Code::ProducerFenced,
        TransactionRejection::NotOpen => Code::InvalidTxnState,
        TransactionRejection::NotOwner => Code::TransactionalIdAuthorizationFailed,
        // A client that is still waiting retries, and then reaches the current transaction.
        TransactionRejection::Stale
        | TransactionRejection::TooManyIds
        | TransactionRejection::TooManyOpen
        | TransactionRejection::PauseLapsed => Code::CoordinatorLoadInProgress,
    }
}

/// Every request may be repeated, so any other error makes the client retry.
pub(crate) fn code_of_error(error: ClientError) -> Code {
    match error {
        ClientError::Server { code: ErrorCode::Denied | ErrorCode::Unauthenticated, .. } => {
            Code::TransactionalIdAuthorizationFailed
        }
        _ => Code::CoordinatorNotAvailable,
    }
}

/// The code for a client that may predate [`Code::ProducerFenced`].
pub(crate) fn code_for<T>(result: &Result<T, Code>, knows_fenced: bool) -> Code {
    match result {
        Ok(_) => Code::None,
        Err(Code::ProducerFenced) if !knows_fenced => Code::InvalidProducerEpoch,
        Err(code) => *code,
    }
}
