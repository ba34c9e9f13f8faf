//! The flags of `loggos member`, `cluster` and `recover`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use loggos_base::ClusterId;
use loggos_node::wire::status::MemberRole;

use super::TargetArgs;
use super::units::seconds;
use crate::cli::admin::members::{Member, MemberList};

const MEMBER_EXAMPLES: &str = "Example, to replace the dead node 3 by a new host:
  on the new host:  loggos format --data DIR --join 10.0.0.1:7400 --address 10.0.0.4:7400
                    loggos serve --data DIR
  anywhere:         loggos member replace 3 --with 4=10.0.0.4:7400 --target 10.0.0.1:7400

Each command waits until the change is done in every group, and then lists the members. Repeating it
is safe, and finishes a change that was cut short. Exit 3: nothing was changed; 4: a part may be.";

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
    /// Adds a running node that `format --join` made: as a learner, and with a vote once it has
    /// caught up
    Add {
        /// The new node, and where the others reach it
        #[arg(value_name = "N=HOST:PORT", value_parser = member)]
        new: Member,
        #[command(flatten)]
        role: RoleArgs,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Removes a member for good; if it runs, it stops with exit 8
    Remove(OneMemberArgs),
    /// Adds a running node that `format --join` made, gives it another's vote, and removes that one
    Replace {
        #[command(flatten)]
        old: OneMemberArgs,
        /// The new node, and where the others reach it
        #[arg(long, value_name = "N=HOST:PORT", value_parser = member)]
        with: Member,
        #[command(flatten)]
        role: RoleArgs,
    },
    /// Gives a learner a vote, once it has caught up
    Promote(OneMemberArgs),
    /// Takes a member's vote: it stays as a learner
    Demote(OneMemberArgs),
    /// Tells all members a new address of one, at which it runs already (`serve --listen`)
    SetAddress {
        /// The member, and where the others reach it from now on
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
    /// It gets no vote: it receives everything, and serves reads
    #[arg(long, conflicts_with = "witness")]
    pub learner: bool,
    /// It votes, and keeps only what some voter lacks: it needs a small disk, and never leads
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
    /// Begin only in this epoch, as `member list` shows it [default: in any]
    #[arg(long, value_name = "EPOCH")]
    pub if_epoch: Option<u32>,
    /// How long the whole change may take, a new member's catching up included, in seconds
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
    /// Sets how many voters must hold an append, and how long a lease lasts
    Set {
        /// From 2 to the number of voters, or `majority`; the fewer, the more must elect a leader
        #[arg(long, value_name = "Q", value_parser = quorum, required_unless_present = "lease_ms")]
        accept_quorum: Option<u8>,
        /// Up to 250, as in a new cluster. With 0 every read asks a quorum, and trusts no clock
        #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u8).range(..=250))]
        lease_ms: Option<u8>,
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
        /// Raise the level to the highest that a member knows; all must. There is no way back
        #[arg(long)]
        finalize: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
}

const RECOVER_EXAMPLES: &str = "Example, where only node 1 of three is left, and stopped:
  loggos recover --data /var/lib/loggos --abandon-members 2,3

Acknowledged records may be lost. While a quorum can run, use `loggos member replace` instead.";

/// The flags of `loggos recover`.
#[derive(Debug, Args)]
#[command(after_help = RECOVER_EXAMPLES)]
pub(crate) struct RecoverArgs {
    /// The data directory of a stopped survivor; once for each that is on this host
    #[arg(long, value_name = "DIR", required = true)]
    pub data: Vec<PathBuf>,
    /// The members that are lost for good
    #[arg(long, value_name = "N,…", required = true, value_delimiter = ',')]
    pub abandon_members: Vec<u16>,
    /// All survivors, where some are on other hosts [default: those of --data]
    #[arg(long, value_name = "N,…", value_delimiter = ',')]
    pub survivors: Vec<u16>,
    /// The new id that this command has printed on the first host [default: a random one]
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
    id.map(ClusterId).ok_or("give 32 hexadecimal digits")
}

fn member(text: &str) -> Result<Member, String> {
    let MemberList(members) = text.parse().map_err(|error| format!("{error}"))?;
    <[Member; 1]>::try_from(members).map(|[one]| one).map_err(|_| "give one member".to_owned())
}

/// A majority is 0.
pub(super) fn quorum(text: &str) -> Result<u8, String> {
    match text.parse() {
        Ok(size @ 2..) => Ok(size),
        _ if text == "majority" => Ok(0),
        _ => Err("give a number from 2, or `majority`".to_owned()),
    }
}
