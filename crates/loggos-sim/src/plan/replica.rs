//! The randomized replica options: the core's windows and timeouts, and the log's sizes.

use std::time::Duration;

use loggos_base::NodeId;
use loggos_base::limits::{BLOCK_SIZE, KIB, MIB};
use loggos_base::rng::Rng;
use loggos_log::{FILL_WRITE_BYTES_MAX, SECOND_WRITE_BYTES_MIN, segment_bytes_min};
use loggos_paxos::Config;

use super::{millis, pick};

/// Draws the windows and timeouts of the core. The members are those of a template: each node sets
/// its own.
pub(super) fn draw_core(rng: &mut Rng, ahead: &mut Rng) -> Config {
    let window_slots_max = pick(rng, &[1, 2, 4, 16, 256]);
    let election_timeout = millis(rng, 100, 800);
    Config {
        window_slots_max,
        retained_slots_max: window_slots_max * pick(rng, &[1, 2, 4, 16]),
        accept_ahead_bytes_max: pick(ahead, &[8 * KIB, 256 * KIB, 32 * MIB, 32 * MIB]),
        fetch_slots_max: pick(rng, &[1, 3, 16, 512]),
        window_bytes_max: pick(rng, &[8 * KIB, 256 * KIB, 16 * MIB]),
        retained_bytes_max: pick(rng, &[8 * KIB, 256 * KIB, 32 * MIB]),
        heartbeat_interval: election_timeout / pick(rng, &[3, 5, 8]),
        election_timeout,
        resend_timeout: election_timeout * pick(rng, &[1, 2]),
        disk_stall_timeout: election_timeout * pick(rng, &[1, 3, 5]),
        lease: pick(rng, &[0, 60, 250, 1000].map(Duration::from_millis)),
        clock_drift_ppm_max: pick(rng, &[0, 1000, 100_000]),
        ..Config::new(NodeId(1), vec![NodeId(1)])
    }
}

/// The options of the log. (Its own type holds a memory pool, which cannot move between threads.)
#[derive(Clone, Debug)]
pub struct LogPlan {
    pub entry_bytes_max: usize,
    pub segment_bytes: u64,
    pub spare_segments: usize,
    /// Segments that `format` makes for each group.
    pub formatted_segments: u64,
    /// A write and a flush, instead of one durable write.
    pub write_then_fsync: bool,
    pub second_write_bytes_min: usize,
    pub fill_write_bytes_max: usize,
    pub sync_entry_after: Option<Duration>,
    pub checkpoint_bytes_min: Option<u64>,
    pub checkpoint_factor: u64,
    pub verify_at_start: bool,
    /// Segments that each group fills with zeros while it is idle.
    pub preallocated_segments: u64,
    /// Segments that are kept only because another node may ask for their slots.
    pub held_segments_max: u64,
    /// Within this time each full segment is verified again.
    pub scrub_interval: Option<Duration>,
    /// The number of segments of wasted space that the log tolerates before segment compaction.
    pub compaction_slack_segments: u64,
    pub compaction_round_bytes: usize,
    /// Dead segments that are kept to be used again.
    pub recycled_segments_max: u64,
    pub scan_bytes_per_s: u64,
}

impl LogPlan {
    /// The maximum size of a Kafka batch's records. With large enough segments, it exceeds the
    /// normal entry limit.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        if self.segment_bytes >= 32 * self.entry_bytes_max as u64 {
            3 * self.entry_bytes_max
        } else {
            BLOCK_SIZE
        }
    }

    pub(super) fn draw(rng: &mut Rng, checkpoints: &mut Rng) -> LogPlan {
        let blocks = pick(rng, &[4, 8, 16, 64]);
        let entry_bytes_max = blocks * BLOCK_SIZE;
        // A segment holds one entry at least, and mostly a few dozen.
        let extra = pick(rng, &[0, 2, 6, 12, 30, 60, 100, 400]);
        LogPlan {
            entry_bytes_max,
            segment_bytes: segment_bytes_min(entry_bytes_max) + (extra * BLOCK_SIZE) as u64,
            spare_segments: pick(rng, &[1, 1, 2, 3]),
            formatted_segments: pick(checkpoints, &[0, 0, 0, 1, 2, 5]),
            write_then_fsync: rng.below(3) == 0,
            second_write_bytes_min: pick(rng, &[0, 0, 8 * KIB, SECOND_WRITE_BYTES_MIN]),
            sync_entry_after: match rng.below(4) {
                0 => None,
                _ => Some(millis(rng, 50, 1_500)),
            },
            fill_write_bytes_max: pick(rng, &[0, 8 * KIB, FILL_WRITE_BYTES_MAX]),
            checkpoint_bytes_min: match checkpoints.below(8) {
                0 => None,
                _ => Some(pick(checkpoints, &[8 * KIB, 32 * KIB, 128 * KIB, 512 * KIB]) as u64),
            },
            checkpoint_factor: pick(checkpoints, &[1, 1, 4, 20]),
            verify_at_start: checkpoints.below(8) == 0,
            preallocated_segments: pick(checkpoints, &[0, 0, 2, 4, 8]),
            held_segments_max: pick(checkpoints, &[0, 1, 1, 3, 8, 1000]),
            scrub_interval: pick(checkpoints, &[None, None, Some(300), Some(3000)])
                .map(Duration::from_millis),
            compaction_slack_segments: pick(checkpoints, &[4, 16, 1 << 20, 1 << 20]),
            compaction_round_bytes: pick(checkpoints, &[16 * KIB, 64 * KIB, MIB]),
            recycled_segments_max: pick(checkpoints, &[0, 1, 4, 12]),
            scan_bytes_per_s: pick(checkpoints, &[4 * MIB, 0]) as u64,
        }
    }
}
