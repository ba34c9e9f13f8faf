//! Hooks between a node, its core and its state machine. With the `mutants` feature, the
//! simulator's decorators (`mutants` in `loggos-sim`) can alter the data that passes through them.
//!
//! Guarantee: without the feature, all data passes through unchanged.

#[cfg(feature = "mutants")]
mod decorated;

#[cfg(feature = "mutants")]
pub use decorated::{Decorators, decorate};
#[cfg(feature = "mutants")]
pub(super) use decorated::{applied, start, step};

#[cfg(not(feature = "mutants"))]
pub(super) use plain::{applied, start, step};

#[cfg(not(feature = "mutants"))]
mod plain {
    use std::borrow::Cow;

    use loggos_base::{Batch, Instant, NodeId, Slot};
    use loggos_paxos::{Config, Core, Effects, Input, Recovered};

    /// Hook for the core's initial state.
    pub(in crate::node) fn start(_: &mut Config, _: &mut Recovered<Batch>, _: &mut Instant) {}

    /// Hook for the core's inputs and effects.
    #[inline(always)]
    pub(in crate::node) fn step(
        core: &mut Core<Batch>,
        now: Instant,
        input: Input<Batch>,
        effects: &mut Effects<Batch>,
    ) {
        core.step(now, input, effects);
    }

    /// Hook for the value that the state machine applies.
    #[inline(always)]
    pub(in crate::node) fn applied(_: NodeId, _: Slot, value: &[u8]) -> Cow<'_, [u8]> {
        Cow::Borrowed(value)
    }
}
