//! Keeps a change of members from giving the votes to nodes that cannot reach the tier's store.
//!
//! A store that is down for every voter prevents no change, so that members can be replaced during
//! its outage.

use std::pin::Pin;

use loggos_protocol::tier::{FEATURE_LEVEL, TierRequest};
use loggos_protocol::{GroupId, MemberRole, NodeId};

use super::{Tier, refused};
use crate::error::ClientError;

/// The leader gives no vote to a learner that lags by more, so the check can wait until then.
const LAG_SLOTS_MAX: u64 = 100;

/// The reason to ask again later, if there is one.
type Checked = Result<Option<String>, ClientError>;

impl Tier {
    /// Fails if `promote` cannot use the store although a voter can, or if `demote` is the last
    /// voter that can.
    ///
    /// The future's type is erased, because any call that raises the feature level contains it.
    pub(in crate::admin) fn check_votes(
        self,
        promote: Option<NodeId>,
        demote: Option<NodeId>,
    ) -> Pin<Box<dyn Future<Output = Checked> + Send>> {
        Box::pin(async move { self.check_voters(promote, demote).await })
    }

    async fn check_voters(&self, promote: Option<NodeId>, demote: Option<NodeId>) -> Checked {
        let first = self.client.of_group(GroupId(0)).tier();
        let status = first.client.status().await?;
        if status.feature_level < FEATURE_LEVEL {
            return Ok(None);
        }
        let Some(settings) = first.status().await?.settings else { return Ok(None) };
        let check = TierRequest::Check(settings.url);
        let with_role = |role| {
            Vec::from_iter(
                status.members.iter().filter(|of| of.role == role).map(|of| NodeId(of.id)),
            )
        };
        let mut voters = with_role(MemberRole::Voter);
        // The leader is the likeliest to succeed, and a member that is down costs a timeout.
        voters.sort_by_key(|node| node.0 != status.node);

        if let Some(new) = promote.filter(|node| with_role(MemberRole::Learner).contains(node)) {
            // A learner cannot answer until it has the state.
            let own = first.client.status_of_member(new).await;
            if !own.is_ok_and(|own| {
                own.applied + LAG_SLOTS_MAX >= status.applied
                    && own.applied > 0
                    && own.epoch >= status.epoch
            }) {
                return Ok(Some(format!("node {new} is catching up")));
            }
            let Err(error) = first.ask_member(new, check.clone()).await else { return Ok(None) };
            if first.any_passes(&check, &voters).await {
                return Err(refused(&format!(
                    "node {new} gets no vote until it can use the tier's store; check its mounts \
                     and credentials ({error})"
                )));
            }
        } else if let Some(old) = demote.filter(|node| voters.contains(node)) {
            voters.retain(|node| *node != old);
            // The leader refuses to demote the only voter, and gives the better reason.
            if !voters.is_empty()
                && !first.any_passes(&check, &voters).await
                && first.any_passes(&check, &[old]).await
            {
                return Err(refused(&format!(
                    "node {old} is the only voter that can use the tier's store: first check the \
                     mounts and credentials of the others"
                )));
            }
        }
        Ok(None)
    }

    async fn any_passes(&self, check: &TierRequest, nodes: &[NodeId]) -> bool {
        for node in nodes {
            if self.ask_member(*node, check.clone()).await.is_ok() {
                return true;
            }
        }
        false
    }
}
