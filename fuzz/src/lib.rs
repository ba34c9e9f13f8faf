//! The fuzz targets, as functions. `tests/it/faults/fuzz_corpus.rs` includes both files, so that
//! `cargo test` replays the corpus without a fuzzer.

#[cfg(feature = "node")]
pub mod node;
pub mod tls;
