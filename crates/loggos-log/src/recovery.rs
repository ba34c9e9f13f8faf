//! Recovery: opens a log from the files in a group's folder.

pub(crate) mod opening;
pub(crate) mod replay;
pub(crate) mod scan;
pub(crate) mod truncation;
