//! Cluster membership: founding, identities and reconfiguration.

pub(crate) mod changes;
pub(crate) mod founding;
pub(crate) mod identity;
pub(crate) mod member_file;
