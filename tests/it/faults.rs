//! Clusters whose processes, disks or networks fail.

mod clocks;
mod crashes;
mod forged;
mod full_disks;
mod fuzz_corpus;
mod lagging;
mod names;
mod partitions;
mod pauses;
mod power_cuts;
mod repair;
mod scrub;
mod silent_flows;
mod slow_disk;
mod stops;
mod test_disk;
