//! The random streams of a seed. Each part of a plan has one of its own, so that leaving out a
//! fault class or lowering a size does not change the rest: that is what lets a failing seed be
//! shrunk.

use loggos_base::rng::Rng;

/// A random stream, named after the decisions that it drives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub(crate) enum Stream {
    Plan = 1,
    /// The network's delays and chunks.
    Net,
    /// The strikes of the nemesis.
    Faults,
    /// Process start-up and scheduling delays.
    Hosts,
    /// Checkpoints, preallocation, and how starts verify.
    Checkpoints,
    Groups,
    /// Clean stops, and the founding of the cluster.
    Stops,
    /// Commands of a newer version.
    Newer,
    /// Connections that silently stop delivering.
    SilentFailures,
    /// Names, look-ups, and nodes that move to other addresses.
    Names,
    /// Clients that leave their sessions.
    Sessions,
    /// Whether the seed runs a scenario.
    Scenario,
    /// How many bytes replicas accept ahead of a missing slot.
    AcceptAhead,
    /// The clients that run the real client library.
    Library,
    Environment = 1 << 40,
    /// Faults that are aimed at a certain moment.
    Targeted = 2 << 40,
    /// The clients' habits, indexed by client.
    Habits = 3 << 40,
    /// Whether the nodes start again before they must come to rest.
    Settling = 4 << 40,
    /// Whether the members change, who founds the cluster, and what the operator asks for.
    Members = 9 << 40,
    /// Whether and when `loggos recover` is tried on a copy of a disk.
    Drill = 10 << 40,
    /// The tier's sizes. Further indexes drive its fault classes, store, operator and strikes.
    Tier = 20 << 40,
    /// Whether the hosts differ. Further indexes drive each host's properties.
    Unequal = 31 << 40,
    /// Whether a seed without a scenario runs one of the rarer ones, and its sizes.
    RareScenario = 32 << 40,
    /// Copies that are chosen after a sweep.
    LateCopies = 33 << 40,
    /// Whether a run has transactions. Further indexes drive their limits and their clients.
    Transactions = 34 << 40,
    /// The clients' workloads, indexed by client.
    Client = 0x100,
    /// The disks' behaviour, indexed by node.
    Disk = 0x200,
    /// The nodes' own seeds, indexed by node.
    Node = 0x300,
}

impl Stream {
    /// The seed of the stream's `index`th member.
    pub(crate) fn seed(self, seed: u64, index: usize) -> u64 {
        let mut rng = Rng::new(seed ^ (self as u64 + index as u64).wrapping_mul(0x9e37_79b9));
        rng.next_u64()
    }

    pub(crate) fn rng(self, seed: u64) -> Rng {
        Rng::new(self.seed(seed, 0))
    }
}
