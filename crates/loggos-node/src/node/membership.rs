//! Who belongs to the cluster: its founding, identities, and changes of the members.

pub(crate) mod changes;
pub(crate) mod founding;
pub(crate) mod identity;
pub(crate) mod member_file;
