//! Runs one seed: from its plan to its report.
//!
//! Called by the command and by tests. A panic of the product (a broken invariant) is a violation
//! like any other, provided that the build can catch panics.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use loggos_mutants::Mutant;

use super::checks::Violation;
use super::parts::time::{self};
use super::plan::{Limits, Plan};
use crate::driver::simulator::Simulator;
use crate::parts::coverage::Coverage;
use crate::parts::history::History;
use crate::parts::host::HostId;
use crate::parts::time::Time;

#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub plan: Plan,
    /// The hash over everything that happened.
    pub trace_hash: u64,
    /// The number of entries in the trace.
    pub events: u64,
    pub virtual_time: Time,
    pub coverage: Coverage,
    /// The number of operations of clients.
    pub operations: usize,
    /// The number of chosen slots.
    pub slots: usize,
    /// How long a healed quorum took until every client had its checklist done.
    pub progress_after: Option<Duration>,
    /// The longest time without an acknowledged append under a healthy quorum.
    pub standstill: Duration,
    pub violation: Option<Finding>,
}

/// A violation, with what is needed to look into it.
#[derive(Debug)]
pub struct Finding {
    pub violation: Violation,
    /// The last entries of the trace, by host.
    pub last: Vec<(HostId, String)>,
    pub history: History,
}

thread_local! {
    static RUNNING: std::cell::Cell<Option<u64>> = const { std::cell::Cell::new(None) };
}

/// The seed that runs on this thread: for the report of a panic that cannot be caught.
pub fn running() -> Option<u64> {
    RUNNING.get()
}

/// Enables the mutant on this thread, in a build that has mutants.
pub(crate) fn plant(_mutant: Option<Mutant>) {
    #[cfg(feature = "mutants")]
    {
        loggos_mutants::plant(_mutant);
        super::mutants::decorate_nodes();
    }
}

/// Runs the simulation of a seed, and turns a panic into a violation.
pub(crate) fn catch_panic(
    seed: u64,
    simulate: impl FnOnce() -> Result<(), Violation>,
) -> Result<(), Violation> {
    RUNNING.set(Some(seed));
    let caught = catch_unwind(AssertUnwindSafe(simulate));
    RUNNING.set(None);
    time::forget_of_thread();
    caught.unwrap_or_else(|panic| {
        let text = panic
            .downcast_ref::<String>()
            .map(String::as_str)
            .or_else(|| panic.downcast_ref::<&str>().copied());
        Err(Violation::new("panic", text.unwrap_or("without a message")))
    })
}

/// Calls `visit` for `runs` seeds from `first` on, on several threads, until it returns false.
pub(crate) fn for_each_seed(
    first: u64,
    runs: u64,
    threads: usize,
    visit: &(dyn Fn(u64) -> bool + Sync),
) {
    let (next, goes_on) = (AtomicU64::new(0), AtomicBool::new(true));
    let worker = || {
        while goes_on.load(Ordering::Relaxed) {
            let index = next.fetch_add(1, Ordering::Relaxed);
            if index >= runs {
                return;
            }
            goes_on.fetch_and(visit(first.wrapping_add(index)), Ordering::Relaxed);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..threads.max(1) {
            scope.spawn(worker);
        }
    });
}

/// Runs a seed to its end or to the first violation.
pub fn run(seed: u64, limits: &Limits) -> Report {
    plant(limits.mutant);
    run_plan(Plan::draw(seed, limits))
}

/// Runs a plan, which a test may have changed.
pub fn run_plan(plan: Plan) -> Report {
    let seed = plan.seed;
    let _span = tracing::info_span!("world", seed).entered();
    let mut simulator = Simulator::new(plan.clone());
    let result = catch_panic(seed, || simulator.run());
    let (progress_after, standstill) = (simulator.progress_after(), simulator.standstill());
    let cluster = simulator.cluster_mut();
    let (operations, slots) = (cluster.checkers().operations(), cluster.checkers().slots());
    let violation = result.err().map(|violation| {
        let hosts = (0..plan.hosts() as u16).map(HostId);
        let last = hosts.map(|host| (host, cluster.trace().last_of(host))).collect();
        Finding { violation, last, history: cluster.checkers_mut().take_history() }
    });
    Report {
        seed,
        trace_hash: cluster.trace().hash(),
        events: cluster.trace().count(),
        virtual_time: cluster.now(),
        coverage: cluster.take_coverage(),
        operations,
        slots,
        progress_after,
        standstill,
        plan,
        violation,
    }
}
