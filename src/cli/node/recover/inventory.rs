//! What one survivor holds, as `recover --inventory` prints it.

use std::path::Path;

use loggos_base::{
    BlockPool, ClusterId, Configuration, Epoch, Founding, GroupId, Incarnation, NodeId,
};
use loggos_io::Storage;
use loggos_log::{DataDir, Identity, StoredReplica};
use loggos_node::node::{Node, NodeFailure, NodeOptions};
use loggos_protocol::mail::{MailChange, MailCommand};
use loggos_protocol::placement::ClusterMap;
use loggos_state::{BatchView, CommandKind, Mail};
use loggos_sys::posix::{Posix, PosixOptions};
use serde::{Deserialize, Serialize};

use super::{LogPositions, positions_of};
use crate::cli::error::{CliError, Exit};
use crate::cli::node::serve::{describe, identity_error};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub address: String,
    /// The node's cached map, which names its cluster.
    pub map: ClusterMap,
    /// The node's newest replica of each group that holds logs, even if it was deleted.
    pub replicas: Vec<Replica>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replica {
    pub group: GroupId,
    pub id: NodeId,
    pub has_files: bool,
    /// Whether its log is too damaged to open.
    pub is_corrupt: bool,
    /// False if damage may have cost it values that it had accepted.
    pub has_vote: bool,
    /// The highest slot that it knows to be chosen.
    pub chosen: u64,
    /// The highest slot that it holds.
    pub accepted: u64,
    /// The members in force, and then those of later epochs that may have been chosen. Empty if the
    /// log was not read.
    pub memberships: Vec<Membership>,
    /// The replicas that an earlier recovery abandoned.
    pub abandoned: Vec<NodeId>,
    /// In group 0, the added groups whose subscription is applied or accepted.
    pub subscribers: Vec<GroupId>,
    /// The cluster ids under which the group has handled mail.
    #[serde(default)]
    pub eras: Vec<ClusterId>,
    pub logs: Vec<LogPositions>,
}

/// A group's members in one epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    pub epoch: Epoch,
    pub members: Vec<Member>,
    /// The number of voters that the group needs to elect a leader and to append.
    pub quorum: usize,
    /// Every lower replica id is a member's, or retired.
    pub next_id: NodeId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub id: NodeId,
    pub node: NodeId,
    pub votes: bool,
}

impl Membership {
    fn of(configuration: &Configuration) -> Membership {
        let members = configuration.members.iter().map(|member| Member {
            id: member.node,
            node: member.incarnation.node().unwrap_or(member.node),
            votes: member.votes,
        });
        Membership {
            epoch: configuration.epoch,
            members: members.collect(),
            quorum: configuration.accept_quorum().max(configuration.prepare_quorum()),
            next_id: configuration.next_node().unwrap_or(NodeId(u16::MAX)),
        }
    }

    fn of_founders(founding: &Founding) -> Membership {
        let members = founding.members.iter().map(|&(node, incarnation)| loggos_base::Member {
            node,
            incarnation,
            votes: true,
            is_witness: false,
            address: String::new(),
        });
        Membership::of(&Configuration { members: members.collect(), ..Configuration::default() })
    }

    pub(super) fn contains(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id)
    }

    pub(super) fn has_voter(&self, id: NodeId) -> bool {
        self.members.iter().any(|member| member.id == id && member.votes)
    }

    pub(super) fn has_retired(&self, id: NodeId) -> bool {
        id < self.next_id && !self.contains(id)
    }
}

impl Inventory {
    /// Reads a locked directory that has placement on.
    pub(super) fn take(
        data: &Path,
        storage: &mut dyn Storage,
        identity: &Identity,
    ) -> Result<Inventory, CliError> {
        let unusable = |error| identity_error(data, &error);
        let map = DataDir::read_map(storage, identity).map_err(unusable)?.expect("placement is on");
        let mut replicas = Vec::new();
        let stored = identity.replicas.iter().flatten();
        for stored in stored.filter(|of| of.group != map.control_group()) {
            let StoredReplica { group, id, abandoned, .. } = stored.clone();
            let has_files = !DataDir::files_of(storage, group).map_err(unusable)?.is_empty();
            let mut replica = Replica { group, id, has_files, abandoned, ..Replica::default() };
            if let Some(own) = identity.of_replica(group).filter(|_| has_files)
                && let Err(CliError { exit, message }) = replica.read(data, &own, &map)
            {
                let message = format!("{}, group {group}: {message}", data.display());
                if exit != Exit::Corrupt {
                    return Err(CliError { exit, message });
                }
                warning!("{message}; this replica cannot survive");
                replica.is_corrupt = true;
            }
            replicas.push(replica);
        }
        let Identity { node, incarnation, .. } = *identity;
        Ok(Inventory { node, incarnation, address: identity.address().to_owned(), map, replicas })
    }
}

impl Replica {
    /// Opens the log as a starting node would, and notes what it holds.
    fn read(&mut self, data: &Path, own: &Identity, map: &ClusterMap) -> Result<(), CliError> {
        let mut io = Posix::new(Some(data), PosixOptions::default()).map_err(CliError::usage)?;
        let mut options = NodeOptions::of_disk(own, self.group, BlockPool::new(0), 0);
        // A group's only copy must not be cut at a damaged entry.
        options.log.has_only_learners = map.group(self.group).is_some_and(|of| of.nodes.len() == 1);
        let mut node = Node::open(&mut io, options).map_err(|failure| describe(&failure))?;
        match node.check() {
            Ok(()) | Err(NodeFailure::Removed { .. }) => {}
            Err(failure) => return Err(describe(&failure)),
        }
        self.subscribers = node.machine().added_groups().collect();
        self.eras = node.machine().mail().into_iter().flat_map(Mail::eras).collect();
        for accepted in node.core().accepted() {
            if let Some(batch) = node.core().accepted_value(accepted.slot) {
                self.subscribers.extend(subscriptions_in(batch.value()));
            }
        }
        self.logs = positions_of(&mut node, &mut io, self.group)?;
        if node.machine().configuration().is_none() {
            self.memberships.extend(own.founding.as_ref().map(Membership::of_founders));
        }
        self.memberships.extend(node.held_configurations().iter().map(Membership::of));
        (self.has_vote, self.chosen) = (node.core().has_vote(), node.core().chosen().0);
        self.accepted = node.core().accepted().last().map_or(self.chosen, |of| of.slot.0);
        Ok(())
    }
}

fn subscriptions_in(value: &[u8]) -> impl Iterator<Item = GroupId> {
    let commands = BatchView::parse(value).into_iter().flat_map(|batch| batch.commands());
    let settings = commands.filter(|command| command.kind == CommandKind::SetRetention);
    settings.filter_map(|command| match MailCommand::from_block(command.block)?.change {
        MailChange::Subscribe(group) => Some(group),
        _ => None,
    })
}
