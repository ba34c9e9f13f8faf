//! Lists the logs of a group at one slot, with the records that are undecided at that slot. A
//! backup uses this if it cannot take a cut.
//!
//! Guarantee: the listings of [`list_paused`] have each transaction committed either in all of its
//! groups or in none. A transaction with one participant ends in a single slot. The others have
//! either committed before the pause, whose reply waits until every participant knows that, or
//! after the last listing, which the end of the pause confirms.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use loggos_protocol::transaction::{
    Standing, TransactionChange, TransactionRejection, TransactionReply, TransactionRequest,
};
use tokio::task::{JoinError, JoinSet};

use crate::client::bad_answer;
use crate::client::transactions::unexpected;
use crate::network::session::{Operation, Reply};
use crate::{Client, ClientError, ErrorCode, GroupId, LogStatus, ReadLevel};

/// How often a listing at one slot starts again after an interruption.
const LISTING_RESTARTS_MAX: usize = 8;
/// How often a listing may outlast its pause. Each try delays commits for up to three seconds.
const PAUSES_MAX: usize = 5;

#[derive(Clone, Debug, Default)]
pub(super) struct GroupListing {
    pub logs: Vec<LogStatus>,
    /// Whether the group has ever taken part in a transaction.
    pub has_transactions: bool,
    /// The sorted positions of the undecided records, by log id.
    pub undecided: BTreeMap<u32, VecDeque<Range<u64>>>,
}

/// Lists the client's group. A request about transactions goes only to a group that has refused the
/// ordinary listing, because an older node would close the connection on it.
pub(super) async fn list_group(client: &Client) -> Result<GroupListing, ClientError> {
    let (mut has_transactions, mut restarts) = (false, 0);
    loop {
        let listed = if has_transactions {
            Box::pin(list_pages(client)).await
        } else {
            list_without_transactions(client).await
        };
        match listed {
            Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) if !has_transactions => {
                has_transactions = true;
            }
            // A node keeps the listing for one connection, which ends if its replica moves away.
            Err(ClientError::Server { code: ErrorCode::BadRequest, .. })
                if restarts < LISTING_RESTARTS_MAX =>
            {
                restarts += 1;
            }
            listed => return listed,
        }
    }
}

/// The listing of a group that has never used transactions. Other groups refuse it.
async fn list_without_transactions(client: &Client) -> Result<GroupListing, ClientError> {
    let (mut listing, level) = (GroupListing::default(), ReadLevel::ReadIndex);
    loop {
        let after = listing.logs.last().map(|log| log.name.clone()).unwrap_or_default();
        match client.ask(&Operation::ListLogs { after, logs_max: u32::MAX, level }).await? {
            (Reply::Logs(logs), _) if logs.is_empty() => return Ok(listing),
            (Reply::Logs(logs), _) => listing.logs.extend(logs),
            (other, target) => return Err(bad_answer(target, &other)),
        }
    }
}

async fn list_pages(client: &Client) -> Result<GroupListing, ClientError> {
    let mut listing = GroupListing { has_transactions: true, ..GroupListing::default() };
    let (mut number, mut slot) = (0, None);
    loop {
        let page = match client.ask_transactions(TransactionRequest::Listing(number)).await? {
            TransactionReply::Listing(page) => page,
            other => return Err(unexpected(&other)),
        };
        if *slot.get_or_insert(page.slot) != page.slot {
            let text = "the listing was interrupted: start it again".to_owned();
            return Err(ClientError::Server { code: ErrorCode::BadRequest, text });
        }
        listing.logs.extend(page.logs);
        for (log, range) in page.undecided {
            listing.undecided.entry(log).or_default().push_back(range);
        }
        if page.is_last {
            return Ok(listing);
        }
        number += 1;
    }
}

/// Lists the groups while no transaction with several participants commits. The `stages` are listed
/// one after another, and the groups of each at the same time.
pub(super) async fn list_paused(
    client: &Client,
    stages: &[&[GroupId]],
) -> Result<BTreeMap<GroupId, GroupListing>, ClientError> {
    let mut groups = stages.concat();
    groups.sort_unstable();
    for _ in 0..PAUSES_MAX {
        let nonce = client.draw_nonce();
        let mut paused = BTreeMap::new();
        // The first group makes concurrent backups take turns, instead of each pausing some groups.
        for some in <[_; 2]>::from(groups.split_at(1)) {
            paused.extend(
                in_each(client, some, |of| change(of, TransactionChange::Pause(nonce))).await?,
            );
        }
        let mut listed = BTreeMap::new();
        for stage in stages {
            listed.extend(in_each(client, stage, |of| async move { list_group(&of).await }).await?);
        }
        let resume = |of| change(of, TransactionChange::Resume(nonce));
        if in_each(client, &groups, resume).await? == paused {
            return Ok(listed);
        }
    }
    let text = format!(
        "in each of {PAUSES_MAX} tries, listing the groups took longer than transactions may be \
         paused: run the backup closer to the cluster, or when it is less busy"
    );
    Err(ClientError::Server { code: ErrorCode::Overloaded, text })
}

/// Returns `None` if the group's feature level is too low for it to decide any transaction.
async fn change(
    client: Client,
    change: TransactionChange,
) -> Result<Option<Result<Standing, TransactionRejection>>, ClientError> {
    match client.change_transaction(change).await {
        Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => Ok(None),
        changed => changed.map(Some),
    }
}

/// Asks all these groups at the same time.
pub(super) async fn in_each<T, F>(
    client: &Client,
    groups: &[GroupId],
    ask: impl Fn(Client) -> F,
) -> Result<BTreeMap<GroupId, T>, ClientError>
where
    T: Send + 'static,
    F: Future<Output = Result<T, ClientError>> + Send + 'static,
{
    let mut asking = JoinSet::new();
    for &group in groups {
        let asked = ask(client.of_group(group));
        asking.spawn(async move { (group, asked.await) });
    }
    let mut replies = BTreeMap::new();
    while let Some(joined) = asking.join_next().await {
        let failed = |error: JoinError| ClientError::OutcomeUnknown { why: error.to_string() };
        let (group, reply) = joined.map_err(failed)?;
        replies.insert(group, reply?);
    }
    Ok(replies)
}
