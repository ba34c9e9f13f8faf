//! Exhaustive exploration of small worlds: every reachable state of a few real [`Core`]s under
//! message loss, duplication, reordering, slow disks and crashes, up to stated bounds.
//!
//! Called by `loggos sim --explore` and by tests. Guarantee: when a [`Report`] is complete, no
//! schedule within the bounds breaks agreement, validity or the promises (see `world` and `local`
//! for the exact properties). The same bounds give the same report.
//!
//! The model makes these abstractions, none of which loses a behaviour:
//!
//! - The network is the set of all messages ever sent. Each may be delivered at any time and any
//!   number of times, or never: loss, duplication and reordering at once.
//! - Time is not modelled. A campaign may start at any moment; it stands for every timeout that
//!   leads to one. Pre-votes are not asked for but taken as granted, since safety must not depend
//!   on them.
//! - A crash loses every write that is not durable, and the replica restarts at once: downtime is
//!   equivalent to delayed messages.
//! - A replica's answer depends on its state and the input alone, so each (state, input) is
//!   computed once; states are numbered and compared whole (hash-consed). Worlds are told apart by
//!   64 bits of hash: at 10^8 worlds the chance that one was overlooked is below 10^-3.
//!
//! Not modelled: heartbeat timers and re-sending (a message that may come twice needs no
//! re-sending), and the loss of connections.
//!
//! [`Core`]: loggos_paxos::Core

mod local;
#[cfg(feature = "mutants")]
pub mod mutants;
mod search;
#[cfg(test)]
mod tests;
mod world;

use std::fmt;

pub use search::explore;

pub(crate) const REPLICAS_MAX: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checks {
    /// Agreement, validity, and each replica's own promises (see `local`).
    All,
    /// Only agreement and validity, which users would notice. Shows whether a mutant causes visible
    /// harm.
    Agreement,
}

/// How far the exploration goes.
#[derive(Clone, Debug)]
pub struct Bounds {
    /// Replicas, all of them acceptors; at most [`REPLICAS_MAX`].
    pub replicas: usize,
    /// The number of replicas, counted from the first, that campaign and propose.
    pub proposers: usize,
    /// The voters of each epoch, as bit masks of replicas. A leader may propose the next set
    /// instead of a client's value. If empty, all replicas always vote.
    pub epochs: &'static [u8],
    /// The greatest slot used.
    pub slots: u64,
    /// Whether the exploration begins after a fault-free election of the first replica. That
    /// campaign is not counted.
    pub elected: bool,
    /// The total number of values that clients propose.
    pub proposals: u8,
    pub campaigns: u8,
    /// The total number of requests to start or cancel a leadership transfer. The successors'
    /// campaigns are not counted.
    pub transfers: u8,
    pub crashes: u8,
    /// The total number of steps whose writes are delayed. All other writes become durable at once.
    pub delays: u8,
    /// Whether refusals (Nack) and the answers to heartbeats are delivered. They carry hints only;
    /// without them more is reached with the same number of worlds.
    pub hints: bool,
    /// Whether heartbeats are delivered. Without them only the next Accept carries a watermark.
    pub heartbeats: bool,
    /// Whether replicas learn chosen slots from each other.
    pub catch_up: bool,
    /// The number of worlds after which the exploration stops as incomplete.
    pub worlds_max: usize,
    pub checks: Checks,
}

impl Bounds {
    /// One slot, two campaigns.
    pub(crate) fn small() -> Bounds {
        Bounds {
            replicas: 3,
            proposers: 2,
            epochs: &[],
            slots: 1,
            elected: false,
            proposals: 2,
            campaigns: 2,
            transfers: 0,
            crashes: 0,
            delays: 0,
            hints: false,
            heartbeats: true,
            catch_up: true,
            worlds_max: 20_000_000,
            checks: Checks::All,
        }
    }

    /// The voters of an epoch, a bit for each replica.
    fn voters(&self, epoch: usize) -> u8 {
        self.epochs.get(epoch).copied().unwrap_or((1 << self.replicas) - 1)
    }

    /// The second replica replaces the other two as the only voter, so the old and new quorums are
    /// disjoint.
    pub(crate) fn disjoint_change() -> Bounds {
        Bounds { epochs: &[0b101, 0b010], slots: 2, elected: true, proposals: 3, ..Bounds::small() }
    }

    /// The named bounds that the tests explore, which takes seconds.
    #[cfg(test)]
    pub(crate) fn quick() -> Vec<(&'static str, Bounds)> {
        let small = Bounds::small();
        let quiet = Bounds { heartbeats: false, ..small.clone() };
        vec![
            ("one slot, refusals and all hints", Bounds { hints: true, ..small.clone() }),
            ("one slot, a crash", Bounds { crashes: 1, ..small.clone() }),
            ("one slot, three proposers", Bounds { proposers: 3, ..small }),
            ("one slot, three campaigns", Bounds { campaigns: 3, ..quiet.clone() }),
            ("one slot, a crash, a late write", Bounds { crashes: 1, delays: 1, ..quiet.clone() }),
            ("two slots, a change to other voters", Bounds::disjoint_change()),
            ("two slots", Bounds { slots: 2, ..quiet.clone() }),
            (
                "one slot, two transfers",
                Bounds { elected: true, transfers: 2, campaigns: 1, ..quiet },
            ),
        ]
    }

    /// The named bounds that `loggos sim --explore` explores. That takes about half an hour, and up
    /// to 2 GiB of memory.
    pub fn full() -> Vec<(&'static str, Bounds)> {
        let small = Bounds::small();
        let one = Bounds { heartbeats: false, ..small.clone() };
        let two = Bounds { slots: 2, ..one.clone() };
        let bare = Bounds { catch_up: false, ..two.clone() };
        let after = Bounds { elected: true, ..bare.clone() };
        let late = |bounds: &Bounds| Bounds { crashes: 1, delays: 1, ..bounds.clone() };
        let change = Bounds { campaigns: 1, heartbeats: false, ..Bounds::disjoint_change() };
        let three = Bounds { slots: 3, catch_up: false, ..change.clone() };
        vec![
            ("two slots, a change to other voters, a crash", Bounds { crashes: 1, ..change }),
            (
                "three slots, two changes, no catch-up",
                Bounds { epochs: &[0b001, 0b111, 0b010], ..three.clone() },
            ),
            // With a campaign of a rival, even two slots make more than 8 million worlds.
            (
                "three slots, four replicas, one replaces another, no rival, no catch-up",
                Bounds { replicas: 4, epochs: &[0b0111, 0b1011], campaigns: 0, ..three },
            ),
            ("one slot, all hints, a crash, a late write", Bounds { hints: true, ..late(&small) }),
            (
                "one slot, three proposers, three campaigns",
                Bounds { proposers: 3, campaigns: 3, ..small.clone() },
            ),
            ("one slot, four campaigns", Bounds { campaigns: 4, ..one.clone() }),
            (
                "one slot, three campaigns, a crash, a late write",
                Bounds { campaigns: 3, ..late(&one) },
            ),
            ("one slot, five replicas", Bounds { replicas: 5, catch_up: false, ..one }),
            ("two slots, heartbeats", Bounds { slots: 2, ..small }),
            ("two slots, a crash", Bounds { crashes: 1, ..two.clone() }),
            ("two slots, a late write", Bounds { delays: 1, ..two }),
            ("two slots, a crash, a late write, no catch-up", late(&bare)),
            (
                "two slots after an election, two more campaigns, four values",
                Bounds { proposals: 4, ..after.clone() },
            ),
            (
                "one slot after an election, three transfers, one campaign, a crash, a late \
                 write",
                Bounds { slots: 1, transfers: 3, campaigns: 1, ..late(&after) },
            ),
            (
                "two slots after an election, two transfers, one campaign, three values",
                Bounds { proposals: 3, transfers: 2, campaigns: 1, ..after },
            ),
        ]
    }
}

/// A periodic progress report of an exploration.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    pub worlds: usize,
    /// Worlds found but not yet expanded.
    pub waiting: usize,
    /// Steps from the first world to the present one.
    pub depth: usize,
}

#[derive(Clone, Debug)]
pub struct Report {
    /// Distinct worlds found, excluding any that a known world already covered.
    pub worlds: usize,
    /// Steps between worlds, those to known worlds included.
    pub steps: u64,
    /// Different states of single replicas.
    pub replica_states: usize,
    /// Distinct combinations of replica states.
    pub combinations: usize,
    pub messages: usize,
    /// The number of worlds with at least one chosen slot, and with at least two.
    pub worlds_chosen: [usize; 2],
    /// The longest schedule followed.
    pub depth: usize,
    /// Whether everything within the bounds was visited.
    pub complete: bool,
    /// The first violation found.
    pub violation: Option<Violation>,
}

/// A violated property, and the schedule that reproduces it.
#[derive(Clone, Debug)]
pub struct Violation {
    pub what: String,
    /// The schedule from the first world, a step per line.
    pub schedule: Vec<String>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { worlds, steps, combinations, replica_states, messages, .. } = self;
        let Report { worlds_chosen, depth, .. } = self;
        let [one, two] = worlds_chosen;
        let extent = if self.complete { "complete" } else { "not complete" };
        writeln!(
            f,
            "{worlds} worlds ({one} with a slot chosen, {two} with two), {steps} steps, \
             {combinations} combinations of {replica_states} replica states, {messages} messages, \
             depth {depth}: {extent}"
        )?;
        let Some(Violation { what, schedule }) = &self.violation else {
            return write!(f, "no violation");
        };
        for (index, line) in schedule.iter().enumerate() {
            writeln!(f, "{:>4}  {line}", index + 1)?;
        }
        write!(f, "violation: {what}")
    }
}
