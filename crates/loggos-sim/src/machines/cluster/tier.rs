//! The traffic between the nodes' tier workers and the store, and the check of each change to it.
//!
//! A request that has left its node takes effect even if the node crashes.

use std::time::Duration;

use bytes::Bytes;

use super::Cluster;
use super::event::{SimEvent, StoreEvent};
use crate::checks::Violation;
use crate::machines::store::{Handling, SimStore};
use crate::machines::tier_worker::Call;
use crate::parts::bucket::StoreRequest;
use crate::parts::trace::digest;

/// A step of tiering that a node has just taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TierStep {
    PutSent,
    Uploaded,
    CommitApplied,
    ListSent,
    DeleteSent,
}

impl Cluster {
    pub(crate) fn store(&self) -> &SimStore {
        &self.store
    }

    pub(crate) fn store_mut(&mut self) -> &mut SimStore {
        &mut self.store
    }

    /// Runs the workers of a node and sends their requests. Returns the node's new steps.
    pub(crate) fn run_tier_workers(&mut self, node: usize) -> Vec<TierStep> {
        let (mut steps, mut has_results) = (Vec::new(), false);
        let runs = self.plan.has_tier() && !self.nodes[node].turns().is_paused();
        let Some(process) = self.nodes[node].process_mut().filter(|_| runs) else { return steps };
        for group in 0..process.groups().len() {
            let served = process.group_mut(group);
            steps.extend(served.observe_tier_version().then_some(TierStep::CommitApplied));
            let output = served.tier_worker_mut().run();
            steps.extend(output.has_uploaded.then_some(TierStep::Uploaded));
            has_results |= output.has_results;
            for (call, responder) in output.calls {
                let (delay, event) = match call {
                    Call::Sleep(span) => {
                        (span, StoreEvent::Response { node, responder, response: Ok(Bytes::new()) })
                    }
                    Call::Request(request) => {
                        steps.extend(step_of(&request));
                        let event = StoreEvent::Request { node, group, responder, request };
                        (self.store.draw_latency(), event)
                    }
                };
                self.schedule.after(delay, SimEvent::Store(Box::new(event)));
            }
        }
        if has_results {
            self.wake_node(node);
        }
        steps
    }

    /// Returns the node whose workers can go on, if any.
    ///
    /// # Errors
    /// When a change harms an object that is needed.
    pub(crate) fn on_store_event(&mut self, event: StoreEvent) -> Result<Option<usize>, Violation> {
        let now = self.now();
        match event {
            StoreEvent::Request { node, group, responder, request } => {
                let Handling { injected, changes, response, response_after } =
                    self.store.handle(now, node, request);
                injected.into_iter().for_each(|fault| self.hit(fault));
                let body = response.as_ref().map_or(0, |body| digest(body));
                let what = injected.map_or("store", |fault| fault.name());
                self.note(
                    self.nodes[node].host(),
                    what,
                    [group as u64, changes.len() as u64, body],
                );
                for (delay, change) in changes {
                    self.after(
                        delay,
                        SimEvent::Store(Box::new(StoreEvent::Change { group, change })),
                    );
                }
                let event = StoreEvent::Response { node, responder, response };
                self.after(response_after, SimEvent::Store(Box::new(event)));
            }
            StoreEvent::Change { group, change } => {
                let (grace, archive) = (self.grace_min(), self.store.archive());
                let (checker, coverage) = (&self.checkers[group], &mut self.coverage);
                checker.check_store_change(&change, archive, (now, grace), coverage)?;
                self.store.apply(&change);
            }
            StoreEvent::Response { node, responder, response } => {
                return Ok(responder.respond(response).then_some(node));
            }
        }
        Ok(None)
    }

    /// The grace period in true time. Nodes measure it by their own clocks, so nothing is promised
    /// once a clock has left its bound.
    fn grace_min(&self) -> Duration {
        if self.nodes.iter().any(|node| node.clock().unreliable_spans().next().is_some()) {
            return Duration::ZERO;
        }
        let grace = Duration::from_millis(self.plan.tier.grace_ms);
        grace - grace * self.plan.core.clock_drift_ppm_max / 1_000_000
    }
}

fn step_of(request: &StoreRequest) -> Option<TierStep> {
    match request {
        StoreRequest::Put(..) | StoreRequest::Create(..) => Some(TierStep::PutSent),
        StoreRequest::List(name) | StoreRequest::Delete(name) if !name.starts_with("group-") => {
            None
        }
        StoreRequest::List(_) => Some(TierStep::ListSent),
        StoreRequest::Delete(_) => Some(TierStep::DeleteSent),
        StoreRequest::Get(..) => None,
    }
}
