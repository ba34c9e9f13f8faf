//! The rule that every listener follows: beyond loopback, it needs TLS and access tokens.
//!
//! Nodes, gateways and load agents call [`Protection::check`] before they serve anyone.

use std::fmt::Display;

/// The environment variable that has the effect of `--insecure`.
pub const INSECURE_VARIABLE: &str = "LOGGOS_INSECURE";

/// What a listener requires of its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protection {
    /// Whether plain text is refused.
    pub has_tls: bool,
    /// Whether anonymous clients are refused.
    pub has_tokens: bool,
}

/// A listener would be open to other hosts.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("other hosts can reach {address}, which does not require {lacks}: {risk}")]
pub struct Exposed {
    address: String,
    lacks: &'static str,
    risk: &'static str,
}

impl Protection {
    /// Names the missing requirements, if there are any.
    pub fn lacks(self) -> Option<&'static str> {
        match (self.has_tls, self.has_tokens) {
            (true, true) => None,
            (true, false) => Some("tokens"),
            (false, true) => Some("TLS"),
            (false, false) => Some("TLS or tokens"),
        }
    }

    /// Checks a listener at `address`, which is not on loopback.
    ///
    /// # Errors
    /// Unless the listener requires both TLS and tokens.
    pub fn check(self, address: impl Display) -> Result<(), Exposed> {
        let Some(lacks) = self.lacks() else { return Ok(()) };
        let risk = if self.has_tokens {
            "anyone on the network can read access tokens or pose as a member"
        } else {
            "anyone who can connect has full access"
        };
        Err(Exposed { address: address.to_string(), lacks, risk })
    }
}

/// Whether [`INSECURE_VARIABLE`] is `1` or `true`.
pub fn is_insecure_by_environment() -> bool {
    std::env::var_os(INSECURE_VARIABLE).is_some_and(|value| value == "1" || value == "true")
}
