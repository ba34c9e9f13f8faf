//! Manages tiering, which moves old records to an object store. Reading them needs nothing from
//! this module.
//!
//! ```no_run
//! # async fn example(client: loggos_client::Client) -> Result<(), loggos_client::ClientError> {
//! use loggos_client::tier::TierSettings;
//!
//! let mut settings = TierSettings::new("s3://logs/shop");
//! settings.local.bytes = Some(100 << 30);
//! client.tier().configure(&settings).await?;
//! # Ok(()) }
//! ```

mod maintenance;
mod reports;
mod store_move;
mod voters;

pub use loggos_protocol::tier::{
    LocalRetention, MaintenanceReport, TierCounters, TierProgress, TierSettings, TierStatus,
    TieredLog, Verified,
};

use std::collections::BTreeSet;

use loggos_protocol::tier::{FEATURE_LEVEL, REWRITE_FEATURE_LEVEL, TierReply, TierRequest};
use loggos_protocol::{ErrorCode, GroupId, LogId, MemberRole, NodeId, NodeStatus, Position};

use crate::admin::member_status::{ask_status, member_session};
use crate::admin::operator::after_effect;
use crate::client::{Client, bad_answer};
use crate::error::ClientError;
pub use crate::error::ReadError;
use crate::network::session::{NoAnswer, Operation, Reply};

/// # For operators: tiered storage
impl Client {
    /// Manages the cluster's tier.
    pub fn tier(&self) -> Tier {
        Tier { client: self.clone() }
    }
}

/// A handle to a cluster's tier. Per-group calls apply to the group of the [`Client`] that created
/// the handle.
///
/// Every call fails with [`ErrorCode::Unsupported`] if its node is too old for tiering.
#[derive(Clone, Debug)]
pub struct Tier {
    client: Client,
}

/// The groups that have a tier, each with its URL. A new group may be waiting for a take-over
/// before it gets its tier, and `recover` can take any group back to a time before it had one.
async fn with_urls(groups: Vec<Tier>) -> Result<Vec<(Tier, String)>, ClientError> {
    let mut found = Vec::new();
    for group in groups {
        let settings = group.status().await?.settings;
        found.extend(settings.map(|settings| (group, settings.url)));
    }
    if found.is_empty() { Err(refused("the cluster has no tier")) } else { Ok(found) }
}

fn refused(text: &str) -> ClientError {
    ClientError::Server { code: ErrorCode::BadRequest, text: text.to_owned() }
}

/// Fails unless the node supports tiering. An older node would close the connection on an unknown
/// request.
fn require_support(status: &NodeStatus) -> Result<(), ClientError> {
    if status.feature_level_max >= FEATURE_LEVEL {
        return Ok(());
    }
    let text = format!("node {} is too old for tiering: upgrade it", status.node);
    Err(ClientError::Server { code: ErrorCode::Unsupported, text })
}

fn status_in(answer: (Reply, String)) -> Result<TierStatus, ClientError> {
    match answer {
        (Reply::Tier(TierReply::Status(status)), _) => Ok(*status),
        (other, target) => Err(bad_answer(target, &other)),
    }
}

impl Tier {
    /// The group's current settings, and the counters of the node that answers.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status(&self) -> Result<TierStatus, ClientError> {
        status_in(self.ask(TierRequest::Status { is_linearizable: true }).await?)
    }

    /// The group's tier status on one member. Needs no quorum, and does not retry.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn status_of_member(&self, node: NodeId) -> Result<TierStatus, ClientError> {
        status_in(self.ask_member(node, TierRequest::Status { is_linearizable: false }).await?)
    }

    /// Replaces the settings in every group, and raises the feature level if necessary. A new store
    /// is first marked as this cluster's, and every member that keeps records must find that mark.
    /// If the call is interrupted, repeat it.
    ///
    /// While the tier holds records, a new URL must name a copy of the store, and needs feature
    /// level 8. The leaders read the whole copy before they switch to it.
    ///
    /// # Errors
    /// [`ClientError`], also when a member cannot use the store, the store belongs to another
    /// cluster, or a copy is incomplete.
    pub async fn configure(&self, settings: &TierSettings) -> Result<(), ClientError> {
        settings.validate().map_err(refused)?;
        if settings.erasure_ms.is_some() {
            self.client.raise_to_founders_level().await?;
            // An older node would ignore the setting.
            if !self.client.has_feature_level(REWRITE_FEATURE_LEVEL).await? {
                let text = "an erasure period needs feature level 8: run `loggos cluster \
                            upgrade --finalize`";
                return Err(ClientError::Server {
                    code: ErrorCode::Unsupported,
                    text: text.into(),
                });
            }
        }
        // A group that is added meanwhile may have copied the old settings.
        let mut groups = self.groups().await?;
        loop {
            self.configure_all(&groups, settings).await?;
            if self.client.recheck_groups().await?.len() <= groups.len() {
                return Ok(());
            }
            groups = self.groups().await?;
        }
    }

    async fn configure_all(
        &self,
        groups: &[Tier],
        settings: &TierSettings,
    ) -> Result<(), ClientError> {
        let (mut is_new, mut has_objects, mut moving) = (false, false, Vec::new());
        for group in groups {
            let status = group.status().await?;
            has_objects |= status.has_objects;
            match status.settings {
                None if group.is_added().await? => {
                    is_new = true;
                    group.check_may_share(&settings.url).await?;
                }
                None => is_new = true,
                Some(current) => moving.extend((current.url != settings.url).then_some(group)),
            }
        }
        if has_objects && !moving.is_empty() {
            self.move_to_copy(moving, &settings.url).await?;
        } else if is_new || !moving.is_empty() {
            self.claim(&settings.url).await?;
        }
        self.client.require_feature_level("tiering", FEATURE_LEVEL).await?;
        for group in groups {
            let configured = group.configure_group(settings).await;
            configured.map_err(|error| after_effect(group.client.log().group().0, error))?;
        }
        Ok(())
    }

    pub(super) async fn configure_group(&self, settings: &TierSettings) -> Result<(), ClientError> {
        self.ask(TierRequest::Configure(settings.clone())).await.map(drop)
    }

    async fn is_added(&self) -> Result<bool, ClientError> {
        Ok(self.client.log().group().0 > self.client.group_count().await?)
    }

    /// For an added group without a tier: whether a lost group with its id has left heads in group
    /// 0's store. Fails while group 0 may not write there, because this cluster may be a copy.
    #[doc(hidden)]
    pub async fn has_predecessor(&self) -> Result<bool, ClientError> {
        let first = self.client.of_group(GroupId(0)).tier();
        let mut status = first.status().await?;
        let Some(settings) = status.settings.take() else { return Ok(false) };
        if status.progress.is_none() {
            // Only the leader serves this request, so the next status is the leader's.
            first.latest_head(&settings.url).await?;
            status = first.status().await?;
        }
        if !status.is_writable {
            let error = status.progress.and_then(|progress| progress.error);
            let why = error.as_deref().unwrap_or("its leader has yet to write a head");
            return Err(refused(&format!("group 0 must be able to write to the tier: {why}")));
        }
        Ok(self.latest_head(&settings.url).await?.0.is_some())
    }

    /// Fails if `url` is group 0's store or a copy of it, which this added group must not use.
    pub(super) async fn check_may_share(&self, url: &str) -> Result<(), ClientError> {
        let has_predecessor = match self.client.of_group(GroupId(0)).tier().status().await?.settings
        {
            Some(shared) if shared.url == url => Box::pin(self.has_predecessor()).await?,
            // The move or the claim reports a store that cannot be read.
            Some(_) => matches!(self.latest_head(url).await, Ok((Some(_), _))),
            None => false,
        };
        // If the group has got its tier meanwhile, the heads are its own.
        if has_predecessor && self.status().await?.settings.is_none() {
            let group = self.client.log().group();
            return Err(refused(&format!(
                "the tier describes the logs of an earlier group {group}: first save them with \
                 `loggos restore --from-tier --allow-gaps`, then move its two folders away"
            )));
        }
        Ok(())
    }

    async fn groups(&self) -> Result<Vec<Tier>, ClientError> {
        let groups = self.client.groups().await?.into_iter();
        Ok(groups.map(|group| self.client.of_group(group).tier()).collect())
    }

    /// Fails if the cluster now has more groups than a command has `visited`.
    async fn check_all_visited(&self, visited: usize) -> Result<(), ClientError> {
        let why = match self.client.recheck_groups().await {
            Ok(groups) if groups.len() <= visited => return Ok(()),
            Ok(_) => "a group was added meanwhile".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(ClientError::OutcomeUnknown { why: format!("{why}: repeat the command") })
    }

    async fn claim(&self, url: &str) -> Result<(), ClientError> {
        self.ask(TierRequest::Claim { url: url.to_owned(), takes_over: false }).await?;
        self.check_members(TierRequest::Check(url.to_owned())).await
    }

    /// Has every member that keeps records check a store.
    async fn check_members(&self, check: TierRequest) -> Result<(), ClientError> {
        let is_placed = self.client.cluster_map().await?.is_some();
        let groups = if is_placed { self.groups().await? } else { vec![self.clone()] };
        let mut checked = BTreeSet::new();
        for group in groups {
            for member in group.storing_members(is_placed).await? {
                if checked.insert(member) {
                    group.ask_member(member, check.clone()).await?;
                }
            }
        }
        Ok(())
    }

    /// With placement on, a learner is arriving or leaving, and may serve no clients.
    async fn storing_members(&self, is_placed: bool) -> Result<Vec<NodeId>, ClientError> {
        let members = self.client.status().await?.members.into_iter();
        let omitted = if is_placed { MemberRole::Learner } else { MemberRole::Witness };
        Ok(members.filter(|of| of.role != omitted).map(|of| NodeId(of.id)).collect())
    }

    async fn url(&self) -> Result<String, ClientError> {
        Ok(self.status().await?.settings.ok_or_else(|| refused("the cluster has no tier"))?.url)
    }

    /// Overrides the local retention of a log. `None` restores the cluster's default. Records that
    /// are already tiered stay in the tier.
    ///
    /// # Errors
    /// [`ClientError`], also when a cluster below feature level 8 has no tier.
    pub async fn set_local_retention(
        &self,
        log: LogId,
        local: Option<LocalRetention>,
    ) -> Result<(), ClientError> {
        let request = TierRequest::SetLocalRetention { log: log.0, local };
        let group = self.client.of_log(log).tier();
        match group.ask(request.clone()).await {
            // A new cluster stays at level 0 until it needs a feature.
            Err(ClientError::Server { code: ErrorCode::Unsupported, .. }) => {
                self.client.raise_to_founders_level().await?;
                group.ask(request).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    /// Reports how these logs, which may be in different groups, are split between local disks and
    /// the tier. The result is sorted by log id, may be slightly stale, and omits logs that do not
    /// exist.
    ///
    /// # Errors
    /// [`ClientError`]
    pub async fn logs(&self, logs: &[LogId]) -> Result<Vec<TieredLog>, ClientError> {
        let (mut sorted, mut found) = (logs.to_vec(), Vec::new());
        sorted.sort_unstable();
        let by_group = sorted.chunk_by(|one, next| one.group() == next.group());
        for page in Vec::from_iter(by_group.flat_map(|logs| logs.chunks(TierRequest::LOGS_MAX))) {
            let request = TierRequest::Logs(page.iter().map(|log| log.0).collect());
            match self.client.of_log(page[0]).tier().ask(request).await? {
                (Reply::Tier(TierReply::Logs(logs)), _) => found.extend(logs),
                (other, target) => return Err(bad_answer(target, &other)),
            }
        }
        Ok(found)
    }

    /// Has a node read and verify a few megabytes of a log's tiered records. Continue at
    /// [`Verified::next`]. Set `clears_cache` in the first call for each group, so that the
    /// manifest and small blocks come from the store, and not from an earlier verification.
    ///
    /// # Errors
    /// [`ClientError`], including when the store is unavailable. Damage is reported in the result
    /// instead.
    pub async fn verify(
        &self,
        log: LogId,
        from: Position,
        clears_cache: bool,
    ) -> Result<Verified, ClientError> {
        let request = TierRequest::Verify { log: log.0, from: from.0, clears_cache };
        let client = self.client.of_log(log);
        require_support(&client.status().await?)?;
        match client.ask_store(Operation::Tier(Box::new(request))).await? {
            (Reply::Tier(TierReply::Verified(verified)), _) => Ok(verified),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    /// The root of the group's manifest, for `loggos backup`. Needs the permission `admin`.
    ///
    /// # Errors
    /// [`ClientError`]
    #[doc(hidden)]
    pub async fn manifest_root(&self) -> Result<Vec<u8>, ClientError> {
        match self.ask(TierRequest::ManifestRoot).await? {
            (Reply::Tier(TierReply::ManifestRoot(root)), _) => Ok(root),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }

    async fn ask(&self, request: TierRequest) -> Result<(Reply, String), ClientError> {
        require_support(&self.client.status().await?)?;
        self.client.ask(&Operation::Tier(Box::new(request))).await
    }

    async fn ask_member(
        &self,
        node: NodeId,
        request: TierRequest,
    ) -> Result<(Reply, String), ClientError> {
        let (link, deadline) = (self.client.link(), self.client.deadline());
        let unavailable = |why| ClientError::Unavailable { why: format!("node {node}: {why}") };
        let members = self.client.status().await?.members;
        let member = members.iter().find(|member| member.id == node.0);
        let address = &member.ok_or_else(|| refused(&format!("there is no node {node}")))?.address;
        let known = &link.session(deadline).await?.welcome;
        let session = member_session(link, known, (node, address), deadline).await;
        let session = session.map_err(unavailable)?;
        require_support(&ask_status(&session, deadline).await?)?;
        match session.call(Operation::Tier(Box::new(request)), deadline).await {
            Ok(Reply::Failed { code, text, .. }) => {
                Err(ClientError::Server { code, text: format!("node {node}: {text}") })
            }
            Ok(reply) => Ok((reply, session.target.clone())),
            Err(NoAnswer { why, .. }) => Err(unavailable(why)),
        }
    }
}
