//! `figures life`: disk space, scans and catching up over the life of a log, on three replicas.

mod catch_up;
mod replicas;
mod scans;
mod space;

use clap::{Args, Subcommand};

use crate::args::{PathArgs, gigabytes, long_seconds, scale};
use crate::error::Error;
use crate::local::loggos::Loggos;
use crate::os::host::Stop;
use replicas::Replicas;

#[derive(Debug, Args)]
pub struct LifeArgs {
    #[command(subcommand)]
    part: Part,
    /// Multiplies the fixed durations and sizes: of single loads, retentions, the snapshot, the
    /// disk's baseline, and the number of old logs
    #[arg(long, global = true, value_name = "FACTOR", default_value = "1", value_parser = scale)]
    scale: f64,
    #[command(flatten)]
    paths: PathArgs,
}

#[derive(Debug, Subcommand)]
enum Part {
    /// Keeps one old record in each of 1,000 logs while this many GB pass through another log
    Space {
        #[arg(value_parser = gigabytes)]
        gb: f64,
    },
    /// Cold scans of a log of this size, and restarts, after nine times as much was trimmed
    Scan {
        #[arg(value_parser = gigabytes)]
        gb: f64,
    },
    /// Commits during four scans of a log of this size, and while a follower catches up
    Beside {
        #[arg(value_parser = gigabytes)]
        gb: f64,
    },
    /// A follower returns after this long under load; then one needs a snapshot of 5 GB
    Away {
        #[arg(value_parser = long_seconds)]
        seconds: f64,
    },
    /// Half the maximum sustainable load on 100 logs with retention, while old records are kept
    Soak {
        #[arg(value_parser = long_seconds)]
        seconds: f64,
    },
}

pub fn run(args: &LifeArgs, stop: &Stop) -> Result<(), Error> {
    let mut replicas = Replicas::start(&Loggos::new(&args.paths, stop)?, args.scale)?;
    match args.part {
        Part::Space { gb } => space::space(&replicas, gb),
        Part::Scan { gb } => scans::scan(&mut replicas, gb),
        Part::Beside { gb } => scans::beside(&mut replicas, gb),
        Part::Away { seconds } => catch_up::away(&mut replicas, seconds),
        Part::Soak { seconds } => space::soak(&replicas, seconds),
    }
}
