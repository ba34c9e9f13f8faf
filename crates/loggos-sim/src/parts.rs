//! What a run is made of: time, hosts, records, histories, and what is counted.

pub mod coverage;
pub mod fault_class;
pub mod history;
pub(crate) mod host;
pub(crate) mod record;
pub mod time;
pub(crate) mod trace;
