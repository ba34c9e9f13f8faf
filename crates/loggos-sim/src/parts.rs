//! The building blocks of a run: time, hosts, records, histories and counters.

pub(crate) mod bucket;
pub(crate) mod changelog;
pub mod coverage;
pub mod fault_class;
pub mod history;
pub(crate) mod host;
pub(crate) mod record;
pub mod time;
pub(crate) mod trace;
