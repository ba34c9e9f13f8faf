//! Finding damage while the log runs, and repairing it.

pub(crate) mod copy_scrub;
pub(crate) mod corruption_flag;
pub(crate) mod damage;
pub(crate) mod held;
pub(crate) mod repairer;
pub(crate) mod scrub;
