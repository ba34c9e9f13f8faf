//! `figures peers`: compares Loggos with other replicated systems on the same machine.
//!
//! Loggos is measured before and after each system, so each ratio compares runs that are close in
//! time, and the two Loggos runs show how much the machine's speed drifted. All systems use the
//! same disk and, if they replicate, three nodes on loopback. All connections go to the leader.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;
use serde_json::json;

use crate::args::{PeerName, PeersArgs};
use crate::error::Error;
use crate::local::runs::{Load as LoggosLoad, Runner, Settings};
use crate::os::host::{self, MEASURED_S_MIN, Stop};
use crate::os::service::{Service, free_ports};
use crate::report::page;
use crate::results::bench::BenchReport;
use crate::results::histogram::write_histogram;
use crate::results::history;
use crate::results::record::{Kind, Meta, Results, Run, RunRecord};

mod batched;
pub mod drive;
mod etcd;
mod nats;
mod s2_lite;
pub mod server;
pub mod system;
mod zookeeper;

use drive::{Load, Measured, runtime};
use server::Server;
use system::Installed;

/// How many clusters of another system are started before it counts as failed.
const STARTS_MAX: u32 = 3;

/// Members of every cluster.
const NODES: usize = 3;
/// Load and record size of each run, in the order in which they are made. `--pairs` runs the first.
const SHAPES: [(LoggosLoad, usize); 5] = [
    (LoggosLoad::Depth(256), 256),
    (LoggosLoad::Depth(4096), 256),
    (LoggosLoad::Connections(256), 256),
    (LoggosLoad::Depth(256), 16384),
    (LoggosLoad::Depth(1), 256),
];

/// Everything that a peer's measurement needs.
struct Session<'a> {
    args: &'a PeersArgs,
    stop: &'a Stop,
    results: Results,
    meta: Meta,
    data: &'a Path,
    warmup: Duration,
}

/// Measures what `args` names and writes the report.
pub fn run(args: &PeersArgs, stop: &Stop) -> Result<(), Error> {
    let loggos = host::loggos(&args.output.paths)?;
    // Declared before everything that runs in it, so that it is removed last.
    let data = host::data_folder(&args.output.paths)?;
    let mut notes = Vec::new();
    let systems = choose(args, data.path(), &mut notes)?;
    let ahead = match args.preallocate_bytes {
        Some(bytes) => format!("{bytes} bytes"),
        None => {
            "as much as an idle node fills by itself (1 GiB, where the disk has room)".to_owned()
        }
    };
    notes.push(format!(
        "each node of Loggos began with {ahead} of log filled with zeros ahead; the others have no \
         such setting, and began as always"
    ));
    if systems.is_empty() {
        return Err(Error::Usage("nothing to measure; see above for what to install".to_owned()));
    }
    let smoke = args.duration < MEASURED_S_MIN;
    let root = host::results_root(&args.output, smoke);
    let results = Results::create(&root, &args.output.host_name, "peers")?;
    let warmup = args.warmup.unwrap_or_else(|| (args.duration / 5.0).max(1.0));
    let meta = Meta {
        notes,
        ..Meta::of_now(Kind::Peers, command_line(args), &args.output.host_name, smoke)
    };
    let runner = Runner {
        loggos,
        data: data.path().to_owned(),
        raw: results.raw(),
        preallocate_bytes: args.preallocate_bytes,
        stop: stop.clone(),
    };
    let warmup = Duration::from_secs_f64(warmup);
    let mut session = Session { args, stop, results, meta, data: data.path(), warmup };
    let measured = session.measure_all(&systems, &runner);
    // What was measured before a failure is worth a report, too.
    let reported = session.report();
    session.results.pack()?;
    measured?;
    reported?;
    if systems.len() < args.only.len() {
        Err(Error::Failed("a peer named by --only is not installed".to_owned()))
    } else {
        Ok(())
    }
}

/// What can be measured here, with a note for what cannot.
fn choose(args: &PeersArgs, data: &Path, notes: &mut Vec<String>) -> Result<Vec<Installed>, Error> {
    let wanted = if args.only.is_empty() { PeerName::value_variants() } else { &args.only };
    let mut systems = Vec::new();
    for &peer in wanted {
        let probed = shell(&peer.probe_script()).current_dir(data).output();
        let printed = probed.map_err(Error::system("running sh"))?.stdout;
        match Installed::new(peer, &String::from_utf8_lossy(&printed)) {
            Ok(system) => systems.push(system),
            Err(why) => {
                eprintln!("{why}");
                notes.push(why);
            }
        }
    }
    Ok(systems)
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    command
}

/// Starts a cluster in `folder`. Returns its processes, and the addresses for clients.
fn start(peer: PeerName, folder: &Path) -> Result<(Vec<Service>, Vec<String>), Error> {
    let ports = free_ports(3 * NODES.min(peer.nodes_max()))?;
    let server = |ports: &[u16; 3]| Server { host: "127.0.0.1".to_owned(), ports: *ports };
    let servers: Vec<Server> = ports.as_chunks().0.iter().map(server).collect();
    let services = (0..servers.len()).map(|index| {
        let name = format!("{}-{}", peer.name(), index + 1);
        let own = host::from_repository(&folder.join(&name)).display().to_string();
        let log = folder.join(format!("{name}.log"));
        Service::start(&name, &shell(&peer.serve_script(&own, index, &servers)), &log)
    });
    Ok((services.collect::<Result<_, _>>()?, servers.iter().map(Server::for_clients).collect()))
}

impl Session<'_> {
    fn measure_all(&mut self, systems: &[Installed], runner: &Runner) -> Result<(), Error> {
        self.results.write_meta(&self.meta)?;
        // Services are started on this thread and die with it: see process.rs.
        let runtime = runtime()?;
        let host = self.loggos(runner, 1)?;
        let mut failed = Vec::new();
        let turns = (0..self.args.pairs.unwrap_or(1)).flat_map(|_| systems);
        for (turn, system) in (1..).zip(turns) {
            let name = system.peer.name();
            self.note(system.note())?;
            let measured = runtime.block_on(self.peer(system, turn, &host));
            match measured {
                Err(Error::Interrupted) => return Err(Error::Interrupted),
                // The others are worth measuring still.
                Err(error) => {
                    eprintln!("{name}: {error}");
                    self.note(format!("{name} failed: {error}"))?;
                    failed.push(name);
                }
                Ok(()) => {}
            }
            self.loggos(runner, turn + 1)?;
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(Error::Failed(format!("incomplete measurements: {}", failed.join(", "))))
        }
    }

    fn note(&mut self, note: String) -> Result<(), Error> {
        if !self.meta.notes.contains(&note) {
            self.meta.notes.push(note);
        }
        self.results.write_meta(&self.meta)
    }

    fn settings(&self) -> impl Iterator<Item = Settings> {
        let (duration_s, warmup_s) = (self.args.duration, self.warmup.as_secs_f64());
        let floor = !self.args.no_floor;
        let count = if self.args.pairs.is_some() { 1 } else { SHAPES.len() };
        SHAPES.into_iter().take(count).map(move |(load, record_bytes)| Settings {
            nodes: NODES,
            record_bytes,
            load,
            duration_s,
            warmup_s,
            floor,
        })
    }

    /// One pass of Loggos over all shapes; gives its last report, for what it says of the machine.
    fn loggos(&self, runner: &Runner, pass: u32) -> Result<BenchReport, Error> {
        let mut last = None;
        for settings in self.settings() {
            self.stop.check()?;
            let run = runner.run(&settings, pass)?;
            history::announce(&self.results, &self.meta, &run)?;
            last = Some(run.bench);
        }
        last.ok_or_else(|| Error::Failed("no shapes to run".to_owned()))
    }

    /// Starts a cluster and warms it up. If that fails, a new cluster takes its place, because NATS
    /// sometimes starts in a state in which it finds no servers for a stream.
    async fn start_warm(
        &self,
        peer: PeerName,
        folder: &Path,
        duration: Duration,
    ) -> Result<(Vec<Service>, Vec<String>), Error> {
        let mut attempt = 1;
        loop {
            let own = folder.join(attempt.to_string());
            std::fs::create_dir(&own).map_err(Error::at(&own))?;
            let (mut services, addresses) = start(peer, &own)?;
            match peer.load(&addresses, &mut services, &Load::heat(duration), self.stop).await {
                Err(Error::Failed(why)) if attempt < STARTS_MAX => {
                    eprintln!("{}: {why}; starting a new cluster", peer.name());
                    attempt += 1;
                }
                warmed => return warmed.map(|_| (services, addresses)),
            }
        }
    }

    async fn peer(&self, system: &Installed, turn: u32, like: &BenchReport) -> Result<(), Error> {
        // Removed after the servers have ended: the next system may need the space.
        let folder = tempfile::tempdir_in(self.data).map_err(Error::at(self.data))?;
        let peer = system.peer;
        let duration = Duration::from_secs_f64(self.args.duration);
        let (mut services, addresses) = self.start_warm(peer, folder.path(), duration).await?;
        let commands: Vec<_> = services.iter().map(|service| service.command.clone()).collect();
        for settings in self.settings() {
            let (connections, record_bytes) = (settings.connections(), settings.record_bytes);
            let depth =
                if let LoggosLoad::Depth(depth) = settings.load { depth } else { connections };
            let load = Load { depth, connections, record_bytes, warmup: self.warmup, duration };
            let started = host::now();
            let measured = peer.load(&addresses, &mut services, &load, self.stop).await?;
            let remarks = measured.remarks();
            let Measured { operations, histogram, usage, began, .. } = measured;
            // Named like the run of Loggos that it is compared with.
            let (raw, name) = (self.results.raw(), settings.name());
            let file = format!("{}-{name}-r{turn}.hlog", peer.name());
            write_histogram(&raw.join(&file), &histogram, began, self.args.duration)?;
            let record = RunRecord {
                system: peer.name(),
                name,
                repeat: turn,
                started,
                command: commands.join(" & "),
                histogram: Some(file),
                remarks,
                report: json!(system.report(
                    (addresses.len(), like.host.clone()),
                    &load,
                    operations,
                    usage
                )),
            };
            record.write(&raw)?;
            history::announce(&self.results, &self.meta, &Run::new(record, &raw)?)?;
        }
        Ok(())
    }

    fn report(&self) -> Result<(), Error> {
        crate::report::regenerate(&self.results.dir)?;
        page::write(&self.results.root)?;
        let path = self.results.dir.join("README.md");
        print!("{}", std::fs::read_to_string(&path).map_err(Error::at(&path))?);
        println!("\n{}", host::from_repository(&path).display());
        Ok(())
    }
}

fn command_line(args: &PeersArgs) -> String {
    let mut line =
        format!("figures peers --host-name {} --duration {}", args.output.host_name, args.duration);
    if let Some(warmup) = args.warmup {
        line.push_str(&format!(" --warmup {warmup}"));
    }
    if let Some(pairs) = args.pairs {
        line.push_str(&format!(" --pairs {pairs}"));
    }
    if args.no_floor {
        line.push_str(" --no-floor");
    }
    if !args.only.is_empty() {
        let names: Vec<_> = args.only.iter().map(|name| name.name()).collect();
        line.push_str(&format!(" --only {}", names.join(",")));
    }
    if let Some(bytes) = args.preallocate_bytes {
        line.push_str(&format!(" --preallocate-bytes {bytes}"));
    }
    line + &host::path_flags(&args.output.paths)
}
