//! The tests that start the real binary. They are one program, so that the harness is compiled once
//! and tests that wait overlap. `cargo test --test it NAME` runs some of them.

mod apis;
mod cli;
mod cluster;
mod faults;
mod harness;
