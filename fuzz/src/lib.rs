//! The fuzz targets, as functions. `tests/it/faults/fuzz_corpus.rs` includes these files, so that
//! `cargo test` replays the corpus without a fuzzer.

pub mod kafka;
#[cfg(feature = "node")]
pub mod node;
pub mod tls;
