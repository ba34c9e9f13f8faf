//! Moves a tier that holds records to a copy of its store. No group switches before all have
//! verified the copy, so a bad copy does not leave the groups in different stores.

use loggos_protocol::tier::{MOVE_FEATURE_LEVEL, TierRequest, URL_IN_USE};
use loggos_protocol::{ErrorCode, NodeId};

use super::maintenance::{POLL_INTERVAL, new_task_id};
use super::{Tier, refused};
use crate::admin::operator::after_effect;
use crate::error::ClientError;

fn in_use(why: &str) -> ClientError {
    refused(&format!("{URL_IN_USE}, except to a copy of it: {why}"))
}

impl Tier {
    /// Switches every group to a replica of a store that is gone for good. Unlike
    /// [`Tier::configure`], this accepts a replica that is older or newer than the cluster's log.
    /// Call [`Tier::take_over`] next. If the call is interrupted, repeat it.
    ///
    /// # Errors
    /// [`ClientError`], also when a member can still use the old store, or the replica belongs to
    /// another cluster.
    pub async fn switch_to_replica(&self, url: &str) -> Result<(), ClientError> {
        let mut pending = Vec::new();
        for group in self.groups().await? {
            let old_url = group.url().await?;
            pending.extend((old_url != url).then_some((group, old_url)));
        }
        let Some((first, old_url)) = pending.first() else { return Ok(()) };
        for member in self.storing_members().await? {
            if self.ask_member(member, TierRequest::Check(old_url.clone())).await.is_ok() {
                return Err(refused(&format!(
                    "node {member} can still use {old_url}: `loggos cluster set --tier` moves \
                     the tier without losing records"
                )));
            }
        }
        first.check_copy(url).await?;
        for (number, (group, _)) in (0..).zip(&pending) {
            let redirect = async {
                while group.url().await? != url {
                    group.ask(TierRequest::Redirect(url.to_owned())).await?;
                }
                Ok(())
            };
            redirect.await.map_err(|error| after_effect(number, error))?;
        }
        Ok(())
    }

    /// Checks that all members reach one and the same copy, and returns the id of its probe.
    async fn check_copy(&self, url: &str) -> Result<u64, ClientError> {
        if !self.client.has_feature_level(MOVE_FEATURE_LEVEL).await? {
            return Err(in_use(
                "that needs feature level 8, so run `loggos cluster upgrade --finalize`",
            ));
        }
        let id = new_task_id();
        let probe = |writes| TierRequest::Probe { id, url: url.to_owned(), writes };
        let probed = async {
            self.ask(probe(true)).await?;
            self.check_members(probe(false)).await
        };
        match probed.await {
            Err(ClientError::Server { code: ErrorCode::BadRequest, text }) => Err(in_use(&text)),
            result => result.map(|()| id),
        }
    }

    /// Checks that the copy would survive the deletion of the group's present store.
    async fn check_separate_copy(&self, url: &str) -> Result<(), ClientError> {
        let old_url = self.url().await?;
        let below = url.strip_prefix(old_url.trim_end_matches('/'));
        if below.is_some_and(|rest| rest.starts_with('/') && rest != "/") {
            return Err(in_use("the copy is inside the old store, and would be deleted with it"));
        }
        let id = self.check_copy(url).await?;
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
