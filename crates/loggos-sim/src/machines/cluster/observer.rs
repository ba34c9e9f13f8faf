//! Traces and checks a node's applied slots, role, resource use and leader lease.
//!
//! The cluster calls the observer after each start and turn, before it sends the node's output.

use loggos_base::{NodeId, Slot};
use loggos_node::node::AppliedSlot;
use loggos_paxos::Role;

use super::{holdings, votes};
use crate::checks::bounds::Bounds;
use crate::checks::{Checker, Violation, connections, stored};
use crate::machines::node::SimNode;
use crate::parts::bucket::Bucket;
use crate::parts::coverage::{Branch, Check, Coverage};
use crate::parts::time::Time;
use crate::parts::trace::Trace;
use crate::plan::Plan;

/// The observer's view of the cluster. It has no access to the schedule or the network.
pub(super) struct ObserverEnv<'a> {
    pub now: Time,
    pub plan: &'a Plan,
    pub bucket: &'a Bucket,
    pub nodes: &'a mut [SimNode],
    pub checker: &'a mut Checker,
    pub coverage: &'a mut Coverage,
    pub trace: &'a mut Trace,
}

pub(super) struct Observer {
    bounds: Bounds,
    /// A scratch buffer, kept to avoid allocations.
    applied: Vec<AppliedSlot>,
}

impl Observer {
    pub(super) fn new(plan: &Plan) -> Observer {
        Observer { bounds: Bounds::of(plan), applied: Vec::new() }
    }

    /// Passes the effects of a running node's turn in one group to that group's checker.
    pub(super) fn observe(
        &mut self,
        env: ObserverEnv<'_>,
        node: usize,
        group: usize,
    ) -> Result<(), Violation> {
        let ObserverEnv { now, plan, bucket, nodes, checker, coverage, trace } = env;
        let observed = &mut nodes[node];
        let (id, host) = (observed.id(), observed.host());
        let process = observed.process_mut().expect("only a running node is observed");
        let migrated = std::mem::take(&mut process.io_mut().migrated);
        coverage.add(Branch::ConnectionMigrated, migrated);
        let served = process.group_mut(group);
        served.node_mut().audit_mut().take_applied(&mut self.applied);
        let mut installed = served.node_mut().audit_mut().take_installed().into_iter().peekable();
        for applied in self.applied.drain(..) {
            if let Some((slot, state)) = installed.next_if(|(slot, _)| *slot < applied.slot) {
                checker.installed(id, slot, &state, coverage)?;
            }
            let records = u64::from(applied.layout.records());
            let numbers = [applied.slot.0, applied.ballot.round, records];
            trace.add(now, host, "applied", numbers);
            checker.applied(now, id, &applied, bucket, coverage)?;
        }
        installed.try_for_each(|(slot, state)| checker.installed(id, slot, &state, coverage))?;
        let watermarks = served.node().watermarks();
        if served.is_comparison_due(watermarks.applied) {
            coverage.hit(Check::StateCompared);
            checker.check_state(id, watermarks.applied, &served.node().machine().encode())?;
        }
        checker.check_watermarks(id, watermarks)?;
        connections::check(id, served.node())?;
        stored::check_log_start(served.node(), Slot(checker.slots() as u64))?;
        let gauges = served.server().gauges();
        self.bounds.check(id, &gauges)?;
        let progress = served.observe_progress(now, &gauges, coverage);
        let holder = (id, watermarks.promised, served.node().machine().epoch());
        let (granted, lease) = (served.node().core().granted(), served.node().core().lease_until());
        if let Some((before, role)) = served.observe_role(now) {
            let number = match role {
                Role::Follower { leader } => leader.map_or(0, |id| u64::from(id.0)),
                Role::Candidate => 100,
                Role::Leader => 101,
            };
            trace.add(now, host, "role", [number, watermarks.promised.round, watermarks.chosen.0]);
            coverage.add(Branch::Elected, u64::from(role == Role::Leader));
            let has_room = served.node().log().has_room();
            coverage.add(Branch::ElectedWithRoom, u64::from(role == Role::Leader && has_room));
            coverage.add(Branch::SteppedDown, u64::from(before == Role::Leader));
            let has_failed = before == Role::Candidate && role != Role::Leader;
            coverage.add(Branch::CandidateFailed, u64::from(has_failed));
        }
        let snapshot = served.node().probe().snapshot_progress();
        if snapshot.is_some_and(|(_, received, size)| received == size) {
            observed.disk_health_mut().note_snapshot();
        }
        observed.set_durable_entry(group, progress.durable_entry);
        if progress.has_damage {
            observed.disk_health_mut().forget_segment_damage(group);
        }
        let health = observed.disk_health();
        if progress.is_verified && health.is_damaged() {
            if let Some(damage) = health.segment_damage(observed.disk(), group) {
                let text = format!("node {id} reports that all is verified, over {damage}");
                return Err(Violation::new("scrub", text));
            }
            coverage.add(Check::ScrubChecked, u64::from(progress.scrubbed > 0));
        }
        holdings::check(observed, group, plan, coverage)?;
        let served = observed.process_mut().expect("it runs").group_mut(group);
        let keeps_less = served.observe_keep_from();
        if keeps_less {
            votes::check_witness(nodes, (node, group), plan, checker, coverage)?;
        }
        let clock = |id: NodeId| nodes[usize::from(id.0) - 1].clock_time(now);
        let is_unreliable = |id: NodeId| nodes[usize::from(id.0) - 1].clock().is_unreliable(now);
        if let Some(granted) = granted {
            checker.leases_mut().granted(id, granted, &clock);
        }
        match lease.filter(|until| clock(id) < *until && !is_unreliable(id)) {
            Some(_) => {
                let voters = checker.epochs().newest();
                checker.leases().held(holder, voters, &clock, &is_unreliable, coverage)
            }
            None => Ok(()),
        }
    }
}
