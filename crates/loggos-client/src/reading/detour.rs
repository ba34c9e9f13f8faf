//! Reads and verifies tiered records when the leader's store is slow or out of its reach.
//!
//! A mount or a credential can fail on one host alone, so the other members are asked too. That
//! takes a separate connection, because appends must stay with the leader.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_protocol::tier::TierRequest;
use loggos_protocol::{ErrorCode, NodeId, Welcome};
use tokio::time::{Instant, timeout_at};

use crate::admin::member_status::{ask_status, member_session};
use crate::network::link::Link;
use crate::network::session::{Operation, Reply};

/// The total time limit for asking the other members. Their downloads continue after it expires, so
/// a retry benefits from them.
const DETOUR_TIME_MAX: Duration = Duration::from_secs(2);
/// With placement on, a handshake that lists more nodes may include some without the group.
const REPLICAS_MIN: usize = 3;
/// A node answers within this time, even if its store does not.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);

/// Whether another attempt that starts after `pause` will be answered by `deadline`. A timeout
/// would hide the store's error. The last attempt began at `called_at`.
pub(crate) fn has_time_to_retry(called_at: Instant, pause: Duration, deadline: Instant) -> bool {
    Instant::now() + pause + (2 * called_at.elapsed()).min(ANSWER_TIME_MAX) < deadline
}

impl Link {
    /// Retries `operation` on the other members after a node returned `failure`. `known` is that
    /// node's handshake reply. Returns the first successful reply and its sender's address.
    pub(crate) async fn detour(
        &self,
        known: &Welcome,
        operation: &Operation,
        failure: &Reply,
        deadline: Instant,
    ) -> Option<(Reply, String)> {
        let reads_store = match operation {
            Operation::Tier(request) => matches!(**request, TierRequest::Verify { .. }),
            other => matches!(other, Operation::Read(_)),
        };
        let is_outage = matches!(failure, Reply::Failed { code: ErrorCode::Unavailable, .. });
        if !reads_store || !is_outage || self.options.pin_to_targets {
            return None;
        }
        let deadline = deadline.min(Instant::now() + DETOUR_TIME_MAX);
        let mut members = known.members.clone();
        if members.len() > REPLICAS_MIN
            && let Some(session) = self.live_session()
            && let Ok(status) = ask_status(&session, deadline).await
        {
            members = status.members.into_iter().map(|of| (NodeId(of.id), of.address)).collect();
        }
        let others = Vec::from_iter(members.iter().filter(|(node, _)| *node != known.node));
        let first = self.detours.first.load(Ordering::Relaxed);
        for turn in (first..first + others.len()).take_while(|_| Instant::now() < deadline) {
            let (node, address) = others[turn % others.len()];
            let answer = self.ask_other(known, (*node, address), operation.clone(), deadline).await;
            let next = if answer.is_some() { turn } else { turn + 1 };
            self.detours.first.store(next % others.len(), Ordering::Relaxed);
            if answer.is_some() {
                return answer;
            }
        }
        None
    }

    async fn ask_other(
        &self,
        known: &Welcome,
        member: (NodeId, &str),
        mut operation: Operation,
        deadline: Instant,
    ) -> Option<(Reply, String)> {
        let mut sessions = timeout_at(deadline, self.detours.sessions.lock()).await.ok()?;
        sessions.retain(|session| session.is_alive());
        let session = match sessions.iter().find(|session| session.welcome.node == member.0) {
            Some(session) => session.clone(),
            None => {
                let session = Arc::new(member_session(self, known, member, deadline).await.ok()?);
                if session.welcome.standing.cluster != known.standing.cluster {
                    return None;
                }
                // This member may have missed the beginning of the verification.
                set_clears_cache(&mut operation, true);
                sessions.push(session.clone());
                session
            }
        };
        drop(sessions);
        let reply = session.call(operation, deadline).await.ok()?;
        let is_result = match &reply {
            // A member that lags may not know the records yet.
            Reply::Records(batch) => !batch.is_empty(),
            Reply::Stored(read) => !read.parts.is_empty(),
            other => matches!(other, Reply::Tier(_)),
        };
        is_result.then(|| (reply, session.target.clone()))
    }
}

/// Sets the `clears_cache` flag of a tier verification request. Ignores other operations.
pub(crate) fn set_clears_cache(operation: &mut Operation, clears: bool) {
    if let Operation::Tier(request) = operation
        && let TierRequest::Verify { clears_cache, .. } = &mut **request
    {
        *clears_cache = clears;
    }
}
