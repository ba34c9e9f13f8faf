//! The core's parameters: members, windows and timeouts, validated once.

use std::time::Duration;

use loggos_base::limits::{MEMBERS_MAX, MIB};
use loggos_base::{Abandonment, NodeId};

use crate::members::membership::Membership;

/// The hard limit on how far above its chosen watermark a replica accepts a slot. It bounds the
/// size of a promise.
pub const ACCEPT_AHEAD_SLOTS_LIMIT: u64 = 64 * 1024;

/// Parameters of one replica's core.
#[derive(Clone, Debug)]
pub struct Config {
    /// This replica, one of the members.
    pub id: NodeId,
    /// All members, including this one, sorted and without duplicates.
    pub members: Vec<NodeId>,
    /// The membership for the first slot that is not yet chosen. `None` means epoch 0, in which a
    /// majority of `members` decides.
    pub membership: Option<Membership>,
    /// The members that `loggos recover` declared lost. Overrides any membership that lists them.
    pub abandonment: Abandonment,
    /// The maximum number of slots proposed and not yet chosen.
    pub window_slots_max: u64,
    /// The maximum number of bytes proposed and not yet chosen (one value may always be proposed).
    pub window_bytes_max: usize,
    /// The maximum number of bytes sent to one peer and not yet answered (one value may always be
    /// sent).
    pub peer_bytes_max: usize,
    /// The maximum number of bytes of values kept in memory for peers that are behind; a peer
    /// further behind fetches what it lacks.
    pub retained_bytes_max: usize,
    /// The maximum number of slots kept in memory for lagging peers. Also limits the slots queued
    /// for the local disk.
    pub retained_slots_max: u64,
    /// The maximum number of bytes of values that a replica accepts above its watermark, with or
    /// without gaps. A value for the first missing slot may raise the total to twice this limit.
    pub accept_ahead_bytes_max: usize,
    /// How far above a replica's watermark a slot may be sent and accepted. Must be the same on
    /// every member.
    pub accept_ahead_slots_max: u64,
    /// The maximum number of slots one fetch asks for.
    pub fetch_slots_max: u64,
    /// The maximum number of slots sent in reply to one fetch.
    pub fetch_answer_slots_max: u64,
    /// The maximum number of accepted values that a candidate fetches at a time in phase 1.
    pub recovery_fetches_max: usize,
    /// The maximum number of groups of linearizable reads that may wait. Further reads fail
    /// immediately.
    pub waiting_reads_max: usize,
    /// Caps the count of consecutive failed transfers to one peer. Each failure doubles the delay
    /// before the next automatic transfer to that peer.
    pub failed_transfers_max: u32,
    /// Whether the replica may campaign. If not, it follows until [`crate::Input::PermitCampaign`].
    pub may_campaign: bool,
    /// How often a leader sends heartbeats.
    pub heartbeat_interval: Duration,
    /// A follower campaigns after hearing no leader for one to two times this duration. A leader
    /// steps down after hearing no quorum for this duration.
    pub election_timeout: Duration,
    /// The leader lease duration, in whole milliseconds; zero disables leases. A follower supports
    /// no other candidate for this long after granting a lease, and promises nothing for this long
    /// after startup. Must be the same on every member and across restarts.
    pub lease: Duration,
    /// The maximum drift of any member's clock, in parts per million.
    pub clock_drift_ppm_max: u32,
    /// An extra margin that the leader subtracts from each lease to allow for clock granularity.
    pub clock_slack: Duration,
    /// A request is resent if it goes unanswered for this long.
    pub resend_timeout: Duration,
    /// A leader whose write has not completed for this long steps down, and a replica in that state
    /// does not campaign. A leader that has no room for new values for this long transfers its
    /// leadership to a member that has, if there is one.
    pub disk_stall_timeout: Duration,
    /// A leader transfers to a faster member if its own writes take this many times as long as the
    /// accept quorum's. 0 disables the check. See `transfer_policy`.
    pub slow_disk_factor: u32,
    /// This replica's leadership priority, which may differ between members. A leader transfers its
    /// leadership to a connected, up-to-date replica of higher priority.
    pub priority: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The member list is empty, unsorted or too long, has duplicates, or lacks this replica.
    #[error(
        "the member list {0:?} is not a sorted list of 1 to {MEMBERS_MAX} different members that \
         includes this one"
    )]
    Members(Vec<NodeId>),
    /// A window, limit or timeout is out of range.
    #[error("{0}")]
    Range(&'static str),
    #[error("the recovered state is inconsistent: {0}")]
    Recovered(&'static str),
}

impl Config {
    /// The defaults for `id` among `members`.
    pub fn new(id: NodeId, mut members: Vec<NodeId>) -> Config {
        members.sort_unstable();
        Config {
            id,
            members,
            membership: None,
            abandonment: Abandonment::default(),
            window_slots_max: 256,
            window_bytes_max: 16 * MIB,
            peer_bytes_max: 16 * MIB,
            retained_bytes_max: 32 * MIB,
            retained_slots_max: 1024,
            accept_ahead_bytes_max: 32 * MIB,
            accept_ahead_slots_max: ACCEPT_AHEAD_SLOTS_LIMIT,
            fetch_slots_max: 512,
            fetch_answer_slots_max: 4096,
            recovery_fetches_max: 64,
            waiting_reads_max: 4096,
            failed_transfers_max: 6,
            may_campaign: true,
            heartbeat_interval: Duration::from_millis(50),
            election_timeout: Duration::from_millis(400),
            lease: Duration::from_millis(250),
            clock_drift_ppm_max: 1000,
            clock_slack: Duration::from_millis(1),
            resend_timeout: Duration::from_millis(500),
            disk_stall_timeout: Duration::from_millis(2000),
            slow_disk_factor: 8,
            priority: 0,
        }
    }

    /// How long a leader may rely on a lease after sending the heartbeat that requested it: `lease`
    /// minus the worst-case drift of both clocks and `clock_slack`.
    pub fn lease_held(&self, lease: Duration) -> Duration {
        let apart = 2 * u128::from(self.clock_drift_ppm_max);
        let drift = lease.as_nanos() * apart / 1_000_000;
        let drift = Duration::from_nanos(u64::try_from(drift).unwrap_or(u64::MAX));
        lease.saturating_sub(drift).saturating_sub(self.clock_slack)
    }

    /// Checks that the parameters fit together.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let sorted = self.members.array_windows().all(|[a, b]| a < b);
        let named = !self.members.contains(&NodeId(0)) && self.members.contains(&self.id);
        if !sorted || !named || self.members.len() > MEMBERS_MAX {
            return Err(ConfigError::Members(self.members.clone()));
        }
        let rules = [
            (self.window_slots_max >= 1, "window_slots_max must be at least 1"),
            (
                self.retained_slots_max >= self.window_slots_max,
                "retained_slots_max must not be below window_slots_max",
            ),
            (
                self.accept_ahead_slots_max <= ACCEPT_AHEAD_SLOTS_LIMIT,
                "accept_ahead_slots_max must not be above 65536",
            ),
            (
                self.window_slots_max <= self.accept_ahead_slots_max,
                "window_slots_max must not be above accept_ahead_slots_max",
            ),
            (self.fetch_slots_max >= 1, "fetch_slots_max must be at least 1"),
            (self.fetch_answer_slots_max >= 1, "fetch_answer_slots_max must be at least 1"),
            (self.recovery_fetches_max >= 1, "recovery_fetches_max must be at least 1"),
            (self.waiting_reads_max >= 1, "waiting_reads_max must be at least 1"),
            (self.failed_transfers_max <= 16, "failed_transfers_max must be at most 16"),
            (
                self.election_timeout >= self.heartbeat_interval * 3,
                "election_timeout must be at least three heartbeat intervals",
            ),
            (
                self.lease.subsec_nanos().is_multiple_of(1_000_000)
                    && self.lease <= Duration::from_mins(1),
                "lease must be whole milliseconds, at most a minute",
            ),
            (!self.heartbeat_interval.is_zero(), "heartbeat_interval must be above zero"),
            (!self.resend_timeout.is_zero(), "resend_timeout must be above zero"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            Some((_, rule)) => Err(ConfigError::Range(rule)),
            None => Ok(()),
        }
    }
}
