//! Founds a new cluster on some of the hosts, and runs one load against it.

use std::time::Duration;

use loggos_loadgen::workload::Workload;
use serde_json::{Value, json};

use super::supervisor::{NODE_DATA, Outcome, Request};
use super::survey::Host;
use super::usage::{self, Job, Sample};
use crate::cli::args::BenchArgs;
use crate::cli::error::CliError;
use crate::cli::tools::bench::{command_line, compare};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const PREALLOCATE_BYTES: u64 = 1 << 30;

/// Dropping it stops its processes and removes its data.
pub(super) struct Deployment<'a> {
    pub args: &'a BenchArgs,
    pub workloads: &'a [Workload],
    pub members: &'a [&'a Host],
    /// The first one coordinates the others.
    pub loaders: &'a [&'a Host],
}

impl Deployment<'_> {
    /// Each host once, beginning with the coordinator.
    fn hosts(&self) -> impl Iterator<Item = &Host> {
        self.loaders
            .iter()
            .chain(self.members.iter().filter(|host| !self.generates_load(host)))
            .copied()
    }

    fn generates_load(&self, host: &Host) -> bool {
        self.loaders.iter().any(|loader| std::ptr::eq(*loader, host))
    }

    fn target(&self) -> String {
        format!(
            "--target={}",
            Vec::from_iter(self.members.iter().map(|host| host.at(self.args.hosts.port))).join(",")
        )
    }

    /// Returns the reports of `loggos bench` with these flags.
    pub(super) fn measure(&self, flags: &[String]) -> Result<Vec<Value>, CliError> {
        let result = self.found().and_then(|()| self.load(flags));
        // A host or a node that has died explains more than the errors of its clients.
        self.check_processes().and(result)
    }

    fn found(&self) -> Result<(), CliError> {
        let args = self.args;
        let members = Vec::from_iter(
            (1..).zip(self.members).map(|(id, host)| format!("{id}={}", host.at(args.hosts.port))),
        )
        .join(",");
        let room =
            self.members.iter().map(|host| host.floor.free_bytes / 4).min().unwrap_or_default();
        let preallocation = format!(
            "--preallocate-bytes={}",
            args.preallocate_bytes.unwrap_or(PREALLOCATE_BYTES.min(room))
        );
        for (id, host) in (1..).zip(self.members) {
            let (node, groups) = (format!("--node={id}"), format!("--groups={}", args.groups));
            host.session.start(
                Job::Command,
                &[
                    "format",
                    "--cluster=bench",
                    "--data",
                    NODE_DATA,
                    "--members",
                    &members,
                    &node,
                    &groups,
                    &preallocation,
                ],
            )?;
        }
        let io =
            args.hosts.load_flags.iter().map(String::as_str).find(|flag| flag.starts_with("--io="));
        for host in self.members {
            host.session.finish()?;
            host.session.start(
                Job::Server,
                &[&["serve", "--data", NODE_DATA, &preallocation], io.as_slice()].concat(),
            )?;
        }
        let (coordinator, target) = (&self.loaders[0].session, self.target());
        coordinator.run(&["init", "--timeout=30", &target])?;
        // A long run must not fill the user's disks.
        coordinator.run(&[
            "log",
            "set",
            "default",
            &format!("--retention-bytes={room}"),
            &target,
        ])?;
        if let Some(size) = args.accept_quorum {
            coordinator.run(&["cluster", "set", &format!("--accept-quorum={size}"), &target])?;
        }
        // Otherwise the leaders would spread by themselves in the middle of the run.
        for group in 0..usize::from(args.groups) {
            let (group, to) =
                (format!("--group={group}"), format!("--to={}", group % self.members.len() + 1));
            let transfer = || coordinator.run(&["transfer-leader", &group, &to, &target]);
            // The node may not be connected yet.
            (0..20).fold(transfer(), |done, _| done.or_else(|_| transfer()))?;
        }
        Ok(())
    }

    fn load(&self, flags: &[String]) -> Result<Vec<Value>, CliError> {
        let mut flags =
            [flags, &[self.target(), format!("--logs={}", self.workloads[0].logs)]].concat();
        if self.loaders.len() > 1 {
            let agents =
                Vec::from_iter(self.loaders.iter().map(|host| host.at(self.args.hosts.port + 1)));
            for (host, address) in self.loaders.iter().zip(&agents) {
                host.session.start(Job::Agent, &["bench", "agent", "--listen", address])?;
            }
            for host in self.loaders {
                host.session.await_output(Job::Agent)?;
            }
            flags.push(format!("--agents={}", agents.join(",")));
        }
        let coordinator = &self.loaders[0].session;
        coordinator.start(
            Job::Command,
            &Vec::from_iter(
                ["bench", "--json"].into_iter().chain(flags.iter().map(String::as_str)),
            ),
        )?;
        let mut samples: Vec<Vec<Sample>> = Vec::new();
        let Outcome { output, error } = loop {
            samples.push(self.hosts().map(Host::sample).collect::<Result<_, _>>()?);
            self.check_processes()?;
            match coordinator.poll(Job::Command)? {
                Some(outcome) => break outcome,
                None => std::thread::sleep(SAMPLE_INTERVAL),
            }
        };
        let printed = output.lines().map(serde_json::from_str).collect::<Result<_, _>>();
        let mut reports =
            compare::reports_in(Value::Array(printed.map_err(|why| coordinator.error(why))?));
        // A search that finds no sustainable rate fails too, but that is a result.
        if let Some(why) = error
            && !reports.iter().any(|report| report["knee"].is_object())
        {
            return Err(coordinator.error(why));
        }
        reports.iter_mut().for_each(|report| self.annotate(report, &samples));
        Ok(reports)
    }

    fn check_processes(&self) -> Result<(), CliError> {
        for host in self.members.iter().filter(|host| !host.session.has_failed()) {
            if let Some(Outcome { error, .. }) = host.session.poll(Job::Server)? {
                return Err(host.session.fail(format!(
                    "its node has stopped: {}",
                    error.as_deref().unwrap_or("it was asked to")
                )));
            }
        }
        Ok(())
    }

    fn annotate(&self, report: &mut Value, samples: &[Vec<Sample>]) {
        let began_ms = report["began_ms"].as_u64().unwrap_or_default();
        let phase = began_ms
            ..began_ms
                + (report["workload"]["duration_s"].as_f64().unwrap_or_default() * 1e3) as u64;
        let (mut within, mut usages) =
            (samples.iter().filter(|all| phase.contains(&all[0].at_ms)), Vec::new());
        if let Some((first, last)) = within.next().zip(within.next_back()) {
            for ((host, first), last) in self.hosts().zip(first).zip(last) {
                usages.extend(first.usage_until(last, &host.session.name, &host.floor));
            }
        }
        let has_kept_up = report["pace"]["behind"] == false;
        report["limited_by"] =
            json!(if has_kept_up { "the offered rate".to_owned() } else { usage::limit(&usages) });
        report["usage"] = json!(usages);
        report["hosts"] = self.hosts().map(Host::describe).collect();
        report["command"] = json!(command_line());
        if let Some(warnings) = report["warnings"].as_array_mut() {
            let shared = self.members.iter().filter(|host| self.generates_load(host));
            warnings.extend(
                shared.map(|host| json!(format!("{} also generated the load", host.session.name))),
            );
        }
    }
}

impl Drop for Deployment<'_> {
    fn drop(&mut self) {
        for host in self.hosts().filter(|host| !host.session.has_failed()) {
            if let Err(error) = host.session.ask::<()>(&Request::Reset)
                && host.session.has_failed()
            {
                warning!("{error}");
            }
        }
    }
}
