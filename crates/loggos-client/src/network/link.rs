//! Finds a group's leader, keeps one connection to it, and searches again after a failure.
//!
//! The search tries the leader named in the last reply, then every known address in turn, with
//! randomised exponential backoff after each failed round. The routes [race](Race), and the first
//! to answer wins. A leader that the client cannot reach is reached through another member.

use std::pin::Pin;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex as StdMutex, MutexGuard};
use std::time::Duration;

use tokio::sync::{Mutex, Notify};
use tokio::time::{Instant, sleep, timeout_at};

use loggos_protocol::{NodeId, RefuseReason, Welcome};

use crate::error::ClientError;
use crate::network::addresses::AddressBook;
use crate::network::handshake::OpenError;
use crate::network::route::{Race, Route};
use crate::network::session::Session;
use crate::network::transport::Destination;
use crate::options::ClientOptions;

/// The maximum number of leader redirects that one search follows.
const LEADER_HOPS_MAX: usize = 3;
/// How long to try connecting to the reported leader, which may have just failed. After that, the
/// client stays with the node that reported it.
const LEADER_HOP_TIMEOUT: Duration = Duration::from_millis(500);
/// While the same leader stays unreachable, `LEADER_HOP_TIMEOUT` grows by up to this factor,
/// because the leader may just be far away.
const LEADER_HOP_FACTOR_MAX: u32 = 5;
/// The upper bound of the first backoff. It doubles with each further attempt.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// No pause is longer than this.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A future that is compiled once, in this crate. An `async fn` is compiled again in every crate
/// that awaits it, and its whole state becomes part of the caller's future.
pub(crate) type Boxed<'a, T> = Pin<Box<dyn Future<Output = T> + Send + Sync + 'a>>;

/// Exponential backoff with jitter, so that clients do not all retry at once.
#[derive(Debug)]
pub(crate) struct Backoff {
    rng: fastrand::Rng,
    attempt: u32,
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Backoff {
        Backoff { rng: fastrand::Rng::with_seed(seed), attempt: 0 }
    }

    /// Returns the delay before the next attempt.
    pub(crate) fn next(&mut self) -> Duration {
        let ceiling = BACKOFF_MIN.saturating_mul(1 << self.attempt.min(16)).min(BACKOFF_MAX);
        self.attempt += 1;
        ceiling.mul_f64(0.5 + 0.5 * self.rng.f64())
    }

    /// Returns to the shortest delay. Called after a success.
    pub(crate) fn reset(&mut self) {
        self.attempt = 0;
    }
}

/// The connection that all calls share, if there is one.
#[derive(Debug, Default)]
struct Current {
    session: Option<Arc<Session>>,
    /// Set when a call has abandoned the previous connection. It guides the next search.
    left: Option<Departure>,
}

/// The node that a call abandoned, and the leader that it was redirected to, if any.
#[derive(Debug)]
struct Departure {
    node: NodeId,
    target: String,
    leader: Option<NodeId>,
}

#[derive(Debug)]
struct Search {
    /// The routes to the reported leader, which are tried first.
    preferred: Vec<Route>,
    /// A node that could not serve a call, and named no leader.
    unable: Option<NodeId>,
    /// A reported leader that could not be reached, and the number of consecutive attempts.
    missed: Option<(NodeId, u32)>,
    cursor: usize,
    rng: fastrand::Rng,
    last_failure: String,
}

impl Search {
    /// Chooses the member to try after the node that sent `welcome`, and the timeout for connecting
    /// to it. Returns `None` to stay with that node.
    fn next_hop(&mut self, welcome: &Welcome) -> Option<(NodeId, Duration)> {
        let is_back = self.unable.take() == Some(welcome.node);
        let missed = self.missed.take();
        match welcome.leader {
            Some(leader) if leader != welcome.node => {
                let misses =
                    missed.filter(|(node, _)| *node == leader).map_or(0, |(_, count)| count);
                self.missed = Some((leader, LEADER_HOP_FACTOR_MAX.min(misses + 1)));
                Some((leader, LEADER_HOP_TIMEOUT * misses.max(1)))
            }
            // The search has returned to the node that could not serve the call. Try a random other
            // member, which this node may relay to. This lets a local read get past a witness while
            // there is no leader.
            None if is_back => {
                let others = welcome.members.iter().filter(|(node, _)| *node != welcome.node);
                Some((self.rng.choice(Vec::from_iter(others))?.0, LEADER_HOP_TIMEOUT))
            }
            _ => None,
        }
    }
}

/// Extra connections to other members, used when the connected node's object store fails.
#[derive(Debug, Default)]
pub(crate) struct Detours {
    pub(crate) sessions: Mutex<Vec<Arc<Session>>>,
    /// The member to ask first: the last one that had the records, or else the next in turn.
    pub(crate) first: AtomicUsize,
}

/// The client's connection to one group, and the state of its leader search.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) options: ClientOptions,
    pub(crate) addresses: AddressBook,
    destination: Destination,
    /// This lock is never held across an await, so one call can abandon a connection while another
    /// one searches.
    current: StdMutex<Current>,
    search: Mutex<Search>,
    pub(crate) detours: Detours,
    /// Signals that a node runs, but can neither serve the group nor relay to it.
    pub(crate) unserved: Notify,
}

impl Link {
    pub(crate) fn new(
        addresses: AddressBook,
        options: ClientOptions,
        destination: Destination,
        seed: u64,
    ) -> Link {
        let mut rng = fastrand::Rng::with_seed(seed);
        let cursor = rng.usize(..addresses.all(true).len().max(1));
        let search = Search {
            preferred: Vec::new(),
            unable: None,
            missed: None,
            cursor,
            rng,
            last_failure: "no node has been tried yet".to_owned(),
        };
        let current = StdMutex::default();
        Link {
            options,
            addresses,
            destination,
            current,
            search: Mutex::new(search),
            detours: Detours::default(),
            unserved: Notify::new(),
        }
    }

    /// Returns the current connection if it is alive, and otherwise searches for a node.
    pub(crate) fn session(
        &self,
        deadline: Instant,
    ) -> Boxed<'_, Result<Arc<Session>, ClientError>> {
        Box::pin(self.reuse_or_find(deadline))
    }

    async fn reuse_or_find(&self, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        // Only one search runs at a time, and the calls that wait here reuse its result. Cancelling
        // a search just closes its sockets.
        let Ok(mut search) = timeout_at(deadline, self.search.lock()).await else {
            return Err(ClientError::Unavailable { why: "still looking for a node".to_owned() });
        };
        let (ended, left) = {
            let mut current = self.current();
            if let Some(session) = current.session.as_ref().filter(|session| session.is_alive()) {
                return Ok(session.clone());
            }
            (current.session.take(), current.left.take())
        };
        if let Some(leader) = ended.and_then(|ended| ended.deposed_by()) {
            search.preferred = self.addresses.routes_to(leader);
        }
        if let Some(left) = left {
            self.plan_next_search(&mut search, &left);
        }
        match timeout_at(deadline, Box::pin(self.find(&mut search, deadline))).await {
            Ok(result) => result,
            Err(_) => {
                // Start the next search at a different address. Otherwise silent nodes at the front
                // of the list could use up the timeout of every call.
                search.cursor += 1;
                Err(ClientError::Unavailable { why: search.last_failure.clone() })
            }
        }
    }

    /// Tries each target once, and keeps the connection. The error is the last refusal, if any.
    pub(crate) async fn try_targets(&self, deadline: Instant) -> Result<(), Option<ClientError>> {
        let mut search = self.search.lock().await;
        let routes = self.addresses.all(true).into_iter().map(Route::Any).collect();
        let found = self.first_to_answer(&mut search, routes, deadline).await;
        let session = found.map_err(|(refused, _)| refused)?;
        self.current().session = Some(Arc::new(session));
        Ok(())
    }

    /// Abandons `session` if it is still the current connection. The next search tries `leader`
    /// first, or another node if no leader is known.
    pub(crate) fn move_from(&self, session: &Arc<Session>, leader: Option<NodeId>) {
        let mut current = self.current();
        if current.session.as_ref().is_none_or(|current| !Arc::ptr_eq(current, session)) {
            return;
        }
        let leader = leader.or_else(|| session.deposed_by());
        let leader =
            leader.filter(|leader| *leader != session.welcome.node && !self.options.pin_to_targets);
        *current = Current {
            session: None,
            left: Some(Departure {
                node: session.welcome.node,
                target: session.target.clone(),
                leader,
            }),
        };
    }

    /// Sets the order of the next search: the reported leader first, then the address after the
    /// abandoned one. Every address thus gets a turn, even if the leader is unreachable.
    fn plan_next_search(&self, search: &mut Search, left: &Departure) {
        search.preferred =
            left.leader.map(|leader| self.addresses.routes_to(leader)).unwrap_or_default();
        search.unable = left.leader.is_none().then_some(left.node);
        let all = self.addresses.all(self.options.pin_to_targets);
        if let Some(left) = all.iter().position(|address| *address == left.target) {
            search.cursor = (left + 1) % all.len();
        }
    }

    pub(crate) fn live_session(&self) -> Option<Arc<Session>> {
        self.current().session.clone().filter(|session| session.is_alive())
    }

    pub(crate) fn compresses(&self) -> bool {
        !self.destination.compression.borrow().is_none()
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        self.current.lock().expect("nothing panics while it is held")
    }

    /// Opens a separate connection to `target`, without following redirects.
    pub(crate) async fn open(
        &self,
        target: &str,
        deadline: Instant,
    ) -> Result<Session, ClientError> {
        let opened = self.opening(Route::Any(target.to_owned()), deadline).await;
        opened.map_err(|error| error.at(target))
    }

    /// Like `open`, but takes a route and returns a future that can be spawned.
    pub(crate) fn opening(
        &self,
        route: Route,
        deadline: Instant,
    ) -> Pin<Box<dyn Future<Output = Result<Session, OpenError>> + Send>> {
        let deadline = deadline.min(Instant::now() + self.options.connect_timeout);
        let (options, destination) = (self.options.clone(), self.destination.clone());
        let addresses = self.addresses.clone();
        Box::pin(async move {
            Session::open(&route, &addresses, &destination, &options, deadline).await
        })
    }

    /// Updates the address book from a new connection, and checks that `route` reached the intended
    /// node.
    fn accept(&self, route: &Route, session: Session) -> Result<Session, OpenError> {
        let session = self.founded(route, session)?;
        let node = session.welcome.node;
        if !route.is_for(node) {
            self.addresses.learn_route(route, node);
            return Err(OpenError::Failed(format!("node {node} answers at {}", route.address())));
        }
        self.addresses.learn(route, &session.welcome);
        Ok(session)
    }

    /// Rejects a node of another cluster, and a blank node unless `allow_blank` is set.
    fn founded(&self, route: &Route, session: Session) -> Result<Session, OpenError> {
        self.addresses.check_cluster(route, &session.welcome)?;
        if session.welcome.standing.cluster.is_some() || self.options.allow_blank {
            return Ok(session);
        }
        let node = session.welcome.node;
        let text =
            format!("node {node} is blank: the cluster is not yet founded, run `loggos init`");
        Err(OpenError::Refused { reason: RefuseReason::NotFounded, text })
    }

    async fn find(
        &self,
        search: &mut Search,
        deadline: Instant,
    ) -> Result<Arc<Session>, ClientError> {
        let mut backoff = Backoff::new(search.rng.u64(..));
        loop {
            let mut candidates = std::mem::take(&mut search.preferred);
            let mut in_turn = self.addresses.all(self.options.pin_to_targets);
            let count = in_turn.len();
            in_turn.rotate_left(search.cursor % count);
            candidates.extend(in_turn.into_iter().map(Route::Any));
            let tried = candidates.len();
            let found = self.first_to_answer(search, candidates, deadline).await;
            let (refused, refusals) = match found {
                Ok(session) => return Ok(self.settle(search, session, deadline).await),
                Err(refusals) => refusals,
            };
            search.cursor = (search.cursor + 1) % count;
            match refused {
                Some(error) if refusals == tried => return Err(error),
                _ => sleep(backoff.next()).await,
            }
        }
    }

    /// Connects to the first of `candidates` that answers. Attempts start in order, and overlap if
    /// earlier ones are slow. The first success cancels the others.
    ///
    /// # Errors
    /// If all attempts fail, returns the last refusal and the number of permanent refusals.
    async fn first_to_answer(
        &self,
        search: &mut Search,
        candidates: Vec<Route>,
        deadline: Instant,
    ) -> Result<Session, (Option<ClientError>, usize)> {
        let mut race = Race::new(candidates, self.options.attempt_delay);
        let (mut refused, mut refusals) = (None, 0);
        while let Some((route, result)) = race.next(|route| self.opening(route, deadline)).await {
            let error = match result.and_then(|session| self.accept(&route, session)) {
                Ok(session) => return Ok(session),
                Err(error) => error,
            };
            // If the cluster was reached before, it is founded. A blank node is then a faulty
            // member, and no reason to give up.
            let was_founded = self.addresses.has_reached() && !self.options.allow_blank;
            refusals += usize::from(is_final(&error, was_founded));
            let target = route.to_string();
            note_failure(search, &target, &error);
            if let OpenError::Refused { reason: RefuseReason::Starting, .. } = error {
                self.unserved.notify_one();
            }
            if let OpenError::Refused { .. } = error {
                refused = Some(error.at(&target));
            }
        }
        Err((refused, refusals))
    }

    /// Follows leader redirects from `session`, and makes the last node reached the current
    /// connection.
    async fn settle(
        &self,
        search: &mut Search,
        mut session: Session,
        deadline: Instant,
    ) -> Arc<Session> {
        let hops_max = if self.options.pin_to_targets { 0 } else { LEADER_HOPS_MAX };
        for _ in 0..hops_max {
            let Some((next, wait)) = search.next_hop(&session.welcome) else { break };
            let (routes, by) = (self.addresses.routes_to(next), Instant::now() + wait);
            let Ok(next) = self.first_to_answer(search, routes, deadline.min(by)).await else {
                break;
            };
            (session, search.missed) = (next, None);
        }
        let session = Arc::new(session);
        self.current().session = Some(session.clone());
        session
    }
}

/// Whether the error is permanent, so that retrying cannot help.
fn is_final(error: &OpenError, was_founded: bool) -> bool {
    match error {
        OpenError::Refused { reason: RefuseReason::NotFounded, .. } => !was_founded,
        OpenError::Refused { reason, .. } => {
            !matches!(reason, RefuseReason::TooManyConnections | RefuseReason::Starting)
        }
        OpenError::Failed(_) => false,
    }
}

fn note_failure(search: &mut Search, target: &str, error: &OpenError) {
    search.last_failure = match error {
        OpenError::Refused { text, .. } => format!("{target} refuses the connection: {text}"),
        OpenError::Failed(why) => why.clone(),
    };
}
