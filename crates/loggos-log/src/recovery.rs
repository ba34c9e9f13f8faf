//! From the files of a group's folder to an open log.

pub(crate) mod opening;
pub(crate) mod replay;
pub(crate) mod scan;
pub(crate) mod truncation;
