//! The flags of `loggos sim`.

use std::path::PathBuf;

use clap::Args;
use loggos_flags::{MILLISECOND, item, time_in};

/// The flags of `loggos sim`.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  loggos sim --runs 1000\n  loggos sim --seed 42\n  loggos sim \
    --seed 42 --shrink\n  LOGGOS_LOG=debug loggos sim --seed 42 --nodes-max 3 --strikes-max 7\n  \
    loggos sim --placement --runs 100\n  \
    loggos sim --datacentres 10,50,60\n  loggos sim --explore\n\nExits with 1 on a violation."
)]
pub(crate) struct SimArgs {
    /// The first seed [default: derived from the clock, and printed]
    #[arg(long, value_name = "SEED")]
    pub seed: Option<u64>,
    /// The number of consecutive seeds to run [default: 100; 1 with --seed]
    #[arg(long, value_name = "N", value_parser = loggos_flags::number::<u64>)]
    pub runs: Option<u64>,
    /// The number of simulations to run in parallel [default: one per core]
    #[arg(long, value_name = "N")]
    pub threads: Option<usize>,
    /// Continue until this many seeds have failed, and list them all
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub violations_max: usize,
    /// Simulate clusters with placement on, in which nodes join and leave and replicas move
    #[arg(long, conflicts_with_all = [
        "history", "without", "only", "repeat", "focus", "shrink", "mutants", "nodes_max",
        "clients_max", "operations_max", "strikes_max", "datacentres", "explore",
    ])]
    pub placement: bool,
    /// Print one JSON object instead of text
    #[arg(long)]
    pub json: bool,
    /// Write the history of a failing run to this file [default: loggos-sim-SEED.jsonl in the
    /// temporary directory]
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Disable these comma-separated faults, named as in the summary
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',',
          value_parser = item::<String>)]
    pub without: Vec<String>,
    /// Allow only these comma-separated faults, named as in the summary; `none` disables all faults
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',',
          value_parser = item::<String>)]
    pub only: Vec<String>,
    /// Inject only these faults, many times in every run
    #[arg(
        long,
        value_name = "FAULT,…",
        value_delimiter = ',',
        conflicts_with_all = ["only", "without"],
          value_parser = item::<String>)]
    pub repeat: Vec<String>,
    /// Give every run this focus: a few faults that are injected repeatedly, such as `transfers` or
    /// `snapshots` [default: a random focus in one run out of four]
    #[arg(long, value_name = "FOCUS", conflicts_with = "repeat")]
    pub focus: Option<String>,
    /// Shrink the failing --seed: print the smallest command that still fails in the same check
    #[arg(long)]
    pub shrink: bool,
    /// Check that the simulator catches every mutant (requires a build with the `mutants` feature)
    #[arg(long)]
    pub mutants: bool,
    /// With --mutants, check only these comma-separated mutants; otherwise enable this one mutant
    #[arg(long, value_name = "MUTANT,…", value_delimiter = ',',
          value_parser = item::<String>)]
    pub mutant: Vec<String>,
    /// Check only this many mutants, chosen at random from --seed
    #[arg(long, value_name = "N", requires_all = ["mutants", "seed"])]
    pub sample: Option<usize>,
    /// The number of seeds within which each mutant must be caught
    #[arg(long, value_name = "N", default_value_t = 500, requires = "mutants")]
    pub budget: u64,
    /// At most this many nodes
    #[arg(long, value_name = "N")]
    pub nodes_max: Option<usize>,
    /// At most this many clients
    #[arg(long, value_name = "N")]
    pub clients_max: Option<usize>,
    /// At most this many operations per client while faults are being injected
    #[arg(long, value_name = "N")]
    pub operations_max: Option<u64>,
    /// At most this many injected faults
    #[arg(long, value_name = "N")]
    pub strikes_max: Option<u64>,
    /// Report append latency across three datacentres, for each location of client and leader.
    /// Takes the round-trip times A-B, A-C and B-C in milliseconds. With --json, prints one object
    /// per line
    #[arg(
        long,
        value_name = "MS,MS,MS",
        value_delimiter = ',',
        conflicts_with_all = ["runs", "explore", "shrink", "mutants", "only", "without", "repeat"],
          value_parser = time_in::<u64>(MILLISECOND, 0..=u64::MAX))]
    pub datacentres: Vec<u64>,
    /// Visit every reachable state of small worlds instead (about half an hour, 2 GiB of memory);
    /// with --json one object per line
    #[arg(long, conflicts_with_all = ["seed", "runs"])]
    pub explore: bool,
    /// With --explore: only the worlds whose name contains this text
    #[arg(
        long,
        value_name = "TEXT",
        requires = "explore",
        default_value = "",
        hide_default_value = true
    )]
    pub worlds: String,
}
