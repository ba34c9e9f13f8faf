//! The layer below all APIs: options, limits, callers, and the clients of the cluster.

pub(crate) mod abandoned;
pub(crate) mod accounts;
pub(crate) mod app;
pub(crate) mod body;
pub(crate) mod cluster;
pub(crate) mod compression;
pub(crate) mod connecting;
pub(crate) mod error;
pub(crate) mod expansion;
pub(crate) mod huge_responses;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod options;
pub(crate) mod origin;
pub(crate) mod request;
pub(crate) mod request_caller;
pub(crate) mod revisions;
pub(crate) mod subscription;
pub(crate) mod timeline;
