//! The state shared by a run's gateways, its consumers and the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_kafka::groups::Shard;
use tokio::time::Instant;

use crate::checks::Violation;
use crate::checks::consumer_groups::{GroupChecker, PARTITIONS};
use crate::parts::coverage::{Check, Coverage};

#[derive(Clone, Debug, Default)]
pub(crate) struct GroupWorld(pub(super) Arc<Mutex<WorldState>>);

#[derive(Debug, Default)]
pub(super) struct WorldState {
    pub gateways: BTreeMap<u16, Arc<Shard>>,
    /// The group's protocol, which the first host draws.
    pub is_classic: Option<bool>,
    owner: Option<u16>,
    /// The former owner, and when it learns that it has been replaced.
    rival: Option<(u16, Instant)>,
    /// The checklists have begun, so gateways and consumers no longer misbehave.
    pub is_calm: bool,
    is_stopped: bool,
    /// The partitions that have had no commit since the checklists began.
    pub uncommitted: BTreeSet<usize>,
    pub checker: GroupChecker,
    verdicts: Vec<Result<Check, Violation>>,
}

impl WorldState {
    pub(super) fn claim(&mut self, gateway: u16, rivalry: Duration) {
        if self.owner.is_none() || !self.is_calm {
            self.rival = self.owner.replace(gateway).map(|it| (it, Instant::now() + rivalry));
        }
    }

    pub(super) fn is_owner(&self, gateway: u16) -> bool {
        let is_rival =
            self.rival.is_some_and(|(it, until)| it == gateway && Instant::now() < until);
        !self.is_stopped && (is_rival || self.owner == Some(gateway))
    }

    /// Draws a gateway that believes itself to be the coordinator.
    pub(super) fn find_coordinator(&self, rng: &mut Rng) -> Option<Arc<Shard>> {
        let owners = self.gateways.iter().filter(|(id, _)| self.is_owner(**id));
        owners.max_by_key(|_| rng.next_u64()).map(|(_, shard)| shard.clone())
    }
}

impl GroupWorld {
    pub(super) fn state(&self) -> MutexGuard<'_, WorldState> {
        self.0.lock().expect("one thread")
    }

    pub(super) fn check(
        &self,
        check: Check,
        verify: impl FnOnce(&mut GroupChecker) -> Result<(), Violation>,
    ) {
        let state = &mut *self.state();
        state.verdicts.push(verify(&mut state.checker).map(|()| check));
    }

    /// Counts the checks since the last call, and returns their first violation.
    pub(crate) fn report(&self, coverage: &mut Coverage) -> Result<(), Violation> {
        self.state().verdicts.drain(..).try_for_each(|it| it.map(|check| coverage.hit(check)))
    }

    pub(crate) fn set_going(&self, goes_on: bool) {
        self.state().is_stopped = !goes_on;
    }

    pub(crate) fn begin_checklist(&self) {
        let mut state = self.state();
        state.is_calm = true;
        if state.owner.is_some() {
            state.uncommitted = (0..PARTITIONS).collect();
        }
    }

    pub(crate) fn lacks_commits(&self) -> bool {
        !self.state().uncommitted.is_empty()
    }
}
