//! The standard loads, and the names under which their runs are recorded.

use std::time::Duration;

/// The record size of the depth sweep and of the rates.
pub const BASE_BYTES: usize = 256;
/// The depth of the size sweep, and where the knee is measured.
pub const BASE_DEPTH: usize = 256;

pub const DEPTHS: [usize; 7] = [1, 4, 16, 64, 256, 1024, 4096];
pub const SIZES: [usize; 6] = [64, 256, 1024, 4096, 16384, 65536];

/// In the name of a run with distance, before the round trip.
const IN_NAME: &str = "-rtt";

/// A round trip as `--rtt` takes it.
pub fn label(round_trip: Duration) -> String {
    format!("{}ms", round_trip.as_micros() as f64 / 1e3)
}

/// The name of a run with distance, such as `n3-b256-d1-rtt10ms`.
pub fn run_name(name: &str, round_trip: Duration) -> String {
    format!("{name}{IN_NAME}{}", label(round_trip))
}

/// The round trip that was added for the run of this name, if one was.
pub fn added_for(name: &str) -> Option<&str> {
    name.split_once(IN_NAME).map(|(_, label)| label)
}

/// The name of closed-loop settings, such as `n3-b256-d64`: 3 nodes, 256 bytes, 64 in flight.
pub fn closed_name(nodes: usize, record_bytes: usize, depth: usize) -> String {
    format!("n{nodes}-b{record_bytes}-d{depth}")
}
