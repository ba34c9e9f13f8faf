//! Results as data: the reports of runs, the files that hold them, and their figures.

pub mod bench;
pub mod figures;
pub mod fleet;
pub mod histogram;
pub mod history;
pub mod loads;
pub mod model;
pub mod record;
