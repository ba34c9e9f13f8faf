//! Tracks the quota usage of one access token at a gateway. Not part of the stable API.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use loggos_protocol::{Meter, Quota, Token};
use tokio::time::Instant;

/// A resource that a quota limits.
#[derive(Clone, Copy, Debug)]
pub enum Usage {
    /// Requests of any kind.
    Requests,
    /// Bytes that clients send.
    WriteBytes,
    /// Bytes of records that clients receive.
    ReadBytes,
}

/// One meter for each kind of [`Usage`].
#[derive(Debug)]
pub struct Meters {
    /// The limits that apply.
    pub quota: Quota,
    created_at: Instant,
    meters: Mutex<[Meter; 3]>,
}

impl Meters {
    /// Creates the meters for `token`. Limits that the token does not set are taken from `default`,
    /// except for the root token.
    pub fn new(token: &Token, default: Quota) -> Meters {
        let quota =
            if token.name == Token::ROOT_NAME { token.quota } else { token.quota.or(default) };
        let rates = [quota.requests_per_s, quota.write_bytes_per_s, quota.read_bytes_per_s];
        let meters = Mutex::new(rates.map(|per_s| Meter::new(per_s, 0)));
        Meters { quota, created_at: Instant::now(), meters }
    }

    /// Charges `amount` against the quota. If that exceeds the quota, returns the time until which
    /// the caller should wait.
    pub fn count(&self, usage: Usage, amount: usize) -> Option<Instant> {
        let now_ns = self.created_at.elapsed().as_nanos() as u64;
        let mut meters = self.meters.lock().unwrap_or_else(PoisonError::into_inner);
        let paid_at_ns = meters[usage as usize].charge(amount as u64, now_ns)?;
        Some(self.created_at + Duration::from_nanos(paid_at_ns))
    }
}
