//! The load generator, the simulator, and generated manual pages.

pub(crate) mod bench;
#[cfg(feature = "sim")]
pub(crate) mod explore;
pub(crate) mod generate;
#[cfg(feature = "sim")]
pub(crate) mod sim;
