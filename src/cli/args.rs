//! Defines every command's flags, help and defaults, and converts them to validated options.
//!
//! Called by [`super::main`]. Nothing here touches the disk or the network. This file has the list
//! of commands and shared helpers. The submodules group the flags by topic.

mod backup;
mod bench;
mod bench_hosts;
mod bootstrap;
mod client;
mod compaction;
mod dev;
mod headings;
mod invocation;
mod kafka;
mod key_space;
mod key_transfer;
mod keys;
mod local_retention;
mod member;
mod migrate;
mod node;
mod placement;
mod profile;
#[cfg(all(test, feature = "sim"))]
mod reference;
mod security;
mod setup;
#[cfg(feature = "sim")]
mod sim;
mod target;
mod tier;
mod time_of_day;
mod units;

pub(super) use super::exposure::InsecureArgs;
pub(super) use super::kafka_port::KafkaPortArgs;
pub(super) use backup::{BackupArgs, RestoreArgs};
pub(super) use bench::{AgentArgs, BenchArgs, BenchRole, JanitorArgs, ListenArgs, ReportArgs};
pub(super) use bench_hosts::{HostName, HostsArgs};
pub(super) use client::{
    AbandonArgs, AppendArgs, CredentialArgs, FenceArgs, InitArgs, LogArgs, LogCommand, LogNameArgs,
    ReadArgs, RetentionArgs, StatusArgs, StatusCheck, TARGET_DEFAULT, TailArgs, TargetArgs,
    TransactionsArgs, TransferLeaderArgs, TrimArgs,
};
pub(super) use compaction::CompactionArgs;
pub(super) use dev::DevArgs;
pub(super) use invocation::Invocation;
pub(super) use kafka::{KafkaCommand, KafkaGroupsArgs, SeekArgs, TopicsCommand};
pub(super) use key_space::SpaceArgs;
pub(super) use key_transfer::{EtcdArgs, ExportArgs, ImportArgs};
pub(super) use keys::{ElectArgs, GuardArgs, KvCommand, LockArgs};
pub(super) use local_retention::LocalRetentionArgs;
pub(super) use member::{ChangeArgs, ClusterCommand, MemberCommand, RecoverArgs};
use member::{ClusterArgs, MemberArgs};
pub(super) use migrate::MigrateArgs;
pub(super) use node::{DoctorArgs, FormatArgs, InspectArgs, ServeArgs};
pub(super) use placement::{
    DrainArgs, GroupCommand, HostCommand, MapArgs, MoveArgs, PlacementSettingsArgs,
};
pub(super) use profile::{ProfileCommand, SetProfileArgs};
pub(crate) use security::NodeSecurityArgs;
pub(super) use security::{
    AuditArgs, CertCommand, CreateTokenArgs, EditTokenArgs, GatewayArgs, IssueArgs, TokenCommand,
};
pub(super) use setup::SetupArgs;
#[cfg(feature = "sim")]
pub(super) use sim::SimArgs;
pub(super) use tier::{TierArgs, TierCommand, TierSettingsArgs};
pub(super) use time_of_day::{TimeOfDay, now_ms};

use clap::{Parser, Subcommand};

use super::error::Exit;

/// The exit codes as `loggos --help` lists them.
fn exit_codes() -> String {
    let mut text = String::from("Exit codes:\n");
    for (exit, name, meaning) in Exit::ALL {
        text.push_str(&format!("  {}  {name:<8} {meaning}\n", exit.code()));
    }
    text.push_str(
        "\nIf standard output is a closed pipe (`loggos read | head`), a read-only command exits \
         with 0,\nand a command that changed something exits with 4. Exit 0 means that no input \
         was dropped.\n",
    );
    text.push_str(
        "\nEnvironment:\n  LOGGOS_LOG  the tracing filter for standard error, such as debug \
         (default: warn; serve: info)\n  LOGGOS_TARGET  the default for --target (otherwise \
         127.0.0.1:7400), except for bench, restore and migrate\n  \
         LOGGOS_TOKEN  the access token; also LOGGOS_TOKEN_FILE and \
         LOGGOS_TLS_CA\n\nExamples:\n  loggos dev\n  loggos bench\n  loggos bench --target \
         10.0.0.1:7400,10.0.0.2:7400 --json\n  loggos doctor --data /var/lib/loggos\n",
    );
    text
}

/// A Multi-Paxos replicated log on io_uring. Every acknowledged append is durable on a quorum.
#[derive(Debug, Parser)]
#[command(name = "loggos", version, after_help = exit_codes(), max_term_width = 100)]
pub(super) struct Cli {
    /// Which command to run.
    #[command(subcommand)]
    pub command: Command,
}

/// What `loggos` can do.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Runs a durable cluster on this host, with every API open, for development
    Dev(DevArgs),
    /// Benchmarks an embedded cluster, or the running cluster at --target
    Bench(Box<BenchArgs>),
    /// Writes the settings and credentials of a secure cluster, in a folder for each host
    Setup(SetupArgs),
    /// Creates a node's data directory
    Format(FormatArgs),
    /// Founds a cluster once all of its members are running; safe to repeat
    Init(InitArgs),
    /// Runs a node of a cluster
    Serve(Box<ServeArgs>),
    /// Serves a cluster's JSON, Kafka, S2 and etcd APIs, metrics and a console
    Gateway(GatewayArgs),
    /// Appends each line of standard input as a record, and prints the positions
    Append(AppendArgs),
    /// Prints records from a log
    Read(ReadArgs),
    /// Prints the position that the next record will get
    Tail(TailArgs),
    /// Lists the open transactions, or aborts one
    Transactions(TransactionsArgs),
    /// Lists, creates, describes and deletes the logs of a cluster
    Log(LogArgs),
    /// Drops the records of a log below a position
    Trim(TrimArgs),
    /// Reads, changes and watches keys
    #[command(subcommand, after_help = keys::KV_EXAMPLES)]
    Kv(KvCommand),
    /// Runs a command while holding a lock
    Lock(LockArgs),
    /// Supervises the command of a lock; started by `loggos lock` itself
    #[command(hide = true)]
    LockGuard(GuardArgs),
    /// Campaigns in an election, or shows its leader
    Elect(ElectArgs),
    /// Manages the topics and consumer groups of Kafka clients
    #[command(subcommand)]
    Kafka(KafkaCommand),
    /// Shows the members of a cluster and their health
    Status(StatusArgs),
    /// Shows and verifies the records that have moved to object storage
    #[command(subcommand, after_help = tier::TIER_EXAMPLES)]
    Tier(TierCommand),
    /// Transfers leadership to a node
    #[command(name = "transfer-leader", alias = "lead")]
    TransferLeader(TransferLeaderArgs),
    /// Lists, adds, removes and replaces the members of a running cluster
    Member(MemberArgs),
    /// Lists and drains the hosts of a cluster with placement
    #[command(subcommand, after_help = placement::HOST_EXAMPLES)]
    Host(HostCommand),
    /// Lists the groups of a cluster with placement, and moves their replicas
    #[command(subcommand, after_help = placement::GROUP_EXAMPLES)]
    Group(GroupCommand),
    /// Changes the settings of a running cluster, or finishes its upgrade
    Cluster(ClusterArgs),
    /// Saves a cluster's target and credentials under a name
    #[command(subcommand, after_help = profile::PROFILE_EXAMPLES)]
    Profile(ProfileCommand),
    /// Creates, lists and revokes access tokens
    #[command(subcommand, after_help = security::TOKEN_EXAMPLES)]
    Token(TokenCommand),
    /// Creates a certificate authority, and certificates for nodes and clients
    #[command(subcommand, after_help = security::CERT_EXAMPLES)]
    Cert(CertCommand),
    /// Prints the audit log of requests to change logs, members or access tokens
    Audit(AuditArgs),
    /// Backs up a running cluster incrementally, to a directory or an object store
    Backup(BackupArgs),
    /// Verifies a backup and restores it to a new cluster
    Restore(RestoreArgs),
    /// Copies the logs of stopped version 0.1 nodes (format 2) to a new cluster
    Migrate(MigrateArgs),
    /// Recovers a cluster that has permanently lost its quorum; records may be lost
    Recover(RecoverArgs),
    /// Reads a stopped node's log and verifies every checksum
    Inspect(InspectArgs),
    /// Checks this host, measures its hardware, and recommends changes
    Doctor(DoctorArgs),
    /// Runs seeded cluster simulations with injected faults, and checks their invariants
    #[cfg(feature = "sim")]
    Sim(SimArgs),
    /// Generates shell completions or man pages
    #[command(subcommand)]
    Generate(Generated),
}

/// What `loggos generate` makes.
#[derive(Debug, Subcommand)]
pub(super) enum Generated {
    /// Prints the completions for a shell
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Writes a man page for each command
    Man {
        /// The output directory, such as /usr/local/share/man/man1
        #[arg(value_name = "DIR")]
        folder: std::path::PathBuf,
    },
}

/// The most that is preallocated, in bytes: 1 TiB.
const PREALLOCATE_BYTES_MAX: u64 = 1 << 40;

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    pub(super) fn parse(line: &str) -> Result<Command, clap::Error> {
        Invocation::parse(line.split_whitespace()).map(|(command, _)| command)
    }

    #[test]
    fn the_tree_is_sound_and_every_flag_has_help() {
        Cli::command().debug_assert();
        for command in Cli::command().get_subcommands() {
            for argument in command.get_arguments() {
                let named = format!("{} {}", command.get_name(), argument.get_id());
                assert!(argument.get_help().is_some(), "{named} has no help");
            }
        }
        let help = Cli::command().render_help().to_string();
        for (exit, name, _) in Exit::ALL {
            assert!(help.contains(&format!("  {}  {name}", exit.code())), "{help}");
        }
    }

    #[test]
    fn every_size_duration_list_and_target_takes_the_usual_forms() {
        let (mut commands, mut checked) = (vec![Cli::command()], 0);
        while let Some(command) = commands.pop() {
            commands.extend(command.get_subcommands().cloned());
            for flag in command.get_arguments().filter(|flag| flag.get_id() != "timestamp") {
                let alone = clap::Arg::new("value").value_parser(flag.get_value_parser().clone());
                let alone = clap::Command::new("test").arg(alone);
                let takes = |text: &str| alone.clone().try_get_matches_from(["test", text]).is_ok();
                let unit = flag.get_value_names().and_then(|names| names[0].split(',').next());
                let forms: &[&str] = match unit {
                    Some("BYTES" | "SIZE") => &["8M", "1GB", "1GiB"],
                    Some("SECONDS" | "TIME" | "DAYS") => &["1.5h", "7D"],
                    Some("MS" | "US") => &["5ms", "0.005S"],
                    _ if flag.get_id() == "target" => &["host", "[::1]"],
                    _ => &[],
                };
                let name = format!("{} {}", command.get_name(), flag.get_id());
                assert!(forms.iter().all(|text| takes(text)), "{name}");
                checked += forms.len();
                if flag.get_value_delimiter().is_some() {
                    for item in ["1", "a:1", "read", "http://a"] {
                        assert_eq!(takes(&format!(" {item}")), takes(item), "{name}");
                    }
                }
            }
        }
        assert!(checked > 100, "{checked}");
    }

    #[test]
    fn former_names_still_work() {
        for line in
            ["loggos lead --node 2 --target a:1", "loggos transfer-leader --to 2 --target a:1"]
        {
            let Ok(Command::TransferLeader(args)) = parse(line) else { panic!("{line}") };
            assert_eq!(args.node, 2);
        }
        for flag in ["--fill-ahead-bytes", "--preallocate-bytes"] {
            let Ok(Command::Serve(args)) = parse(&format!("loggos serve --data d {flag} 7")) else {
                panic!("{flag}")
            };
            assert_eq!(args.preallocate_bytes, Some(7));
        }
    }

    #[test]
    fn what_does_not_fit_is_refused() {
        for line in [
            "loggos bench --local 0",
            "loggos bench --local 16",
            "loggos bench --local 3 --target a:1",
            "loggos bench --null --target a:1",
            "loggos bench --null --preallocate-bytes 1",
            "loggos bench --null --groups 2",
            "loggos bench --agents a:1",
            "loggos bench --agents a:1 --target b:1 --follow 1",
            "loggos bench --inflight 1,many",
            "loggos bench --duration -1",
            "loggos bench --duration soon",
            "loggos bench --target 7400",
            "loggos tail --timeout 0",
            "loggos append --log a --log b",
            "loggos serve",
            "loggos serve --data d --election-timeout 0",
            "loggos serve --data d --log-sync never",
            "loggos format --data d --cluster c --node 0 --members 1=a:1",
            "loggos format --data d --cluster c --node 1 --members 1=a:1 --groups 0",
            "loggos format --data d --cluster c --node 1 --members 1=a:1 --groups 65",
            "loggos bench --groups 2 --target a:1",
            "loggos read --target",
            "loggos read --target a:1 --since soon",
            "loggos read --target a:1 --since 2h --from 1",
            "loggos append --target a:1 --header name",
            "loggos append --target a:1 --header =value",
            "loggos transfer-leader --target a:1",
            "loggos",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
