//! Tests that run the production server in small simulated worlds of their own.

mod aborted_ranges;
mod access;
mod clocks;
mod conformance;
mod full_disk;
mod groups;
mod lone;
mod slow_reads;
mod tier_backlog;
