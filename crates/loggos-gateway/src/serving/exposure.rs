//! Keeps strangers away from a gateway that does not require HTTPS and tokens.
//!
//! Such a gateway must listen on loopback. Even there, a web page can reach it by pointing its own
//! host name at 127.0.0.1 (DNS rebinding). The browser then sends that name as the `Host`, so the
//! gateway serves only names that no web site controls.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::uri::Authority;
use axum::http::{Request, StatusCode, Version, header};
use loggos_tls::{Protection, is_insecure_by_environment};

use crate::common::error::{ApiCode, ApiError};
use crate::common::options::{ExtraOptions, GatewayOptions};
use crate::common::origin::AllowedOrigin;

/// The host names that requests may have.
#[derive(Clone, Debug)]
pub(crate) enum Hosts {
    Any,
    /// IP addresses, `localhost` and its subdomains, and the hosts of these origins.
    Local(Arc<[AllowedOrigin]>),
}

impl Hosts {
    /// Fails if a gateway at `address` would be open to other hosts.
    pub(crate) fn for_listener(
        address: SocketAddr,
        options: &GatewayOptions,
        extra: &ExtraOptions,
    ) -> io::Result<Hosts> {
        let protection = Protection {
            has_tls: options.https.as_ref().is_some_and(|of| of.is_required || of.verifies_clients),
            has_tokens: options.client.token.is_some(),
        };
        if !address.ip().to_canonical().is_loopback() {
            if extra.is_insecure || is_insecure_by_environment() {
                return Ok(Hosts::Any);
            }
            protection.check(address).map_err(|exposed| {
                let why = format!("{exposed}; set `ExtraOptions::is_insecure` to allow that");
                io::Error::new(io::ErrorKind::PermissionDenied, why)
            })?;
        }
        // A foreign page has no token, and no browser accepts the certificate for its name.
        Ok(if protection.has_tls || protection.has_tokens {
            Hosts::Any
        } else {
            Hosts::Local(extra.allowed_origins.as_slice().into())
        })
    }

    /// The error for a request that names a foreign host.
    pub(crate) fn refusal<B>(&self, request: &Request<B>) -> Option<ApiError> {
        // Browsers speak HTTP/2 only over TLS, and gRPC clients send all kinds of names.
        let (Hosts::Local(origins), true) = (self, request.version() < Version::HTTP_2) else {
            return None;
        };
        let named = Authority::try_from(request.headers().get(header::HOST)?.as_bytes());
        let is_known = |host: &str| is_local(host) || origins.iter().any(|of| of.has_host(host));
        (!named.is_ok_and(|named| is_known(named.host()))).then(|| {
            let why = "without tokens, the `Host` must be an IP address or `localhost`; allow \
                       another name with --http-allow-origin";
            ApiError::new(StatusCode::FORBIDDEN, ApiCode::OtherOrigin, why)
        })
    }
}

fn is_local(host: &str) -> bool {
    let last_label = host.trim_end_matches('.').rsplit('.').next().unwrap_or_default();
    last_label.eq_ignore_ascii_case("localhost")
        || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_and_allowed_names_are_served() {
        let hosts = Hosts::Local(["https://logs.example".parse().unwrap()].into());
        let is_served = |host| {
            let request = Request::get("/").header(header::HOST, host).body(()).unwrap();
            hosts.refusal(&request).is_none()
        };
        for host in ["localhost", "a.LOCALHOST.:80", "127.0.0.1:1", "[::1]:1", "logs.example:8"] {
            assert!(is_served(host), "{host}");
        }
        for host in ["site.example", "localhost.site.example", "127.0.0.1.example", "a b", ""] {
            assert!(!is_served(host), "{host}");
        }
    }

    #[test]
    fn an_open_gateway_stays_on_loopback() {
        let start = |address: &str, is_insecure| {
            let extra = ExtraOptions { is_insecure, ..ExtraOptions::default() };
            Hosts::for_listener(address.parse().unwrap(), &GatewayOptions::default(), &extra)
        };
        for is_insecure in [false, true] {
            assert!(matches!(start("127.0.0.1:1", is_insecure), Ok(Hosts::Local(_))));
        }
        assert!(start("0.0.0.0:1", false).is_err());
        assert!(matches!(start("0.0.0.0:1", true), Ok(Hosts::Any)));
    }
}
