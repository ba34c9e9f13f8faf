//! Tests of a single core, with the test acting as its peers and its disk.

mod acceptance;
mod disk_room;
mod own_disk;
mod replication;
mod transfer;
