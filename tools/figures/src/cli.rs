//! The list of commands.

use clap::{Parser, Subcommand};

use crate::args::{
    CompareArgs, DriveArgs, FailoverArgs, HostsArgs, MatrixArgs, PageArgs, PeersArgs, PlotArgs,
    PredictArgs,
};
use crate::scenarios::builds::BuildsArgs;
use crate::scenarios::gateway::GatewayArgs;
#[cfg(feature = "keys")]
use crate::scenarios::keys::KeysArgs;
use crate::scenarios::life::LifeArgs;
use crate::scenarios::members::MembersArgs;
use crate::scenarios::pairs::PairsArgs;
use crate::scenarios::reuse::ReuseArgs;
use crate::scenarios::security::SecurityArgs;

/// Benchmarks Loggos, compares it with other systems, and generates tables and plots.
#[derive(Debug, Parser)]
#[command(name = "figures", version, after_help = EXAMPLES)]
pub struct Cli {
    /// What is measured, compared or drawn.
    #[command(subcommand)]
    pub command: Command,
}

const EXAMPLES: &str = "\
Examples:
  figures matrix --host-name box1 --repeat 3       about 50 minutes on a quiet machine
  figures matrix --quick                           a smoke test of a minute or two
  figures matrix --only depth --nodes 3            one sweep of one cluster size
  figures hosts --hosts h1,h2,h3,h4 --load-hosts h5 --sizes 1,3    clusters on your hosts
  figures peers --only etcd                        Loggos, etcd, Loggos, on this host
  figures failover --nodes 3,5,7                   the leader is killed under load
  figures predict doctor.json --cores 16 --gbit 100    what such hosts would give
  figures compare results/A results/B              what changed, and whether it is noise
  figures plot results/A                           tables and plots anew from the raw JSON
  figures page                                     results/index.html anew from the history

Exit codes: 0 done, 1 something failed, 2 cannot be done as asked, 130 interrupted";

/// What the tool can do, a command each.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs `loggos bench` over cluster sizes, depths, record sizes and rates
    Matrix(MatrixArgs),
    /// Runs the same matrix on your hosts over ssh, one cluster size at a time
    Hosts(HostsArgs),
    /// Compares Loggos with etcd, ZooKeeper, NATS JetStream and s2 lite on this host
    Peers(PeersArgs),
    /// Kills the leader repeatedly, and reports how long appends stall
    Failover(FailoverArgs),
    /// Compares the gateway's APIs to the native protocol and to s2 lite
    Gateway(GatewayArgs),
    /// Measures what TLS, access tokens and unauthenticated connections cost
    Security(SecurityArgs),
    /// Measures key spaces, against etcd and with a large state
    #[cfg(feature = "keys")]
    Keys(KeysArgs),
    /// Measures membership changes, witnesses, small quorums and backups
    Members(MembersArgs),
    /// Measures disk space, scans and catching up over the life of a log
    Life(LifeArgs),
    /// Compares the ways to get the next segment on this disk, without Loggos
    Reuse(ReuseArgs),
    /// Runs two builds of Loggos under the same loads, in turn
    Builds(BuildsArgs),
    /// Compares two builds or two sets of flags in alternating pairs, with a confidence interval
    Pairs(PairsArgs),
    /// Predicts the matrix of a cluster from the report of `loggos doctor --json` on one host
    Predict(PredictArgs),
    /// Generates load for another system; `hosts --peers` runs it on the load host
    #[command(hide = true)]
    Drive(DriveArgs),
    /// Stands in for `loggos bench host` when `hosts` measures a release that lacks it
    #[command(hide = true)]
    Bench {
        #[arg(value_parser = ["host"])]
        role: String,
    },
    /// Prints the ratios B/A of runs that two results have in common, with the noise
    Compare(CompareArgs),
    /// Regenerates a results directory's tables and plots from its raw JSON
    Plot(PlotArgs),
    /// Regenerates the page of all recorded runs, as `matrix` and `peers` do when they finish
    Page(PageArgs),
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::PeerName;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn lists_are_split_and_nonsense_is_refused() {
        let cli = Cli::try_parse_from(["figures", "peers", "--only", "etcd,nats"]).unwrap();
        let Command::Peers(args) = cli.command else { panic!("another command") };
        assert_eq!(args.only, [PeerName::Etcd, PeerName::Nats]);
        let failover = |nodes| Cli::try_parse_from(["figures", "failover", "--nodes", nodes]);
        let Command::Failover(args) = failover("3,5,7").unwrap().command else { panic!("another") };
        assert_eq!(args.nodes, [3, 5, 7]);
        assert!(failover("3,2").is_err() && failover("16").is_err());
    }
}
