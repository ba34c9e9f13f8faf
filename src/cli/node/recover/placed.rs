//! `recover --inventory` and `recover --plan`, for a cluster with placement on.
//!
//! The new map is written first, and the new cluster id last. In between they do not match, so the
//! node refuses to start, and a repeated command knows that it has work to finish.

use std::error::Error;
use std::fs::{self, File};
use std::path::Path;

use loggos_base::{ClusterId, Founding, GroupId, NodeId};
use loggos_log::{DataDir, Identity, StoredReplica};
use loggos_sys::shared::{DirLock, DirectStorage, lock_data_dir};
use serde_json::json;

use super::inventory::Inventory;
use super::plan::{self, GroupPlan, Plan};
use super::{GAPS_ADVICE, LogPositions, WARNING, advise_on_gaps, lost_ranges, positions_text};
use crate::cli::args::RecoverArgs;
use crate::cli::error::CliError;
use crate::cli::node::serve::identity_error;
use crate::cli::output::{Output, comma_list, write_rows};
use crate::cli::text_file;

const INVENTORY_BYTES_MAX: u64 = 1 << 30;

/// The locked data directory of a survivor.
struct Directory<'a> {
    data: &'a Path,
    storage: DirectStorage,
    identity: Identity,
    founding: Founding,
    _lock: DirLock,
}

impl<'a> Directory<'a> {
    fn open(data: &'a Path) -> Result<Directory<'a>, CliError> {
        let mut storage = DirectStorage::new(data).map_err(|error| CliError::file(data, error))?;
        let mut load = || DataDir::load(&mut storage).map_err(|error| identity_error(data, &error));
        // An unformatted directory is never locked, and a stopping node may still change the file.
        load()?;
        let _lock = lock_data_dir(data).map_err(CliError::usage)?;
        let identity = load()?;
        let Some(founding) = identity.founding.clone().filter(|_| identity.replicas.is_some())
        else {
            let advice = "placement is off: use --abandon-members without --inventory or --plan";
            return Err(CliError::file(data, advice));
        };
        Ok(Directory { data, storage, identity, founding, _lock })
    }

    fn inventory(&mut self) -> Result<Inventory, CliError> {
        Inventory::take(self.data, &mut self.storage, &self.identity)
    }

    fn founding_of(&self, plan: &Plan) -> Founding {
        Founding { cluster: plan.map.cluster, ..self.founding.clone() }
    }

    /// Fails unless the plan was made from this directory's current state, or was begun here.
    fn check(&mut self, inventories: &[Inventory], plan: &Plan) -> Result<(), CliError> {
        let (data, node) = (self.data, self.identity.node);
        let refuse = |why: &str| CliError::failed(format!("{}: node {node} {why}", data.display()));
        let listed = inventories.iter().find(|of| of.node == node);
        let listed = listed.ok_or_else(|| refuse("has no inventory among the files of --plan"))?;
        let after = Identity { founding: Some(self.founding_of(plan)), ..self.identity.clone() };
        let map = DataDir::read_map(&mut self.storage, &after).ok().flatten();
        if self.founding.cluster == plan.map.cluster || map.as_ref() == Some(&plan.map) {
            Ok(())
        } else if self.founding.cluster != listed.map.cluster {
            Err(refuse("belongs to another cluster, or was recovered with other inventories"))
        } else if self.inventory()? != *listed {
            Err(refuse("has changed since its inventory: stop all survivors, and take new ones"))
        } else {
            Ok(())
        }
    }

    fn apply(&mut self, plan: &Plan) -> Result<(), Box<dyn Error>> {
        // The node may have run since, and must keep its replica of the new control group.
        if self.founding.cluster == plan.map.cluster {
            return Ok(());
        }
        let (founding, control) = (self.founding_of(plan), plan.map.control_group());
        let Directory { data, storage, identity, .. } = self;
        DataDir::write_map(storage, &plan.map)?;
        for GroupPlan { group, forced, set_aside, .. } in &plan.groups {
            // The entry stays, so the node reports the replica as lost until its group retires it.
            let folder = data.join(DataDir::group_folder(*group));
            if set_aside.contains(&identity.node) && folder.try_exists()? {
                fs::rename(folder, data.join(kept_folder(*group, founding.cluster)))?;
            }
            if let Some(decision) = forced
                && let Some(mut stored) = identity.stored_replica(*group).cloned()
                && decision.survivors.contains(&stored.id)
            {
                stored.abandoned.clone_from(&decision.abandoned);
                stored.survivors.clone_from(&decision.survivors);
                identity.set_replica(stored);
            }
        }
        File::open(*data)?.sync_all()?;
        DataDir::delete_replica(storage, control)?;
        identity.replicas.get_or_insert_default().retain(|stored| stored.group != control);
        if let Some(fresh) = StoredReplica::of_control_founder(identity, &plan.map) {
            identity.set_replica(fresh);
        }
        DataDir::store(storage, identity)?;
        Ok(DataDir::write_founding(storage, &founding, &identity.abandonment)?)
    }
}

/// The new name of a folder that is set aside. Nodes never touch it.
fn kept_folder(group: GroupId, cluster: ClusterId) -> String {
    format!("{}.before-{cluster}", DataDir::group_folder(group))
}

/// Prints one line of JSON for each directory.
pub(super) fn print_inventories(args: &RecoverArgs) -> Result<(), CliError> {
    let taken = args.data.iter().map(|data| Directory::open(data)?.inventory());
    let inventories = taken.collect::<Result<Vec<_>, CliError>>()?;
    let mut output = Output::stdout();
    inventories.iter().try_for_each(|inventory| output.json(inventory))?;
    output.flush()
}

fn read_inventories(file: &Path) -> Result<Vec<Inventory>, CliError> {
    let text = text_file::read(file, INVENTORY_BYTES_MAX)?;
    let values = serde_json::Deserializer::from_str(&text).into_iter::<Inventory>();
    let why = match values.collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() => return Ok(found),
        Ok(_) => "it is empty".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(CliError::file(file, format!("expected the output of `recover --inventory`: {why}")))
}

/// Derives the plan, applies it if the operator has confirmed it, and prints it.
pub(super) fn run(args: &RecoverArgs) -> Result<(), CliError> {
    let mut inventories = Vec::new();
    for file in &args.plan {
        inventories.extend(read_inventories(file)?);
    }
    let plan = plan::decide(&inventories, args.cluster_id).map_err(CliError::failed)?;
    let is_confirmed = args.abandon_none || !args.abandon_members.is_empty();
    if is_confirmed {
        check_abandoned(&args.abandon_members, &plan).map_err(CliError::failed)?;
    }
    let opened = args.data.iter().map(|data| Directory::open(data));
    let mut here = opened.collect::<Result<Vec<_>, _>>()?;
    here.iter_mut().try_for_each(|directory| directory.check(&inventories, &plan))?;
    let applies = is_confirmed && !args.dry_run;
    for directory in here.iter_mut().filter(|_| applies) {
        let node = directory.identity.node;
        directory.apply(&plan).map_err(|error| {
            CliError::unknown(format!("node {node}: {error}; run the command again"))
        })?;
    }
    report(&plan, &inventories, applies, args.json)?;
    if applies {
        note!(
            "The cluster's id is {} now. Every survivor must print this id for the same command. \
             Then start them all, restart their clients, and run `loggos cluster set --moves on`. \
             If the nodes have new addresses, as those of a copy must, pass them with --addresses.",
            plan.map.cluster
        );
    } else {
        let flag = match &plan.lost_nodes[..] {
            [] => "--abandon-none".to_owned(),
            lost => format!("--abandon-members {}", comma_list(lost)),
        };
        note!("Nothing was changed: this was a dry run. Confirm on each survivor with {flag}.");
    }
    Ok(())
}

/// The operator must name every lost node, so that a forgotten inventory loses no records.
fn check_abandoned(named: &[u16], plan: &Plan) -> Result<(), String> {
    if let Some(node) = plan.lost_nodes.iter().find(|node| !named.contains(&node.0)) {
        return Err(format!(
            "node {node} belongs to the cluster too: add its inventory to --plan, or name it with \
             --abandon-members"
        ));
    }
    for node in named.iter().copied().map(NodeId).filter(|node| !plan.lost_nodes.contains(node)) {
        if plan.map.node(node).is_some() {
            return Err(format!("node {node} cannot both survive and be abandoned"));
        }
        warning!("node {node} is not in the cluster according to these inventories");
    }
    Ok(())
}

fn report(
    plan: &Plan,
    inventories: &[Inventory],
    is_applied: bool,
    as_json: bool,
) -> Result<(), CliError> {
    let (cluster, mut groups) = (plan.map.cluster, Vec::new());
    let mut logs: Vec<&LogPositions> = Vec::new();
    let mut rows = vec![["group", "nodes", "outcome"].map(str::to_owned)];
    for GroupPlan { group, nodes, forced, set_aside, ahead, .. } in &plan.groups {
        let voters = inventories.iter().filter(|of| nodes.contains(&of.node));
        let replicas = voters.flat_map(|of| &of.replicas).filter(|of| of.group == *group);
        logs.extend(replicas.flat_map(|replica| &replica.logs));
        let outcome = if forced.is_some() { "forced: records may be lost" } else { "has a quorum" };
        rows.push([group.to_string(), comma_list(nodes), outcome.to_owned()]);
        groups.push(json!({
            "group": group, "nodes": nodes, "forced": forced.is_some(), "set_aside": set_aside,
        }));
        for node in set_aside {
            let newer = if ahead.contains(node) { ", although it holds NEWER DATA" } else { "" };
            warning!(
                "the copy of group {group} on node {node} cannot be used{newer}; the recovery \
                 keeps it as {}",
                kept_folder(*group, cluster)
            );
        }
    }
    logs.sort_by_key(|log| (&log.name, log.node));
    let (lost, mut output) = (lost_ranges(&logs), Output::stdout());
    if is_applied {
        output.set_effect(format!("the cluster's id is now {cluster}"));
    }
    if as_json {
        output.json(&json!({
            "cluster_id": is_applied.then_some(cluster), "logs": logs, "lost": lost,
            "groups": groups, "abandoned": plan.lost_nodes,
        }))?;
    } else {
        let mut text = positions_text(&logs, &lost) + "\n";
        write_rows(&rows, &mut text);
        output.write(text.as_bytes())?;
    }
    output.flush()?;
    if plan.groups.iter().any(|group| group.forced.is_some()) {
        note!("In the forced groups, {WARNING}");
    }
    if !plan.lost_nodes.is_empty() {
        warning!(
            "the survivors know no group above {}; if any was added later, its logs are only in \
             backups or in the tier",
            plan.map.groups.len() - 1
        );
    }
    advise_on_gaps(&logs, &lost, GAPS_ADVICE, logs.iter().any(|log| log.node != logs[0].node));
    Ok(())
}
