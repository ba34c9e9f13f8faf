//! What happens in one run: the founding, faults, the operator, and the phases.

mod clone_drill;
pub(crate) mod faults;
pub(crate) mod founding;
pub(crate) mod operator;
pub(crate) mod phases;
pub(crate) mod recovery_drill;
pub(crate) mod scenarios;
pub(crate) mod simulator;
mod take_over_drill;
pub(crate) mod tier_operator;
