//! A simulated operator that repeatedly changes the membership, as `loggos member` does, while
//! faults occur. Crashes and partitions also target the moments after a proposal.
//!
//! It asks every node that believes it is the leader, so changes compete. With one group it leaves
//! some half done, and begins others. It pauses while only a quorum is healed.
//!
//! In plans with the focus `replacement` it waits until the log has lost its first slots, replaces
//! each founder in turn, and then cuts the power of all nodes.
//!
//! Properties, besides those of `checks/epochs.rs`: the last change ends once all nodes are healed;
//! and only a node that was removed stops as removed.

use std::collections::VecDeque;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Configuration, Member, MemberChange, NodeId};
use loggos_log::DataDir;
use loggos_node::node::{ChangeRefusal, ChangeStep, Rejection};
use loggos_paxos::Role;
use loggos_protocol::FEATURE_LEVEL_MAX;

use crate::checks::Violation;
use crate::machines::cluster::{Cluster, FaultStep, Phase, SimEvent, pairs};
use crate::machines::node::{DownReason, Process, SimNode};
use crate::parts::coverage::Branch;
use crate::parts::fault_class::Fault;
use crate::parts::host::{HostId, address_of, name_of};
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};

/// The longest pause between two requests.
const ASK_INTERVAL_MAX: Duration = Duration::from_millis(40);

/// Before each request, the operator abandons its change with a chance of one in this number.
const ABANDON_ONE_IN: u64 = 40;

pub(crate) struct Operator {
    rng: Rng,
    /// The spare nodes, which are formatted to join the cluster.
    spares: Vec<Member>,
    /// The remaining steps of the current change, each with its group.
    steps: VecDeque<(MemberChange, usize)>,
    /// The number of founders whose replacement has begun, or `None` after the final power cut.
    replaced: Option<usize>,
}

impl Operator {
    pub(crate) fn new(plan: &Plan) -> Operator {
        let rng = Rng::new(Stream::Members.seed(plan.seed, 2));
        Operator { rng, spares: Vec::new(), steps: VecDeque::new(), replaced: Some(0) }
    }

    /// The step that is not done yet, if there is one.
    pub(crate) fn pending(&self) -> Option<&MemberChange> {
        self.steps.front().map(|(step, _)| step)
    }

    /// Called after the founding. Prepares the spare nodes as `format --join` does, and starts
    /// them.
    pub(crate) fn begin(&mut self, cluster: &mut Cluster) {
        if !cluster.plan().faults.has(Fault::MembersChanged) {
            return;
        }
        let founding = cluster
            .nodes()
            .iter()
            .find_map(|node| node.process()?.group(0).node().identity().founding.as_ref());
        let founding = founding.expect("it is founded").clone();
        for index in cluster.plan().founders()..cluster.plan().nodes {
            let spare = cluster.node_mut(index);
            DataDir::adopt(spare.disk_mut(), &founding).expect("no fault has struck its disk");
            let mut identity = DataDir::load(spare.disk_mut()).expect("it is formatted");
            spare.set_down(DownReason::Stopped);
            self.spares.push(Member {
                node: identity.node,
                incarnation: identity.incarnation,
                votes: true,
                is_witness: false,
                address: identity.members.pop().expect("it is the last one").address,
            });
            cluster.after(Duration::ZERO, SimEvent::StartNode(index));
        }
        cluster.after(Duration::ZERO, SimEvent::ChangeMembers);
    }

    /// Requests the next step of the membership change.
    ///
    /// # Errors
    /// When a leader proceeds before its epoch is established.
    pub(crate) fn act(&mut self, cluster: &mut Cluster) -> Result<(), Violation> {
        let pause = self.rng.between(Duration::ZERO, ASK_INTERVAL_MAX);
        cluster.after(pause, SimEvent::ChangeMembers);
        match cluster.phase() {
            Phase::Safety => self.choose(cluster),
            Phase::Settling => {}
            Phase::Liveness | Phase::Over => return Ok(()),
        }
        (0..cluster.plan().nodes).try_for_each(|node| self.ask(cluster, node))
    }

    /// Draws a new change if the previous one is complete or gets abandoned.
    fn choose(&mut self, cluster: &mut Cluster) {
        let (groups, is_careful) = (cluster.plan().groups, cluster.plan().keeps_three_voters());
        let replaces = cluster.plan().environment.replaces_founders;
        if !self.steps.is_empty() {
            if groups > 1 || is_careful || replaces || self.rng.below(ABANDON_ONE_IN) > 0 {
                return;
            }
            cluster.hit(Branch::ChangeAbandoned);
        }
        let steps = if replaces {
            self.replace_next_founder(cluster)
        } else {
            self.draw(&cluster.checkers()[0].epochs().newest().configuration, is_careful)
        };
        let in_groups = |step: MemberChange| (0..groups).map(move |group| (step.clone(), group));
        self.steps = steps.into_iter().flat_map(in_groups).collect();
    }

    /// The steps that replace the next founder. After the last one, all nodes lose power.
    fn replace_next_founder(&mut self, cluster: &mut Cluster) -> Vec<MemberChange> {
        let Some(replaced) = self.replaced else { return Vec::new() };
        let mut groups =
            cluster.nodes().iter().filter_map(SimNode::process).flat_map(Process::groups);
        let has_trimmed = groups.any(|group| group.node().log().stats().removed_segments > 0);
        let is_late = cluster.now().since(Time::default()) > cluster.plan().safety / 2;
        if replaced == 0 && !has_trimmed && !is_late {
            return Vec::new();
        }
        if let Some(new) = self.spares.get(replaced) {
            self.replaced = Some(replaced + 1);
            return MemberChange::steps_to_replace(cluster.node(replaced).id(), new.clone());
        }
        self.replaced = None;
        cluster.hit(Branch::FoundersReplaced);
        for node in 0..cluster.plan().nodes {
            let span = self.rng.between(Duration::ZERO, cluster.plan().core.election_timeout);
            cluster.stop_node(node, true, span);
        }
        Vec::new()
    }

    /// Draws a membership change. With `is_careful`, it leaves at least three voters, at most one
    /// witness, and quorums that survive the loss of any one voter.
    fn draw(&mut self, current: &Configuration, is_careful: bool) -> Vec<MemberChange> {
        let rng = &mut self.rng;
        let [one, other] =
            [(); 2].map(|()| &current.members[rng.below(current.members.len() as u64) as usize]);
        let is_unused =
            |of: &&Member| current.member(of.node).is_none() && !current.has_removed(of.node);
        let may_witness = !is_careful || current.members.iter().all(|of| !of.is_witness);
        let new = self.spares.iter().find(is_unused).map(|spare| Member {
            votes: is_careful || rng.below(4) > 0,
            is_witness: may_witness && rng.below(4) == 0,
            ..spare.clone()
        });
        let may_shrink = !is_careful || current.voters().count() > 3;
        let votes = |promote, demote| vec![MemberChange::SetVotes { promote, demote }];
        match (rng.below(12), new) {
            (0 | 1, Some(new)) => MemberChange::steps_to_add(new),
            (2, Some(new)) => MemberChange::steps_to_replace(one.node, new),
            (3, _) if may_shrink && current.members.len() > 2 => {
                MemberChange::steps_to_remove(one.node)
            }
            (4, _) if may_shrink => votes(None, Some(one.node)),
            (5..=7, _) if !other.votes => votes(Some(other.node), Some(one.node)),
            (8, _) if is_careful => vec![MemberChange::SetAcceptQuorum(2 * rng.below(2) as u8)],
            (8, _) => vec![MemberChange::SetAcceptQuorum(rng.below(4) as u8)],
            (9, _) => {
                let host = HostId(one.node.0 - 1);
                let is_named = one.address == name_of(host);
                let address = if is_named { address_of(host).to_string() } else { name_of(host) };
                vec![MemberChange::SetAddress(one.node, address)]
            }
            _ if !one.votes => votes(Some(one.node), None),
            (10, _) => vec![MemberChange::SetLease(rng.below(256) as u8)],
            (11, _) if current.feature_level < FEATURE_LEVEL_MAX => {
                vec![MemberChange::RaiseFeatureLevel(current.feature_level + 1)]
            }
            _ => Vec::new(),
        }
    }

    /// Submits the current step to this node, if the node believes that it is the leader.
    fn ask(&mut self, cluster: &mut Cluster, index: usize) -> Result<(), Violation> {
        let Some((step, group)) = self.steps.front().cloned() else { return Ok(()) };
        let (now, newest) =
            (cluster.now(), cluster.checkers()[group].epochs().newest().configuration.clone());
        let asked = cluster.node_mut(index);
        let (id, clock, is_paused) = (asked.id(), asked.clock_time(now), asked.turns().is_paused());
        let Some(process) = asked.process_mut().filter(|_| !is_paused) else { return Ok(()) };
        let node = process.group_mut(group).node_mut();
        if node.role() != Role::Leader || node.identity().is_blank() {
            return Ok(());
        }
        let (epoch, answer) = (node.machine().epoch(), node.change_members(clock, &step, None));
        cluster.schedule_turn(index, now);
        match answer {
            Ok(ChangeStep::Propose(next)) => {
                cluster.hit(Fault::MembersChanged);
                cluster.checkers_mut()[group].epochs_mut().check_proposal(id, epoch, &next)?;
                cluster.checkers_mut()[group].epochs_mut().note_proposed(next);
                self.strike(cluster, index);
            }
            // Ignore a stale leader's result: the real server confirms its leadership before
            // replying.
            _ if epoch < newest.epoch => {}
            Ok(ChangeStep::Done) => {
                // A learner is added as soon as its configuration is chosen.
                if !matches!(step, MemberChange::Add(_)) {
                    cluster.checkers_mut()[group].epochs_mut().check_established(id, epoch)?;
                }
                cluster.hit(branch_of(&step));
                count_layout(cluster, &newest);
                self.steps.pop_front();
            }
            Err(Rejection::Change(
                ChangeRefusal::NoQuorum { .. }
                | ChangeRefusal::NeedsHung(_)
                | ChangeRefusal::NeedsFull(_),
            )) => {}
            Err(Rejection::Change(_)) => {
                cluster.hit(Branch::ChangeRefused);
                self.steps.clear();
            }
            Ok(_) | Err(_) => {}
        }
        Ok(())
    }

    /// Sometimes strikes while the configuration is chosen, or the next epoch elects its leader.
    fn strike(&mut self, cluster: &mut Cluster, leader: usize) {
        let (rng, plan) = (&mut self.rng, cluster.plan());
        let (nodes, how, sides) = (plan.nodes, rng.below(12), rng.next_u64());
        let round = plan.net.latency_max + plan.disk_timing.write.1;
        let soon = rng.between(Duration::ZERO, round * 4);
        let span = rng.between(Duration::ZERO, plan.core.election_timeout * 4);
        if how > 3 || cluster.phase() != Phase::Safety {
            return;
        }
        cluster.hit(Branch::ChangeStruck);
        match how {
            // Some peers accept the configuration, but their replies do not reach the leader.
            0 => {
                _ = cluster.cut(
                    pairs(nodes, |from, to| to == leader || from == leader && sides >> to & 1 == 0),
                    span,
                )
            }
            _ => {
                for node in (0..nodes).filter(|node| *node == leader || how == 1) {
                    let stop = FaultStep::StopNode { node, power_lost: true, span };
                    cluster.after(soon, SimEvent::FaultStep(stop));
                }
            }
        }
    }
}

/// Counts the unusual sets of voters that a change has led to.
fn count_layout(cluster: &mut Cluster, current: &Configuration) {
    let has_witness = current.voters().any(|of| of.is_witness);
    let is_flexible = current.accept_quorum_wanted > 0;
    let is_damaged =
        |of: &Member| cluster.node(usize::from(of.node.0) - 1).disk_health().is_damaged();
    let has_damage = current.voters().any(is_damaged);
    cluster.count(Branch::WitnessVotes, has_witness.into());
    cluster.count(Branch::DamageBesideWitness, (has_damage && has_witness).into());
    cluster.count(Branch::DamageBesideQuorum, (has_damage && is_flexible).into());
}

fn branch_of(step: &MemberChange) -> Branch {
    match step {
        MemberChange::Add(_) => Branch::MemberAdded,
        MemberChange::SetVotes { .. } => Branch::VotesMoved,
        MemberChange::Remove(_) => Branch::MemberRemoved,
        MemberChange::SetAddress(..) => Branch::AddressSet,
        MemberChange::SetAcceptQuorum(_) => Branch::QuorumSet,
        MemberChange::SetLease(_) => Branch::LeaseSet,
        MemberChange::RaiseFeatureLevel(_) => Branch::FeatureLevelRaised,
    }
}

/// Handles a node that has exited because it believes that it was removed from `group`.
///
/// # Errors
/// When the node was not removed.
pub(crate) fn on_removed(
    cluster: &mut Cluster,
    index: usize,
    group: usize,
) -> Result<(), Violation> {
    let id: NodeId = cluster.node(index).id();
    cluster.end_process(index, DownReason::Stopped, false);
    cluster.hit(Branch::RemovedStopped);
    if cluster.checkers()[group].epochs().newest().configuration.has_removed(id) {
        return Ok(());
    }
    Err(Violation::new("epochs", format!("node {id} stops as removed from group {group}")))
}
