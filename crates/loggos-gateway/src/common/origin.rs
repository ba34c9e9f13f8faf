//! Parses the web origins that an operator allows to use the gateway.

use std::str::FromStr;

use axum::http::uri::Authority;
use axum::http::{HeaderValue, Uri};

/// A web origin whose pages may use a gateway. Parse it from text such as
/// `https://app.example.com`, or from `*` for every origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowedOrigin(
    /// The origin in the form that browsers send. `None` allows every origin.
    pub(crate) Option<HeaderValue>,
);

impl AllowedOrigin {
    /// Whether this origin's pages are served from `host`, on any port.
    pub(crate) fn has_host(&self, host: &str) -> bool {
        let Some(origin) = &self.0 else { return true };
        let origin = Uri::try_from(origin.as_bytes());
        origin.is_ok_and(|origin| origin.host().is_some_and(|own| own.eq_ignore_ascii_case(host)))
    }
}

impl FromStr for AllowedOrigin {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<AllowedOrigin, &'static str> {
        const INVALID: &str =
            "expected `*`, or SCHEME://HOST[:PORT] in ASCII, such as https://app.example.com";
        let text = text.trim().to_ascii_lowercase();
        if text == "*" {
            return Ok(AllowedOrigin(None));
        }
        if text.contains('*') {
            return Err("`*` cannot be part of an origin; list each origin");
        }
        let (scheme, rest) = text.split_once("://").filter(|of| !of.0.is_empty()).ok_or(INVALID)?;
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        if rest.contains(['/', '?', '#', '@']) {
            return Err("an origin has no path, query or user name");
        }
        let authority = Authority::from_str(rest).map_err(|_| INVALID)?;
        let host = Some(authority.host()).filter(|host| !host.is_empty()).ok_or(INVALID)?;
        let origin = match (scheme, authority.port_u16()) {
            (_, None) if host != rest => return Err("the port must be a number up to 65535"),
            // Browsers omit the default port.
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}"),
        };
        Ok(AllowedOrigin(Some(origin.try_into().map_err(|_| INVALID)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_are_normalised_as_browsers_send_them() {
        for (typed, sent) in [
            (" HTTPS://App.Example:443/", "https://app.example"),
            ("http://localhost:80", "http://localhost"),
            ("http://[::1]:443", "http://[::1]:443"),
            ("capacitor://localhost", "capacitor://localhost"),
        ] {
            assert_eq!(typed.parse(), Ok(AllowedOrigin(Some(HeaderValue::from_static(sent)))));
        }
        let wrong = ["", "null", "a:80", "http://", "http://:80", "http://a/b", "http://*.a"];
        for typed in wrong.into_iter().chain(["http://a:65536", "http://u@a", "http://ä"]) {
            assert!(typed.parse::<AllowedOrigin>().is_err(), "{typed}");
        }
    }
}
