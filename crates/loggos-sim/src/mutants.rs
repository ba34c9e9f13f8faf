//! Mutants (see `loggos-mutants`) that can be injected at an interface, each written as a
//! decorator.
//!
//! The simulated disk, the options of simulated nodes and the explorer call this module in every
//! build; nodes do so through `node/seam.rs`. Guarantee: without the feature `mutants` nothing is
//! changed.

pub mod options;
#[cfg(feature = "mutants")]
mod values;

/// Installs the decorators that apply the active mutant to this thread's nodes.
#[cfg(feature = "mutants")]
pub(crate) fn decorate_nodes() {
    use loggos_node::node::{Decorators, decorate};
    decorate(&Decorators {
        start: loggos_paxos::mutants::start,
        inputs: |core, input| loggos_paxos::mutants::inputs(core, input).collect(),
        effects: loggos_paxos::mutants::effects,
        applied: values::applied,
    });
}
