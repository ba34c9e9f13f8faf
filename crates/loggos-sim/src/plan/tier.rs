//! The tier of a plan: sizes so small that a short run merges indexes, evicts cached blocks and
//! collects garbage, and the faults of the store.
//!
//! Drawn from a stream of its own. Without [`Fault::Tiered`], nothing here affects a run.

use std::time::Duration;

use loggos_base::limits::{KIB, MIB};
use loggos_base::rng::Rng;
use loggos_node::node::TieringOptions;
use loggos_protocol::tier::{HEADS_FEATURE_LEVEL, REWRITE_FEATURE_LEVEL};
use loggos_tier::TierLimits;

use super::{Stream, pick};
use crate::parts::fault_class::{Fault, FaultSet};

/// The share of the plans with a tier, among those without a scenario.
const TIERED_PERCENT: u64 = 50;

/// The classes that need a tier.
pub(super) const CLASSES: [Fault; 15] = [
    Fault::Tiered,
    Fault::TieringStruck,
    Fault::StoreSlow,
    Fault::StoreDown,
    Fault::StoreDenies,
    Fault::StoreLeftDown,
    Fault::StoreFailsWithEffect,
    Fault::StoreRepeats,
    Fault::StoreListsStale,
    Fault::StoreFlipsBit,
    Fault::StoreTruncates,
    Fault::StoreHidesObject,
    Fault::StoreMixesObjects,
    Fault::StoreDamagesWrite,
    Fault::StoreLosesIndex,
];

#[derive(Clone, Copy, Debug)]
pub struct TierPlan {
    pub limits: TierLimits,
    pub options: TieringOptions,
    pub flush_ms: u64,
    pub grace_ms: u64,
    /// The operator sets the tier after this share of the safety phase.
    pub set_at_percent: u32,
    /// The operator raises the feature level first. Other plans skip that change of epoch, as they
    /// do for keys and producers.
    pub raises_level: bool,
    /// The maximum one-way latency to a healthy store.
    pub latency_max: Duration,
    /// A read meets a fault with a chance of one in this number. Other requests do so more often.
    pub fault_one_in: u64,
}

impl TierPlan {
    pub(crate) fn draw(seed: u64) -> TierPlan {
        let rng = &mut Stream::Tier.rng(seed);
        let more = &mut Rng::new(Stream::Tier.seed(seed, 5));
        TierPlan {
            limits: TierLimits {
                object_bytes: pick(rng, &[KIB, 8 * KIB, 64 * KIB]),
                page_entries: pick(rng, &[2, 4, 16]),
                merge_width: pick(rng, &[2, 2, 3, 8]),
                merged_entries_max: pick(rng, &[0, 8, 64]),
                inline_logs_bytes_max: pick(&mut Rng::new(!seed), &[0, 128, MIB]),
                cache_bytes: pick(rng, &[8 * KIB, 64 * KIB, MIB]),
                read_ahead_bytes: pick(rng, &[0, 2 * KIB, 16 * KIB]),
                request_timeout: pick(rng, &[250, 1000].map(Duration::from_millis)),
                retries_max: pick(more, &[0, 1, 4]),
                retry_pause: Duration::from_millis(10),
            },
            options: TieringOptions {
                round_bytes: pick(rng, &[4 * KIB, 32 * KIB, 128 * KIB]),
                block_bytes: pick(rng, &[100, KIB, 16 * KIB]),
                heads_feature_level: pick(more, &[0, 0, 0, HEADS_FEATURE_LEVEL]),
                rewrite_feature_level: pick(more, &[0, 0, 0, REWRITE_FEATURE_LEVEL]),
            },
            flush_ms: pick(rng, &[1, 200, 1000]),
            grace_ms: pick(rng, &[1, 200, 1000]),
            set_at_percent: pick(rng, &[0, 0, 25, 50]),
            raises_level: false,
            latency_max: pick(rng, &[100, 1000, 4000].map(Duration::from_micros)),
            fault_one_in: pick(rng, &[20, 50, 200]),
        }
    }
}

/// Draws whether the plan has a tier, unless one is required, and half of the classes for it.
pub(super) fn draw_classes(seed: u64, is_required: bool) -> FaultSet {
    let rng = &mut Rng::new(Stream::Tier.seed(seed, 1));
    if rng.below(100) >= TIERED_PERCENT && !is_required {
        return FaultSet::NONE;
    }
    let drawn = CLASSES.into_iter().filter(|_| rng.below(2) == 0);
    drawn.fold(FaultSet::NONE.with(Fault::Tiered), FaultSet::with)
}
