//! Accepts connections, and routes their requests to the APIs.

pub(crate) mod activity;
pub(crate) mod connection;
pub(crate) mod cors;
mod exposure;
pub(crate) mod https;
pub(crate) mod refusals;
pub(crate) mod replacement;
pub(crate) mod request_body;
pub(crate) mod routes;
pub(crate) mod server;
pub(crate) mod url_authority;
