//! Reads from the replicas on the gateway's own node, so that records do not leave its zone.
//!
//! The gateway's other clients stay with any node that answers, which is usually the leader. A
//! replica on the own node is used only while it is *current*: it has recently answered a
//! linearizable read in time, so it is in contact with a quorum and has caught up. It is probed
//! only while consumers in the gateway's zone fetch from its group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use loggos_client::{Client, ClientError, ClientOptions, ErrorCode, GroupId, ReadLevel};
use loggos_protocol::GROUPS_MAX;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::brokers::Brokers;
use crate::isolation::Isolation;
use crate::options::KafkaOptions;

const PROBE_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIME_MAX: Duration = Duration::from_secs(1);
/// Probing ends after this long without a fetch. It exceeds the longest wait of a fetch.
const UNWANTED_TIME_MAX: Duration = Duration::from_secs(90);
/// How long a replica is avoided after it has failed a read that another node could serve.
const SUSPENSION: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Unwatched,
    /// The first probe is running.
    Unknown,
    Current,
    Unusable,
}

#[derive(Debug, Default)]
struct Replica {
    state: watch::Sender<State>,
    /// Whether a fetch has asked for the replica since the last probe.
    is_wanted: AtomicBool,
    has_failed: AtomicBool,
}

/// One access token's clients of the own node: one for each isolation level, with the generation
/// in which it has connected.
#[derive(Debug, Default)]
pub(crate) struct OwnClients([Mutex<Option<(u64, Client)>>; 2]);

#[derive(Debug)]
pub(crate) struct OwnReplicas {
    brokers: Arc<Brokers>,
    /// The node's address, or `None` for a standalone gateway.
    address: Option<String>,
    /// The options and the clients for probes and long polls, which use the gateway's own token.
    options: ClientOptions,
    clients: OwnClients,
    /// Rises when the node loses a replica. The node then relays that group's clients to another
    /// node, and would go on doing so after the replica has returned, so all clients reconnect.
    generation: AtomicU64,
    /// Indexed by Paxos group.
    replicas: Box<[Replica]>,
}

impl OwnReplicas {
    /// `polls` are the options of a client for long polls.
    pub(crate) fn new(
        brokers: Arc<Brokers>,
        options: &KafkaOptions,
        polls: ClientOptions,
    ) -> Arc<OwnReplicas> {
        Arc::new(OwnReplicas {
            brokers,
            address: options.own_address.clone(),
            // A probe must not queue behind the polls.
            options: ClientOptions { inflight_max: 2 * polls.inflight_max, ..polls },
            clients: OwnClients::default(),
            generation: AtomicU64::new(0),
            replicas: (0..GROUPS_MAX).map(|_| Replica::default()).collect(),
        })
    }

    fn replica(&self, group: GroupId) -> &Replica {
        &self.replicas[usize::from(group.0)]
    }

    /// Starts or prolongs the probing of the group's replica, and returns whether it is current.
    pub(crate) async fn check(self: &Arc<Self>, group: GroupId) -> bool {
        let Replica { state, is_wanted, .. } = self.replica(group);
        is_wanted.store(true, Ordering::Relaxed);
        let starts = state.send_if_modified(|state| {
            let starts = *state == State::Unwatched;
            if starts {
                *state = State::Unknown;
            }
            starts
        });
        if starts {
            tokio::spawn(self.clone().keep_probing(group));
        }
        _ = state.subscribe().wait_for(|state| *state != State::Unknown).await;
        self.is_current(group)
    }

    pub(crate) fn is_current(&self, group: GroupId) -> bool {
        *self.replica(group).state.borrow() == State::Current
    }

    /// Waits until the group's replica is not current.
    pub(crate) async fn lost(&self, group: GroupId) {
        _ = self.replica(group).state.subscribe().wait_for(|state| *state != State::Current).await;
    }

    /// Avoids the group's replica for a while, from the next probe on.
    pub(crate) fn suspend(&self, group: GroupId) {
        self.replica(group).has_failed.store(true, Ordering::Relaxed);
    }

    /// Returns one of `clients`, which connects with `options` if necessary.
    pub(crate) async fn client(
        &self,
        clients: &OwnClients,
        isolation: Isolation,
        options: impl FnOnce() -> ClientOptions,
    ) -> Result<Client, ClientError> {
        let generation = self.generation.load(Ordering::Relaxed);
        let mut known = clients.0[isolation as usize].lock().await;
        if let Some((_, client)) = known.as_ref().filter(|(of, _)| *of >= generation) {
            return Ok(client.clone());
        }
        let options = ClientOptions { pin_to_targets: true, ..options() };
        let client = Box::pin(isolation.connect(self.address.as_slice(), options)).await?;
        Ok(known.insert((generation, client)).1.clone())
    }

    /// The client for long polls, which has the gateway's own token.
    pub(crate) async fn poller(&self, isolation: Isolation) -> Result<Client, ClientError> {
        self.client(&self.clients, isolation, || self.options.clone()).await
    }

    async fn keep_probing(self: Arc<Self>, group: GroupId) {
        let Replica { state, is_wanted, has_failed } = self.replica(group);
        let (mut wanted_at, mut suspended_until) = (Instant::now(), Instant::now());
        let mut was_held = false;
        while wanted_at.elapsed() < UNWANTED_TIME_MAX {
            let is_held = self.brokers.holds(group);
            if was_held && !is_held {
                self.generation.fetch_add(1, Ordering::Relaxed);
            }
            was_held = is_held;
            if has_failed.swap(false, Ordering::Relaxed) {
                suspended_until = Instant::now() + SUSPENSION;
            }
            let is_current = is_held
                && Instant::now() >= suspended_until
                && timeout(PROBE_TIME_MAX, self.probe(group)).await == Ok(true);
            let found = if is_current { State::Current } else { State::Unusable };
            state.send_if_modified(|state| std::mem::replace(state, found) != found);
            sleep(PROBE_INTERVAL).await;
            if is_wanted.swap(false, Ordering::Relaxed) {
                wanted_at = Instant::now();
            }
        }
        state.send_replace(State::Unwatched);
    }

    async fn probe(&self, group: GroupId) -> bool {
        let Ok(client) = self.poller(Isolation::Uncommitted).await else { return false };
        // A replica reports a missing log only once it has caught up, so either answer will do.
        matches!(
            client.of_group(group).tail(ReadLevel::ReadIndex).await,
            Ok(_) | Err(ClientError::Server { code: ErrorCode::NoSuchLog, .. })
        )
    }
}
