//! Tests of a single core, with the test acting as its peers and its disk.

mod acceptance;
mod own_disk;
mod replication;
mod transfer;
