//! Applying chosen slots, and what is kept or compared afterwards.

pub(crate) mod applier;
pub(crate) mod audit;
pub(crate) mod cache;
pub(crate) mod divergence;
