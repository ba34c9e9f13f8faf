//! The flags of `loggos member`, `cluster` and `recover`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use loggos_base::ClusterId;
use loggos_flags::{MILLISECOND, item, time_in};
use loggos_node::wire::status::MemberRole;

use super::units::seconds;
use super::{PlacementSettingsArgs, TargetArgs, TierSettingsArgs};
use crate::cli::admin::members::{Member, MemberList};

const MEMBER_EXAMPLES: &str = "Example, to replace the dead node 3 with a new host:
  on the new host:  loggos format --data DIR --join 10.0.0.1:7400 --address 10.0.0.4:7400
                    loggos serve --data DIR
  anywhere:         loggos member replace 3 --with 4=10.0.0.4:7400 --target 10.0.0.1:7400

Each command waits until the change is done in every group, and then lists the members. Repeating it
is safe, and finishes an interrupted change. Exits with 3 if nothing changed, and with 4 if the
change may be partly applied.";

/// The flags of `loggos member`.
#[derive(Debug, Args)]
#[command(after_help = MEMBER_EXAMPLES)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    pub command: MemberCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Lists the members with their roles, and the sizes of the quorums
    List {
        #[command(flatten)]
        target: TargetArgs,
        /// Print one JSON object [default: a table]
        #[arg(long)]
        json: bool,
    },
    /// Adds a running node created with `format --join`. It starts as a learner, and becomes a
    /// voter once it has caught up
    Add {
        /// The number and address of the new node
        #[arg(value_name = "N=HOST:PORT", value_parser = member)]
        new: Member,
        #[command(flatten)]
        role: RoleArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Removes a member permanently; if the node is running, it exits with 8
    Remove(OneMemberArgs),
    /// Replaces a member with a running node created with `format --join`
    Replace {
        #[command(flatten)]
        old: OneMemberArgs,
        /// The number and address of the new node
        #[arg(long, value_name = "N=HOST:PORT", value_parser = member)]
        with: Member,
        #[command(flatten)]
        role: RoleArgs,
    },
    /// Promotes a learner to a voter once it has caught up
    Promote(OneMemberArgs),
    /// Demotes a voter to a learner
    Demote(OneMemberArgs),
    /// Changes a member's address. The member must already be listening there (`serve --listen`)
    SetAddress {
        /// The member's number and its new address
        #[arg(value_name = "N=HOST:PORT", value_parser = member)]
        moved: Member,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

/// A change of one member.
#[derive(Debug, Args)]
pub(crate) struct OneMemberArgs {
    /// The number of the member
    #[arg(value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub node: u16,
    #[command(flatten)]
    pub change: ChangeArgs,
}

/// What a new member is to be.
#[derive(Debug, Args)]
pub(crate) struct RoleArgs {
    /// Add a learner, which stores all records and serves reads, but does not vote
    #[arg(long, conflicts_with = "witness")]
    pub learner: bool,
    /// Add a witness, which votes but never leads. It keeps only the entries that a voter still
    /// lacks, so a small disk is enough
    #[arg(long)]
    pub witness: bool,
}

impl RoleArgs {
    pub(crate) fn role(&self) -> MemberRole {
        match (self.learner, self.witness) {
            (true, _) => MemberRole::Learner,
            (_, true) => MemberRole::Witness,
            _ => MemberRole::Voter,
        }
    }
}

/// What every change has.
#[derive(Debug, Args)]
pub(crate) struct ChangeArgs {
    #[command(flatten)]
    pub target: TargetArgs,
    /// Start the change only in this epoch, as shown by `member list` [default: any epoch]
    #[arg(long, value_name = "EPOCH")]
    pub if_epoch: Option<u32>,
    /// The timeout for the whole change in seconds, including the time for a new member to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub wait: Duration,
    /// Print the members as one JSON object [default: a table]
    #[arg(long)]
    pub json: bool,
}

/// The flags of `loggos cluster`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  loggos cluster set --accept-quorum 2 --target 10.0.0.1:7400")]
pub(crate) struct ClusterArgs {
    #[command(subcommand)]
    pub command: ClusterCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Sets how many voters must store an append and how long a leader lease lasts, the tier to
    /// which old records move, or the placement of groups on hosts
    #[command(group(
        ArgGroup::new("tier_settings").args(TierSettingsArgs::IDS).multiple(true)
            .conflicts_with_all(["accept_quorum", "lease_ms", "if_epoch", "wait"])
    ))]
    #[command(group(
        ArgGroup::new("placement_settings").args(PlacementSettingsArgs::IDS).multiple(true)
            .conflicts_with_all(["accept_quorum", "lease_ms", "if_epoch", "wait"])
            .conflicts_with_all(TierSettingsArgs::IDS)
    ))]
    Set {
        /// From 2 to the number of voters, or `majority`. The smaller it is, the more voters an
        /// election needs
        #[arg(long, value_name = "Q", value_parser = quorum,
              required_unless_present_any = ["lease_ms", "tier_settings", "placement_settings"])]
        accept_quorum: Option<u8>,
        /// The leader lease in ms, up to the initial value of 250. With 0, lease reads contact a
        /// quorum and do not rely on clocks
        #[arg(long, alias = "lease", value_name = "MS",
              value_parser = time_in::<u8>(MILLISECOND, 0..=250))]
        lease_ms: Option<u8>,
        #[command(flatten)]
        tier: TierSettingsArgs,
        #[command(flatten)]
        placement: PlacementSettingsArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Confirms that the members' clocks are right, after `status` has reported a jump
    ///
    /// Retention by age follows the clocks at once, which may delete records. If wrong clocks have
    /// moved the cluster's time ahead, it is set back.
    ConfirmClock {
        #[command(flatten)]
        target: TargetArgs,
    },
    /// Shows the version of each member, and the feature level of the cluster
    Upgrade {
        /// Raise the feature level to the highest that any member supports. All members must
        /// support it. This cannot be undone
        #[arg(long)]
        finalize: bool,
        /// Finalize even if that starts the compaction of Kafka topics that have kept all records
        #[arg(long, requires = "finalize")]
        yes: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

const RECOVER_EXAMPLES: &str = "Example, if only node 1 of three survives (stop it first):
  loggos recover --data /var/lib/loggos --abandon-members 2,3
With placement on, stop all survivors, and run each step on every one of them:
  loggos recover --data /var/lib/loggos --inventory > n1.json
  loggos recover --data /var/lib/loggos --plan n1.json,n4.json --abandon-members 2,3

Acknowledged records may be lost. If a quorum can still run, use `loggos member replace` instead.";

/// The flags of `loggos recover`.
#[derive(Debug, Args)]
#[command(after_help = RECOVER_EXAMPLES)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped survivor; repeat for each survivor on this host
    #[arg(long, value_name = "DIR", required = true)]
    pub data: Vec<PathBuf>,
    /// The members that are permanently lost
    #[arg(long, value_name = "N,…", value_delimiter = ',', value_parser = item::<u16>,
          required_unless_present_any = ["inventory", "plan"])]
    pub abandon_members: Vec<u16>,
    /// With placement on: print what this survivor holds, for --plan
    #[arg(long, conflicts_with_all =
          ["abandon_members", "abandon_none", "plan", "survivors", "cluster_id"])]
    pub inventory: bool,
    /// With placement on: the inventories of all survivors, the same on every host. The plan is
    /// only printed, unless --abandon-members names all other nodes
    #[arg(long, value_name = "FILE,…", value_delimiter = ',', conflicts_with = "survivors")]
    pub plan: Vec<PathBuf>,
    /// Confirm a --plan in which every node survives, because only replicas were lost
    #[arg(long, requires = "plan", conflicts_with = "abandon_members")]
    pub abandon_none: bool,
    /// All survivors, if some are on other hosts [default: the nodes given with --data]
    #[arg(long, value_name = "N,…", value_delimiter = ',',
          value_parser = item::<u16>)]
    pub survivors: Vec<u16>,
    /// The new cluster id that this command printed on the first host [default: a random one; with
    /// --plan, one that is derived from the inventories]
    #[arg(long, value_name = "ID", value_parser = cluster_id)]
    pub cluster_id: Option<ClusterId>,
    /// Only check, and report the positions
    #[arg(long)]
    pub dry_run: bool,
    /// Print one JSON object [default: a table]
    #[arg(long)]
    pub json: bool,
}

fn cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    let id = u128::from_str_radix(text, 16).ok().filter(|id| *id != 0 && text.len() == 32);
    id.map(ClusterId).ok_or("expected 32 hexadecimal digits")
}

fn member(text: &str) -> Result<Member, String> {
    let MemberList(members) = text.parse().map_err(|error| format!("{error}"))?;
    <[Member; 1]>::try_from(members).map(|[one]| one).map_err(|_| "expected one member".to_owned())
}

/// Parses a quorum size. `majority` is encoded as 0.
pub(super) fn quorum(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(size @ 2..) => Ok(size),
        _ if text == "majority" => Ok(0),
        _ => Err("expected a number of at least 2, or `majority`".to_owned()),
    }
}
