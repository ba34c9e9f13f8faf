//! Tests of the log on the simulated disk. `fixture.rs` has the log under test and the model that
//! it is compared with; each of the other files tests one concept.

mod corruption_flag;
mod crashes;
mod damage;
mod failures;
mod fast_start;
mod fixture;
mod identity;
mod inspect;
mod large_footers;
#[cfg(feature = "mutants")]
mod mutants;
mod promises;
mod random;
mod reading;
mod reclaim;
mod record_indexes;
mod recycling;
mod repair;
mod segments;
mod snapshots;
mod summaries;
mod toy_machine;
