//! Finds the end of a partition for `read_committed`, including every transaction that has ended.
//!
//! An outcome reaches the groups of a transaction one by one. A worker may therefore see the
//! offsets of a transaction while its changelog records are still undecided. If it took the stable
//! position for the changelog's end, it would continue with an outdated state.

use std::time::Duration;

use loggos_client::{Client, ClientError, GroupId, Position, ReadLevel};
use loggos_protocol::transaction::{Stage, TransactionReply, TransactionRequest};
use tokio::time::{sleep, timeout};

/// Long enough for an election and a repeated delivery. After that, a group that is unavailable
/// must not keep clients from learning the stable position.
const WAIT_MAX: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the stable position of the client's log. Below `tail`, it first waits for the outcomes
/// that are decided but have yet to arrive.
pub(super) async fn find(log: &Client, tail: Position) -> Result<Position, ClientError> {
    let mut stable = log.stable_position(ReadLevel::ReadIndex).await?;
    let advance = async {
        while stable < tail && !is_undecided(log, stable).await? {
            let before = stable;
            stable = log.stable_position(ReadLevel::ReadIndex).await?;
            if stable == before {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok::<(), ClientError>(())
    };
    _ = timeout(WAIT_MAX, advance).await;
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
    let Some(holder) = holder else {
        // Either it has just ended, or it is a native one, which has no producer.
        return Ok(log.stable_position(ReadLevel::ReadIndex).await? == stable);
    };
    let Some(open) = log.open_in_group(Some(holder.transactor.producer)).await?.pop() else {
        return Ok(false);
    };
    let report = log.of_group(GroupId(open.home)).describe_transaction(&open.id).await?;
    Ok(report.is_some_and(|of| of.stage == Stage::Open && of.standing.number == open.number))
}
