//! Founds a cluster, and later raises it to the feature level that its founders support.
//!
//! A cluster is founded in epoch 0 and at level 0, so that any versions can found it together. The
//! first use of a level raises it to the *founders' level*: that of the oldest version that
//! formatted a founder's directory. Guarantee: repeating `init` never raises the level of a cluster
//! that is in use, which could no longer be rolled back.

use std::time::Duration;

use loggos_protocol::{ClusterId, ErrorCode, GroupId, Incarnation, NodeStatus};
use tokio::time::{Instant, sleep, timeout_at};

use crate::admin::member_status::ask_status;
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::network::session::{NoAnswer, Operation, Reply};
use crate::options::ClientOptions;

/// The pause while the founders open their groups and connect to each other.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Nodes that do not support this level write an audit record when a new cluster's level is raised,
/// after which no backup can be restored to it.
const UNAUDITED_FEATURE_LEVEL: u16 = 4;

/// # For operators: founding a cluster
impl Client {
    /// Asks the member at `target` to found the cluster, using a separate connection. Every member
    /// must be running, blank, and configured with the same member list.
    ///
    /// The call is safe to repeat on any member, and returns the same cluster id. Waits up to
    /// `operation_timeout` for the founding, and as long again for all members to learn of it.
    ///
    /// # Errors
    /// [`ClientError::Server`] with [`ErrorCode::NotFounded`] if founding did not start (for
    /// example, a member is unreachable, has a different member list or belongs to another
    /// cluster), or with [`ErrorCode::OutcomeUnknown`] if it started but has not finished. After
    /// any other error, founding may or may not have started.
    pub async fn init_at(&self, target: &str) -> Result<ClusterId, ClientError> {
        self.init_at_level(target, 0).await
    }

    /// Like [`Client::init_at`], but then raises the feature level as far as all members support,
    /// up to `level_max`. That starts epoch 1. From a level above 0, the use of a feature raises it
    /// only as far as that feature needs, so older versions can still run in the cluster.
    ///
    /// # Errors
    /// See [`Client::init_at`].
    pub async fn init_at_level(
        &self,
        target: &str,
        level_max: u16,
    ) -> Result<ClusterId, ClientError> {
        let unfinished = |text| ClientError::Server { code: ErrorCode::OutcomeUnknown, text };
        let deadline = self.deadline();
        let session = self.link().open(target, deadline).await?;
        // Give the node a shorter timeout, so that it replies before the client's deadline.
        let wait = deadline.saturating_duration_since(Instant::now()).mul_f64(0.9);
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let cluster = match session.call(Operation::Init { wait_ms }, deadline).await {
            Ok(Reply::Founded(cluster)) => cluster,
            Ok(Reply::Failed { code, text, .. }) => return Err(ClientError::Server { code, text }),
            Ok(other) => return Err(bad_answer(target.to_owned(), &other)),
            Err(NoAnswer { why, .. }) => return Err(unfinished(why)),
        };
        let (was_blank, deadline) = (session.welcome.standing.cluster.is_none(), self.deadline());
        if !was_blank && (level_max == 0 || !is_unused(&ask_status(&session, deadline).await?)) {
            return Ok(cluster);
        }
        let options = ClientOptions { pin_to_targets: false, ..self.link().options.clone() };
        let mut why = "the members have not answered in time".to_owned();
        let attempts = async {
            while let Err(error) = set_first_level(target, &options, level_max, was_blank).await {
                why = error.to_string();
                sleep(RETRY_INTERVAL).await;
            }
        };
        let ended = timeout_at(deadline, attempts).await;
        if level_max == 0 {
            return Ok(cluster);
        }
        ended.map(|()| cluster).map_err(|_| {
            let remedy = "run `loggos cluster upgrade --finalize`";
            unfinished(format!(
                "cluster {cluster} is founded, but its level is not set ({why}): {remedy}"
            ))
        })
    }

    /// Returns whether the client's group accepts [guarded appends](Client::queue_guarded_block).
    /// It first raises the feature level if all of the cluster's founders knew guards. An upgraded
    /// cluster keeps its level until `loggos cluster upgrade --finalize`.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster is unavailable.
    pub async fn enable_guards(&self) -> Result<bool, ClientError> {
        let (status, level) = (self.status().await?, crate::FenceGuard::FEATURE_LEVEL);
        if status.feature_level >= level || founders_level(&status) < level {
            return Ok(status.feature_level >= level);
        }
        self.raise_to_founders_level().await?;
        Ok(self.status().await?.feature_level >= level)
    }

    /// Raises a cluster at feature level 0 to the level of the oldest version that formatted a
    /// founder's directory. The first use of any feature level does this by itself. Returns whether
    /// the level was raised; it is not if a member runs, or may run, an older version.
    ///
    /// # Errors
    /// [`ClientError`] if the cluster is unavailable.
    pub async fn raise_to_founders_level(&self) -> Result<bool, ClientError> {
        let first = self.of_group(GroupId(0)).status().await?;
        let level = founders_level(&first);
        if level == 0 || ![0, level].contains(&first.feature_level) {
            return Ok(false);
        }
        // Check every group, because their levels can differ: an earlier call may have been
        // interrupted, and a large group raises its own level.
        if self.has_feature_level(level).await? {
            return Ok(false);
        }
        match self.raise_exactly_to(level).await {
            Err(ClientError::Server { .. }) => Ok(false),
            raised => raised.map(|()| true),
        }
    }
}

fn founders_level(status: &NodeStatus) -> u16 {
    let incarnation = |text: &String| Incarnation(u128::from_str_radix(text, 16).unwrap_or(0));
    status.founders.values().map(incarnation).map(Incarnation::formatted_level).min().unwrap_or(0)
}

/// Whether a group has stored nothing, and has had no configuration change other than setting its
/// initial feature level and requiring tokens.
fn is_unused(status: &NodeStatus) -> bool {
    let changes = u32::from(status.feature_level > 0) + u32::from(status.security.requires_token);
    status.timestamp_ms == 0 && status.epoch <= changes
}

/// Sets the initial feature level. If the caller has just founded the cluster (`is_new`), this
/// fails until every member has opened all groups, even if there is no level to set. Otherwise it
/// only completes an interrupted `init`.
async fn set_first_level(
    target: &str,
    options: &ClientOptions,
    level_max: u16,
    is_new: bool,
) -> Result<(), ClientError> {
    let client = Client::connect([target], options.clone()).await?;
    let cluster = client.cluster_status().await?;
    let (mut level, mut lowest) = (level_max, u16::MAX);
    for member in cluster.all_groups().iter().flat_map(|group| &group.nodes) {
        let status = match member.status.as_ref().filter(|of| of.cluster_id.is_some()) {
            Some(status) if is_new || is_unused(status) => status,
            None if is_new => {
                return Err(ClientError::Unavailable {
                    why: format!("node {} does not answer", member.node),
                });
            }
            _ => return Ok(()),
        };
        if status.security.requires_token && status.feature_level_max < UNAUDITED_FEATURE_LEVEL {
            return Ok(());
        }
        let was_chosen = !is_new && status.feature_level > 0;
        level = level.min(if was_chosen { status.feature_level } else { status.feature_level_max });
        lowest = lowest.min(status.feature_level);
    }
    if lowest < level { client.raise_exactly_to(level).await } else { Ok(()) }
}
