//! Simulates clusters with placement on, in which nodes join and leave, replicas move, and groups
//! are added.
//!
//! These runs share their disks, network and clocks with ordinary ones. They have their own driver
//! and checks, because those of ordinary runs assume that every node holds every group.
//!
//! Suggested reading order: `script` (the phases of a run), `world` (the machines), `driver` (the
//! loop), and `checks`.

mod agent;
mod checks;
mod counts;
mod driver;
mod hints;
mod nemesis;
mod node;
mod operator;
mod plan;
mod process;
mod script;
mod second_fault;
mod settling;
mod workload;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::sync::Mutex;

use loggos_mutants::Mutant;
use tokio::task::LocalSet;

pub use self::counts::{Count, Counts};
use self::plan::Plan;
use self::world::World;
use crate::checks::Violation;
use crate::run::{catch_panic, for_each_seed, plant};

/// The results of one run, or the totals of several.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub runs: u64,
    pub virtual_ms: u64,
    pub events: u64,
    /// The sum of the runs' trace hashes.
    pub trace_hash: u64,
    pub counts: Counts,
    /// The violation of each failing seed, and a description of its run and final state.
    pub failures: BTreeMap<u64, (Violation, String)>,
}

impl Summary {
    fn add(&mut self, other: Summary) {
        self.runs += other.runs;
        self.virtual_ms += other.virtual_ms;
        self.events += other.events;
        self.trace_hash = self.trace_hash.wrapping_add(other.trace_hash);
        self.counts.merge(&other.counts);
        self.failures.extend(other.failures);
    }
}

/// Runs a seed to its end or to the first violation.
pub fn run(seed: u64, mutant: Option<Mutant>) -> Summary {
    plant(mutant);
    let _span = tracing::info_span!("world", seed).entered();
    let shared = Rc::new(RefCell::new(World::new(Plan::draw(seed))));
    let result = catch_panic(seed, || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .expect("a runtime without sockets needs nothing of the host");
        let _entered = runtime.enter();
        let tasks = LocalSet::new();
        // As a task of its own, the script is not polled whenever the driver wakes.
        let world = shared.clone();
        let script = tasks.spawn_local(async move { Box::pin(script::run(&world)).await });
        tasks.block_on(&runtime, async {
            tokio::select! {
                biased;
                result = driver::run(&shared) => result,
                ended = script => ended.unwrap_or_else(|error| resume_unwind(error.into_panic())),
            }
        })
    });
    let world = shared.borrow();
    let failure = result.err().map(|violation| (seed, (violation, world.describe())));
    Summary {
        runs: 1,
        virtual_ms: world.now().0 / 1_000_000,
        events: world.trace.count(),
        trace_hash: world.trace.hash(),
        counts: world.checker.journal.counts.clone(),
        failures: failure.into_iter().collect(),
    }
}

/// Like [`crate::run_seeds`], for clusters with placement on.
pub fn run_seeds(
    first: u64,
    runs: u64,
    threads: usize,
    violations_max: usize,
    mutant: Option<Mutant>,
    tick: &(dyn Fn(&Summary) + Sync),
) -> Summary {
    let total = Mutex::new(Summary::default());
    for_each_seed(first, runs, threads, &|seed| {
        let summary = run(seed, mutant);
        let mut total = total.lock().expect("no worker panics while it adds");
        total.add(summary);
        tick(&total);
        total.failures.len() < violations_max
    });
    total.into_inner().expect("no worker panics while it adds")
}
