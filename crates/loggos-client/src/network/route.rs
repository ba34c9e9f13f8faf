//! Routes to a node, and racing connection attempts on several of them.
//!
//! If a route has not answered within a delay, the next one is tried in parallel (as in RFC 8305,
//! section 5). So a stopped node or an unreachable address costs only that delay.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use loggos_protocol::NodeId;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// An address to dial, and the node that is expected to answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Whichever node is at the address.
    Any(String),
    /// The member should be at the address.
    Direct(String, NodeId),
    /// A target at which no node has answered yet, and which may lead to the member.
    Guess(String, NodeId),
    /// The node at the address relays the connection to the member.
    Relayed(String, NodeId),
}

impl Route {
    pub(crate) fn address(&self) -> &str {
        let (Route::Any(address)
        | Route::Direct(address, _)
        | Route::Guess(address, _)
        | Route::Relayed(address, _)) = self;
        address
    }

    /// Whether `node` is the one that this route should lead to.
    pub(crate) fn is_for(&self, node: NodeId) -> bool {
        match self {
            Route::Any(_) => true,
            Route::Direct(_, to) | Route::Guess(_, to) | Route::Relayed(_, to) => *to == node,
        }
    }

    pub(crate) fn relayed_to(&self) -> Option<NodeId> {
        match self {
            Route::Relayed(_, member) => Some(*member),
            _ => None,
        }
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Route::Relayed(address, member) => write!(f, "node {member} through {address}"),
            direct => f.write_str(direct.address()),
        }
    }
}

/// Attempts on several routes, started in order. Dropping the race cancels them.
pub(crate) struct Race<T> {
    waiting: VecDeque<Route>,
    running: JoinSet<(Route, T)>,
    delay: Duration,
    next_at: Instant,
}

impl<T: Send + 'static> Race<T> {
    pub(crate) fn new(routes: Vec<Route>, delay: Duration) -> Race<T> {
        Race { waiting: routes.into(), running: JoinSet::new(), delay, next_at: Instant::now() }
    }

    /// Waits for the next attempt to finish. Returns `None` once all have finished.
    pub(crate) async fn next<F>(&mut self, attempt: impl Fn(Route) -> F) -> Option<(Route, T)>
    where
        F: Future<Output = T> + Send + 'static,
    {
        while !(self.waiting.is_empty() && self.running.is_empty()) {
            tokio::select! {
                biased;
                Some(ended) = self.running.join_next() => {
                    // A join error occurs only when the runtime shuts down.
                    let Ok(ended) = ended else { continue };
                    // Direct attempts keep their head start over a relay, which is slower to use.
                    let is_relay_next = matches!(self.waiting.front(), Some(Route::Relayed(..)));
                    if self.running.is_empty() || !is_relay_next {
                        self.next_at = Instant::now();
                    }
                    return Some(ended);
                }
                () = sleep_until(self.next_at), if !self.waiting.is_empty() => {
                    let route = self.waiting.pop_front().expect("it is not empty");
                    let running = attempt(route.clone());
                    self.running.spawn(async move { (route, running.await) });
                    if !matches!(self.waiting.front(), Some(Route::Guess(..))) {
                        self.next_at = Instant::now() + self.delay;
                    }
                }
            }
        }
        None
    }
}
