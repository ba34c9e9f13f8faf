//! Completes addresses that were typed as a port alone.

use crate::cli::admin::members::HostPort;

pub(super) const EVERY_INTERFACE: &str = "0.0.0.0";

/// Completes `:PORT` with this host.
pub(super) fn with_default_host(text: &str, host: &str) -> String {
    match text.trim().strip_prefix(':').map(str::parse::<u16>) {
        Some(Ok(port)) => format!("{host}:{port}"),
        _ => text.trim().to_owned(),
    }
}

/// Parses an address to listen on. `:PORT` stands for every interface.
pub(super) fn listener(text: &str) -> Result<HostPort, String> {
    with_default_host(text, EVERY_INTERFACE).parse::<HostPort>().map_err(|error| error.to_string())
}

/// Like [`listener`], but `:PORT` stays on loopback.
pub(super) fn local_listener(text: &str) -> Result<HostPort, String> {
    listener(&with_default_host(text, "127.0.0.1"))
}
