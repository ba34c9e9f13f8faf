//! Copies the tiered records that a set lacks within the store, and verifies the copies.

use std::collections::BTreeMap;
use std::error::Error;

use loggos_base::{Checksum, GroupId, LogId, Position};
use loggos_client::LogStatus;
use loggos_client::blocking::Client;
use loggos_io::tier::{ObjectId, TierView};
use loggos_stores::tier::Host;
use loggos_tier::{Environment, find_record_objects, object_name};

use super::{TieredObject, decode, name_in_set};
use crate::error::BackupError;
use crate::object::Object;
use crate::runs::Run;
use crate::store::Store;

const TIME_RESET: &str = "the cluster's time has been reset";

/// What a set holds after the copy, before anything is read through the nodes.
#[derive(Default)]
pub(crate) struct TierCopy {
    point: usize,
    pub objects: Vec<TieredObject>,
    /// The logs by id. All records below a log's `tail` are already copied.
    logs: BTreeMap<u32, LogStatus>,
    /// The position and the timestamp of each log's last record in the objects.
    pub last_records: BTreeMap<u32, (u64, u64)>,
    /// The timestamp of each log's last run in the objects, which may be a gap.
    pub newest_ms: BTreeMap<u32, u64>,
    /// Whether an object has a gap for aborted records.
    pub has_gaps: bool,
}

impl TierCopy {
    /// An empty copy for this point, whose predecessor lists the logs `before`.
    pub(crate) fn new(point: usize, before: &[LogStatus]) -> TierCopy {
        let logs = before.iter().map(|log| (log.log, log.clone())).collect();
        TierCopy { point, logs, ..TierCopy::default() }
    }

    /// Forgets the records of the other logs, which are copied again in full.
    pub(crate) fn retain_logs(&mut self, is_kept: impl Fn(&u32) -> bool) {
        self.last_records.retain(|log, _| is_kept(log));
        self.newest_ms.retain(|log, _| is_kept(log));
    }

    pub(crate) fn logs(&self) -> Vec<LogStatus> {
        self.logs.values().cloned().collect()
    }

    /// A restore merges the objects and all other runs by their timestamps. That keeps each log in
    /// order only if its timestamps never go back, which they do when a group's time is reset.
    pub(crate) fn check_order(&self, run: &Run) -> Result<(), BackupError> {
        if self.newest_ms.get(&run.log).is_some_and(|ms| run.timestamp_ms < *ms) {
            return Err(BackupError::TierCopy(TIME_RESET.to_owned()));
        }
        Ok(())
    }

    /// Does nothing unless the cluster has a tier in the same store as the set. Every failure is a
    /// [`BackupError::TierCopy`].
    pub(crate) fn run(
        &mut self,
        client: &Client,
        set: &Store,
        on_copied: &mut dyn FnMut(u64),
    ) -> Result<(), BackupError> {
        let copied = self.copy_groups(client, set, on_copied);
        copied.map_err(|error| BackupError::TierCopy(error.to_string()))
    }

    fn copy_groups(
        &mut self,
        client: &Client,
        set: &Store,
        on_copied: &mut dyn FnMut(u64),
    ) -> Result<(), Box<dyn Error>> {
        for group in client.groups()? {
            let client = client.of_group(group);
            let status = client.block_on(async |of| of.tier().status().await)?;
            let url = status.settings.filter(|_| status.has_objects).map(|of| of.url);
            let Some(url) = url.filter(|url| set.shares_store_with(url)) else { continue };
            let objects = self.find_objects(&client, group, &url)?;
            let group_ms = client.status()?.timestamp_ms;
            for object in objects {
                let source = object_name(group, object);
                let name = name_in_set(self.point, &object_name(group, object.unmarked()));
                set.copy(&url, &source, &name)?;
                on_copied(self.add(set, group, name, group_ms)?);
            }
        }
        Ok(())
    }

    fn find_objects(
        &mut self,
        client: &Client,
        group: GroupId,
        url: &str,
    ) -> Result<Vec<ObjectId>, Box<dyn Error>> {
        // Read the manifest root first, so any of its logs that is not listed below was deleted.
        let root = client.block_on(async |of| of.tier().manifest_root().await)?;
        let mut view = TierView { root: root.into(), ..TierView::default() };
        for log in client.list_logs_at_one_slot()? {
            let tail = self.logs.get(&log.log).map_or(0, |before| before.tail).max(log.first);
            view.firsts.push((LogId(log.log).within_group(), Position(tail)));
            self.logs.insert(log.log, LogStatus { tail, ..log });
        }
        view.firsts.sort_unstable();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime
            .block_on(async { Ok(find_record_objects(Host.open(url)?, url, group, &view).await?) })
    }

    /// Reads a copy back, and returns its size. `group_ms` is the group's present time.
    fn add(
        &mut self,
        set: &Store,
        group: GroupId,
        name: String,
        group_ms: u64,
    ) -> Result<u64, Box<dyn Error>> {
        let content = set.get(&name)?.ok_or_else(|| format!("the copy {name} is missing"))?;
        let runs = decode(&name, group, &content);
        let (mut records, mut oldest_ms) = (0, u64::MAX);
        for run in runs.map_err(|_| format!("the copy {name} is damaged"))? {
            self.check_order(&run)?;
            if run.timestamp_ms > group_ms {
                return Err(TIME_RESET.into());
            }
            self.newest_ms.insert(run.log, run.timestamp_ms);
            if run.is_gap() {
                self.has_gaps = true;
            } else {
                self.last_records.insert(run.log, (run.end() - 1, run.timestamp_ms));
            }
            oldest_ms = oldest_ms.min(run.timestamp_ms);
            if let Some(log) = self.logs.get_mut(&run.log)
                && (run.first..run.end()).contains(&log.tail)
            {
                records += if run.is_gap() { 0 } else { run.end() - log.tail };
                log.tail = run.end();
            }
        }
        let (bytes, Checksum(checksum)) = (content.len() as u64, Checksum::of(&content));
        let object = Object { name, group: group.0, records, bytes, checksum };
        self.objects.push(TieredObject { object, oldest_ms });
        Ok(bytes)
    }
}
