//! Clusters whose processes, disks or networks fail.

#[cfg(feature = "object-storage")]
mod buckets;
mod clocks;
mod crashes;
mod forged;
mod full_disks;
#[cfg(feature = "sim")]
mod fuzz_corpus;
mod lagging;
mod mounts;
mod names;
mod narrow_links;
mod partitions;
mod pauses;
mod placement;
mod power_cuts;
mod repair;
mod scrub;
mod silent_flows;
mod slow_disk;
mod stops;
mod test_disk;
