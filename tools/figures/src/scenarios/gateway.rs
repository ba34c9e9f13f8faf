//! `figures gateway`: the cost of the gateway's APIs, compared to the native protocol.

mod logs;

use std::process::Command;

use clap::{Args, Subcommand};

use crate::args::{PathArgs, seconds, size};
use crate::error::Error;
use crate::local::load::LoadReport;
use crate::local::loggos::Loggos;
use crate::local::turns::compare;
use crate::os::host::Stop;
use crate::os::service::{Service, free_ports};

const SMALL: &str = "--record-bytes 256";
const LARGE: &str = "--record-bytes 16384";
const LONE: &str = "--connections 1 --inflight 1";

#[derive(Debug, Args)]
pub struct GatewayArgs {
    #[command(subcommand)]
    part: Part,
    /// The measured phase of a run in seconds; the warm-up lasts a quarter of that
    #[arg(long, global = true, value_name = "SECONDS", default_value = "2", value_parser = seconds)]
    duration: f64,
    /// How many times each variant runs [default: 3; 5 for `idle`]
    #[arg(long, global = true, value_name = "N",
          value_parser = clap::value_parser!(u32).range(1..))]
    turns: Option<u32>,
    /// Bytes of log that each node preallocates before a run
    #[arg(long, global = true, value_name = "BYTES", default_value_t = 128 << 20,
          value_parser = size)]
    preallocate_bytes: u64,
    #[command(flatten)]
    paths: PathArgs,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Throughput of the native protocol, S2 sessions, single S2 requests and JSON
    Apis,
    /// The p99 delivery latency to a subscriber, at 1,000 appends per second
    Follow,
    /// Native throughput with and without an idle gateway
    Idle,
    /// The time to create many logs on one node, their memory, and the time to restart
    Logs {
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        count: u64,
    },
    /// S2 sessions against `s2 lite`, one node and three nodes
    S2Lite {
        /// The command that starts the server, such as `s2 lite`
        #[arg(required = true, trailing_var_arg = true)]
        command: Vec<String>,
    },
}

pub fn run(args: &GatewayArgs, stop: &Stop) -> Result<(), Error> {
    let gateway = Gateway { args, loggos: Loggos::new(&args.paths, stop)? };
    match &args.part {
        Part::Apis => gateway.apis(),
        Part::Follow => gateway.follow(),
        Part::Idle => gateway.idle(),
        Part::Logs { count } => logs::run(&gateway.loggos, *count),
        Part::S2Lite { command } => gateway.beside_s2_lite(command),
    }
}

struct Gateway<'a> {
    args: &'a GatewayArgs,
    loggos: Loggos,
}

impl Gateway<'_> {
    fn phases(&self) -> String {
        format!("--duration {} --warmup {}", self.args.duration, self.args.duration / 4.0)
    }

    fn bench(&self, flags: &str) -> Result<LoadReport, Error> {
        let (phases, bytes) = (self.phases(), self.args.preallocate_bytes);
        let flags = format!("{phases} --preallocate-bytes {bytes} {flags}");
        LoadReport::without_losses(self.loggos.bench_embedded(&flags)?)
    }

    fn apis(&self) -> Result<(), Error> {
        let protocols = ["native", "s2", "s2-unary", "http"].map(|name| (name, name));
        for load in [SMALL, LARGE] {
            compare(load, "appends/s", &protocols, self.args.turns.unwrap_or(3), |protocol| {
                Ok(self.bench(&format!("--protocol {protocol} {load}"))?.appends.per_s)
            })?;
        }
        Ok(())
    }

    fn follow(&self) -> Result<(), Error> {
        let protocols = ["native", "s2", "http"].map(|name| (name, name));
        let load = "--rate 1000 --follow 1";
        compare(load, "p99 us", &protocols, self.args.turns.unwrap_or(3), |protocol| {
            let follow = self.bench(&format!("--protocol {protocol} {load}"))?.follow;
            let missing = || Error::Failed("the bench reported no subscriber".to_owned());
            Ok(follow.ok_or_else(missing)?.latency_us_p99)
        })
    }

    fn idle(&self) -> Result<(), Error> {
        // The second variant equals the first, and so shows the noise.
        let variants = [("without", ""), ("again", ""), ("with a gateway", "--http")];
        compare(SMALL, "appends/s", &variants, self.args.turns.unwrap_or(5), |flags| {
            Ok(self.bench(&format!("{flags} {SMALL}"))?.appends.per_s)
        })
    }

    fn beside_s2_lite(&self, command: &[String]) -> Result<(), Error> {
        let variants = [("s2 lite", None), ("one node", Some(1)), ("three nodes", Some(3))];
        for load in [LONE, SMALL, LARGE] {
            compare(load, "appends/s", &variants, self.args.turns.unwrap_or(3), |nodes| {
                let report = match nodes {
                    Some(nodes) => self.bench(&format!("--protocol s2 --local {nodes} {load}"))?,
                    None => self.bench_s2_lite(command, load)?,
                };
                Ok(report.appends.per_s)
            })?;
        }
        Ok(())
    }

    /// Starts a fresh `s2 lite` and loads it.
    fn bench_s2_lite(&self, words: &[String], load: &str) -> Result<LoadReport, Error> {
        let (folder, port) = (self.loggos.subfolder()?, free_ports(1)?[0]);
        let mut command = Command::new(&words[0]);
        command.current_dir(".").args(&words[1..]).arg("--local-root").arg(folder.path());
        command.args(["--port", &port.to_string()]);
        let mut server = Service::start("s2 lite", &command, &self.loggos.data().join("s2.log"))?;
        let (address, phases) = (format!("127.0.0.1:{port}"), self.phases());
        server.await_port(&address, &self.loggos.stop)?;
        let line = format!("bench --json {phases} --protocol s2 --target {address} {load}");
        LoadReport::without_losses(self.loggos.start(&self.loggos.command(&line))?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::tests::parse;

    #[test]
    fn flags_after_the_server_command_belong_to_the_server() {
        let args: GatewayArgs = parse("s2-lite --turns 1 s2 lite --turns 9");
        let Part::S2Lite { command } = args.part else { panic!("another part") };
        assert_eq!((args.turns, command.join(" ").as_str()), (Some(1), "s2 lite --turns 9"));
    }
}
