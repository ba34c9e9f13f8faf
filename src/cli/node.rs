//! The commands that run on a host or work on its data directory.

mod allocator;
pub(crate) mod backend;
pub(crate) mod bootstrap;
pub(crate) mod dev;
pub(crate) mod disks;
pub(crate) mod doctor;
pub(crate) mod format;
pub(crate) mod gateway;
pub(crate) mod inspect;
mod join;
mod kafka;
pub(crate) mod listen;
mod new_addresses;
mod ownership;
pub(crate) mod recover;
pub(crate) mod resources;
pub(crate) mod security;
pub(crate) mod serve;
pub(crate) mod settings;
