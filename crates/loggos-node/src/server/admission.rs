//! Connection admission. Pending handshakes are admitted briefly, clients up to a limit that leaves
//! room for the others, and members always.
//!
//! Owned by [`super::clients`]. The thread of group 0 accepts for all groups of its node, so
//! exhausting its connections would lock out the peers of every group and break their quorums. A
//! peer is identified only by its handshake, and pending handshakes have a bound of their own.
//! Guarantee: clients and pending handshakes together never hold so many connections that a peer
//! finds no room.
//!
//! When too many handshakes are pending, the oldest connection is closed, not the new one. A peer
//! begins its handshake as soon as it is connected, so it is pending for one round trip. Evicting
//! it takes [`HANDSHAKES_MAX`] newer connections within that time. Refusing the newest would be
//! cheaper to exploit: silent connections would shut everybody out for
//! [`super::HANDSHAKE_TIMEOUT`], and indefinitely by reconnecting.

use std::collections::BTreeSet;
use std::time::Duration;

use loggos_base::Instant;
use loggos_base::limits::MEMBERS_MAX;
use loggos_io::ConnId;

use super::{CLIENTS_MAX, CONNECTIONS_MAX, CONTROL_MAX, HANDSHAKES_MAX, PEER_CONNECTIONS_RESERVED};

/// The period over which [`LOGGED_MAX`] counts.
const LOG_PERIOD: Duration = Duration::from_secs(1);
/// The maximum number of refused connections that are logged in one period.
const LOGGED_MAX: u32 = 8;

/// One incoming connection, one outgoing, and one being dialled to replace the outgoing one. A
/// replacement for the incoming one counts as a pending handshake instead.
const CONNECTIONS_PER_PEER: usize = 3;

/// The maximum number of connections of a server, by kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The maximum number of clients at a time.
    pub clients_max: usize,
    /// How many more are admitted if they inspect or repair the cluster.
    pub control_max: usize,
    /// The maximum number of connections whose handshake is pending.
    pub handshakes_max: usize,
}

impl ConnectionLimits {
    /// Divides a thread's connections among the kinds, for a cluster of `members`. Below
    /// [`CONNECTIONS_MAX`], pending handshakes and the peer reserve each get at most a quarter. The
    /// connections that the peers need are reserved even if they exceed that.
    pub fn within(connections_max: usize, members: usize) -> ConnectionLimits {
        let handshakes_max = HANDSHAKES_MAX.min(connections_max / 4).max(1);
        let needed = CONNECTIONS_PER_PEER * members.saturating_sub(1);
        let reserved = PEER_CONNECTIONS_RESERVED.min(connections_max / 4).max(needed);
        let left = connections_max.min(CONNECTIONS_MAX).saturating_sub(handshakes_max + reserved);
        let control_max = CONTROL_MAX.min(left * CONTROL_MAX / (CLIENTS_MAX + CONTROL_MAX));
        let clients_max = CLIENTS_MAX.min(left - control_max);
        ConnectionLimits { clients_max, control_max, handshakes_max }
    }
}

/// Counts a server's connections by kind.
#[derive(Debug)]
pub(super) struct Admission {
    limits: ConnectionLimits,
    /// The connections without a successful handshake, ordered by deadline and therefore by age. A
    /// refused connection stays here until it is closed.
    pending: BTreeSet<(Instant, ConnId)>,
    clients: usize,
}

impl Default for Admission {
    fn default() -> Admission {
        Admission {
            limits: ConnectionLimits::within(CONNECTIONS_MAX, MEMBERS_MAX),
            pending: BTreeSet::new(),
            clients: 0,
        }
    }
}

impl Admission {
    pub(super) fn set_limits(&mut self, limits: ConnectionLimits) {
        self.limits = limits;
    }

    pub(super) fn clients(&self) -> usize {
        self.clients
    }

    /// The limit for an ordinary client, or for one that inspects or repairs the cluster.
    pub(super) fn clients_max(&self, is_control: bool) -> usize {
        self.limits.clients_max + if is_control { self.limits.control_max } else { 0 }
    }

    pub(super) fn pending_handshakes(&self) -> usize {
        self.pending.len()
    }

    /// The deadline of the oldest pending handshake.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.pending.first().map(|(deadline, _)| *deadline)
    }

    /// The connection to close before another one is accepted, if there is no room.
    pub(super) fn to_evict(&self) -> Option<ConnId> {
        if self.pending.len() < self.limits.handshakes_max {
            return None;
        }
        self.pending.first().map(|(_, oldest)| *oldest)
    }

    /// A connection whose handshake has timed out.
    pub(super) fn expired(&self, now: Instant) -> Option<ConnId> {
        self.pending.first().filter(|(deadline, _)| *deadline <= now).map(|(_, conn)| *conn)
    }

    /// Counts a newly accepted connection as a pending handshake.
    pub(super) fn add(&mut self, deadline: Instant, conn: ConnId) {
        self.pending.insert((deadline, conn));
    }

    /// Counts a connection as a client instead of a pending handshake.
    pub(super) fn promote(&mut self, deadline: Instant, conn: ConnId) {
        self.pending.remove(&(deadline, conn));
        self.clients += 1;
    }

    /// Stops counting a connection that has closed or has been migrated.
    pub(super) fn remove(&mut self, deadline: Instant, conn: ConnId, is_client: bool) {
        if is_client {
            self.clients -= 1;
        } else {
            let was_pending = self.pending.remove(&(deadline, conn));
            assert!(was_pending, "a connection is a client's or has a pending handshake");
        }
    }
}

/// Limits how many messages of one kind are logged. Anybody can make a node refuse connections
/// without end, and that must not fill the disk with messages.
#[derive(Debug, Default)]
pub(super) struct LogRateLimiter {
    period_end: Instant,
    logged: u32,
    suppressed: u64,
}

impl LogRateLimiter {
    /// Whether to log another message now. If so, returns how many were suppressed since the last
    /// one.
    pub(super) fn permit(&mut self, now: Instant) -> Option<u64> {
        if now >= self.period_end {
            self.period_end = now + LOG_PERIOD;
            self.logged = 0;
        }
        if self.logged >= LOGGED_MAX {
            self.suppressed += 1;
            return None;
        }
        self.logged += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_always_keep_a_share() {
        let whole = ConnectionLimits::within(CONNECTIONS_MAX, MEMBERS_MAX);
        let all = ConnectionLimits {
            clients_max: CLIENTS_MAX,
            control_max: CONTROL_MAX,
            handshakes_max: HANDSHAKES_MAX,
        };
        assert_eq!(whole, all);
        assert_eq!(ConnectionLimits::within(usize::MAX, MEMBERS_MAX), whole, "more is of no use");
        for connections in 4..2 * CONNECTIONS_MAX {
            for members in [1, 3, 5, MEMBERS_MAX] {
                let limits = ConnectionLimits::within(connections, members);
                let ConnectionLimits { clients_max, control_max, handshakes_max } = limits;
                let reserved = connections - clients_max - control_max - handshakes_max;
                assert!(reserved >= PEER_CONNECTIONS_RESERVED.min(connections / 4));
                let needed = CONNECTIONS_PER_PEER * (members - 1);
                assert!(reserved >= needed.min(connections - handshakes_max));
                assert!(
                    handshakes_max > 0
                        && (clients_max > 0 || needed + handshakes_max >= connections)
                );
            }
        }
    }

    #[test]
    fn logged_refusals_are_limited_and_counted() {
        let mut limiter = LogRateLimiter::default();
        let start = Instant(5_000_000_000);
        let logged = (0..100).filter_map(|_| limiter.permit(start)).collect::<Vec<_>>();
        assert_eq!(logged, [0; LOGGED_MAX as usize]);
        let later = start + LOG_PERIOD;
        assert_eq!(limiter.permit(later), Some(100 - u64::from(LOGGED_MAX)));
        assert_eq!(limiter.permit(later), Some(0));
    }
}
