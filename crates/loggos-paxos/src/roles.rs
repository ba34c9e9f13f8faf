//! The state that a replica has in every role, as a candidate, and as the leader.

pub(crate) mod candidacy;
pub(crate) mod leadership;
pub(crate) mod replica;
pub(crate) mod role_state;
