//! Report types and number formatting that the load generator and the comparisons share.

use serde::{Deserialize, Serialize};

/// The value of a report's `durability` field for a run against the null server, which stores
/// nothing.
pub const DURABILITY_NULL: &str = "none (null server)";

/// Latencies of acknowledged operations in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LatencyReport {
    /// The median of all latencies.
    pub p50: f64,
    /// The 90th percentile of all latencies.
    pub p90: f64,
    /// The 99th percentile of all latencies.
    pub p99: f64,
    /// The 99.9th percentile of all latencies.
    pub p999: f64,
    /// The 99.99th percentile of all latencies.
    pub p9999: f64,
    /// The longest of all latencies.
    pub max: f64,
    /// The mean of all latencies.
    #[serde(default)]
    pub mean: f64,
}

/// Formats a count with spaces between thousands: `1 234 567`.
pub fn count(value: f64) -> String {
    let digits = format!("{:.0}", value.max(0.0));
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// Formats a size with a suitable decimal unit, such as MB.
pub fn bytes(value: f64) -> String {
    bytesize::ByteSize(value.round() as u64).display().si().to_string()
}
