//! Many runs: ranges of seeds, hunts for mutants, and shrinking.

pub mod datacentres;
#[cfg(feature = "mutants")]
pub mod hunt;
pub(crate) mod seeds;
pub mod shrink;
pub mod spread;
