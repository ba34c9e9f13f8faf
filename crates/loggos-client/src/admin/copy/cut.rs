//! Takes a cut of all groups ([`loggos_protocol::cut`]).
//!
//! Guarantee: the cut has each transaction whole or not at all. Its appends are acknowledged before
//! its commit begins, so a cut with the decision has all its records. A home keeps the decision in
//! its outbox until the participant has applied it, so the cut shows it in one of the two.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, UNIX_EPOCH};

use loggos_protocol::cut::{
    CutPage, CutReply, CutRequest, Deletions, HOLD_MAX, Take, Undelivered, Written,
};
use loggos_protocol::transaction::{self, TransactionReply, TransactionRequest};
use tokio::time::{sleep, timeout};

use super::CopyError;
use crate::admin::listing::{GroupListing, in_each};
use crate::client::transactions::unexpected;
use crate::network::link::Backoff;
use crate::{Client, ClientError, ErrorCode, GroupId};

/// How often a hold may lapse, or a leader change, before the copy gives up.
const TRIES_MAX: usize = 20;
/// How long to wait for requests that the copy can do without.
const OPTIONAL_TIME_MAX: Duration = Duration::from_secs(2);

/// What a cut has besides the listings of the logs.
#[derive(Clone, Debug, Default)]
pub struct Cut {
    pub(super) number: u64,
    /// The slot of each group.
    pub slots: BTreeMap<u16, u64>,
    /// The records of the transactions that have committed since the previous point.
    pub committed: Vec<Written>,
    /// If the nodes have forgotten some of those, the time by which all such had committed.
    pub forgotten_ms: Option<u64>,
    /// What the cluster has ever deleted.
    pub deletions: Deletions,
    /// This host's time just before the cut, which has every write that was acknowledged by then.
    pub taken_ms: u64,
}

/// Takes a cut. `previous` has each group's slot in the previous point.
pub(super) async fn take(
    client: &Client,
    previous: &BTreeMap<u16, u64>,
) -> Result<(Cut, BTreeMap<GroupId, GroupListing>), CopyError> {
    let mut backoff = Backoff::new(client.draw_nonce());
    for _ in 0..TRIES_MAX {
        let (groups, number) = (client.groups().await?, client.draw_nonce());
        let taken_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        let snapshots = match snapshots(client, &groups, number, previous).await {
            Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => {
                return Err(CopyError::NoCut("a leader runs an earlier version".to_owned()));
            }
            snapshots => snapshots?,
        };
        match snapshots {
            // The other groups may depend on writes to one that was added meanwhile.
            Some(snapshots) if client.groups().await? == groups => {
                let (cut, listings) = combine(number, snapshots);
                return Ok((Cut { taken_ms, ..cut }, listings));
            }
            _ => sleep(backoff.next()).await,
        }
    }
    Err(CopyError::NoCut(format!(
        "in each of {TRIES_MAX} tries, a leader changed or was not reached within {} ms, the time \
         for which appends may pause",
        HOLD_MAX.as_millis()
    )))
}

/// Returns `None` if the cut has lapsed in some group.
async fn snapshots(
    client: &Client,
    groups: &[GroupId],
    cut: u64,
    previous: &BTreeMap<u16, u64>,
) -> Result<Option<BTreeMap<GroupId, CutPage>>, ClientError> {
    let tenures = in_each(client, groups, async |of| {
        // A node from before transactions would close the connection on the request.
        if of.status().await?.feature_level_max < transaction::FEATURE_LEVEL {
            return Err(ClientError::Server { code: ErrorCode::Unsupported, text: String::new() });
        }
        match ask(of, CutRequest::Prepare).await? {
            CutReply::Prepared(tenure) => Ok(tenure),
            other => Err(unexpected(&TransactionReply::Cut(other))),
        }
    });
    let (tenures, is_held) = (tenures.await?, groups.len() > 1);
    let mut replies = Vec::new();
    if is_held {
        let held = in_each(client, groups, |of| ask(of, CutRequest::Hold(cut))).await?;
        replies.extend(held.into_values());
    }
    // This follows even a failed hold, because it ends the others.
    let taken = in_each(client, groups, |of| {
        let group = of.log().group();
        let commits_after = previous.get(&group.0).copied().unwrap_or(0);
        ask(of, CutRequest::Take(Take { cut, tenure: tenures[&group], is_held, commits_after }))
    });
    replies.extend(taken.await?.into_values());
    if replies.iter().any(|reply| *reply != CutReply::Done) {
        return Ok(None);
    }
    let read = in_each(client, groups, |of| read_pages(of, cut)).await?;
    Ok(read.into_iter().map(|(group, snapshot)| Some((group, snapshot?))).collect())
}

async fn read_pages(client: Client, cut: u64) -> Result<Option<CutPage>, ClientError> {
    let (mut all, mut number) = (CutPage::default(), 0);
    while !all.is_last {
        let CutReply::Page(page) = ask(client.clone(), CutRequest::Page(cut, number)).await? else {
            return Ok(None);
        };
        all.logs.extend(page.logs);
        all.undecided.extend(page.undecided);
        all.committed.extend(page.committed);
        all.undelivered.extend(page.undelivered);
        (all.slot, all.forgotten_ms) = (page.slot, page.forgotten_ms);
        (all.has_transactions, all.is_last) = (page.has_transactions, page.is_last);
        all.deletions = page.deletions;
        number += 1;
    }
    Ok(Some(all))
}

/// Counts the records whose commit is still on its way to their group as committed.
fn combine(
    number: u64,
    snapshots: BTreeMap<GroupId, CutPage>,
) -> (Cut, BTreeMap<GroupId, GroupListing>) {
    let undelivered =
        BTreeSet::from_iter(snapshots.iter().flat_map(|(home, snapshot)| {
            snapshot.undelivered.iter().map(|commit| (home.0, *commit))
        }));
    let (mut cut, mut listings) = (Cut { number, ..Cut::default() }, BTreeMap::new());
    for (group, mut snapshot) in snapshots {
        let (logs, has_transactions) = (snapshot.logs, snapshot.has_transactions);
        let firsts = BTreeMap::from_iter(logs.iter().map(|log| (log.log, log.first)));
        let mut listing = GroupListing { logs, has_transactions, undecided: BTreeMap::new() };
        snapshot.undecided.sort_by_key(|written| written.first);
        for written in snapshot.undecided {
            let commit = Undelivered { participant: group.0, number: written.number };
            if undelivered.contains(&(written.home, commit)) {
                // Only the home's decision dates it.
                cut.committed.push(Written { ended_ms: u64::MAX, ..written });
            } else if let Some(&first) = firsts.get(&written.log).filter(|at| **at < written.end) {
                let ranges = listing.undecided.entry(written.log).or_default();
                ranges.push_back(written.first.max(first)..written.end);
            }
        }
        cut.slots.insert(group.0, snapshot.slot);
        cut.deletions.add(snapshot.deletions);
        cut.committed.extend(snapshot.committed);
        cut.forgotten_ms = cut.forgotten_ms.max(snapshot.forgotten_ms);
        listings.insert(group, listing);
    }
    (cut, listings)
}

/// Sends a request to every group of the cut, and ignores failures. At worst, they cost the copy
/// another attempt.
pub(super) async fn tell(client: &Client, groups: &[GroupId], asked: CutRequest) {
    let tell = |of| async move { Ok(timeout(OPTIONAL_TIME_MAX, ask(of, asked)).await) };
    _ = in_each(client, groups, tell).await;
}

async fn ask(client: Client, asked: CutRequest) -> Result<CutReply, ClientError> {
    match client.ask_transactions(TransactionRequest::Cut(asked)).await? {
        TransactionReply::Cut(reply) => Ok(reply),
        other => Err(unexpected(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogStatus;

    #[test]
    fn commit_in_the_outbox_of_its_home_counts_for_its_participant() {
        let written = |home, number, first| Written {
            home,
            number,
            began_ms: 0,
            ended_ms: 0,
            log: 9,
            first,
            end: first + 2,
        };
        let undelivered = vec![
            Undelivered { participant: 1, number: 5 },
            Undelivered { participant: 2, number: 6 },
        ];
        let home = CutPage { undelivered, ..CutPage::default() };
        let participant = CutPage {
            logs: vec![LogStatus { log: 9, first: 1, ..LogStatus::default() }],
            undecided: vec![written(0, 6, 4), written(0, 5, 2), written(1, 5, 0)],
            ..CutPage::default()
        };
        let (cut, listings) = combine(0, [(GroupId(0), home), (GroupId(1), participant)].into());
        assert_eq!(cut.committed, [Written { ended_ms: u64::MAX, ..written(0, 5, 2) }]);
        assert_eq!(listings[&GroupId(1)].undecided[&9], [1..2, 4..6]);
    }
}
