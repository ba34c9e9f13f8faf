//! Moves a tier that holds records to a copy of its store. No group switches before all have
//! verified the copy, so a bad copy does not leave the groups in different stores.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_protocol::tier::{MOVE_FEATURE_LEVEL, TierReply, TierRequest, URL_IN_USE};
use loggos_protocol::{ErrorCode, NodeId};
use tokio::time::Instant;

use super::maintenance::{POLL_INTERVAL, new_task_id};
use super::{Tier, refused, with_urls};
use crate::admin::operator::after_effect;
use crate::client::bad_answer;
use crate::error::ClientError;
use crate::network::session::Reply;

const WATCH_INTERVAL: Duration = Duration::from_millis(500);

fn in_use(why: &str) -> ClientError {
    refused(&format!("{URL_IN_USE}, except to a copy of it: {why}"))
}

/// Waits until the replica's last writer counts as stopped. Fails if any group gets a new head.
async fn watch_replica(
    pending: &[(Tier, String)],
    url: &str,
    mut on_watching: impl FnMut(Duration),
) -> Result<(), ClientError> {
    let (mut heads, mut silence) = (Vec::new(), Duration::ZERO);
    for (group, _) in pending {
        let (head, required) = group.latest_head(url).await?;
        heads.push(head);
        silence = silence.max(required);
    }
    let (began, mut remaining) = (Instant::now(), silence);
    while !remaining.is_zero() {
        on_watching(remaining);
        tokio::time::sleep(remaining.min(WATCH_INTERVAL)).await;
        remaining = silence.saturating_sub(began.elapsed());
        for ((group, _), head) in pending.iter().zip(&heads) {
            if group.latest_head(url).await?.0 != *head {
                return Err(refused(&format!(
                    "another cluster or a mirror is still writing to {url}: take the replica over \
                     only once that writer has stopped for good"
                )));
            }
        }
    }
    Ok(())
}

impl Tier {
    /// Switches every group to a replica of a store that is gone for good. Unlike
    /// [`Tier::configure`], this accepts a replica that is older or newer than the cluster's log.
    /// Call [`Tier::take_over`] next. If the call is interrupted, repeat it. Returns `false` if
    /// all groups were using `url` already.
    ///
    /// The take-over's checks run before the switch, so a refusal leaves the cluster unchanged.
    /// They watch the replica for up to about 90 seconds, and pass the remaining time to
    /// `on_watching`.
    ///
    /// # Errors
    /// [`ClientError`], also when a member can still use the old store, or the replica belongs to
    /// another cluster or is still being written.
    pub async fn switch_to_replica(
        &self,
        url: &str,
        on_watching: impl FnMut(Duration),
    ) -> Result<bool, ClientError> {
        let groups = self.groups().await?;
        let (visited, mut pending) = (groups.len(), with_urls(groups).await?);
        pending.retain(|(_, old_url)| old_url != url);
        if pending.is_empty() {
            return Ok(false);
        }
        self.check_move_level().await?;
        self.check_replica(&pending, url).await?;
        watch_replica(&pending, url, on_watching).await?;
        // The old store may have returned meanwhile, and received records that the replica lacks.
        self.check_replica(&pending, url).await?;
        self.check_shared(url).await?;
        for (group, _) in &pending {
            let number = group.client.log().group().0;
            let redirect = async {
                while group.url().await? != url {
                    group.ask(TierRequest::Redirect(url.to_owned())).await?;
                }
                Ok(())
            };
            redirect.await.map_err(|error| after_effect(number, error))?;
        }
        self.check_all_visited(visited).await.map(|()| true)
    }

    /// Checks that each group has lost the store at its old URL, and recognizes the replica.
    async fn check_replica(
        &self,
        pending: &[(Tier, String)],
        url: &str,
    ) -> Result<(), ClientError> {
        let is_placed = self.client.cluster_map().await?.is_some();
        let mut checked = BTreeSet::new();
        for (group, old_url) in pending {
            // A store that hangs makes each check wait, so each node checks each URL only once.
            let mut members = group.storing_members(is_placed).await?;
            members.retain(|member| checked.insert((*member, old_url.clone())));
            for member in members {
                if group.ask_member(member, TierRequest::Recognize(old_url.clone())).await.is_ok() {
                    return Err(refused(&format!(
                        "node {member} can still use {old_url}: to lose no records, take that \
                         store over if necessary, and move with `loggos cluster set --tier`"
                    )));
                }
            }
            group.ask(TierRequest::Recognize(url.to_owned())).await?;
        }
        Ok(())
    }

    /// The number of the group's latest head at `url`, and how long it must stay the latest.
    pub(super) async fn latest_head(
        &self,
        url: &str,
    ) -> Result<(Option<u64>, Duration), ClientError> {
        match self.ask(TierRequest::Watch(url.to_owned())).await? {
            (Reply::Tier(TierReply::Head { number, silence_ms }), _) => {
                Ok((number, Duration::from_millis(silence_ms)))
            }
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    async fn check_move_level(&self) -> Result<(), ClientError> {
        if self.client.has_feature_level(MOVE_FEATURE_LEVEL).await? {
            return Ok(());
        }
        Err(in_use("that needs feature level 8, so run `loggos cluster upgrade --finalize`"))
    }

    /// Checks that all members reach one and the same copy, and returns the id of its probe.
    async fn check_shared(&self, url: &str) -> Result<u64, ClientError> {
        let id = new_task_id();
        let probe = |writes| TierRequest::Probe { id, url: url.to_owned(), writes };
        self.ask(probe(true)).await?;
        self.check_members(probe(false)).await.map(|()| id)
    }

    /// Checks that the copy would survive the deletion of the group's present store.
    async fn check_separate_copy(&self, url: &str) -> Result<(), ClientError> {
        let old_url = self.url().await?;
        let below = url.strip_prefix(old_url.trim_end_matches('/'));
        if below.is_some_and(|rest| rest.starts_with('/') && rest != "/") {
            return Err(in_use("the copy is inside the old store, and would be deleted with it"));
        }
        let checked = async {
            self.ask(TierRequest::Check(url.to_owned())).await?;
            self.check_shared(url).await
        };
        let id = checked.await.map_err(|error| match error {
            ClientError::Server { code: ErrorCode::BadRequest, text } => in_use(&text),
            other => other,
        })?;
        let in_old_store = TierRequest::Probe { id, url: old_url, writes: false };
        if self.ask_member(NodeId(self.status().await?.node), in_old_store).await.is_ok() {
            return Err(in_use(
                "both URLs lead to the same store (to rename a directory, remove its old path \
                 first)",
            ));
        }
        Ok(())
    }

    pub(super) async fn move_to_copy(
        &self,
        mut groups: Vec<&Tier>,
        url: &str,
    ) -> Result<(), ClientError> {
        self.check_move_level().await?;
        groups[0].check_separate_copy(url).await?;
        let (id, mut switches) = (new_task_id(), false);
        while !groups.is_empty() {
            let mut are_verified = true;
            for group in std::mem::take(&mut groups) {
                // This request is safe to repeat, also with a new leader.
                let request = TierRequest::Move { id, url: url.to_owned(), switches };
                let report = match group.poll_task(request).await {
                    Err(error) if switches => {
                        let why = format!("{error}; keep both stores, and repeat the command");
                        return Err(ClientError::OutcomeUnknown { why });
                    }
                    report => report?,
                };
                are_verified &= report.is_verified;
                groups.extend((!report.is_done).then_some(group));
            }
            switches |= are_verified;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
