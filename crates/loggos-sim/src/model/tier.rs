//! The model's state of a tier, and its parser for that part of a checkpoint.
//!
//! Owned by [`super::Model`], which keeps each log's first local position. A commit counts only on
//! the version that it was built from.

use std::collections::BTreeMap;

use loggos_base::LogId;
use loggos_protocol::tier::{LocalRetention, TierSettings};

use super::batch::{Bytes, read_local_retention, read_settings};
use super::digest;
use crate::parts::trace;

#[derive(Debug)]
pub(crate) struct Tier {
    pub settings: TierSettings,
    pub version: u64,
    pub root: Vec<u8>,
    pub lineage: Vec<u8>,
    pub own_retentions: BTreeMap<LogId, LocalRetention>,
}

impl Tier {
    pub(super) fn new(settings: TierSettings) -> Tier {
        Tier {
            settings,
            version: 0,
            root: Vec::new(),
            lineage: Vec::new(),
            own_retentions: BTreeMap::new(),
        }
    }

    pub(super) fn configure(&mut self, settings: &TierSettings) {
        self.version += u64::from(settings.url != self.settings.url);
        let erasure_ms = settings.erasure_ms.or(self.settings.erasure_ms);
        self.settings = settings.clone();
        self.settings.erasure_ms = erasure_ms;
    }

    /// Sets a log's local retention. If there is no tier yet, one without a URL holds it.
    pub(super) fn preset(tier: &mut Option<Tier>, log: LogId, local: Option<LocalRetention>) {
        let own = &mut tier.get_or_insert_with(|| Tier::new(TierSettings::new(""))).own_retentions;
        own.remove(&log);
        own.extend(local.map(|local| (log, local)));
    }

    /// The settings, the version, the root, any lineage, and the logs' own local retentions.
    pub(super) fn read(bytes: &mut Bytes<'_>, has_lineage: bool) -> Result<Tier, String> {
        let mut tier = Tier::new(read_settings(bytes)?);
        (tier.version, tier.root) = (bytes.varint()?, bytes.sized()?.to_vec());
        if has_lineage {
            tier.lineage = bytes.sized()?.to_vec();
        }
        for _ in 0..bytes.varint()? {
            tier.own_retentions.insert(LogId(bytes.varint()? as u32), read_local_retention(bytes)?);
        }
        Ok(tier)
    }

    pub(super) fn digest(&self) -> u64 {
        let limits = |local: &LocalRetention| {
            digest(&[local.age_s, local.bytes].map(|limit| limit.unwrap_or(u64::MAX)))
        };
        let TierSettings { url, local, flush_ms, grace_ms, .. } = &self.settings;
        let settings =
            digest(&[trace::digest(url.as_bytes()), limits(local), *flush_ms, *grace_ms]);
        let head = digest(&[
            settings,
            self.settings.erasure_ms.unwrap_or(0),
            self.version,
            trace::digest(&self.root),
            trace::digest(&self.lineage),
        ]);
        let own = self.own_retentions.iter();
        own.fold(head, |sum, (log, local)| digest(&[sum, log.0.into(), limits(local)]))
    }
}
