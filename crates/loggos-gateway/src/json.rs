//! The JSON API under `/api/v1`, and its OpenAPI description.

pub(crate) mod cluster;
pub(crate) mod follow;
pub(crate) mod kafka;
pub(crate) mod keys;
pub(crate) mod logs;
pub(crate) mod openapi;
pub(crate) mod records;
pub(crate) mod tier;
pub(crate) mod transactions;
