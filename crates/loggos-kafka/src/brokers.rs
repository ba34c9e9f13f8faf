//! Tracks the gateways that act as Kafka brokers, and chooses a leader among them for the
//! partitions of each Paxos group.
//!
//! Any broker can read any partition, but acknowledged appends go through the broker that owns the
//! group's leader epoch. No gateway registers before the cluster's first Kafka client arrives,
//! because `restore` needs an unused cluster.

mod cluster;
mod epochs;
mod leaders;
mod placed;
mod racks;
mod registry;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{Client, GroupId};
use loggos_protocol::placement::NodeState;
use loggos_protocol::transaction::GroupSet;
use loggos_protocol::{FenceGuard, GROUPS_MAX, HUGE_FEATURE_LEVEL};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::cluster::{Broker, Cluster};
pub(crate) use self::leaders::GroupView;
use self::placed::Doubts;
pub(crate) use self::racks::Source;
use self::registry::Registry;
use crate::leadership::{Claim, Leadership};
use crate::options::KafkaOptions;

const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// How long requests wait for a gateway that has not registered yet.
const START_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the cluster's first client waits for the gateways of the other nodes to register.
const GATHER_TIME_MAX: Duration = Duration::from_millis(750);
const PLACED_GATHER_TIME_MAX: Duration = Duration::from_secs(2);
/// How long a starting gateway waits for the feature level to rise. It tries again later.
const RAISE_TIME_MAX: Duration = Duration::from_secs(2);
/// How long Metadata waits for a new leader to be elected and to begin its epoch.
const CLAIM_TIME_MAX: Duration = Duration::from_millis(500);
const ROLL_CALL_PAUSE: Duration = Duration::from_secs(1);
/// With placement on, a roll call includes the brokers that seem healthy only this often. Every
/// gateway reads every mark and answer, so the traffic grows with the square of their number.
const FULL_ROLL_CALL_INTERVAL: Duration = Duration::from_mins(10);
/// How long the gateway of a running node may take to answer a liveness check. This is generous,
/// because such a gateway disappears only if the node restarts without its Kafka port.
const NODE_UP_TIMEOUT: Duration = Duration::from_secs(5);
const NODE_DOWN_TIMEOUT: Duration = Duration::from_millis(500);
const STANDALONE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Brokers {
    own: Broker,
    client: Client,
    registry: OnceLock<Registry>,
    /// The leader epoch state of each Paxos group. Set once the group is known to hold logs.
    leaderships: Box<[OnceLock<Arc<Leadership>>]>,
    /// Indexed by Paxos group. A group without a leader epoch state keeps an empty view.
    groups: watch::Sender<Vec<GroupView>>,
    is_ready: watch::Sender<bool>,
    /// Signals that a client has asked for brokers.
    demand: Notify,
    demanded_at: watch::Sender<Option<Instant>>,
    doubts: Doubts,
}

impl Brokers {
    pub(crate) fn start(
        client: Client,
        options: &KafkaOptions,
        more_addresses: Vec<(String, u16)>,
    ) -> Arc<Brokers> {
        let brokers = Arc::new(Brokers {
            own: Broker {
                more_addresses,
                rack: options.zone.clone(),
                ..Broker::new(options.own_node, options.advertised.clone())
            },
            client: client.clone(),
            registry: OnceLock::new(),
            leaderships: (0..GROUPS_MAX).map(|_| OnceLock::new()).collect(),
            groups: watch::Sender::default(),
            is_ready: watch::Sender::default(),
            demand: Notify::new(),
            demanded_at: watch::Sender::default(),
            doubts: Doubts::default(),
        });
        tokio::spawn(brokers.clone().run(client));
        brokers
    }

    pub(crate) fn own_id(&self) -> i32 {
        self.own.id
    }

    /// Returns the broker that should lead a Paxos group's partitions. All gateways converge on the
    /// same choice. Returns `None` while the group has no leader, and until
    /// [`Brokers::ensure_registered`] has been called on some gateway.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<Broker> {
        let brokers = self.registry.get().filter(|_| *self.is_ready.borrow())?.brokers();
        let mut leader =
            cluster::choose(&brokers, group, self.groups.borrow().get(usize::from(group.0))?)?
                .clone();
        if let Some(map) = self.client.known_map() {
            leader.set_rack(&map);
        }
        Some(leader)
    }

    /// Whether another broker, or none, may have led a Paxos group within the last `span`.
    pub(crate) fn has_changed_leader(&self, group: GroupId, span: Duration) -> bool {
        let groups = self.groups.borrow();
        let changed_at = groups.get(usize::from(group.0)).and_then(|of| of.leader_changed_at);
        changed_at.is_some_and(|at| at.elapsed() <= span)
    }

    /// Where a consumer in `rack` should read each of these Paxos groups. Leaves out the groups
    /// for which the rack makes no difference.
    pub(crate) fn sources_in(&self, rack: &str, groups: GroupSet) -> Vec<(GroupId, Source)> {
        let registry = self.registry.get().filter(|_| *self.is_ready.borrow());
        let mut brokers = registry.map(Registry::brokers).unwrap_or_default();
        // This broker may have been removed from the registry while its node was cut off.
        if registry.is_some() && brokers.iter().all(|broker| broker.id != self.own.id) {
            brokers.push(self.own.clone());
        }
        if let Some(map) = self.client.known_map() {
            brokers.iter_mut().for_each(|broker| broker.set_rack(&map));
        }
        let views = self.groups.borrow();
        let source = |group: GroupId| {
            let view = views.get(usize::from(group.0))?;
            Some((group, racks::source(self.own.id, &brokers, rack, group, view)?))
        };
        groups.iter().filter_map(source).collect()
    }

    /// Whether this broker's node stores the records of the Paxos group.
    pub(crate) fn holds(&self, group: GroupId) -> bool {
        let views = self.groups.borrow();
        views.get(usize::from(group.0)).is_some_and(|view| view.replicas.contains(&self.own.id))
    }

    /// The broker that should lead a Paxos group's partitions, if another one owns the epoch.
    fn unclaimed_by(&self, group: GroupId) -> Option<i32> {
        let (named, claim) = (self.leader_of(group)?.id, self.claim_of(group)?);
        (named != claim.broker).then_some(named)
    }

    /// This broker's leadership state for a Paxos group, or `None` while the group's state is
    /// unknown.
    pub(crate) fn leadership(&self, group: GroupId) -> Option<&Arc<Leadership>> {
        self.leaderships.get(usize::from(group.0))?.get()
    }

    /// Creates the view and the leadership state of a Paxos group, unless they exist.
    fn add_group(&self, group: GroupId, homes: u16) -> &Leadership {
        let index = usize::from(group.0);
        self.leaderships[index].get_or_init(|| {
            self.groups.send_modify(|views| {
                views.resize_with(views.len().max(index + 1), GroupView::default);
            });
            Arc::new(Leadership::new(self.client.of_group(group), homes, self.own.id))
        })
    }

    /// The latest known leader epoch of a Paxos group, with the broker that owns it.
    pub(crate) fn claim_of(&self, group: GroupId) -> Option<Claim> {
        self.leadership(group)?.latest()
    }

    /// Whether the Paxos group's feature level is known to be too low for Kafka leader epochs.
    pub(crate) fn lacks_epochs(&self, group: GroupId) -> bool {
        let views = self.groups.borrow();
        views
            .get(usize::from(group.0))
            .is_some_and(|view| !view.members.is_empty() && !view.has_epochs)
    }

    /// Whether the Paxos group's feature level is known to permit storing Kafka batches whole.
    pub(crate) fn stores_batches(&self, group: GroupId) -> bool {
        const { assert!(HUGE_FEATURE_LEVEL == FenceGuard::FEATURE_LEVEL) };
        self.groups.borrow().get(usize::from(group.0)).is_some_and(|view| view.has_epochs)
    }

    /// Whether some of the Paxos group's replicas are down and fewer than `wanted` remain. Returns
    /// false if the majority is lost, because the group then refuses appends anyway.
    pub(crate) fn lacks_replicas(&self, group: GroupId, wanted: usize) -> bool {
        self.groups.borrow().get(usize::from(group.0)).is_some_and(|view| {
            let up = view.replicas.iter().filter(|id| !view.down.contains(id)).count();
            up < wanted.min(view.replicas.len()) && 2 * view.down.len() < view.members.len()
        })
    }

    /// Waits while this gateway is starting, or has been chosen to lead the Paxos group's
    /// partitions but has not begun its leader epoch yet.
    pub(crate) async fn settle(&self, group: GroupId) {
        if self.lacks_epochs(group) || self.leadership(group).is_some_and(|own| own.is_held()) {
            return;
        }
        // The producer may know of a new leader before this gateway does.
        self.doubts.add(group);
        self.ensure_registered().await;
        let Some(leadership) = self.leadership(group) else { return };
        let mut views = self.groups.subscribe();
        let should_lead = || self.leader_of(group).is_some_and(|leader| leader.id == self.own.id);
        while should_lead() && !self.lacks_epochs(group) {
            tokio::select! {
                () = leadership.wait_until_held() => return,
                _ = views.changed() => {}
            }
        }
    }

    /// Waits briefly for failovers to end, and for newly chosen leaders to begin their epochs.
    ///
    /// A client that is given no running leader backs off for longer than an election takes. If a
    /// producer reached a new leader too early, its first batches would be refused and later ones
    /// could overtake their retries.
    ///
    /// With `needs_epochs`, it also waits for the groups that have had no epoch yet.
    pub(crate) async fn wait_for_claims(&self, needs_epochs: bool) {
        if needs_epochs {
            self.ensure_registered().await;
        }
        let claims = async {
            let mut views = self.groups.subscribe();
            _ = views.wait_for(|views| !views.iter().any(GroupView::is_failing_over)).await;
            for group in 0..GROUPS_MAX as u16 {
                let Some(leadership) = self.leadership(GroupId(group)) else { continue };
                let named = self.leader_of(GroupId(group));
                let is_due = needs_epochs && !self.lacks_epochs(GroupId(group));
                if let Some(named) = named.filter(|_| is_due || leadership.latest().is_some()) {
                    leadership.wait_for_claim_of(named.id).await;
                }
            }
        };
        _ = timeout(CLAIM_TIME_MAX, claims).await;
    }

    /// Triggers broker registration and a background check for dead brokers. Call this before any
    /// response that contains a broker. It waits only while this gateway is starting.
    pub(crate) async fn ensure_registered(&self) {
        self.demand.notify_one();
        self.demanded_at.send_replace(Some(Instant::now()));
        _ = timeout(START_TIME_MAX, self.is_ready.subscribe().wait_for(|is_ready| *is_ready)).await;
    }

    pub(crate) async fn cluster(&self) -> Cluster {
        self.ensure_registered().await;
        let brokers = self.registry.get().map(Registry::brokers).unwrap_or_default();
        let mut cluster = Cluster::new(&self.own, brokers, self.groups.borrow().clone());
        if let Some(map) = self.client.known_map() {
            cluster.apply_map(self.own.id, &map);
        }
        cluster
    }

    async fn run(self: Arc<Self>, client: Client) {
        let (registry, group_count) = loop {
            match tokio::try_join!(Registry::open(&client, &self.own), client.group_count()) {
                Ok(opened) => break opened,
                Err(error) => tracing::debug!(%error, "cannot look for Kafka brokers"),
            }
            sleep(RETRY_INTERVAL).await;
        };
        let registry = self.registry.get_or_init(|| registry);
        let mut maintained = Vec::new();
        for group in (0..group_count).map(GroupId) {
            let leadership = self.add_group(group, group_count);
            maintained.push(epochs::maintain(&self, registry, client.of_group(group), leadership));
        }
        let take_part = async {
            let mut rows = registry.table.subscribe();
            tokio::select! {
                () = self.demand.notified() => {}
                _ = rows.wait_for(|rows| !rows.is_empty()) => {}
            }
            let tracking = async {
                _ = timeout(RAISE_TIME_MAX, client.enable_guards()).await;
                if client.recent_map().await.is_none() {
                    tokio::select! {
                        () = leaders::track(&client, &self.groups) => {}
                        () = placed::wait_for_placement(&client) => {}
                    }
                }
                placed::track(&self, registry).await;
            };
            tokio::join!(
                tracking,
                join_all(maintained),
                registry.stay_registered(),
                self.track_brokers(registry),
                self.supervise(registry)
            );
        };
        tokio::join!(registry.table.keep_following(), take_part);
    }

    /// A broker that comes or goes can change who stands for any group's leader.
    async fn track_brokers(&self, registry: &Registry) {
        let ids = || Vec::from_iter(registry.brokers().iter().map(|broker| broker.id));
        let (mut rows, mut known) = (registry.table.subscribe(), ids());
        while rows.changed().await.is_ok() {
            if std::mem::replace(&mut known, ids()) != known {
                let now = Some(Instant::now());
                self.groups
                    .send_modify(|all| all.iter_mut().for_each(|of| of.leader_changed_at = now));
            }
        }
    }

    async fn supervise(&self, registry: &Registry) {
        self.gather(registry).await;
        self.is_ready.send_replace(true);
        if let Err(error) = registry.delete_stale_tables().await {
            tracing::debug!(%error, "cannot delete the Kafka brokers of an earlier cluster");
        }
        let mut called_all_at = Instant::now();
        loop {
            self.demand.notified().await;
            let mut exempt = self.healthy_brokers(registry);
            if called_all_at.elapsed() >= FULL_ROLL_CALL_INTERVAL {
                exempt.clear();
                called_all_at = Instant::now();
            }
            registry.check_liveness(&exempt, &|broker| self.answer_timeout(broker)).await;
            sleep(ROLL_CALL_PAUSE).await;
        }
    }

    /// With placement on, the brokers whose nodes run and which own the epochs that they should.
    fn healthy_brokers(&self, registry: &Registry) -> Vec<i32> {
        let Some(map) = self.client.known_map() else { return Vec::new() };
        let mut suspects =
            Vec::from_iter(map.placements().filter_map(|(group, _)| self.unclaimed_by(group)));
        suspects.extend(self.groups.borrow().iter().flat_map(|view| view.down.iter().copied()));
        let is_healthy = |broker: &Broker| {
            broker.node_in(&map).is_some_and(|of| !of.is_silent && of.state != NodeState::Drained)
                && !suspects.contains(&broker.id)
        };
        registry.brokers().into_iter().filter(is_healthy).map(|broker| broker.id).collect()
    }

    /// Waits for the other gateways to register, because clients cache their first list of brokers
    /// for minutes.
    async fn gather(&self, registry: &Registry) {
        let (mut groups, mut rows) = (self.groups.subscribe(), registry.table.subscribe());
        _ = groups.wait_for(|views| self.knows_all_members(views)).await;
        _ = rows.wait_for(|rows| !rows.is_empty()).await;
        let GroupView { members: mut expected, down, .. } = groups.borrow()[0].clone();
        let mut time_max = GATHER_TIME_MAX;
        if let Some(map) = self.client.known_map() {
            let running = map.nodes.iter().filter(|node| !node.is_silent);
            expected = running.map(|node| i32::from(node.id.0)).collect();
            time_max = PLACED_GATHER_TIME_MAX;
        }
        expected.retain(|id| !down.contains(id));
        expected.push(self.own.id);
        let all =
            rows.wait_for(|rows| expected.iter().all(|id| rows.contains_key(&id.to_string())));
        _ = timeout(time_max, all).await;
    }

    fn knows_all_members(&self, views: &[GroupView]) -> bool {
        let mut groups = views.iter().zip(&self.leaderships);
        groups.all(|(view, leadership)| leadership.get().is_none() || !view.members.is_empty())
    }

    fn answer_timeout(&self, broker: &Broker) -> Duration {
        let GroupView { members, down, .. } = &self.groups.borrow()[0];
        if broker.is_standalone() {
            STANDALONE_TIMEOUT
        } else if let Some(map) = self.client.known_map() {
            // Clients are not sent to a node that is down, so a busy link need not evict a broker.
            if broker.is_gone(&map) { STANDALONE_TIMEOUT } else { NODE_UP_TIMEOUT }
        } else if members.contains(&broker.id) && !down.contains(&broker.id) {
            NODE_UP_TIMEOUT
        } else {
            NODE_DOWN_TIMEOUT
        }
    }
}
