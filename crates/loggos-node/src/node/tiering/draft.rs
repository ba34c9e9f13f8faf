//! An upload in preparation: its records, and the metadata of all logs that is stored with it.

use std::sync::Arc;

use loggos_base::LogId;
use loggos_io::Io;
use loggos_io::tier::{ManifestChange, StoredLog, TierView};
use loggos_protocol::internal_logs::is_internal;
use loggos_protocol::tier::is_catalog;
use loggos_state::Eviction;

use super::TieringContext;
use super::catalog_copies::CatalogCopies;
use super::scan::ScanStep;
use super::survey::{DueLog, LOGS_PER_TURN_MAX};

pub(super) struct Draft {
    pub view: Arc<TierView>,
    pub change: ManifestChange,
    /// The records that may leave the local disk once the upload is committed, sorted by log.
    pub evictions: Vec<Eviction>,
    /// The logs that may have more records due, to be collected while this upload runs.
    pub backlog: Vec<DueLog>,
    /// The logs as they will be after the commit.
    pub logs: Vec<StoredLog>,
    /// A lower bound on the timestamps of the local records, other than those of internal logs.
    pub untiered_since_ms: u64,
    undescribed: std::vec::IntoIter<LogId>,
    catalogs: Vec<StoredLog>,
}

impl Draft {
    pub(super) fn new(
        view: Arc<TierView>,
        change: ManifestChange,
        at: &TieringContext<'_>,
    ) -> Box<Draft> {
        Box::new(Draft {
            view,
            change,
            evictions: Vec::new(),
            backlog: Vec::new(),
            logs: Vec::new(),
            untiered_since_ms: u64::MAX,
            undescribed: at.machine.logs().ids().into_iter(),
            catalogs: Vec::new(),
        })
    }

    pub(super) fn adds_objects(&self) -> bool {
        !matches!(self.change, ManifestChange::None)
    }

    /// Collects the metadata of a few logs per call, then refreshes the gateways' catalog copies.
    pub(super) fn describe<I: Io>(
        &mut self,
        io: &mut I,
        copies: &mut CatalogCopies,
        at: &mut TieringContext<'_>,
    ) -> ScanStep {
        if !at.has_heads {
            return ScanStep::Done(None);
        }
        if self.undescribed.len() == 0 {
            return copies.advance(io, at);
        }
        let logs = at.machine.logs();
        for log in self.undescribed.by_ref().take(LOGS_PER_TURN_MAX) {
            let Some((state, split)) = logs.get(log).zip(logs.tier_split(log)) else { continue };
            let evicted = self.evictions.binary_search_by_key(&log, |eviction| eviction.log);
            let uploaded_end = evicted.map(|index| self.evictions[index].end).unwrap_or_default();
            let described = StoredLog {
                log,
                config: state.config.clone(),
                compaction: logs.cleanings().get(log).and_then(|cleaning| cleaning.settings),
                fence: state.fence,
                first: split.first,
                tiered_end: split.first_local.max(uploaded_end),
                tail: state.tail,
            };
            if described.tiered_end < state.tail && !is_internal(&state.config.name) {
                self.untiered_since_ms = self.untiered_since_ms.min(split.first_local_ms);
            }
            self.catalogs.extend(is_catalog(&state.config.name).then(|| described.clone()));
            self.logs.push(described);
        }
        if self.undescribed.len() == 0 {
            copies.refresh(io.now(), &self.catalogs, at);
        }
        ScanStep::Continue(Some(io.now()))
    }
}
