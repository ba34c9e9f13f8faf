//! Founds a cluster, and raises it to the highest feature level that its founders support.
//!
//! Used by `loggos init`, `serve --init-file` and `dev`. The founding record has no level, so that
//! any versions can found a cluster together; the level is the cluster's first change. Guarantee:
//! repeating the call never raises the level of a cluster that is in use, which could no longer be
//! rolled back.

use std::time::Duration;

use loggos_protocol::{ClusterId, ErrorCode, NodeStatus};
use tokio::time::{Instant, sleep, timeout_at};

use crate::client::{Client, bad_answer};
use crate::error::ClientError;
use crate::member_status::ask_status;
use crate::options::ClientOptions;
use crate::session::{NoAnswer, Operation, Reply};

/// The pause while the founders open their groups and connect to each other.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// Nodes that do not support this level write an audit record when a new cluster's level is raised,
/// after which no backup can be restored to it.
const UNAUDITED_FEATURE_LEVEL: u16 = 4;

impl Client {
    /// Asks the member at `target` to found the cluster, using a separate connection. Every member
    /// must be running, blank, and configured with the same member list. The cluster starts at the
    /// highest feature level that all of them support.
    ///
    /// The call is safe to repeat on any member, and returns the same cluster id. Waits up to
    /// `operation_timeout` for the founding, and as long again for the level.
    ///
    /// # Errors
    /// [`ClientError::Server`] with [`ErrorCode::NotFounded`] if founding did not start (for
    /// example, a member is unreachable, has a different member list or belongs to another
    /// cluster), or with [`ErrorCode::OutcomeUnknown`] if it started but has not finished. After
    /// any other error, founding may or may not have started.
    pub async fn init_at(&self, target: &str) -> Result<ClusterId, ClientError> {
        self.init_at_level(target, u16::MAX).await
    }

    /// Like [`Client::init_at`], but the cluster starts at no higher feature level than
    /// `level_max`, so that older versions can run in it.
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
        // The node answers before this client stops waiting.
        let wait = deadline.saturating_duration_since(Instant::now()).mul_f64(0.9);
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let cluster = match session.call(Operation::Init { wait_ms }, deadline).await {
            Ok(Reply::Founded(cluster)) => cluster,
            Ok(Reply::Failed { code, text, .. }) => return Err(ClientError::Server { code, text }),
            Ok(other) => return Err(bad_answer(target.to_owned(), &other)),
            Err(NoAnswer { why, .. }) => return Err(unfinished(why)),
        };
        let (was_blank, deadline) = (session.welcome.standing.cluster.is_none(), self.deadline());
        if level_max == 0 || !(was_blank || is_unused(&ask_status(&session, deadline).await?)) {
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
        ended.map(|()| cluster).map_err(|_| {
            let remedy = "run `loggos cluster upgrade --finalize`";
            unfinished(format!(
                "cluster {cluster} is founded, but its level is not set ({why}): {remedy}"
            ))
        })
    }
}

/// Whether a group has stored nothing, and has had no change other than its first level.
fn is_unused(status: &NodeStatus) -> bool {
    status.timestamp_ms == 0 && status.epoch == u32::from(status.feature_level > 0)
}

/// Unless this call has founded the cluster (`is_new`), it only finishes an interrupted one.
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
        let status = match &member.status {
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
    if lowest < level { client.raise_feature_level(level).await } else { Ok(()) }
}
