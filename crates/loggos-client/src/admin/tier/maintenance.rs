//! The operator's tasks for a tier: take-overs, rebuilds and the removal of unknown objects.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use loggos_protocol::ErrorCode;
use loggos_protocol::tier::{
    HEADS_FEATURE_LEVEL, MaintenanceReport, TierMaintenance, TierReply, TierRequest,
};

use super::{Tier, with_urls};
use crate::client::bad_answer;
use crate::error::ClientError;
use crate::network::session::Reply;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

impl Tier {
    /// Lets this cluster write to its tier again after `loggos recover`, a move to new addresses or
    /// a fork. Every other copy of the cluster must be gone for good.
    ///
    /// The leaders first watch the store for up to about 90 seconds. Objects that this cluster does
    /// not know are kept, and a lost index is rebuilt. If the call is interrupted, repeat it.
    ///
    /// # Errors
    /// [`ClientError`], also when the cluster has no tier, another cluster still writes to the
    /// store, or the store holds nothing of this cluster.
    pub async fn take_over(&self) -> Result<(), ClientError> {
        self.take_over_with(|_| {}).await.map(drop)
    }

    /// As [`Tier::take_over`], but reports the remaining time while the store is being watched, and
    /// returns what all groups have found in it.
    ///
    /// # Errors
    /// As [`Tier::take_over`].
    pub async fn take_over_with(
        &self,
        mut on_watching: impl FnMut(Duration),
    ) -> Result<MaintenanceReport, ClientError> {
        if !self.supports_maintenance().await? {
            let url = self.url().await?;
            self.ask(TierRequest::Claim { url, takes_over: true }).await?;
            return Ok(done());
        }
        // All groups share the store's owner, so check every group before any of them takes over.
        self.maintain_all(TierMaintenance::CheckTakeover, &mut on_watching).await?;
        self.maintain_all(TierMaintenance::Takeover, &mut on_watching).await
    }

    /// Builds the manifest of every group again from the objects that hold records. A group uploads
    /// nothing during its rebuild, which takes one request for each object.
    ///
    /// # Errors
    /// [`ClientError`], also when the tier is read-only or two objects disagree about a record.
    /// Missing objects are reported as [`MaintenanceReport::loss`] instead.
    pub async fn rebuild(&self) -> Result<MaintenanceReport, ClientError> {
        self.maintain_all(TierMaintenance::Rebuild, &mut |_| {}).await
    }

    /// Immediately deletes the objects of trimmed records, in the groups whose store is full. Make
    /// sure that no other copy of the cluster exists, because it cannot write to a full store to
    /// make itself known.
    ///
    /// # Errors
    /// [`ClientError`], including when the tier is read-only or has a fork marker.
    pub async fn purge(&self) -> Result<MaintenanceReport, ClientError> {
        self.maintain_all(TierMaintenance::Purge, &mut |_| {}).await
    }

    /// Searches the group's folder for unused objects that the cluster has no record of creating,
    /// and returns the names of up to 65,536 of them.
    ///
    /// # Errors
    /// [`ClientError`], also when the tier is read-only.
    pub async fn unknown_objects(&self) -> Result<Vec<String>, ClientError> {
        self.maintain(TierMaintenance::Search, &mut |_| {}).await?;
        let mut names = Vec::<String>::new();
        loop {
            match self.ask(TierRequest::UnknownObjects { after: names.last().cloned() }).await? {
                (Reply::Tier(TierReply::Objects(page)), _) if page.is_empty() => return Ok(names),
                (Reply::Tier(TierReply::Objects(page)), _) => names.extend(page),
                (other, target) => return Err(bad_answer(target, &other)),
            }
        }
    }

    /// Has the group's leader delete these [unknown objects](Tier::unknown_objects) after the grace
    /// period. If the leader changes before then, they are kept.
    ///
    /// # Errors
    /// [`ClientError`], also while another copy of the cluster is known to use the tier.
    pub async fn delete_unknown_objects(&self, names: &[String]) -> Result<(), ClientError> {
        for page in names.chunks(TierRequest::OBJECTS_MAX) {
            self.ask(TierRequest::DeleteUnknown(page.to_vec())).await?;
        }
        Ok(())
    }

    async fn supports_maintenance(&self) -> Result<bool, ClientError> {
        Ok(self.client.status().await?.feature_level_max >= HEADS_FEATURE_LEVEL)
    }

    async fn maintain_all(
        &self,
        task: TierMaintenance,
        on_watching: &mut impl FnMut(Duration),
    ) -> Result<MaintenanceReport, ClientError> {
        // A group that is added meanwhile starts with a folder of its own, and needs no repair.
        let mut all = done();
        for (group, _) in with_urls(self.groups().await?).await? {
            let report = group.maintain(task, on_watching).await?;
            all.unknown_objects += report.unknown_objects;
            all.loss = all.loss.or(report.loss);
        }
        Ok(all)
    }

    async fn maintain(
        &self,
        task: TierMaintenance,
        on_watching: &mut impl FnMut(Duration),
    ) -> Result<MaintenanceReport, ClientError> {
        if !self.supports_maintenance().await? {
            let text = "the nodes are too old for this command: upgrade them".to_owned();
            return Err(ClientError::Server { code: ErrorCode::Unsupported, text });
        }
        let id = new_task_id();
        loop {
            let report = self.poll_task(TierRequest::Maintain { id, task }).await?;
            if report.is_done {
                return Ok(report);
            }
            if report.watch_ms > 0 {
                on_watching(Duration::from_millis(report.watch_ms));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn poll_task(
        &self,
        request: TierRequest,
    ) -> Result<MaintenanceReport, ClientError> {
        match self.ask(request).await? {
            (Reply::Tier(TierReply::Maintenance(report)), _) => Ok(report),
            (other, target) => Err(bad_answer(target, &other)),
        }
    }
}

pub(super) fn new_task_id() -> u64 {
    RandomState::new().hash_one(std::process::id())
}

fn done() -> MaintenanceReport {
    let mut report = MaintenanceReport::default();
    report.is_done = true;
    report
}
