//! Clients that run the client library itself, unchanged, as tasks of a `tokio` runtime in
//! simulated time.
//!
//! The simulator runs its events within that runtime, whose clock is paused: once no task can make
//! progress, it advances to the next event or timer. Its timers have a resolution of a millisecond,
//! so a task learns of an event up to that much later. The same seed gives the same run.

mod backups;
mod batches;
mod brokers;
mod changelogs;
mod consumer_groups;
mod keys;
mod many_logs;
pub(crate) mod network;
mod producer;
mod restores;
mod transactions;
mod workload;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use self::brokers::Brokers;
use self::consumer_groups::GroupWorld;
use self::network::{HostNet, SimTransport};
use self::workload::{Report, Reports};
use super::client::checklist::Demand;
use super::client::log_name;
use super::network::{Chunk, NetCommand};
use super::node::CLUSTER;
use crate::checks::Violation;
use crate::parts::coverage::{Check, Coverage};
use crate::parts::fault_class::Fault;
use crate::parts::history::History;
use crate::parts::host::{HostId, address_of, name_of};
use crate::parts::time::Time;
use crate::plan::{Plan, Stream};
use loggos_base::GroupId;
use loggos_base::rng::Rng;
use loggos_client::{Client, ClientError, ClientOptions};
use loggos_io::Event;
use loggos_state::ProducerLimits;

#[derive(Clone, Debug)]
struct ClientSetup {
    /// The client's id, which is embedded in its records.
    id: u16,
    seed: u64,
    net: Arc<HostNet>,
    targets: Vec<String>,
    /// The node indexes that correspond to `targets`.
    target_nodes: Vec<usize>,
    group: GroupId,
    group_count: u16,
    /// The client's log, or `None` for `default`.
    log: Option<String>,
    /// Additional logs for bursts of appends, which produce spanning runs.
    burst_logs: Vec<String>,
    /// Whether the log's writers must present fencing tokens.
    fenced: bool,
    /// Whether the client subscribes. Disabled with large records, since a subscription from the
    /// start would delay the connection's other replies beyond their timeout.
    follows: bool,
    /// Whether the checklist requires a subscription. Disabled if nodes accept few subscribers or
    /// may lag.
    must_follow: bool,
    uses_keys: bool,
    takes_backups: bool,
    /// Whether the client also restores a log. Disabled if the limit on logs is low.
    restores: bool,
    has_changelog: bool,
    /// Whether the client runs transactions: with offsets if it has a consumer group, else on logs.
    has_transactions: bool,
    /// Whether the client also runs an idempotent producer. Ignored if its log is fenced.
    produces: bool,
    /// The maximum size of the records in one Kafka batch.
    batch_bytes_max: usize,
    /// The runtime's time at the start of the run.
    began: Option<Instant>,
    /// Whether the workload starts only once a leader has confirmed the cluster. A local read from
    /// another cluster's disk would bind the client to that cluster for good.
    awaits_leader: bool,
    exactly_once: bool,
    session_timeout: Duration,
    operation_timeout: Duration,
    workers: u32,
    think_max: Duration,
    /// The workers begin their calls at the same moments, so that their appends form runs.
    works_in_bursts: bool,
    records_max: u64,
    record_bytes_max: usize,
}

impl ClientSetup {
    /// The simulated time, as of the last millisecond.
    fn now(&self) -> Time {
        let began = self.began.expect("only tasks ask");
        Time(began.elapsed().as_nanos() as u64)
    }

    async fn connect(&self) -> Result<Client, ClientError> {
        let client_nonce = u128::from(self.seed) << 64 | u128::from(self.id);
        let options = ClientOptions {
            cluster: self.id.is_multiple_of(2).then(|| CLUSTER.to_owned()),
            exactly_once: self.exactly_once,
            session_timeout: self.session_timeout,
            operation_timeout: self.operation_timeout,
            transport: Arc::new(SimTransport { net: self.net.clone(), client_nonce }),
            ..ClientOptions::default()
        };
        Client::connect(self.targets.clone(), options).await
    }
}

/// One host with one client.
#[derive(Debug)]
struct LibraryClient {
    setup: ClientSetup,
    host: HostId,
    reports: Arc<Reports>,
    /// The index in the history of each operation.
    operations: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct LibraryClients {
    clients: Vec<LibraryClient>,
    /// Present if the clients also run a consumer group.
    consumers: Option<GroupWorld>,
    /// Present if the clients are also gateways that get paused.
    brokers: Option<Arc<Brokers>>,
    /// Notified when a task has reported something or uses the network.
    wake: Arc<Notify>,
}

impl LibraryClients {
    /// The library clients of a plan. Their hosts are the last ones.
    pub(crate) fn new(plan: &Plan) -> LibraryClients {
        let wake = Arc::new(Notify::new());
        let clients = (0..plan.library_clients).map(|index| {
            let host = HostId((plan.nodes + plan.clients + index) as u16);
            let seed = Stream::Library.seed(plan.seed, 1 + index);
            let setup = draw_setup(plan, index, HostNet::new(host, wake.clone()), seed);
            // One client in four reaches a single node, which must relay to the others.
            if Rng::new(seed.rotate_left(17)).below(4) == 0 {
                setup.net.set_forwarded(setup.targets.first().cloned());
            }
            let reports = Arc::new(Reports::new(wake.clone()));
            LibraryClient { setup, host, reports, operations: Vec::new() }
        });
        let consumers = plan.environment.has_consumer_group.then(GroupWorld::default);
        let brokers = plan.faults.has(Fault::GatewayPaused).then(Arc::default);
        LibraryClients { clients: clients.collect(), brokers, consumers, wake }
    }

    pub(crate) fn on_event(&self, index: usize, event: Event<Chunk>) {
        self.clients[index].setup.net.on_event(event);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        self.clients.len()
    }

    /// Notified when a task has reported something or uses the network.
    pub(crate) fn wake(&self) -> Arc<Notify> {
        self.wake.clone()
    }

    /// Spawns the tasks of all clients. The run begins at `began`, in the runtime's time.
    pub(crate) fn spawn(&self, began: Instant) {
        for client in &self.clients {
            let mut setup = ClientSetup { began: Some(began), ..client.setup.clone() };
            let (reports, consumers) = (client.reports.clone(), self.consumers.clone());
            let brokers = self.brokers.clone();
            tokio::spawn(async move {
                let client = workload::connect(&mut setup, &reports).await;
                if setup.seed.is_multiple_of(2) {
                    client.order_appends_by_log();
                }
                if let Some(world) = consumers {
                    tokio::spawn(consumer_groups::run(client.clone(), setup.clone(), world));
                } else if setup.has_transactions {
                    tokio::spawn(transactions::run(client.clone(), setup.clone(), reports.clone()));
                }
                if let Some(brokers) = brokers {
                    tokio::spawn(brokers.run(client.clone(), setup.clone(), reports.clone()));
                }
                if setup.uses_keys {
                    keys::start(&client, &setup, &reports).await;
                }
                if setup.takes_backups {
                    tokio::spawn(backups::run(client.clone(), setup.clone(), reports.clone()));
                }
                if setup.has_changelog {
                    tokio::spawn(changelogs::run(client.clone(), setup.clone(), reports.clone()));
                }
                if setup.restores {
                    tokio::spawn(restores::run(client.clone(), setup.clone(), reports.clone()));
                }
                let client = workload::open_log(&client, &setup).await;
                if setup.exactly_once && !setup.burst_logs.is_empty() {
                    tokio::spawn(many_logs::run(client.clone(), setup.clone(), reports.clone()));
                }
                if setup.produces && !setup.fenced {
                    tokio::spawn(producer::run(client.clone(), setup.clone(), reports.clone()));
                }
                workload::run(client, setup, reports).await;
            });
        }
    }

    pub(crate) fn host(&self, index: usize) -> HostId {
        self.clients[index].host
    }

    pub(crate) fn group(&self, index: usize) -> usize {
        usize::from(self.clients[index].setup.group.0)
    }

    /// Takes the client's pending network commands.
    pub(crate) fn take_commands(&self, index: usize) -> Vec<NetCommand> {
        self.clients[index].setup.net.take_commands()
    }

    /// Writes what this client has reported into the history of its group. Returns whether there
    /// was anything.
    ///
    /// # Errors
    /// When a task has reported incorrect behaviour.
    pub(crate) fn write_reports(
        &mut self,
        index: usize,
        now: Time,
        history: &mut History,
        coverage: &mut Coverage,
    ) -> Result<bool, Violation> {
        self.consumers.iter().try_for_each(|world| world.report(coverage))?;
        self.brokers.iter().for_each(|brokers| brokers.report(coverage));
        let client = &mut self.clients[index];
        let id = u32::from(client.setup.id);
        let reports = client.reports.take();
        let is_any = !reports.is_empty();
        for report in reports {
            match report {
                Report::Invoked { worker, log, kind } => {
                    let operation = history.invoke(id * 1000 + worker, now, log, kind);
                    client.operations.push(operation);
                }
                Report::Ended { operation, outcome } => {
                    let ended = &mut history.operations[client.operations[operation]];
                    outcome.write(now, &mut ended.kind, &mut ended.outcome);
                    coverage.hit(Check::LibraryCall);
                }
                Report::Keys(call) => history.key_calls.push(*call),
                Report::Backup(point) => history.backups.push(point),
                Report::Transaction(event) => history.transactions.push(event),
                Report::Replayed => coverage.hit(Check::ChangelogReplayed),
                Report::Restored => coverage.hit(Check::RestoreChecked),
                Report::Trimmed { log, first } => history.told_trims.push((log, first)),
                Report::Complaint(text) => {
                    return Err(Violation::new("library", format!("client {id}: {text}")));
                }
            }
        }
        Ok(is_any)
    }

    /// Sets whether the clients may start new operations.
    pub(crate) fn set_going(&self, goes_on: bool) {
        self.consumers.iter().for_each(|world| world.set_going(goes_on));
        for client in &self.clients {
            client.reports.goes_on.store(goes_on, Ordering::Relaxed);
        }
    }

    /// Begins new checklists, except for a client that cannot know any healed node: it has never
    /// been connected, and has no address of one.
    pub(crate) fn begin_checklists(&mut self, appends: usize, healed: &[usize]) {
        for client in &self.clients {
            // Lift the NAT restriction, since the only reachable node may stay broken.
            client.setup.net.set_forwarded(None);
            let targets = &client.setup.target_nodes;
            if client.reports.has_connected() || targets.iter().any(|node| healed.contains(node)) {
                client.reports.begin_checklist(appends, client.setup.must_follow);
            }
        }
        self.consumers.iter().for_each(GroupWorld::begin_checklist);
        self.set_going(true);
    }

    /// What is left of each checklist.
    pub(crate) fn missing(&self) -> Vec<Vec<Demand>> {
        let mut missing =
            Vec::from_iter(self.clients.iter().map(|client| client.reports.missing()));
        if self.consumers.as_ref().is_some_and(GroupWorld::lacks_commits) {
            missing[0].push(Demand::GroupCommits);
        }
        for (client, missing) in self.clients.iter().zip(&mut missing) {
            let writes_logs = client.setup.has_transactions && self.consumers.is_none();
            if writes_logs && client.reports.lacks_transaction().is_some() {
                missing.push(Demand::Transaction);
            }
        }
        missing
    }
}

fn draw_setup(plan: &Plan, index: usize, net: HostNet, seed: u64) -> ClientSetup {
    let rng = &mut Rng::new(seed);
    let name = if plan.named { |host| name_of(host) } else { |host| address_of(host).to_string() };
    let mut target_nodes: Vec<usize> = (0..plan.nodes).collect();
    // One address is enough, since the client learns the others from that member.
    target_nodes.rotate_left(rng.below(plan.nodes as u64) as usize);
    target_nodes.truncate(1 + rng.below(plan.nodes as u64) as usize);
    let targets = target_nodes.iter().map(|node| name(HostId(*node as u16))).collect();
    let group = GroupId((index % plan.groups) as u16);
    let log = rng.below(1 + plan.workload.logs as u64) as usize;
    let is_default = log == 0 && group == GroupId(0);
    let (workload, limits) = (&plan.workload, &plan.environment.limits.server);
    let follows = !plan.faults.has(Fault::LargeRecords);
    // A subscriber stays with any node that sends records, however far that node lags.
    let may_lag = plan.faults.has(Fault::LeaderDiskSlow);
    let has_transactions = plan.faults.has(Fault::Transactions) && plan.groups == 1;
    let takes_all = limits.followers_max >= plan.clients + plan.library_clients;
    ClientSetup {
        id: (plan.clients + index + 1) as u16,
        seed,
        net: Arc::new(net),
        targets,
        target_nodes,
        group,
        group_count: plan.groups as u16,
        follows,
        must_follow: follows && takes_all && !may_lag,
        fenced: workload.fenced_log && !is_default && log == workload.logs,
        // Either all clients of a run use keys, or none do.
        uses_keys: Rng::new(Stream::Library.seed(plan.seed, 9)).below(3) > 0,
        // The check of backups knows nothing of undecided and aborted records.
        takes_backups: follows && !has_transactions && Rng::new(!seed).below(2) == 0,
        restores: plan.environment.limits.logs_max > 100
            && Rng::new(seed.rotate_left(7)).below(2) == 0,
        // Outside a transaction, nothing keeps an evicted producer from repeating a batch.
        produces: plan.session_limits.producers == ProducerLimits::default()
            && Rng::new(Stream::Library.seed(plan.seed, 13)).below(3) > 0,
        batch_bytes_max: plan.log.batch_bytes_max(),
        has_changelog: plan.environment.has_changelogs,
        has_transactions,
        began: None,
        burst_logs: (1..=workload.logs)
            .map(|log| log_name(log, group, plan.groups as u16))
            .collect(),
        log: (!is_default).then(|| log_name(log, group, plan.groups as u16)),
        awaits_leader: plan.faults.has(Fault::ForeignDisk),
        exactly_once: workload.session_timeout.is_some(),
        session_timeout: workload.session_timeout.unwrap_or(Duration::from_mins(1)),
        // Allow for two connections, two handshakes and the operation, even at maximum latency.
        operation_timeout: Duration::from_millis([800, 2_000, 5_000][rng.below(3) as usize])
            .max((plan.net.latency_max + plan.net.distance_max) * 16),
        workers: 1 + rng.below(3) as u32,
        think_max: Duration::from_millis([20, 50, 200][rng.below(3) as usize]),
        works_in_bursts: rng.below(2) == 0,
        records_max: workload.records_max,
        record_bytes_max: workload.record_bytes_max,
    }
}
