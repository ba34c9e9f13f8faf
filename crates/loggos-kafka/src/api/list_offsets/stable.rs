//! Finds the end of a partition for `read_committed`, once decided outcomes have reached it.
//!
//! An outcome reaches the groups of a transaction one by one. A worker may therefore see the
//! offsets of a transaction while its changelog records are still undecided. If it took the stable
//! position for the changelog's end, it would continue with an outdated state.

use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId, Position, ReadLevel};
use loggos_protocol::transaction::{Stage, TransactionReply, TransactionRequest};
use tokio::time::{Instant, sleep, timeout_at};

/// How long a request waits in all. That covers an election and a repeated delivery. After that, a
/// group that is unavailable must not keep clients from learning the stable position.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Returns the stable position of the client's log. Below `tail`, it first waits until `deadline`
/// for the outcomes that are decided but have yet to arrive.
pub(super) async fn find(
    log: &Client,
    tail: Position,
    deadline: Instant,
) -> Result<Position, ClientError> {
    let mut stable = log.stable_position(ReadLevel::ReadIndex).await?;
    let advance = async {
        while stable < tail {
            let (before, mut interval) = (stable, POLL_INTERVAL_MIN);
            let is_undecided = is_undecided(log, before).await?;
            // If the position has moved meanwhile, that answer may be about a later transaction.
            loop {
                stable = log.stable_position(ReadLevel::ReadIndex).await?;
                if stable != before {
                    break;
                } else if is_undecided {
                    return Ok(());
                }
                sleep(interval).await;
                interval = POLL_INTERVAL_MAX.min(2 * interval);
            }
        }
        Ok::<(), ClientError>(())
    };
    _ = timeout_at(deadline, advance).await;
    Ok(stable)
}

/// Whether the transaction that holds up the log at `stable` is still open at its home.
async fn is_undecided(log: &Client, stable: Position) -> Result<bool, ClientError> {
    let asked = TransactionRequest::Producers(log.log());
    let TransactionReply::Producers(producers) = log.ask_transactions(asked).await? else {
        return Ok(true);
    };
    // A transaction's first record may have been trimmed.
    let holder = producers.iter().find(|of| of.open_from.is_some_and(|first| first <= stable.0));
    // A native transaction has no producer, and is not waited for.
    let Some(holder) = holder else { return Ok(true) };
    let Some(open) = log.open_in_group(Some(holder.transactor.producer)).await?.pop() else {
        return Ok(false);
    };
    let report = log.of_group(GroupId(open.home)).describe_transaction(&open.id).await?;
    Ok(report.is_some_and(|of| of.stage == Stage::Open && of.standing.number == open.number))
}
