//! The members of a group, and the quorums that they form.

pub(crate) mod group_view;
pub(crate) mod membership;
pub(crate) mod quorum;
