//! The hooks for builds with the `mutants` feature. They call this thread's decorators, if any.

use std::borrow::Cow;
use std::cell::Cell;

use loggos_base::{Batch, Instant, NodeId, Slot};
use loggos_paxos::{Config, Core, Effects, Input, Recovered};

/// Functions that alter the data passing through the hooks.
pub struct Decorators {
    /// Alters the core's initial state.
    pub start: fn(&mut Config, &mut Recovered<Batch>, &mut Instant),
    /// Replaces one input to the core with a sequence of inputs.
    pub inputs: fn(&Core<Batch>, Input<Batch>) -> Vec<Input<Batch>>,
    /// Alters the core's effects.
    pub effects: fn(&mut Effects<Batch>),
    /// Replaces a chosen value before the state machine applies it.
    pub applied: for<'v> fn(NodeId, Slot, &'v [u8]) -> Cow<'v, [u8]>,
}

thread_local! {
    static DECORATORS: Cell<Option<&'static Decorators>> = const { Cell::new(None) };
}

/// Installs `decorators` for all nodes on this thread.
pub fn decorate(decorators: &'static Decorators) {
    DECORATORS.set(Some(decorators));
}

pub(in crate::node) fn start(
    config: &mut Config,
    recovered: &mut Recovered<Batch>,
    now: &mut Instant,
) {
    if let Some(decorators) = DECORATORS.get() {
        (decorators.start)(config, recovered, now);
    }
}

pub(in crate::node) fn step(
    core: &mut Core<Batch>,
    now: Instant,
    input: Input<Batch>,
    fx: &mut Effects<Batch>,
) {
    for input in inputs(core, input) {
        core.step(now, input, fx);
    }
    effects(fx);
}

fn inputs(core: &Core<Batch>, input: Input<Batch>) -> Vec<Input<Batch>> {
    match DECORATORS.get() {
        Some(decorators) => (decorators.inputs)(core, input),
        None => vec![input],
    }
}

fn effects(effects: &mut Effects<Batch>) {
    if let Some(decorators) = DECORATORS.get() {
        (decorators.effects)(effects);
    }
}

pub(in crate::node) fn applied(node: NodeId, slot: Slot, value: &[u8]) -> Cow<'_, [u8]> {
    match DECORATORS.get() {
        Some(decorators) => (decorators.applied)(node, slot, value),
        None => Cow::Borrowed(value),
    }
}
