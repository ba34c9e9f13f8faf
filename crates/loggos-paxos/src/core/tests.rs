//! One core, its peers and its disk played by the test.

mod acceptance;
mod own_disk;
mod replication;
mod transfer;
