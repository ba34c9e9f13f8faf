//! Nodes join a placed cluster and are drained, while processes are killed and disks lose power
//! (`harness/disk`). No append fails, nothing acknowledged is lost, moved or duplicated, and every
//! change ends with whole groups and with no replica on a drained node. Groups are added under the
//! same faults, and get spread logs.
//!
//! An ordinary run is a sample, seeded from the commit. For the full run:
//!
//!     LOGGOS_PLACEMENT_SECONDS=1800 cargo test --test it faults::placement -- --nocapture
//!
//! `LOGGOS_PLACEMENT_SEED` selects the random numbers; the timing still varies. A long run needs no
//! more room over time: new nodes reuse the ports of drained ones, and checked logs are deleted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use loggos::base::rng::Rng;
use loggos_client::NodeId;
use loggos_client::blocking::Client;
use loggos_placement::{MapStore, describe};
use loggos_protocol::placement::{ClusterMap, NodeState};

use crate::harness::disk::cache::Loss;
use crate::harness::disk::{Disk, Mains, available};
use crate::harness::load::Load;
use crate::harness::{self, Cluster, TEST_TIMEOUT, read_log, wait_for};

const HOMES: u16 = 2;
/// The first round begins with three groups, so that every join and every drain causes a move.
/// Each change of logs adds another, up to this many.
const GROUPS_MAX: usize = 6;
const NODES_MIN: usize = 3;
const NODES_MAX: usize = 6;
const APPEND_PAUSE: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// About as long as a move takes, so that faults hit all of its steps.
const FAULT_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long a power cut waits for a write to interrupt.
const CUT_DELAY_MAX: Duration = Duration::from_millis(300);
/// The writers change logs after this many rounds. The old logs are kept for as many again.
const ROUNDS_PER_LOAD: u32 = 8;
/// On a slow host, the run continues up to this round until every required event has happened.
const ROUNDS_TO_COVER: u32 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    CutOne,
    CutAll,
}

const FAULTS: [Fault; 3] = [Fault::Kill, Fault::CutOne, Fault::CutAll];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Join,
    CutWhileJoining,
    Drain,
    /// The map had a pending move just before the fault.
    DuringMove(Fault),
    AtRest(Fault),
}

/// The nodes that give or take a replica.
fn moving_nodes(map: &ClusterMap) -> Vec<NodeId> {
    let moves = map.groups.iter().filter_map(|group| group.pending);
    moves.flat_map(|plan| [plan.from, plan.to]).flatten().collect()
}

/// Whether all groups are whole and evenly spread over these nodes, so that no move is due.
fn is_settled(map: &ClusterMap, active: &BTreeSet<NodeId>) -> bool {
    let control = map.control_group();
    let held = |id: &NodeId| map.groups_on(*id).filter(|group| *group != control).count();
    let listed = map.nodes.iter().filter(|node| node.state != NodeState::Drained);
    listed.map(|node| &node.id).eq(active)
        && active.iter().all(|one| active.iter().all(|other| held(one) <= held(other) + 1))
        && map.groups_to_add() == 0
        && map.placements().filter(|(_, of)| of.stage.is_founded()).all(|(group, placement)| {
            let voters = if group == control && active.len() >= 5 { 5 } else { 3 };
            placement.pending.is_none()
                && placement.stage.is_active()
                && placement.nodes.len() == voters
                && placement.nodes.iter().all(|node| active.contains(node))
        })
}

/// Like an orchestrator, this passes `--join` at every start.
fn start_node(cluster: &mut Cluster, index: usize) {
    let node = &cluster.nodes[index];
    let (targets, address, id) = (cluster.targets(), &node.address, node.id);
    let flags = format!("--busy-poll 0 --join {targets} --listen {address} --node {id}");
    cluster.start_node_with(index, &Vec::from_iter(flags.split(' ')));
}

struct Run {
    load: Load,
    earlier_load: Option<Load>,
    // The processes must be dropped before their disks.
    cluster: Cluster,
    /// By the node's index.
    disks: BTreeMap<usize, Disk>,
    mains: Arc<Mains>,
    client: Client,
    store: MapStore,
    /// The map as last read.
    map: ClusterMap,
    /// The nodes that should hold replicas.
    active: BTreeSet<NodeId>,
    /// The indexes without a node, the longest unused first.
    vacant: VecDeque<usize>,
    rng: Rng,
    began: Instant,
    events: BTreeMap<Event, u64>,
    loss: Loss,
    records: usize,
}

impl Run {
    fn start(seed: u64) -> Run {
        let (began, mut rng, mains) = (Instant::now(), Rng::new(seed), Mains::new());
        let disks = (0..NODES_MIN).map(|index| (index, Disk::new(&mains, rng.next_u64())));
        let disks = BTreeMap::from_iter(disks);
        let folders = disks.values().map(|disk| disk.path().join("data")).collect();
        let groups = HOMES.to_string();
        let mut cluster =
            Cluster::formatted_on(folders, &["--groups", &groups, "--segment-bytes", "4194304"]);
        (0..NODES_MIN).for_each(|index| start_node(&mut cluster, index));
        wait_for("placement is on", || cluster.command("cluster set --replicas 3 --groups 2").ok());
        let active = cluster.nodes.iter().map(|node| NodeId(node.id)).collect();
        let vacant = (NODES_MIN..NODES_MAX).map(|_| cluster.add_node()).collect();
        let client = cluster.client();
        Run {
            load: Load::start(&cluster, "round-0", HOMES, APPEND_PAUSE),
            earlier_load: None,
            store: client.block_on(async |client| MapStore::open(client).await).unwrap(),
            cluster,
            disks,
            mains,
            client,
            map: ClusterMap::default(),
            active,
            vacant,
            rng,
            began,
            events: BTreeMap::new(),
            loss: Loss::default(),
            records: 0,
        }
    }

    fn note(&mut self, event: Event, NodeId(node): NodeId) {
        let (time, running) = (self.began.elapsed(), self.disks.len());
        println!("{time:.1?}: {event:?} at node {node}, with {running} nodes");
        *self.events.entry(event).or_default() += 1;
    }

    fn lacks(&self, event: Event) -> bool {
        !self.events.contains_key(&event)
    }

    fn missing_events(&self) -> Vec<Event> {
        let changes = [Event::Join, Event::CutWhileJoining, Event::Drain];
        let required = changes.into_iter().chain(FAULTS.map(Event::DuringMove));
        required.filter(|event| self.lacks(*event)).collect()
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize]
    }

    fn pick_active(&mut self) -> NodeId {
        let active = Vec::from_iter(self.active.iter().copied());
        self.pick(&active)
    }

    fn index_of(&self, id: NodeId) -> usize {
        self.cluster.nodes.iter().position(|node| node.id == id.0).expect("the node has joined")
    }

    /// Polls more slowly than [`wait_for`], and fails as soon as a node exits by itself.
    fn wait(&mut self, what: &str, is_reached: impl Fn(&mut Run) -> bool) {
        let began = Instant::now();
        while !is_reached(self) {
            for node in self.cluster.nodes.iter_mut().filter(|node| node.is_running()) {
                let ended = node.ended();
                assert!(ended.is_none(), "node {} has exited: {ended:?}", node.id);
            }
            assert!(began.elapsed() < TEST_TIMEOUT, "waited in vain: {what}; {:?}", self.map);
            sleep(POLL_INTERVAL);
        }
    }

    /// Returns whether the control group has answered.
    fn read_map(&mut self) -> bool {
        let Ok(map) = self.client.block_on(async |_| self.store.read().await) else { return false };
        self.map = map;
        true
    }

    fn wait_for_appends(&mut self) {
        let before = self.load.acknowledged();
        // One acknowledgement may already be on its way.
        self.wait("every group takes appends", |run| {
            run.load.acknowledged().into_iter().zip(&before).all(|(now, then)| now >= *then + 2)
        });
    }

    /// Whether each group's members are exactly the map's voters, and all answer their leader.
    fn leaders_confirm_map(&self) -> bool {
        self.map.placements().filter(|(_, of)| of.stage.is_founded()).all(|(group, placement)| {
            let state = self.client.block_on(async |client| describe(client, group).await);
            state.is_ok_and(|state| {
                state.voting_nodes() == placement.nodes
                    && state.members.iter().all(|member| member.votes && member.answers)
            })
        })
    }

    fn disks_match_map(&self) -> bool {
        self.disks.keys().all(|&index| {
            let id = NodeId(self.cluster.nodes[index].id);
            self.map.placements().all(|(group, placement)| {
                (self.cluster.files_of(index, group.0) > 0) == placement.nodes.contains(&id)
            })
        })
    }

    fn settle(&mut self) {
        self.wait("the groups are whole, and no move is due", |run| {
            run.read_map() && is_settled(&run.map, &run.active) && run.leaders_confirm_map()
        });
        self.wait("only a group's voters have its files", |run| {
            run.read_map() && run.disks_match_map()
        });
        self.wait_for_appends();
    }

    fn join(&mut self) {
        let (id, index) = (self.map.next_node, self.vacant.pop_front().expect("a port is free"));
        let disk = Disk::new(&self.mains, self.rng.next_u64());
        self.cluster.replace_node(index, id.0, disk.path().join("data"));
        self.disks.insert(index, disk);
        self.active.insert(id);
        self.note(Event::Join, id);
        if self.lacks(Event::CutWhileJoining) || self.rng.below(3) == 0 {
            // Formatting takes about this many writes and flushes.
            self.disks[&index].cut_alone_at_change(1 + self.rng.below(20));
            start_node(&mut self.cluster, index);
            assert!(self.disks[&index].is_off_within(TEST_TIMEOUT), "node {id} has not joined");
            self.note(Event::CutWhileJoining, id);
            self.cluster.kill_node(index);
            self.loss += self.disks[&index].power_on();
        }
        start_node(&mut self.cluster, index);
        self.disturb_moves();
    }

    fn drain(&mut self) {
        let id = self.pick_active();
        self.active.remove(&id);
        self.note(Event::Drain, id);
        // A drain is refused while the map still calls a restarted node silent.
        self.wait("the drain begins", |run| {
            let result = run.cluster.command(&format!("host drain --node {} --no-wait", id.0));
            result.inspect_err(|refusal| print!("{refusal}")).is_ok()
        });
        self.disturb_moves();
        let index = self.index_of(id);
        self.cluster.kill_node(index);
        self.disks.remove(&index);
        self.vacant.push_back(index);
    }

    /// Injects a fault once replicas move, and waits until the cluster has settled.
    fn disturb_moves(&mut self) {
        self.wait("a move begins", |run| {
            run.read_map()
                && (!moving_nodes(&run.map).is_empty() || is_settled(&run.map, &run.active))
        });
        let mut faults = FAULTS.to_vec();
        faults.retain(|fault| self.lacks(Event::DuringMove(*fault)));
        // A fault that has yet to hit a move comes early enough not to miss this one.
        let delay_max = if faults.is_empty() { FAULT_DELAY_MAX } else { FAULT_DELAY_MAX / 3 };
        sleep(self.rng.between(Duration::ZERO, delay_max));
        let fault = if faults.is_empty() { self.pick(&FAULTS) } else { self.pick(&faults) };
        self.inject(fault);
    }

    /// Restarts the affected nodes afterwards, and waits until the cluster has settled.
    fn inject(&mut self, fault: Fault) {
        self.wait("the control group answers", Run::read_map);
        let mut victims = moving_nodes(&self.map);
        let event =
            if victims.is_empty() { Event::AtRest(fault) } else { Event::DuringMove(fault) };
        victims.push(self.pick_active());
        let victim = self.pick(&victims);
        self.note(event, victim);

        let (index, change) = (self.index_of(victim), 1 + self.rng.below(8));
        let (disk, mut down) = (&self.disks[&index], vec![index]);
        match fault {
            Fault::Kill => {}
            Fault::CutOne => {
                disk.cut_alone_at_change(change);
                if !disk.is_off_within(CUT_DELAY_MAX) {
                    disk.cut_alone();
                }
            }
            Fault::CutAll => {
                disk.cut_at_change(change);
                if !disk.is_off_within(CUT_DELAY_MAX) {
                    self.mains.cut();
                }
                down = self.disks.keys().copied().collect();
            }
        }
        down.iter().for_each(|index| self.cluster.kill_node(*index));
        if fault != Fault::CutAll {
            // At no step of a move may a group depend on a single node.
            self.wait_for_appends();
        }
        for index in down {
            if fault != Fault::Kill {
                self.loss += self.disks[&index].power_on();
            }
            start_node(&mut self.cluster, index);
        }
        self.settle();
    }

    fn round(&mut self) {
        let grows = match self.active.len() {
            NODES_MIN => true,
            NODES_MAX => false,
            5 if self.lacks(Event::Drain) => false,
            _ => self.rng.below(2) == 0,
        };
        if grows {
            self.join();
        } else {
            self.drain();
        }
        if self.rng.below(4) == 0 {
            let fault = self.pick(&FAULTS);
            self.inject(fault);
        }
    }

    /// Stops the writers, and checks the logs through their leaders and on every replica.
    fn check(&mut self) {
        self.load.check(&self.client);
        if let Some(earlier) = &mut self.earlier_load {
            earlier.check(&self.client);
        }
        self.records += self.load.acknowledged().iter().sum::<usize>();
        for load in self.earlier_load.iter().chain([&self.load]) {
            for (log, history) in &load.logs {
                for &id in &self.map.group(log.group()).unwrap().nodes {
                    let address = &self.cluster.nodes[self.index_of(id)].address;
                    let records = wait_for(&format!("node {id} has all of {log:?}"), || {
                        Some(read_log(address, *log)).filter(|all| all.len() >= history.appends().0)
                    });
                    history.check(&records).unwrap_or_else(|error| panic!("node {id}: {error}"));
                }
            }
        }
    }

    fn change_logs(&mut self, round: u32) {
        self.check();
        for (log, _) in self.earlier_load.iter().flat_map(|load| &load.logs) {
            self.client.delete_log(*log).unwrap();
        }
        let load = Load::start(&self.cluster, &format!("round-{round}"), HOMES, APPEND_PAUSE);
        self.earlier_load = Some(std::mem::replace(&mut self.load, load));
        self.add_group(round);
    }

    /// Injects a fault while a group is created, and then writes to every added group.
    fn add_group(&mut self, round: u32) {
        let count = self.map.log_groups().count();
        if count < GROUPS_MAX {
            let line = format!("cluster set --groups {}", count + 1);
            self.wait("the setting is changed", |run| run.cluster.command(&line).is_ok());
            sleep(self.rng.between(Duration::ZERO, FAULT_DELAY_MAX));
            let fault = self.pick(&FAULTS);
            self.inject(fault);
        }
        for group in self.map.log_groups().skip(HOMES.into()) {
            self.load.spread_to(&self.client, &format!("round-{round}"), group, APPEND_PAUSE);
        }
        self.wait_for_appends();
    }
}

#[test]
fn joins_drains_kills_and_power_cuts_lose_nothing_acknowledged() {
    if !available() {
        return;
    }
    let time = Duration::from_secs(harness::scaled("LOGGOS_PLACEMENT_SECONDS", 15));
    let seed = harness::number("LOGGOS_PLACEMENT_SEED").unwrap_or_else(harness::seed_of_commit);
    println!("at least {time:?}, LOGGOS_PLACEMENT_SEED={seed}");
    let (mut run, mut rounds) = (Run::start(seed), 0_u32);
    run.settle();
    run.add_group(0);
    while run.began.elapsed() < time
        || (rounds < ROUNDS_TO_COVER && !run.missing_events().is_empty())
    {
        run.round();
        rounds += 1;
        if rounds.is_multiple_of(ROUNDS_PER_LOAD) {
            run.change_logs(rounds);
        }
    }
    run.settle();
    run.check();
    let Run { began, records, events, loss, .. } = &run;
    println!("{rounds} rounds in {:.0?}, {records} records; {events:?}; {loss:?}", began.elapsed());
    let missing = run.missing_events();
    assert!(missing.is_empty(), "these events never happened: {missing:?}");
}
