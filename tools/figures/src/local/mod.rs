//! Running Loggos on this machine.

pub mod cluster;
#[cfg(any(feature = "keys", feature = "peers"))]
pub mod etcd;
pub mod load;
pub mod loggos;
pub mod runs;
pub mod status;
pub mod turns;
