//! The commands, as users type them and read their output.

mod arguments;
mod backup;
mod bad_input;
mod bench;
mod commands;
mod comparisons;
mod erasing;
mod first_start;
mod key_spaces;
mod locks;
mod logging;
mod migrate;
mod outputs;
mod recover;
mod service;
mod setup;
mod tutorial;
mod without_io_uring;
