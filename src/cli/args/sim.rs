//! The flags of `loggos sim`.

use std::path::PathBuf;

use clap::Args;

/// The flags of `loggos sim`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  loggos sim --runs 1000\n  loggos sim --seed 42\n  \
    loggos sim --seed 42 --shrink\n  \
    LOGGOS_LOG=debug loggos sim --seed 42 --nodes-max 3 --strikes-max 7\n  \
    loggos sim --datacentres 10,50,60\n  loggos sim --explore\n\nExit 1 on a violation.")]
pub(crate) struct SimArgs {
    /// The first seed [default: drawn from the clock, and printed]
    #[arg(long, value_name = "SEED")]
    pub seed: Option<u64>,
    /// How many seeds, one after the other [default: 100; 1 with --seed]
    #[arg(long, value_name = "N")]
    pub runs: Option<u64>,
    /// Threads, each with worlds of its own [default: one per core]
    #[arg(long, value_name = "N")]
    pub threads: Option<usize>,
    /// Go on until so many seeds have failed, and list them all
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub violations_max: usize,
    /// Print one JSON object instead of text
    #[arg(long)]
    pub json: bool,
    /// Write the history of a violating run to this file [default: loggos-sim-SEED.jsonl in the
    /// folder for temporary files]
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Leave out these faults, by the names of the summary, with commas between
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',')]
    pub without: Vec<String>,
    /// Permit these faults only, by the names of the summary, with commas between; none: no fault
    #[arg(long, value_name = "FAULT,…", value_delimiter = ',')]
    pub only: Vec<String>,
    /// Strike with these faults only, in every run and many times
    #[arg(
        long,
        value_name = "FAULT,…",
        value_delimiter = ',',
        conflicts_with_all = ["only", "without"]
    )]
    pub repeat: Vec<String>,
    /// Give every run this focus: a few faults that strike again and again, such as `transfers` or
    /// `snapshots` [default: one run in four draws one]
    #[arg(long, value_name = "FOCUS", conflicts_with = "repeat")]
    pub focus: Option<String>,
    /// Shrink the failing --seed: print the smallest command that still fails in the same check
    #[arg(long)]
    pub shrink: bool,
    /// Hunt the mutants instead: each must be caught (needs a build with the feature
    /// `mutants`)
    #[arg(long)]
    pub mutants: bool,
    /// Hunt these mutants only, with commas between; without --mutants: plant this one
    #[arg(long, value_name = "MUTANT,…", value_delimiter = ',')]
    pub mutant: Vec<String>,
    /// Hunt so many of them only, drawn by --seed
    #[arg(long, value_name = "N", requires_all = ["mutants", "seed"])]
    pub sample: Option<usize>,
    /// Seeds in which a mutant must be caught
    #[arg(long, value_name = "N", default_value_t = 500, requires = "mutants")]
    pub budget: u64,
    /// At most this many nodes
    #[arg(long, value_name = "N")]
    pub nodes_max: Option<usize>,
    /// At most this many clients
    #[arg(long, value_name = "N")]
    pub clients_max: Option<usize>,
    /// At most this many operations of each client while everything may fail
    #[arg(long, value_name = "N")]
    pub operations_max: Option<u64>,
    /// At most this many strikes of faults
    #[arg(long, value_name = "N")]
    pub strikes_max: Option<u64>,
    /// Tell instead what an append takes over three datacentres, by where client and leader are.
    /// Takes the round trips in milliseconds between A and B, A and C, B and C; with --json one
    /// object per line
    #[arg(
        long,
        value_name = "MS,MS,MS",
        value_delimiter = ',',
        conflicts_with_all = ["runs", "explore", "shrink", "mutants", "only", "without", "repeat"]
    )]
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
