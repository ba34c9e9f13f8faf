//! The sequence numbers that make each of a client's key changes take effect exactly once.
//!
//! The client shares them among all of its key spaces. No number is used twice, and the cluster is
//! never asked to forget a number whose call is still in progress.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use loggos_protocol::kv::Once;

/// The cluster keeps a reply for the call's timeout plus this margin. A request that is delayed for
/// longer may take effect a second time.
const KEEP_MARGIN_S: u64 = 300;

#[derive(Debug, Default)]
struct Window {
    /// All calls with lower numbers have ended.
    first: u64,
    /// Whether each call has ended, starting with sequence number `first`.
    ended: VecDeque<bool>,
}

/// The state that all key spaces of one client share.
#[derive(Debug)]
pub(crate) struct Shared {
    name: Bytes,
    window: Mutex<Window>,
    /// Held by the one call that raises the feature level.
    pub(crate) upgrade: tokio::sync::Mutex<()>,
}

/// A guard for a change in progress. Dropping it marks the sequence number as ended.
pub(crate) struct OpenChange<'a> {
    shared: &'a Shared,
    sequence: u64,
}

impl Shared {
    pub(crate) fn new(nonce: u128) -> Shared {
        let name = Bytes::copy_from_slice(&nonce.to_le_bytes());
        Shared { name, window: Mutex::default(), upgrade: tokio::sync::Mutex::default() }
    }

    fn window(&self) -> MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A number that no other call of any client is likely to get.
    pub(crate) fn unique_number(&self) -> u64 {
        let nonce = self.name.iter().fold(0_u64, |sum, byte| sum.rotate_left(8) ^ u64::from(*byte));
        nonce.wrapping_add(self.begin(Duration::ZERO).0.sequence)
    }

    /// Assigns the next sequence number to a change whose call lasts at most `timeout`.
    pub(crate) fn begin(&self, timeout: Duration) -> (Once, OpenChange<'_>) {
        let mut window = self.window();
        let (sequence_min, sequence) = (window.first, window.first + window.ended.len() as u64);
        window.ended.push_back(false);
        let keep_s = timeout.as_secs().saturating_add(KEEP_MARGIN_S).min(Once::KEEP_S_MAX);
        let once = Once { client: self.name.clone(), sequence, sequence_min, keep_s };
        (once, OpenChange { shared: self, sequence })
    }
}

impl Drop for OpenChange<'_> {
    fn drop(&mut self) {
        let mut window = self.shared.window();
        let at = (self.sequence - window.first) as usize;
        window.ended[at] = true;
        while window.ended.front() == Some(&true) {
            window.ended.pop_front();
            window.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_open_call_holds_the_later_replies() {
        let shared = Shared::new(7);
        let next = || shared.begin(Duration::ZERO).0;
        let oldest = shared.begin(Duration::ZERO);
        assert_eq!([next(), next()].map(|of| (of.sequence, of.sequence_min)), [(1, 0), (2, 0)]);
        drop(oldest);
        assert_eq!([next(), next()].map(|of| (of.sequence, of.sequence_min)), [(3, 3), (4, 4)]);
    }
}
