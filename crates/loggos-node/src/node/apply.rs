//! Applies chosen slots, caches them, and compares the resulting state between replicas.

pub(crate) mod applier;
pub(crate) mod audit;
pub(crate) mod cache;
pub(crate) mod divergence;
