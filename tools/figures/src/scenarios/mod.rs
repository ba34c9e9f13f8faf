//! Commands that measure one feature on a local cluster, and print their findings.

pub mod gateway;
pub mod security;
