//! Commands that measure one feature on a local cluster, and print their findings.

pub mod builds;
pub mod gateway;
#[cfg(feature = "keys")]
pub mod keys;
pub mod life;
pub mod members;
pub mod pairs;
pub mod reuse;
pub mod security;
