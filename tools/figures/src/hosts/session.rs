//! The runs of `figures hosts` on connected hosts: the matrix, distances and failovers.
//!
//! Each run is saved when it finishes, and saved runs are skipped, so `--resume` continues where
//! the previous invocation stopped.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use serde_json::json;

use super::cluster::{Loaded, Site, kill_leader, longest_gap_ms};
use super::distance::with_distance;
use crate::error::Error;
use crate::local::runs::Settings;
use crate::matrix::Plan;
use crate::os::host;
use crate::results::bench::HostReport;
use crate::results::fleet::Fleet;
use crate::results::history;
use crate::results::loads::run_name;
use crate::results::record::{LOGGOS, Meta, Results, Run, RunRecord};

/// Everything that the runs of one invocation share.
pub struct Session<'a> {
    pub site: Site<'a>,
    pub plan: &'a Plan,
    pub meta: RefCell<Meta>,
    pub fleet: RefCell<Fleet>,
    pub results: &'a Results,
    /// Made before, by an invocation that was interrupted.
    pub done: Vec<Run>,
    pub progress: Progress,
}

/// Tells the time left, by the runs that this invocation has made.
pub struct Progress {
    since: Instant,
    made: Cell<usize>,
    missing: usize,
}

impl Progress {
    pub fn new(missing: usize) -> Progress {
        Progress { since: Instant::now(), made: Cell::new(0), missing }
    }

    fn count_run(&self) {
        let (made, missing) = (self.made.get() + 1, self.missing);
        self.made.set(made);
        if made < missing {
            let seconds =
                self.since.elapsed().as_secs_f64() / made as f64 * (missing - made) as f64;
            eprintln!("{made} of {missing} runs; about {:.0} min left", (seconds / 60.0).ceil());
        }
    }
}

impl Session<'_> {
    /// What a report says of the hosts of a cluster of this size.
    pub fn host_report(&self, nodes: usize) -> HostReport {
        self.fleet.borrow().host_report(nodes)
    }

    /// Adds a note to the report, once.
    pub fn note(&self, note: String) {
        let notes = &mut self.meta.borrow_mut().notes;
        if !notes.contains(&note) {
            notes.push(note);
        }
    }

    /// Writes down what is known besides the runs.
    pub fn write_meta(&self) -> Result<(), Error> {
        let fleet = Some(self.fleet.borrow().clone());
        self.results.write_meta(&Meta { fleet, ..self.meta.borrow().clone() })
    }

    pub fn made_before(&self, system: &str, name: &str, repeat: u32) -> Option<&Run> {
        self.done.iter().find(|Run { record, .. }| {
            record.system == system && record.name == name && record.repeat == repeat
        })
    }

    /// Makes a run by `load` and keeps it, unless it was made before.
    pub fn keep(
        &self,
        system: &str,
        name: String,
        repeat: u32,
        load: impl FnOnce() -> Result<Loaded, Error>,
    ) -> Result<Run, Error> {
        if let Some(run) = self.made_before(system, &name, repeat) {
            return Ok(run.clone());
        }
        let started = host::now();
        let Loaded { command, report, remarks, histogram } = load()?;
        let (raw, file) = (self.results.raw(), format!("{system}-{name}-r{repeat}.hlog"));
        let path = raw.join(&file);
        std::fs::write(&path, histogram).map_err(Error::at(&path))?;
        let (system, histogram) = (system.to_owned(), Some(file));
        let record =
            RunRecord { system, name, repeat, started, command, histogram, remarks, report };
        record.write(&raw)?;
        let run = Run::new(record, &raw)?;
        history::announce(self.results, &self.meta.borrow(), &run)?;
        self.progress.count_run();
        Ok(run)
    }

    /// Loads a cluster of its own, whose members are `added` further apart than was measured.
    fn load(&self, settings: &Settings, added: Duration) -> Result<Loaded, Error> {
        let names = self.site.cast.names();
        let (leader, client) = (&names[0], &names[self.site.cast.loaders()[0]]);
        let mut loaded = self.site.load(settings)?;
        let fleet = self.fleet.borrow().further_apart(&names[..self.site.members().len()], added);
        let report = &mut loaded.report;
        report["floor"] = json!(fleet.floor(&names[..settings.nodes], leader, client));
        report["cluster"]["preallocate_bytes"] = json!(self.site.setup.preallocate_bytes);
        // The bench tells of its own host; `compare` is to tell how the members differ.
        report["load_host"] = report["host"].take();
        report["host"] = json!(self.host_report(settings.nodes));
        Ok(loaded)
    }

    /// One run of the matrix.
    pub fn measure(&self, settings: &Settings, repeat: u32) -> Result<Run, Error> {
        self.keep(LOGGOS, settings.name(), repeat, || self.load(settings, Duration::ZERO))
    }

    /// The runs with each of these round trips added between the members.
    pub fn measure_distances(&self, round_trips: &[Duration]) -> Result<(), Error> {
        round_trips.iter().try_for_each(|&added| {
            with_distance(self.site.members(), added, || {
                self.plan.at_distance().try_for_each(|settings| {
                    let name = run_name(&settings.name(), added);
                    self.keep(LOGGOS, name, 1, || self.load(&settings, added)).map(drop)
                })
            })
        })
    }

    /// Kills the leader of a cluster of each size, as often as was asked for.
    pub fn kill_leaders(&self, kills: u32) -> Result<(), Error> {
        for &nodes in self.plan.nodes.iter().filter(|size| **size >= 3 && kills > 0) {
            if self.fleet.borrow().failover_ms.contains_key(&nodes) {
                continue;
            }
            let cluster = self.site.cluster(nodes, 1);
            cluster.found()?;
            let mut gaps = Vec::new();
            for number in 1..=kills {
                let gap = longest_gap_ms(&kill_leader(&cluster)?)?;
                eprintln!("{nodes} nodes, leader killed, {number} of {kills}: {gap:.0} ms");
                gaps.push(gap);
            }
            self.fleet.borrow_mut().failover_ms.insert(nodes, gaps);
        }
        Ok(())
    }
}
