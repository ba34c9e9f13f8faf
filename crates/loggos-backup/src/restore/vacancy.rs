//! Decides whether a cluster may be restored to.
//!
//! Only user data prevents a restore. A tier, access tokens, audit records, empty logs and the
//! bookkeeping of running gateways do not.

use std::collections::BTreeSet;

use loggos_client::kv::KeySpace;
use loggos_client::{Client, ReadLevel};
use loggos_protocol::internal_logs::RESTORE_MARKER;
use loggos_protocol::tier::is_catalog;

use super::marker::Marker;
use super::plan::RestorePlan;
use crate::error::BackupError;
use crate::keys::list_spaces;

/// What a restore may do with a cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Task {
    Begin,
    Resume,
    /// The cluster has data but no unfinished restore, so it may be in service. Writing the plan
    /// again would bring back deleted logs, old retentions and revoked tokens.
    Compare,
}

pub(super) async fn choose_task(
    client: &Client,
    marker: &Marker,
    plan: &RestorePlan<'_>,
    resumes: bool,
) -> Result<Task, BackupError> {
    let check_marker = |has_written| {
        let begun = marker.origin.as_ref();
        begun.map_or(Ok(()), |begun| begun.check_continued_by(&plan.origin(), has_written))
    };
    check_marker(false)?;
    let used = match check_vacant(client, plan, false).await {
        Err(used @ BackupError::Used(_)) => used,
        vacant => return vacant.map(|()| Task::Begin),
    };
    if !resumes {
        return Err(if marker.exists { BackupError::Unfinished } else { used });
    }
    check_marker(true)?;
    check_vacant(client, plan, true).await?;
    Ok(if marker.exists { Task::Resume } else { Task::Compare })
}

/// Fails if the cluster holds user data. With `resumes`, data from the plan is allowed.
async fn check_vacant(
    client: &Client,
    plan: &RestorePlan<'_>,
    resumes: bool,
) -> Result<(), BackupError> {
    if client.status().await?.cluster_id.as_deref() == Some(plan.source.cluster_id()) {
        return Err(BackupError::SameCluster);
    }
    let planned: BTreeSet<_> = plan.logs.values().map(|log| &log.name).collect();
    for log in client.list_logs(ReadLevel::ReadIndex).await? {
        let is_used = if planned.contains(&log.name) {
            // A log never reuses a position or lowers its fence, even after a trim.
            !resumes && (log.tail > 0 || log.fence > 0)
        } else {
            log.first < log.tail && !is_catalog(&log.name) && log.name != RESTORE_MARKER
        };
        if is_used {
            return Err(BackupError::Used(format!("the log {:?}", log.name)));
        }
    }
    if resumes {
        return Ok(());
    }
    for name in list_spaces(client).await?.0 {
        let status = KeySpace::open(client, &name).await?.status().await?;
        if status.value.keys > 0 || status.value.leases > 0 {
            return Err(BackupError::Used(format!("the key space {name:?}")));
        }
    }
    Ok(())
}
