//! The operations that every client must complete after faults are healed: a few appends, and one
//! of every other operation.
//!
//! The liveness phase begins a checklist for simulated clients and for library clients, and waits
//! until all are done. The operations are ordinary ones. When creating or following a log, hitting
//! a limit counts as completion.

use loggos_base::GroupId;
use loggos_base::rng::Rng;
use loggos_node::wire::ReadLevel;

use super::logs::log_name;

/// How long the long poll waits for records. Other clients append meanwhile.
pub(crate) const POLL_WAIT_MS: u32 = 200;
/// The lowest index of a checklist's log. The workload's logs have lower indexes.
const FIRST_LOG: usize = 1000;

/// An entry of the checklist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Demand {
    Append,
    Read(ReadLevel),
    Tail,
    /// A read at the tail that waits for records.
    LongPoll,
    /// A subscription that catches up with the tail as of its start.
    Follow,
    CreateLog,
    /// A commit in every partition of the consumer group, which its members fulfil together.
    GroupCommits,
    /// A transaction that commits, and reads of its logs up to its records.
    Transaction,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Checklist {
    missing: Vec<Demand>,
    /// How many checklists the client has begun. Each creates a log of its own.
    begun: usize,
}

impl Checklist {
    /// Starts a checklist with `appends` appends and one of each other operation.
    pub(crate) fn begin(&mut self, appends: usize) {
        let levels = [ReadLevel::Local, ReadLevel::ReadIndex, ReadLevel::Lease];
        let others = [Demand::Tail, Demand::LongPoll, Demand::Follow, Demand::CreateLog];
        self.missing = vec![Demand::Append; appends];
        self.missing.extend(levels.map(Demand::Read).into_iter().chain(others));
        self.begun += 1;
    }

    pub(crate) fn number(&self) -> usize {
        self.begun
    }

    pub(crate) fn wants(&self, demand: Demand) -> bool {
        self.missing.contains(&demand)
    }

    pub(crate) fn done(&mut self, demand: Demand) {
        if let Some(index) = self.missing.iter().position(|missing| *missing == demand) {
            self.missing.remove(index);
        }
    }

    pub(crate) fn missing(&self) -> &[Demand] {
        &self.missing
    }

    /// Whether a checklist was begun, and nothing of it is left.
    pub(crate) fn is_done(&self) -> bool {
        self.begun > 0 && self.missing.is_empty()
    }

    /// Draws an entry that an operation can fulfil.
    pub(crate) fn draw(&self, rng: &mut Rng) -> Option<Demand> {
        let others = [Demand::Follow, Demand::CreateLog];
        let left: Vec<Demand> =
            self.missing.iter().copied().filter(|missing| !others.contains(missing)).collect();
        (!left.is_empty()).then(|| left[rng.below(left.len() as u64) as usize])
    }
}

/// The name of the log that the client `id` creates for its checklist of this number.
pub(crate) fn log_of_checklist(id: u16, number: usize, group: GroupId, group_count: u16) -> String {
    log_name(FIRST_LOG * number + usize::from(id), group, group_count)
}
