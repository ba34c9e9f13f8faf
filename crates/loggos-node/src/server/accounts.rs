//! Tracks each principal's usage across all of its connections, and enforces quotas.
//!
//! Owned by [`super::clients`]. A principal that is over its quota is *throttled*: its connections
//! are not read, and its subscribers are sent nothing. It is slowed down but gets no error.
//!
//! Guarantee: more connections, or new ones, give a principal no more than its quota. Each group of
//! each node counts separately.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use loggos_base::{Instant, Meter, Quota, TokenId};
use loggos_io::{ConnId, Source};

/// The shortest throttling pause. Pausing and resuming a socket costs more than a small request.
const THROTTLE_TIME_MIN: Duration = Duration::from_millis(2);

/// The identity that a client's connection is accounted to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Principal {
    /// A client without a token, on a node that requires none.
    Address(Source),
    /// A client that presented the root token.
    Root,
    /// A client that presented this access token.
    Token(TokenId),
}

impl Principal {
    /// The token that the principal's commands are checked against when they are applied.
    pub(super) fn token(self) -> TokenId {
        match self {
            Principal::Token(id) => id,
            Principal::Address(_) | Principal::Root => TokenId::NONE,
        }
    }
}

/// Usage that is charged against a principal's quota.
#[derive(Clone, Copy, Debug)]
pub(super) enum Usage {
    /// The principal sent a request of this many bytes.
    Request(usize),
    /// The server sent this many bytes of records.
    Records(usize),
}

#[derive(Debug)]
struct Account {
    conns: BTreeSet<ConnId>,
    requests: Meter,
    writes: Meter,
    reads: Meter,
    throttled_until: Option<Instant>,
}

/// The principals that are connected, and those that have left while they were throttled.
#[derive(Debug, Default)]
pub(super) struct Accounts {
    all: BTreeMap<Principal, Account>,
    throttled: BTreeSet<(Instant, Principal)>,
    /// The time at which the current turn began.
    now: Instant,
    throttles: u64,
}

impl Accounts {
    pub(super) fn principals(&self) -> impl ExactSizeIterator<Item = Principal> {
        self.all.keys().copied()
    }

    pub(super) fn conns_of(&self, principal: Principal) -> Vec<ConnId> {
        self.all.get(&principal).into_iter().flat_map(|account| &account.conns).copied().collect()
    }

    /// How often a principal was throttled.
    pub(super) fn throttles(&self) -> u64 {
        self.throttles
    }

    /// Whether the principal may have another connection.
    pub(super) fn has_room(&self, principal: Principal, quota: &Quota) -> bool {
        let open = self.all.get(&principal).map_or(0, |account| account.conns.len());
        quota.connections.is_none_or(|limit| (open as u64) < limit)
    }

    pub(super) fn connect(&mut self, principal: Principal, quota: &Quota, conn: ConnId) {
        let now_ns = self.now.0;
        let account = self.all.entry(principal).or_insert_with(|| Account {
            conns: BTreeSet::new(),
            requests: Meter::new(quota.requests_per_s, now_ns),
            writes: Meter::new(quota.write_bytes_per_s, now_ns),
            reads: Meter::new(quota.read_bytes_per_s, now_ns),
            throttled_until: None,
        });
        account.conns.insert(conn);
    }

    pub(super) fn disconnect(&mut self, principal: Principal, conn: ConnId) {
        self.account_mut(principal).conns.remove(&conn);
        self.remove_if_unused(principal);
    }

    fn account_mut(&mut self, principal: Principal) -> &mut Account {
        self.all.get_mut(&principal).expect("it is connected, or throttled")
    }

    fn remove_if_unused(&mut self, principal: Principal) {
        let account = self.account_mut(principal);
        if account.conns.is_empty() && account.throttled_until.is_none() {
            self.all.remove(&principal);
        }
    }

    /// Charges usage to a connected principal, and throttles it if it is over its quota.
    pub(super) fn charge(&mut self, principal: Principal, usage: Usage) {
        let now = self.now;
        let account = self.account_mut(principal);
        let paid_at_ns = match usage {
            Usage::Request(bytes) => {
                account.requests.charge(1, now.0).max(account.writes.charge(bytes as u64, now.0))
            }
            Usage::Records(bytes) => account.reads.charge(bytes as u64, now.0),
        };
        let until = paid_at_ns.map(|at_ns| Instant(at_ns).max(now + THROTTLE_TIME_MIN));
        let Some(until) = until.filter(|until| Some(*until) > account.throttled_until) else {
            return;
        };
        match account.throttled_until.replace(until) {
            Some(before) => _ = self.throttled.remove(&(before, principal)),
            None => self.throttles += 1,
        }
        self.throttled.insert((until, principal));
    }

    #[inline]
    pub(super) fn is_throttled(&self, principal: Principal) -> bool {
        !self.throttled.is_empty()
            && self.all.get(&principal).is_some_and(|account| account.throttled_until.is_some())
    }

    /// When the next throttled principal is released.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.throttled.first().map(|(until, _)| *until)
    }

    /// Begins a turn, and returns the connections whose throttling has ended.
    pub(super) fn begin_turn(&mut self, now: Instant) -> Vec<ConnId> {
        self.now = now;
        let mut released = Vec::new();
        while self.next_deadline().is_some_and(|until| until <= now) {
            let (_, principal) = self.throttled.pop_first().expect("it has a deadline");
            self.account_mut(principal).throttled_until = None;
            released.extend(self.conns_of(principal));
            self.remove_if_unused(principal);
        }
        released
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debt_outlives_the_connection() {
        let (mut accounts, principal) = (Accounts::default(), Principal::Token(TokenId(1)));
        let quota = Quota { connections: Some(1), read_bytes_per_s: Some(10), ..Quota::default() };
        let after = |seconds| Instant(0) + Duration::from_secs(seconds);
        accounts.connect(principal, &quota, ConnId(1));
        assert!(!accounts.has_room(principal, &quota));
        accounts.charge(principal, Usage::Records(30));
        accounts.disconnect(principal, ConnId(1));
        accounts.connect(principal, &quota, ConnId(2));
        assert!(accounts.begin_turn(after(2)).is_empty() && accounts.is_throttled(principal));
        assert_eq!(accounts.begin_turn(after(3)), [ConnId(2)]);
        accounts.disconnect(principal, ConnId(2));
        assert_eq!(accounts.principals().len(), 0);
    }
}
