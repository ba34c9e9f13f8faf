//! Running Loggos on this machine.

pub mod runs;
