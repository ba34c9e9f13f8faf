//! Finds a group's leader, keeps one connection to it, and searches again after a failure.
//!
//! The search tries the leader named in the last reply, then every known address in turn, with
//! randomised exponential backoff after each failed round. The routes [race](Race), and the first
//! to answer wins. A leader that the client cannot reach is reached through another member.

use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex as StdMutex, MutexGuard};
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use loggos_protocol::{NodeId, RefuseReason, Welcome};

use crate::error::ClientError;
use crate::network::addresses::AddressBook;
use crate::network::handshake::OpenError;
use crate::network::route::{Race, Route};
use crate::network::session::Session;
use crate::network::transport::Destination;
use crate::options::ClientOptions;

/// How often one search follows a node's word on who leads.
const LEADER_HOPS_MAX: usize = 3;
/// How long the leader that a node names is waited for before the client stays with that node for
/// now: the leader may be the one that has just failed.
const LEADER_HOP_TIMEOUT: Duration = Duration::from_millis(500);
/// While nodes keep naming a leader that was not reached, that time grows up to this factor: the
/// leader may be far away.
const LEADER_HOP_FACTOR_MAX: u32 = 5;
/// The first pause after a fruitless round is at most this long; each one doubles it.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// No pause is longer than this.
const BACKOFF_MAX: Duration = Duration::from_millis(500);

/// A pause that grows, randomised so that many clients do not come back at once.
#[derive(Debug)]
pub(crate) struct Backoff {
    rng: fastrand::Rng,
    attempt: u32,
}

impl Backoff {
    pub(crate) fn new(seed: u64) -> Backoff {
        Backoff { rng: fastrand::Rng::with_seed(seed), attempt: 0 }
    }

    /// How long to pause now.
    pub(crate) fn next(&mut self) -> Duration {
        let ceiling = BACKOFF_MIN.saturating_mul(1 << self.attempt.min(16)).min(BACKOFF_MAX);
        self.attempt += 1;
        ceiling.mul_f64(0.5 + 0.5 * self.rng.f64())
    }

    /// All is well: the next pause is a short one.
    pub(crate) fn reset(&mut self) {
        self.attempt = 0;
    }
}

/// The connection that calls share, and why there is none.
#[derive(Debug, Default)]
struct Current {
    session: Option<Arc<Session>>,
    /// The one before was left by a call.
    left: Option<Departure>,
}

/// Where a call has been, and where it was sent.
#[derive(Debug)]
struct Departure {
    node: NodeId,
    target: String,
    leader: Option<NodeId>,
}

#[derive(Debug)]
struct Search {
    /// Where the leader is said to be.
    preferred: Vec<Route>,
    /// A node that could not serve a call, and named no leader.
    unable: Option<NodeId>,
    /// The leader that the last hops have failed to reach, and their number.
    missed: Option<(NodeId, u32)>,
    cursor: usize,
    rng: fastrand::Rng,
    last_failure: String,
}

impl Search {
    /// The member to move on to from the node that has sent `welcome`, and how long to wait for it.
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
            // No other address has answered, but the node may relay. This is how a local read gets
            // past a witness while there is no leader.
            None if is_back => {
                let others = welcome.members.iter().filter(|(node, _)| *node != welcome.node);
                Some((self.rng.choice(Vec::from_iter(others))?.0, LEADER_HOP_TIMEOUT))
            }
            _ => None,
        }
    }
}

/// A link's connections to the members that do not lead.
#[derive(Debug, Default)]
pub(crate) struct Detours {
    pub(crate) sessions: Mutex<Vec<Arc<Session>>>,
    /// The member to ask first: the last one that had the records, or else the next in turn.
    pub(crate) first: AtomicUsize,
}

/// The client's way to one group of its cluster.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) options: ClientOptions,
    pub(crate) addresses: AddressBook,
    destination: Destination,
    /// Never held while anything is waited for: a call can leave a connection while another one
    /// searches.
    current: StdMutex<Current>,
    search: Mutex<Search>,
    pub(crate) detours: Detours,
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
        }
    }

    /// The connection that stands, or a new one.
    pub(crate) async fn session(&self, deadline: Instant) -> Result<Arc<Session>, ClientError> {
        // One search at a time; whoever waits here uses what the one before has found. A search
        // given up half way leaves nothing behind but a closed socket.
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
            self.pass_over(&mut search, &left);
        }
        match timeout_at(deadline, self.find(&mut search, deadline)).await {
            Ok(result) => result,
            Err(_) => {
                // The first nodes may be silent for longer than any call waits. The next search
                // must not begin with them again.
                search.cursor += 1;
                Err(ClientError::Unavailable { why: search.last_failure.clone() })
            }
        }
    }

    /// Leaves `session`, if it is still the current one, for the member `leader` or, if that is
    /// not known, for another node.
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

    /// The next one goes to the leader that was named. Else the next in turn is the one behind the
    /// node just left: where no leader can be reached by its address, each gets its turn.
    fn pass_over(&self, search: &mut Search, left: &Departure) {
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

    /// A connection to `target` alone, for one call.
    pub(crate) async fn open(
        &self,
        target: &str,
        deadline: Instant,
    ) -> Result<Session, ClientError> {
        let opened = self.opening(Route::Any(target.to_owned()), deadline).await;
        opened.map_err(|error| error.at(target))
    }

    /// The same, for a task of its own.
    pub(crate) fn opening(
        &self,
        route: Route,
        deadline: Instant,
    ) -> impl Future<Output = Result<Session, OpenError>> + Send + use<> {
        let deadline = deadline.min(Instant::now() + self.options.connect_timeout);
        let (options, destination) = (self.options.clone(), self.destination.clone());
        let addresses = self.addresses.clone();
        async move { Session::open(&route, &addresses, &destination, &options, deadline).await }
    }

    /// Learns from a node that has answered, and checks that the route was meant for it.
    fn accept(&self, route: &Route, session: Session) -> Result<Session, OpenError> {
        let session = self.founded(session)?;
        let node = session.welcome.node;
        if !route.is_for(node) {
            self.addresses.learn_route(route, node);
            return Err(OpenError::Failed(format!("node {node} answers at {}", route.address())));
        }
        self.addresses.learn(route, &session.welcome);
        Ok(session)
    }

    /// Refuses a blank node, and one of another cluster: they have nothing for this client.
    fn founded(&self, session: Session) -> Result<Session, OpenError> {
        self.addresses.check_cluster(&session.welcome)?;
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

    /// Connects to the first of `candidates` that answers. They are tried in their order, each
    /// beside those before it that have not answered in time; the other attempts are dropped.
    ///
    /// # Errors
    /// When none answers: the last refusal for good, and how many refused for good.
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
            // A cluster that has been reached was founded, so a blank node is only broken.
            let was_founded = self.addresses.has_reached() && !self.options.allow_blank;
            refusals += usize::from(is_final(&error, was_founded));
            let target = route.to_string();
            note_failure(search, &target, &error);
            if let OpenError::Refused { .. } = error {
                refused = Some(error.at(&target));
            }
        }
        Err((refused, refusals))
    }

    /// Follows the word of the node that was reached to the leader; stays if it leads nowhere.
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

/// Whether trying again later is of no use.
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
