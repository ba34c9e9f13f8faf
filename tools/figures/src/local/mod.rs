//! Running Loggos on this machine.

pub mod cluster;
pub mod load;
pub mod loggos;
pub mod runs;
pub mod status;
pub mod turns;
