//! Tests that simulate whole clusters.
//!
//! They link the library. As unit tests they would make cargo optimise the whole simulator twice.

mod datacentres;
mod placement;
mod seeds;
mod transactions;
