//! Finds the end of a partition for `read_committed`, once decided outcomes have reached it.
//!
//! An outcome reaches the groups of a transaction one by one. A worker may therefore see the
//! offsets of a transaction while its changelog records are still undecided. If it took the stable
//! position for the changelog's end, it would continue with an outdated state.
//!
//! Some clients send a request for each partition, and their fetches queue up behind those. So the
//! time limit applies to each cause of delay as well as to each request.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId, Position, ReadLevel};
use loggos_protocol::transaction::{OpenTransaction, Stage, TransactionReply, TransactionRequest};
use rustc_hash::FxHashMap;
use tokio::time::{Instant, sleep, timeout_at};

/// How long a request waits in all. That covers an election and a repeated delivery. After that it
/// fails, and the client asks again.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Awaited {
    /// A reply from the home of a transaction.
    Reply { home: GroupId },
    /// An outcome that is on its way from the home to the group of the log.
    Outcome { home: GroupId, to: GroupId },
}

/// The transaction that holds up a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Holder {
    producer: u64,
    /// The position of its first record in the log, which may have been trimmed.
    first: Position,
}

/// The waits that requests have given up, each with the time when it began. They continue in the
/// background, and are forgotten as soon as they end.
#[derive(Clone, Debug, Default)]
pub(crate) struct OutcomeWaits(Arc<Mutex<FxHashMap<Awaited, Instant>>>);

impl OutcomeWaits {
    /// Returns the stable position of the client's log. Below `tail`, it first waits for the
    /// outcomes that are decided but have yet to arrive. Fails if any may be missing at `deadline`.
    pub(crate) async fn find_stable(
        &self,
        log: &Client,
        tail: Position,
        deadline: Instant,
    ) -> Result<Position, ClientError> {
        let mut stable = log.stable_position(ReadLevel::ReadIndex).await?;
        let mut previous = None;
        let late = || ClientError::Unavailable { why: "a transaction's outcome is late".into() };
        while stable < tail {
            let holder = timeout_at(deadline, find_holder(log, stable)).await;
            let holder = holder.map_err(|_| late())??;
            match holder {
                Some(_) if previous == holder => break,
                Some(holder) => self.settle(log, holder, deadline).await.ok_or_else(late)?,
                None => {}
            }
            // Even if the producer's transaction was open, it may be a later one than the holder.
            let again = timeout_at(deadline, log.stable_position(ReadLevel::ReadIndex));
            let newer = again.await.map_err(|_| late())??;
            // After a trim, several transactions can hold up the log at its first position.
            let may_have_successor = holder.is_some_and(|holder| holder.first < stable);
            if newer == stable && !may_have_successor {
                break;
            }
            (stable, previous) = (newer, holder);
        }
        Ok(stable)
    }

    /// Waits for the outcome of the holder's transaction, unless that is still open at its home.
    /// Returns `None` after an error or a timeout.
    async fn settle(&self, log: &Client, holder: Holder, deadline: Instant) -> Option<()> {
        let listed = timeout_at(deadline, log.open_in_group(Some(holder.producer)));
        let Some(open) = listed.await.ok()?.ok()?.pop() else { return Some(()) };
        let (home, to, number) = (GroupId(open.home), log.log().group(), open.number);
        let (at_home, own) = (log.of_group(home), log.clone());
        let ask = move || has_ended(at_home.clone(), open.clone());
        if self.wait(Awaited::Reply { home }, deadline, ask).await? {
            let poll = move || await_outcome(own.clone(), holder.producer, number);
            self.wait(Awaited::Outcome { home, to }, deadline, poll).await?;
        }
        Some(())
    }

    /// Runs `attempt` until `deadline`, or until an earlier wait for the same thing has lasted
    /// [`WAIT_MAX`].
    async fn wait<T, F>(
        &self,
        awaited: Awaited,
        deadline: Instant,
        attempt: impl Fn() -> F + Send + 'static,
    ) -> Option<T>
    where
        F: Future<Output = Result<T, ClientError>> + Send,
    {
        let now = Instant::now();
        let began_at = self.lock().get(&awaited).copied().unwrap_or(now);
        let deadline = deadline.min(began_at + WAIT_MAX);
        if deadline <= now {
            return None;
        }
        if let Ok(Ok(result)) = timeout_at(deadline, attempt()).await {
            return Some(result);
        }
        let mut given_up = self.lock();
        given_up.entry(awaited).or_insert_with(|| {
            let waits = self.clone();
            tokio::spawn(async move {
                while attempt().await.is_err_and(|error| may_pass(&error)) {
                    sleep(POLL_INTERVAL_MAX).await;
                }
                waits.lock().remove(&awaited);
            });
            now
        });
        None
    }

    fn lock(&self) -> MutexGuard<'_, FxHashMap<Awaited, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a later attempt may succeed.
fn may_pass(error: &ClientError) -> bool {
    !matches!(error, ClientError::Server { code, .. } if !code.is_retryable())
}

/// The oldest transaction that holds up the log at `stable`. A native transaction has no producer,
/// and is neither found nor waited for.
async fn find_holder(log: &Client, stable: Position) -> Result<Option<Holder>, ClientError> {
    let asked = TransactionRequest::Producers(log.log());
    let TransactionReply::Producers(producers) = log.ask_transactions(asked).await? else {
        return Ok(None);
    };
    Ok(producers.iter().find_map(|listed| {
        let first = Position(listed.open_from?);
        (first <= stable).then_some(Holder { producer: listed.transactor.producer, first })
    }))
}

async fn has_ended(home: Client, open: OpenTransaction) -> Result<bool, ClientError> {
    let report = home.describe_transaction(&open.id).await?;
    Ok(report.is_none_or(|of| of.stage != Stage::Open || of.standing.number != open.number))
}

/// Waits until the producer's transaction with this number is no longer open in the client's group.
async fn await_outcome(group: Client, producer: u64, number: u64) -> Result<(), ClientError> {
    let mut interval = POLL_INTERVAL_MIN;
    while group.open_in_group(Some(producer)).await?.iter().any(|open| open.number == number) {
        sleep(interval).await;
        interval = POLL_INTERVAL_MAX.min(2 * interval);
    }
    Ok(())
}
