//! Keeps the feature level, the leader lease and the tier of added groups equal to group 0's.
//!
//! A command changes group 0 and then lists the groups, whereas a new group subscribes and then
//! reads group 0. So at least one of the two sees the other.

use std::time::Duration;

use loggos_protocol::{GroupId, MemberChange};
use tokio::time::timeout;

use crate::admin::operator::{ChangeOptions, UPGRADE_TIME_MAX};
use crate::client::Client;
use crate::error::ClientError;

const CONTROL_GROUP_TIME_MAX: Duration = Duration::from_secs(3);

impl Client {
    /// Raises one group to the feature level of group 0.
    #[doc(hidden)]
    pub async fn raise_group(&self, group: GroupId) -> Result<(), ClientError> {
        let level = self.of_group(GroupId(0)).status().await?.feature_level;
        self.change_setting(group, MemberChange::RaiseFeatureLevel(level)).await
    }

    /// Gives a group that has subscribed the settings of group 0. The call is safe to repeat.
    #[doc(hidden)]
    pub async fn copy_settings_to(&self, group: GroupId) -> Result<(), ClientError> {
        let (from, to) = (self.of_group(GroupId(0)), self.of_group(group));
        // Compare again after each write, which may have undone a command's newer setting.
        loop {
            // The tier's status is linearizable, so the statuses after it are current too.
            let found_tier = to.tier().status().await?.settings;
            let wanted_tier = from.tier().status().await?.settings;
            let (found, wanted) = (to.status().await?, from.status().await?);
            if found.feature_level < wanted.feature_level {
                self.raise_group(group).await?;
            } else if found.lease_ms != wanted.lease_ms {
                let lease = MemberChange::SetLease(wanted.lease_ms.unwrap_or(u8::MAX));
                self.change_setting(group, lease).await?;
            } else if let Some(tier) = wanted_tier.filter(|tier| Some(tier) != found_tier.as_ref())
            {
                if found_tier.is_none() {
                    to.tier().check_may_share(&tier.url).await?;
                }
                to.tier().configure_group(&tier).await?;
            } else {
                return Ok(());
            }
        }
    }

    async fn change_setting(&self, group: GroupId, step: MemberChange) -> Result<(), ClientError> {
        let options = ChangeOptions { if_epoch: None, wait: UPGRADE_TIME_MAX };
        Box::pin(self.change_groups(&[group], &[step], options, &mut ignore_wait)).await
    }

    /// If `steps`, which the homes have completed, are settings, applies them to the other groups.
    pub(super) async fn extend_settings(
        &self,
        steps: &[MemberChange],
        wait: Duration,
        on_wait: &mut impl FnMut(GroupId, &str),
    ) -> Result<(), ClientError> {
        if !steps.iter().all(is_setting) {
            return Ok(());
        }
        let control = GroupId(self.group_count().await?);
        let (mut added, options) =
            (self.recheck_groups().await?, ChangeOptions { if_epoch: None, wait });
        added.retain(|group| *group > control);
        self.change_groups(&added, steps, options, on_wait).await?;
        if self.recent_map().await.is_none()
            || !self.may_use_control_group(self.status().await?.security.requires_token).await
        {
            return Ok(());
        }
        // Nothing but placement may depend on the control group, so its failure is only reported.
        let groups = [control];
        let changing = self.change_groups(&groups, steps, options, on_wait);
        let changed = timeout(CONTROL_GROUP_TIME_MAX, changing).await;
        if !matches!(changed, Ok(Ok(()))) {
            on_wait(control, "the control group has not confirmed the change: repeat it later");
        }
        Ok(())
    }
}

fn is_setting(step: &MemberChange) -> bool {
    matches!(step, MemberChange::RaiseFeatureLevel(_) | MemberChange::SetLease(_))
}

fn ignore_wait(_: GroupId, _: &str) {}
