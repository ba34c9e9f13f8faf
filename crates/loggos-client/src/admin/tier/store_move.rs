//! Moves a tier that holds records to a copy of its store. No group switches before all have
//! verified the copy, so a bad copy does not leave the groups in different stores.

use loggos_protocol::ErrorCode;
use loggos_protocol::tier::{MOVE_FEATURE_LEVEL, TierRequest, URL_IN_USE};

use super::maintenance::{POLL_INTERVAL, new_task_id};
use super::{Tier, refused};
use crate::error::ClientError;

impl Tier {
    /// Checks that all members reach one and the same copy.
    async fn check_shared(&self, url: &str) -> Result<(), ClientError> {
        let id = new_task_id();
        let probe = |writes| TierRequest::Probe { id, url: url.to_owned(), writes };
        self.ask(probe(true)).await?;
        self.check_members(probe(false)).await
    }

    pub(super) async fn move_to_copy(
        &self,
        mut groups: Vec<&Tier>,
        url: &str,
    ) -> Result<(), ClientError> {
        let in_use = |why: &str| refused(&format!("{URL_IN_USE}, except to a copy of it: {why}"));
        if !self.client.has_feature_level(MOVE_FEATURE_LEVEL).await? {
            return Err(in_use(
                "that needs feature level 8, so run `loggos cluster upgrade --finalize`",
            ));
        }
        let current = groups[0].status().await?.settings;
        let below = current.and_then(|old| url.strip_prefix(old.url.trim_end_matches('/')));
        if below.is_some_and(|rest| rest.starts_with('/') && rest != "/") {
            return Err(in_use("the copy is inside the old store, and would be deleted with it"));
        }
        self.check_shared(url).await.map_err(|error| match error {
            ClientError::Server { code: ErrorCode::BadRequest, text } => in_use(&text),
            other => other,
        })?;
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
