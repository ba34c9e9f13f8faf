//! Hooks on the core's initial state, inputs and effects. With the `mutants` feature, a mutant (a
//! deliberate bug) may alter each of them. Without it they pass through unchanged.
//!
//! The simulator's nodes, the explorer and the chaos tests all step the core through these.

#[cfg(feature = "mutants")]
mod planted;

#[cfg(not(feature = "mutants"))]
pub use plain::{effects, inputs, start};
#[cfg(feature = "mutants")]
pub use planted::{effects, inputs, start};

#[cfg(not(feature = "mutants"))]
mod plain {
    use loggos_base::Instant;

    use crate::{Config, Core, Effects, Input, Recovered, Value};

    /// Leaves the initial state unchanged.
    pub fn start<V>(_: &mut Config, _: &mut Recovered<V>, _: &mut Instant) {}

    /// Passes the input on unchanged.
    pub fn inputs<V: Value>(
        _: &Core<V>,
        input: Input<V>,
    ) -> impl Iterator<Item = Input<V>> + use<V> {
        std::iter::once(input)
    }

    /// Leaves the effects as they are.
    pub fn effects<V>(_: &mut Effects<V>) {}
}
