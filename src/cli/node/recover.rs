//! `loggos recover`: lets the survivors of a cluster continue after a permanent loss of quorum.
//!
//! The command reads their logs, and writes the decision and a new cluster id next to each. When
//! the survivors start, they all run phase 1 together and choose a configuration without the other
//! members.
//!
//! Guarantee: the decision is written only if it is valid for every directory. An abandoned member
//! that comes back has the old cluster id, and is rejected.
//!
//! With placement on, no directory holds every group, so [`placed`] decides for each group.

mod inventory;
mod placed;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use loggos_base::{
    Abandonment, BlockPool, ClusterId, Configuration, Founding, GroupId, LogId, NodeId,
};
use loggos_io::Clock;
use loggos_log::{DataDir, Identity};
use loggos_node::node::{Node, NodeOptions};
use loggos_state::Mail;
use loggos_sys::posix::{Posix, PosixOptions};
use loggos_sys::shared::{DirLock, DirectStorage, lock_data_dir, random_u128};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::ownership::OwnerGuard;
use super::serve::{describe, identity_exit};
use crate::cli::args::RecoverArgs;
use crate::cli::error::CliError;
use crate::cli::output::{Output, write_rows};

const WARNING: &str = "ACKNOWLEDGED RECORDS MAY BE LOST. Each log keeps the records below the \
    highest tail listed above, and later ones up to the first slot that no survivor holds. \
    Positions after those may be assigned a second time, and fencing tokens and trims may be \
    rolled back. Transactions may be aborted or torn, even below those tails. Never start an \
    abandoned member again. Revoked access tokens may work again: check `loggos token list`.";

/// Room for the two copies of each file that records the decision.
const DECISION_BYTES: u64 = 256 << 10;

const GAPS_ADVICE: &str = "SOME RECORDS ARE MISSING, because the survivors had not yet fetched \
    them or had already freed them. Once the survivors run, `loggos status` lists those that they \
    have not found again, and prints the command to discard them. Until then they cannot be read, \
    and no member can be added. If the cluster has a tier, first look for them there with \
    `loggos restore --from-tier URL --check`.";

const ORIGINALS_ADVICE: &str = "COPY THE SURVIVORS' DIRECTORIES BEFORE YOU START THEM. One lacks \
    records that another one may have. A survivor that is behind restores such records by itself, \
    but discards them if the cluster has since compacted them by key or erased aborted records \
    among them. They can then be recovered from its copy.";

const WITNESS_NOTE: &str = "A witness keeps only recent records, so it is expected to lack older \
    ones. Check the reports of the other survivors for them.";

/// The positions of one log that a survivor knows to be chosen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct LogPositions {
    name: String,
    node: u16,
    first: u64,
    tail: u64,
    /// The records between `first` and `tail` of which the survivor has no usable copy.
    missing: Vec<PositionRange>,
}

/// The positions from `first` to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PositionRange {
    first: u64,
    last: u64,
}

impl LogPositions {
    fn holds(&self, position: u64) -> bool {
        (self.first..self.tail).contains(&position)
            && !self.missing.iter().any(|gap| (gap.first..=gap.last).contains(&position))
    }
}

/// The kept records of one log that none of its `copies` holds.
fn lost_in_all(copies: &[&LogPositions]) -> Vec<PositionRange> {
    let kept_from = copies.iter().map(|copy| copy.first).max().unwrap_or(0);
    let gaps = copies.iter().flat_map(|copy| &copy.missing);
    let edges = gaps.flat_map(|gap| [gap.first, gap.last + 1]);
    let edges = edges.chain(copies.iter().flat_map(|copy| [copy.first, copy.tail]));
    let edges = Vec::from_iter(BTreeSet::from_iter(edges.filter(|edge| *edge >= kept_from)));
    let mut lost: Vec<PositionRange> = Vec::new();
    let is_lost = |position| !copies.iter().any(|copy| copy.holds(position));
    for &[first, end] in edges.array_windows().filter(|[first, _]| is_lost(*first)) {
        match lost.last_mut() {
            Some(before) if before.last + 1 == first => before.last = end - 1,
            _ => lost.push(PositionRange { first, last: end - 1 }),
        }
    }
    lost
}

/// Records that no survivor on this host has.
#[derive(Debug, Serialize)]
struct LostRange<'a> {
    name: &'a str,
    #[serde(flatten)]
    positions: PositionRange,
}

/// The records that no copy has. `logs` must be sorted by name.
fn lost_ranges<'a>(logs: &[&'a LogPositions]) -> Vec<LostRange<'a>> {
    let lost = logs.chunk_by(|a, b| a.name == b.name).flat_map(|copies| {
        let name = &copies[0].name;
        lost_in_all(copies).into_iter().map(move |positions| LostRange { name, positions })
    });
    lost.collect()
}

/// Explains what the survivors' gaps mean. Those of a witness are expected, but they still put the
/// originals of a learner at risk.
fn advise_on_gaps(
    logs: &[&LogPositions],
    lost: &[LostRange<'_>],
    loss_advice: &str,
    has_several_survivors: bool,
) {
    if !lost.is_empty() {
        note!("{loss_advice}");
    }
    let has_gaps = !lost.is_empty() || logs.iter().any(|log| !log.missing.is_empty());
    if has_several_survivors && has_gaps {
        note!("{ORIGINALS_ADVICE}");
    }
}

fn positions_text(logs: &[&LogPositions], lost: &[LostRange<'_>]) -> String {
    let mut rows = vec![["log", "node", "first", "tail"].map(str::to_owned)];
    rows.extend(logs.iter().map(|LogPositions { name, node, first, tail, .. }| {
        [name.clone(), node.to_string(), first.to_string(), tail.to_string()]
    }));
    let mut text = String::new();
    write_rows(&rows, &mut text);
    if !lost.is_empty() {
        text.push_str("\nnone of these directories has the following records:\n");
    }
    for LostRange { name, positions: PositionRange { first, last } } in lost {
        text.push_str(&format!("  positions {first} to {last} of the log {name:?}\n"));
    }
    text
}

fn positions_of(
    node: &mut Node,
    io: &mut Posix,
    group: GroupId,
) -> Result<Vec<LogPositions>, CliError> {
    let gaps = node.find_gaps(io).map_err(CliError::failed)?;
    let mut missing: BTreeMap<LogId, Vec<PositionRange>> = BTreeMap::new();
    for (log, gap) in gaps.lost(node.machine().logs()) {
        let gap = PositionRange { first: gap.start, last: gap.end - 1 };
        missing.entry(log).or_default().push(gap);
    }
    // Log 0 exists in group 0 only.
    let all = node.machine().logs().by_name_after("");
    let all = all.filter(|(log, _)| *log != LogId(0) || group.0 == 0);
    Ok(Vec::from_iter(all.map(|(id, log)| LogPositions {
        name: log.config.name.clone(),
        node: node.identity().own_node().0,
        first: log.first.0,
        tail: log.tail.0,
        missing: missing.remove(&id).unwrap_or_default(),
    })))
}

/// A data directory that is locked, and was read.
struct Survivor {
    io: Posix,
    _lock: DirLock,
    identity: Identity,
    founding: Founding,
    /// The members of any of its groups.
    members: Vec<NodeId>,
    /// The configurations that any of its groups has applied or accepted.
    configurations: Vec<Configuration>,
    /// The cluster ids under which any of its groups has handled mail.
    eras: Vec<ClusterId>,
    is_witness: bool,
    logs: Vec<LogPositions>,
}

impl Survivor {
    fn open(data: &Path) -> Result<Survivor, CliError> {
        let mut io = Posix::new(Some(data), PosixOptions::default()).map_err(CliError::usage)?;
        let identity =
            DataDir::load(&mut io).map_err(|error| CliError::new(identity_exit(&error), error))?;
        if identity.replicas.is_some() {
            return Err(CliError::usage(
                "placement is on, so run `loggos recover` with --inventory on every survivor, and \
                 then with --plan; see `loggos recover --help`",
            ));
        }
        let _lock = lock_data_dir(data).map_err(CliError::usage)?;
        let blank = || CliError::failed("it is blank: abandon this member too");
        let founding = identity.founding.clone().ok_or_else(blank)?;
        let (mut members, mut is_witness, mut logs) = (Vec::new(), false, Vec::new());
        let (mut configurations, mut eras) = (Vec::new(), Vec::new());
        for group in (0..identity.group_count).map(GroupId) {
            let options = NodeOptions::of_disk(&identity, group, BlockPool::new(0), 0);
            let node = Node::open(&mut io, options).and_then(|node| node.check().map(|()| node));
            let mut node = node.map_err(|failure| describe(&failure))?;
            if !node.identity().is_admitted() {
                return Err(CliError::failed(format!(
                    "it has not finished joining group {group}: abandon this member too"
                )));
            }
            members.extend(
                node.report().status(io.now()).members.iter().map(|member| NodeId(member.id)),
            );
            configurations.extend(node.held_configurations());
            eras.extend(node.machine().mail().into_iter().flat_map(Mail::eras));
            is_witness |= node.identity().is_witness();
            logs.extend(positions_of(&mut node, &mut io, group)?);
        }
        Ok(Survivor {
            io,
            _lock,
            identity,
            founding,
            members,
            configurations,
            eras,
            is_witness,
            logs,
        })
    }
}

/// Refuses a disk without room for the decision, before any survivor has taken it. Other errors are
/// reported when the directory is opened.
fn check_space(data: &Path) -> Result<(), CliError> {
    let free_bytes = DirectStorage::new(data).ok().and_then(|storage| storage.free_bytes().ok());
    if free_bytes.is_some_and(|bytes| bytes < DECISION_BYTES) {
        let data = data.display();
        return Err(CliError::failed(format!("{data}: its disk is full: free 1 MiB on it first")));
    }
    Ok(())
}

/// Checks the directories, writes the decision, and reports.
pub(crate) fn run(args: &RecoverArgs) -> Result<(), CliError> {
    let _owner_guards = Vec::from_iter(args.data.iter().map(|data| OwnerGuard::of_formatted(data)));
    args.data.iter().try_for_each(|data| check_space(data))?;
    if args.inventory {
        return placed::print_inventories(args);
    } else if !args.plan.is_empty() {
        return placed::run(args);
    }
    let open = |data: &Path| {
        Survivor::open(data)
            .map_err(|error| CliError::new(error.exit, format!("{}: {error}", data.display())))
    };
    let mut here = args.data.iter().map(|data| open(data)).collect::<Result<Vec<_>, _>>()?;
    let decision = decide(args, &here).map_err(CliError::failed)?;
    for node in decision.abandoned.iter().chain(&decision.survivors) {
        if !here.iter().any(|of| of.members.contains(node)) {
            warning!("node {node} is not a member according to these directories");
        }
    }
    // Reuse the cluster id from an interrupted attempt, so that a rerun completes it.
    let begun = here.iter().find(|of| of.identity.abandonment == decision);
    let cluster = match args.cluster_id.or(begun.map(|of| of.founding.cluster)) {
        Some(cluster) => cluster,
        None => ClusterId(random_u128().map_err(CliError::failed)?),
    };
    let was_used = |of: &Survivor| {
        if of.founding.cluster == cluster {
            of.identity.abandonment != decision
        } else {
            of.eras.contains(&cluster)
        }
    };
    if here.iter().any(was_used) {
        return Err(CliError::usage(
            "--cluster-id is an old id: leave it out on the first survivor's host, and pass the id \
             that is printed there on the others",
        ));
    }
    for survivor in here.iter_mut().filter(|_| !args.dry_run) {
        let founding = Founding { cluster, ..survivor.founding.clone() };
        DataDir::write_founding(&mut survivor.io, &founding, &decision).map_err(|error| {
            CliError::unknown(format!(
                "node {}: {error}; run the command again",
                survivor.identity.node
            ))
        })?;
    }
    report(args, &decision, cluster, &here)
}

fn decide(args: &RecoverArgs, here: &[Survivor]) -> Result<Abandonment, String> {
    let sorted = |mut nodes: Vec<u16>| {
        nodes.sort_unstable();
        nodes.dedup();
        nodes.into_iter().map(NodeId).collect::<Vec<_>>()
    };
    let local = here.iter().map(|of| of.identity.node.0);
    let survivors = sorted(local.chain(args.survivors.iter().copied()).collect());
    let decision = Abandonment { abandoned: sorted(args.abandon_members.clone()), survivors };
    let members: Vec<NodeId> = here.iter().flat_map(|of| of.members.iter().copied()).collect();
    let is_unnamed =
        |node: &&NodeId| !decision.abandoned.contains(node) && !decision.survivors.contains(node);
    let is_removed = |node: &&NodeId| {
        here.iter().flat_map(|of| &of.configurations).any(|held| held.has_removed(**node))
    };
    let is_repeated = here.iter().any(|of| of.identity.abandonment == decision);
    if here.iter().any(|of| of.founding.members != here[0].founding.members) {
        Err("the directories belong to different clusters".to_owned())
    } else if decision.concerns(&decision.survivors) {
        Err("a node cannot both survive and be abandoned".to_owned())
    } else if let Some(node) = decision.survivors.iter().find(is_removed) {
        Err(format!("the log holds the removal of node {node}, so it cannot survive: abandon it"))
    } else if let Some(node) = members.iter().find(is_unnamed) {
        Err(format!(
            "node {node} is a member too: name it with --data, --survivors or --abandon-members"
        ))
    } else if !decision.concerns(&members) && !is_repeated {
        Err("none of --abandon-members is a member".to_owned())
    } else if here.len() == decision.survivors.len() && here.iter().all(|of| of.is_witness) {
        Err("witnesses do not have the records: a voter or a learner must survive".to_owned())
    } else {
        Ok(decision)
    }
}

fn report(
    args: &RecoverArgs,
    decision: &Abandonment,
    cluster: ClusterId,
    here: &[Survivor],
) -> Result<(), CliError> {
    let mut logs: Vec<_> = here.iter().flat_map(|of| &of.logs).collect();
    logs.sort_by_key(|log| (&log.name, log.node));
    let lost = lost_ranges(&logs);
    let mut output = Output::stdout();
    if !args.dry_run {
        output.set_effect(format!("the cluster's id is now {cluster}"));
    }
    if args.json {
        let cluster_id = (!args.dry_run).then(|| cluster.to_string());
        output.json(&json!({ "cluster_id": cluster_id, "logs": logs, "lost": lost }))?;
    } else {
        output.write(positions_text(&logs, &lost).as_bytes())?;
    }
    output.flush()?;
    note!("{WARNING}");
    let loss_advice = if here.iter().all(|of| of.is_witness) { WITNESS_NOTE } else { GAPS_ADVICE };
    advise_on_gaps(&logs, &lost, loss_advice, decision.survivors.len() > 1);
    if args.dry_run {
        note!("No member was abandoned: this was a dry run.");
    } else if here.len() < decision.survivors.len() {
        note!("Run this on each other survivor, with --cluster-id {cluster}. Then start them all.");
    } else {
        note!("The cluster's id is {cluster} now. Start all survivors, and restart their clients.");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_lost_only_if_every_copy_lacks_them() {
        let range = |&(first, last): &(u64, u64)| PositionRange { first, last };
        let copy = |first, tail, missing: &[(u64, u64)]| LogPositions {
            name: String::new(),
            node: 1,
            first,
            tail,
            missing: missing.iter().map(range).collect(),
        };
        let (fetching, behind) = (copy(10, 100, &[(10, 19), (40, 89)]), copy(0, 60, &[(5, 14)]));
        assert_eq!(lost_in_all(&[&fetching]), [(10, 19), (40, 89)].each_ref().map(range));
        assert_eq!(lost_in_all(&[&fetching, &behind]), [(10, 14), (60, 89)].each_ref().map(range));
        assert_eq!(lost_in_all(&[&fetching, &copy(0, 95, &[])]), []);
    }
}
