//! The parameters of commands: append conditions, and the configuration of sessions and logs. The
//! same fields appear in a client's request and in the batch that carries it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{FenceToken, Position, Sequence, SessionId};
use crate::limits::{
    HUGE_RECORD_BYTES_MAX, LOG_NAME_BYTES_MAX, RECORD_BYTES_MAX, SESSION_WINDOW_MAX,
};

/// The conditions for an append. The default is an unconditional append.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct AppendConditions {
    /// The client's session. With [`SessionId::NONE`], retries are not deduplicated (at least
    /// once).
    pub session: SessionId,
    /// The append's number within the session.
    pub sequence: Sequence,
    /// How many of the immediately preceding sequence numbers the client is still waiting for. The
    /// client has the results of all earlier ones, and will never retry them.
    pub unanswered: u16,
    /// Append only if the log's tail is at this position.
    pub if_tail: Option<Position>,
    /// Append only if the log has not accepted a higher fencing token. The log then adopts this
    /// one.
    pub fence: Option<FenceToken>,
}

impl AppendConditions {
    /// The lowest sequence number whose result the session must still remember.
    pub fn wanted_from(&self) -> Sequence {
        Sequence(self.sequence.0.saturating_sub(u64::from(self.unanswered)))
    }
}

/// The parameters of a new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionConfig {
    /// The session expires after this many milliseconds of log time without a command.
    pub timeout_ms: u32,
    /// The maximum number of results to remember, which limits the client's unanswered appends.
    pub window: u32,
    /// A random value chosen by the client, or 0 for none. If a session with this nonce is already
    /// open, that session is returned, so the client can safely retry after a lost reply.
    pub nonce: u128,
}

impl SessionConfig {
    /// The encoded size in a command, in bytes.
    pub const ENCODED_SIZE: usize = 24;

    /// The minimum and maximum session timeouts.
    pub const TIMEOUTS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_hours(24));

    /// Checks the configuration, and returns the reason if it is invalid.
    pub fn validate(&self) -> Result<(), &'static str> {
        let (shortest, longest) = Self::TIMEOUTS;
        let timeout = Duration::from_millis(u64::from(self.timeout_ms));
        if timeout < shortest || timeout > longest {
            return Err("a session's timeout must be from 1 s to 24 h");
        }
        if !(1..=SESSION_WINDOW_MAX).contains(&(self.window as usize)) {
            return Err("a session's window must be from 1 to 16384 appends");
        }
        Ok(())
    }

    /// Encodes the configuration for use in a command.
    pub fn encode(&self) -> [u8; Self::ENCODED_SIZE] {
        let mut bytes = [0; Self::ENCODED_SIZE];
        bytes[..4].copy_from_slice(&self.timeout_ms.to_le_bytes());
        bytes[4..8].copy_from_slice(&self.window.to_le_bytes());
        bytes[8..].copy_from_slice(&self.nonce.to_le_bytes());
        bytes
    }

    /// Decodes the configuration from a command. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<SessionConfig> {
        let bytes: &[u8; Self::ENCODED_SIZE] = bytes.try_into().ok()?;
        let (timeout, rest) = bytes.split_at(4);
        let (window, nonce) = rest.split_at(4);
        let config = SessionConfig {
            timeout_ms: u32::from_le_bytes(timeout.try_into().ok()?),
            window: u32::from_le_bytes(window.try_into().ok()?),
            nonce: u128::from_le_bytes(nonce.try_into().ok()?),
        };
        config.validate().is_ok().then_some(config)
    }
}

/// A log's retention policy. A record is kept as long as it is within all of these limits. Trimming
/// lags slightly, so a log may hold up to about a quarter more than its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Retention {
    /// Keep records for this many seconds after they arrive. `None` means no age limit.
    pub age_s: Option<u64>,
    /// Keep at most this many bytes of the newest records, including their length prefixes. `None`
    /// means no size limit.
    pub bytes: Option<u64>,
    /// Keep at most this many of the newest records. `None` means no count limit.
    pub records: Option<u64>,
}

impl Retention {
    /// The encoded size in a command, in bytes.
    pub const ENCODED_SIZE: usize = 24;

    /// Whether everything is kept until it is trimmed by hand.
    pub fn is_unlimited(&self) -> bool {
        *self == Retention::default()
    }

    /// Checks the policy, and returns the reason if it is invalid.
    pub fn validate(&self) -> Result<(), &'static str> {
        let Retention { age_s, bytes, records } = *self;
        if [age_s, bytes, records].contains(&Some(0)) {
            Err("a log's retention must be at least 1 second, byte or record")
        } else {
            Ok(())
        }
    }

    /// Encodes the policy for use in a command: age, bytes and records, with 0 for no limit.
    pub fn encode(&self) -> [u8; Self::ENCODED_SIZE] {
        let mut encoded = [0; Self::ENCODED_SIZE];
        let limits = [self.age_s, self.bytes, self.records];
        for (out, limit) in encoded.as_chunks_mut().0.iter_mut().zip(limits) {
            *out = limit.unwrap_or(0).to_le_bytes();
        }
        encoded
    }

    /// Decodes the policy from a command.
    pub fn decode(bytes: &[u8; Self::ENCODED_SIZE]) -> Retention {
        let limit = |at: usize| {
            let limit = u64::from_le_bytes(bytes[at..at + 8].try_into().expect("8 of 24 bytes"));
            (limit > 0).then_some(limit)
        };
        Retention { age_s: limit(0), bytes: limit(8), records: limit(16) }
    }
}

/// The configuration of a new log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The log's name: 1 to [`LOG_NAME_BYTES_MAX`] bytes of letters, digits, `.`, `-`, `_` and `/`.
    /// Names are used in paths and URLs, so no `/`-separated part may be empty, `.` or `..`.
    pub name: String,
    /// The largest record that the log accepts, in bytes.
    pub record_bytes_max: u32,
    /// The log's retention policy.
    pub retention: Retention,
}

impl LogConfig {
    /// The configuration of a log that keeps all records, and accepts those of up to 1 MiB.
    pub fn named(name: &str) -> LogConfig {
        let (name, record_bytes_max) = (name.to_owned(), RECORD_BYTES_MAX as u32);
        LogConfig { name, record_bytes_max, retention: Retention::default() }
    }

    /// Checks the configuration, and returns the reason if it is invalid.
    pub fn validate(&self) -> Result<(), &'static str> {
        let permitted = |c: u8| c.is_ascii_alphanumeric() || b".-_/".contains(&c);
        if self.name.is_empty() || self.name.len() > LOG_NAME_BYTES_MAX {
            Err("a log's name must have 1 to 255 bytes")
        } else if !self.name.bytes().all(permitted) {
            Err("a log's name may contain only letters, digits, '.', '-', '_' and '/'")
        } else if self.name.split('/').any(|part| matches!(part, "" | "." | "..")) {
            Err("no part of a log's name between '/' may be empty, '.' or '..'")
        } else if !(1..=HUGE_RECORD_BYTES_MAX).contains(&(self.record_bytes_max as usize)) {
            Err("a log's record size limit must be from 1 byte to 16 MiB")
        } else {
            self.retention.validate()
        }
    }

    /// The encoded size in bytes, excluding the name.
    pub const ENCODED_SIZE_MIN: usize = 4 + Retention::ENCODED_SIZE;

    /// Encodes the configuration for use in a command.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = self.record_bytes_max.to_le_bytes().to_vec();
        bytes.extend_from_slice(&self.retention.encode());
        bytes.extend_from_slice(self.name.as_bytes());
        bytes
    }

    /// Decodes the configuration from a command. Returns `None` if it is invalid.
    pub fn decode(bytes: &[u8]) -> Option<LogConfig> {
        let (limit, rest) = bytes.split_first_chunk::<4>()?;
        let (retention, name) = rest.split_first_chunk::<{ Retention::ENCODED_SIZE }>()?;
        let retention = Retention::decode(retention);
        let name = std::str::from_utf8(name).ok()?.to_owned();
        let config = LogConfig { name, record_bytes_max: u32::from_le_bytes(*limit), retention };
        config.validate().is_ok().then_some(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn session_configs_round_trip_and_wild_ones_do_not_decode() {
        let config = SessionConfig { timeout_ms: 60_000, window: 1024, nonce: u128::MAX - 5 };
        assert_eq!(SessionConfig::decode(&config.encode()), Some(config));
        for wild in [
            SessionConfig { timeout_ms: 999, ..config },
            SessionConfig { timeout_ms: u32::MAX, ..config },
            SessionConfig { window: 0, ..config },
            SessionConfig { window: SESSION_WINDOW_MAX as u32 + 1, ..config },
        ] {
            assert_eq!(SessionConfig::decode(&wild.encode()), None, "{wild:?}");
        }
        assert_eq!(SessionConfig::decode(&[1, 2, 3]), None);
    }

    #[test]
    fn what_is_wanted_starts_at_the_oldest_unanswered() {
        let conditions =
            AppendConditions { sequence: Sequence(9), unanswered: 3, ..Default::default() };
        assert_eq!(conditions.wanted_from(), Sequence(6));
        let first = AppendConditions { sequence: Sequence(1), unanswered: 5, ..Default::default() };
        assert_eq!(first.wanted_from(), Sequence(0));
    }

    #[test]
    fn log_configs_round_trip_and_wild_names_are_refused() {
        let retention = Retention { age_s: Some(7), bytes: None, records: Some(u64::MAX) };
        let name = "orders/eu-1_a.b".to_owned();
        let config = LogConfig { name, record_bytes_max: 100, retention };
        assert_eq!(LogConfig::decode(&config.encode()), Some(config));
        for name in
            ["", "a b", "ä", &"x".repeat(256), ".", "..", "/", "//", "/a", "a/", "a//b", "a/../b"]
        {
            assert!(LogConfig::named(name).validate().is_err(), "{name:?}");
            assert_eq!(LogConfig::decode(&LogConfig::named(name).encode()), None);
        }
        assert_eq!(LogConfig::decode(&[1, 2]), None);
        let none = LogConfig { record_bytes_max: 0, ..LogConfig::named("a") };
        assert!(none.validate().is_err());
        let retention = Retention { bytes: Some(0), ..Retention::default() };
        assert!(LogConfig { retention, ..LogConfig::named("a") }.validate().is_err());
    }
}
