//! The commands, as users type them and read their output.

mod backup;
mod bad_input;
mod bench;
mod commands;
mod documents;
mod erasing;
mod logging;
mod migrate;
mod outputs;
mod recover;
mod without_io_uring;
