//! The search, which visits each reachable world once.
//!
//! Replica states and messages are numbered as they are found. Each transition of a replica is
//! computed once and memoized, so a step between worlds only manipulates numbers.
//!
//! Two rules reduce the number of worlds. They lose nothing, because every message and every
//! bounded event is optional:
//!
//! - A delivery that only triggers replies, without changing a replica, is applied at once. The
//!   world with the replies can reach every state that the world without them can.
//! - A world whose replicas are in the same states as in a known one, and which has no message and
//!   no event that the known one lacks, is skipped.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use loggos_paxos::Message;

use super::local::{Event, File, Local, Next, Tag};
use super::world::{Budget, MessageSet, World, WorldState, check, check_one_proposal};
use super::{Bounds, Checks, Progress, REPLICAS_MAX, Report, Violation};

/// Worlds between two reports of progress.
const PROGRESS_WORLDS: usize = 1 << 14;

/// The keys are not adversarial, so a fast hash is safe.
type Map<K, V> = rustc_hash::FxHashMap<K, V>;

/// A step: what happens, to which replica, and whether its writes wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Step {
    replica: u8,
    delay: bool,
    action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Action {
    Campaign,
    Propose,
    Change,
    Transfer(u8),
    Durable(File),
    Crash,
    /// Deliver the message of this number.
    Deliver(u16),
}

/// The result of one step: the replica's next state, and its messages.
#[derive(Clone)]
struct Outcome {
    replica: u32,
    /// Where its messages are in [`Search::sent`].
    sent: Range<u32>,
    delayed: bool,
}

/// The maximum number of actions per replica, excluding deliveries: six fixed ones, and a transfer
/// to each replica.
const ACTIONS_MAX: usize = 6 + REPLICAS_MAX;

struct Envelope {
    from: usize,
    to: usize,
    message: Message<Tag>,
}

/// A step that breaks a property, and how.
type BrokenStep = (Step, String);

/// The last steps of a schedule that breaks a property, and how.
type Schedule = (Vec<Step>, String);

struct Search<'a> {
    bounds: &'a Bounds,
    locals: Vec<Local>,
    local_numbers: Map<Box<[u8]>, u32>,
    messages: Vec<Envelope>,
    /// By replica: the messages that are addressed to it.
    addressed: [MessageSet; REPLICAS_MAX],
    message_numbers: HashMap<(usize, usize, Message<Tag>), u16>,
    /// By replica state. A world looks up many steps of the same few states, so a small table for
    /// each state stays in the processor's cache where a single large one would not.
    outcomes: Vec<Map<Step, Outcome>>,
    /// The numbers of the messages that the outcomes send.
    sent: Vec<u16>,
    /// The steps that break a property of one replica, by its state.
    broken: Map<(u32, Step), String>,
    /// Maps each combination of replica states to its number of chosen slots, and to its worlds
    /// that no other world covers.
    known: Map<[u32; REPLICAS_MAX], (usize, Vec<WorldState>)>,
    /// For each world in order of discovery, its predecessor and the step that led from there.
    origins: Vec<(u32, Step)>,
    waiting: Vec<(World, u32, u32)>,
    report: Report,
}

/// Explores every world within `bounds`, and stops at the first violation. `progress` is called
/// now and then.
///
/// # Panics
/// When the bounds are out of range: fewer than two replicas or more than [`REPLICAS_MAX`], or
/// more proposers than replicas.
pub fn explore(bounds: &Bounds, progress: &mut dyn FnMut(Progress)) -> Report {
    assert!((2..=REPLICAS_MAX).contains(&bounds.replicas), "2 to {REPLICAS_MAX} replicas");
    assert!((1..=bounds.replicas).contains(&bounds.proposers), "proposers are replicas");
    let mut search = Search::new(bounds);
    search.run(progress);
    search.report
}

impl Search<'_> {
    fn new(bounds: &Bounds) -> Search<'_> {
        let report = Report {
            worlds: 0,
            steps: 0,
            replica_states: 0,
            combinations: 0,
            messages: 0,
            worlds_chosen: [0; 2],
            depth: 0,
            complete: false,
            violation: None,
        };
        let mut search = Search {
            bounds,
            locals: Vec::new(),
            local_numbers: Map::default(),
            messages: Vec::new(),
            addressed: Default::default(),
            message_numbers: HashMap::new(),
            outcomes: Vec::new(),
            sent: Vec::new(),
            broken: Map::default(),
            known: Map::default(),
            origins: Vec::new(),
            waiting: Vec::new(),
            report,
        };
        let first = search.first_world();
        let start = Step { replica: 0, delay: false, action: Action::Propose };
        search.known.insert(first.replicas, (0, vec![first.rest.clone()]));
        search.origins.push((0, start));
        search.waiting.push((first, 0, 0));
        search
    }

    fn first_world(&mut self) -> World {
        let mut replicas = [0; REPLICAS_MAX];
        for (index, replica) in replicas.iter_mut().enumerate().take(self.bounds.replicas) {
            *replica = self.number_local(Local::new(index, self.bounds));
        }
        let rest =
            WorldState { left: Budget::new(self.bounds), messages_sent: MessageSet::default() };
        let world = World { replicas, rest };
        if self.bounds.elected { self.elect(world) } else { world }
    }

    /// The first replica campaigns, and every message arrives.
    fn elect(&mut self, mut world: World) -> World {
        let left = world.rest.left;
        world.rest.left.campaigns += 1;
        let campaign = Step { replica: 0, delay: false, action: Action::Campaign };
        let mut steps = vec![campaign];
        while let Some(step) = steps.pop() {
            let next = self.step(&world, step).expect("a peaceful election breaks nothing");
            let Some(next) = next else { continue };
            let fresh =
                next.rest.messages_sent.iter().filter(|new| !world.rest.messages_sent.has(*new));
            steps.extend(fresh.map(|message| self.delivery(message)));
            world = next;
        }
        world.rest.left = left;
        let open = world.rest.messages_sent.iter().collect();
        self.close(world, open).expect("a peaceful election breaks nothing")
    }

    fn run(&mut self, progress: &mut dyn FnMut(Progress)) {
        let mut told = 0;
        loop {
            // Depth first: that takes little memory beside the visited worlds.
            let next = self.waiting.pop();
            let Some((world, number, depth)) = next else {
                self.report.complete = true;
                break;
            };
            // A world found since this one was queued may cover it.
            if !self.known[&world.replicas].1.contains(&world.rest) {
                continue;
            }
            self.report.depth = self.report.depth.max(depth as usize);
            if let Err((last, what)) = self.expand(&world, number, depth) {
                let steps = self.shrink(self.steps_to(number, last), &what);
                let schedule = steps.iter().map(|step| self.show(*step)).collect();
                self.report.violation = Some(Violation { what, schedule });
                break;
            }
            let worlds = self.origins.len();
            if worlds >= told + PROGRESS_WORLDS {
                told = worlds;
                let waiting = self.waiting.len();
                progress(Progress { worlds, waiting, depth: depth as usize });
            }
            if worlds >= self.bounds.worlds_max {
                break;
            }
        }
        self.report.worlds = self.origins.len();
        self.report.combinations = self.known.len();
        self.report.replica_states = self.locals.len();
        self.report.messages = self.messages.len();
    }

    // ---- numbers ----

    fn number_local(&mut self, local: Local) -> u32 {
        match self.local_numbers.entry(local.key()) {
            Entry::Occupied(entry) => *entry.get(),
            Entry::Vacant(entry) => {
                let number = self.locals.len() as u32;
                entry.insert(number);
                self.locals.push(local);
                self.outcomes.push(Map::default());
                number
            }
        }
    }

    fn number_message(&mut self, from: usize, to: usize, message: Message<Tag>) -> u16 {
        let next = u16::try_from(self.messages.len());
        *self.message_numbers.entry((from, to, message)).or_insert_with_key(|(_, _, message)| {
            let number = next.expect("small worlds have few different messages");
            self.messages.push(Envelope { from, to, message: message.clone() });
            self.addressed[to].add(number);
            number
        })
    }

    // ---- one replica ----

    /// Returns the memoized outcome of `step` in replica state `number`.
    fn outcome(&mut self, number: u32, step: Step) -> Result<Outcome, BrokenStep> {
        match self.outcomes[number as usize].get(&step) {
            Some(outcome) => Ok(outcome.clone()),
            None => self.remember(number, step).map_err(|what| (step, what)),
        }
    }

    #[cold]
    fn remember(&mut self, number: u32, step: Step) -> Result<Outcome, String> {
        if let Some(what) = self.broken.get(&(number, step)) {
            return Err(what.clone());
        }
        let outcome = self.compute(number, step).inspect_err(|what| {
            self.broken.insert((number, step), what.clone());
        })?;
        self.outcomes[number as usize].insert(step, outcome.clone());
        Ok(outcome)
    }

    fn sent_by(&self, outcome: &Outcome) -> &[u16] {
        &self.sent[outcome.sent.start as usize..outcome.sent.end as usize]
    }

    fn compute(&mut self, number: u32, step: Step) -> Result<Outcome, String> {
        let event = self.event(step.action);
        let local = &self.locals[number as usize];
        let replica = usize::from(step.replica);
        // An assertion of the core is a violation like any other. (Where panics abort, the process
        // ends with its message.)
        let next = catch_unwind(AssertUnwindSafe(|| local.after(&event, step.delay, self.bounds)));
        let next = next.unwrap_or_else(|panic| Err(format!("panics: {}", text_of(&*panic))));
        let next = next.map_err(|what| format!("replica {}: {what}", replica + 1));
        let Next { local, sent, delayed } = next?;
        let mut numbers: Vec<u16> = Vec::new();
        for (to, message) in sent {
            numbers.push(self.number_message(replica, to, message));
        }
        numbers.sort_unstable();
        numbers.dedup();
        let start = self.sent.len() as u32;
        self.sent.extend(numbers);
        let end = u32::try_from(self.sent.len()).expect("small worlds send few messages");
        Ok(Outcome { replica: self.number_local(local), sent: start..end, delayed })
    }

    fn event(&self, action: Action) -> Event {
        match action {
            Action::Campaign => Event::Campaign,
            Action::Propose => Event::Propose,
            Action::Change => Event::Change,
            Action::Transfer(to) => Event::Transfer(usize::from(to)),
            Action::Durable(file) => Event::Durable(file),
            Action::Crash => Event::Crash,
            Action::Deliver(number) => {
                let envelope = &self.messages[usize::from(number)];
                Event::Deliver(envelope.from, envelope.message.clone())
            }
        }
    }

    fn delivery(&self, message: u16) -> Step {
        let replica = self.messages[usize::from(message)].to as u8;
        Step { replica, delay: false, action: Action::Deliver(message) }
    }

    // ---- worlds ----

    /// Finds every world that is one step away.
    fn expand(&mut self, world: &World, number: u32, depth: u32) -> Result<(), Schedule> {
        for replica in 0..self.bounds.replicas {
            for action in self.actions(world, replica).into_iter().flatten() {
                let step = Step { replica: replica as u8, delay: false, action };
                self.take(world, number, depth, step)?;
            }
        }
        for message in world.rest.messages_sent.iter() {
            self.take(world, number, depth, self.delivery(message))?;
        }
        Ok(())
    }

    /// The actions that are enabled for the replica, excluding deliveries.
    fn actions(&self, world: &World, replica: usize) -> [Option<Action>; ACTIONS_MAX] {
        let local = &self.locals[world.replicas[replica] as usize];
        let left = world.rest.left;
        let proposer = replica < self.bounds.proposers;
        let proposes = proposer && left.proposals > 0 && local.can_propose(self.bounds);
        let mut actions = [None; ACTIONS_MAX];
        actions[..6].copy_from_slice(&[
            (proposer && left.campaigns > 0).then_some(Action::Campaign),
            proposes.then_some(Action::Propose),
            (proposes && local.epoch() + 1 < self.bounds.epochs.len()).then_some(Action::Change),
            local.waits_for(File::Promise).then_some(Action::Durable(File::Promise)),
            local.waits_for(File::Log).then_some(Action::Durable(File::Log)),
            (left.crashes > 0).then_some(Action::Crash),
        ]);
        if left.transfers > 0 && local.leads() {
            for (to, action) in actions[6..][..self.bounds.replicas].iter_mut().enumerate() {
                *action = Some(Action::Transfer(to as u8));
            }
        }
        actions
    }

    /// Explores the step twice: with immediately durable writes, and with delayed ones.
    fn take(&mut self, world: &World, number: u32, depth: u32, step: Step) -> Result<(), Schedule> {
        for delay in [false, true] {
            let step = Step { delay, ..step };
            let next = self.step(world, step).map_err(|(step, what)| (vec![step], what))?;
            let Some(next) = next else { continue };
            self.report.steps += 1;
            let covered = self
                .known
                .get(&next.replicas)
                .is_some_and(|(_, known)| known.iter().any(|known| known.covers(&next.rest)));
            if covered {
                continue;
            }
            let open = self.opened(&next, world, step);
            let next = self.close(next, open);
            let next = next.map_err(|(answer, what)| (vec![step, answer], what))?;
            self.arrive(next, number, depth, step).map_err(|what| (vec![step], what))?;
        }
        Ok(())
    }

    /// The world after the step; none when nothing changes or the step is not possible.
    fn step(&mut self, world: &World, step: Step) -> Result<Option<World>, BrokenStep> {
        let replica = usize::from(step.replica);
        let mut left = world.rest.left;
        let counts = [
            (step.action == Action::Campaign, &mut left.campaigns),
            (matches!(step.action, Action::Propose | Action::Change), &mut left.proposals),
            (step.action == Action::Crash, &mut left.crashes),
            (matches!(step.action, Action::Transfer(_)), &mut left.transfers),
            (step.delay, &mut left.delays),
        ];
        for (_, count) in counts.into_iter().filter(|(counts, _)| *counts) {
            let Some(fewer) = count.checked_sub(1) else { return Ok(None) };
            *count = fewer;
        }
        let outcome = self.outcome(world.replicas[replica], step)?;
        let unchanged = outcome.replica == world.replicas[replica];
        if step.delay && !outcome.delayed
            || unchanged
                && self
                    .sent_by(&outcome)
                    .iter()
                    .all(|message| world.rest.messages_sent.has(*message))
        {
            return Ok(None);
        }
        let mut next = World { replicas: world.replicas, rest: world.rest.clone() };
        next.replicas[replica] = outcome.replica;
        next.rest.left = left;
        for message in self.sent_by(&outcome) {
            self.check_transfer_target(&next, *message).map_err(|what| (step, what))?;
            self.send(&mut next.rest.messages_sent, *message).map_err(|what| (step, what))?;
        }
        Ok(Some(next))
    }

    /// The target of a transfer holds everything that was proposed, or knows it to be chosen.
    fn check_transfer_target(&self, world: &World, message: u16) -> Result<(), String> {
        let Envelope { to, message, .. } = &self.messages[usize::from(message)];
        let Message::TimeoutNow { chosen, .. } = message else { return Ok(()) };
        let target = &self.locals[world.replicas[*to] as usize];
        let known = target.reported_chosen.len() as u64;
        let holds = |slot: u64| target.accepted.iter().any(|(held, ..)| held.0 == slot);
        let lacks = |slot: &u64| *slot > known && !holds(*slot);
        match (1..=chosen.0).find(lacks) {
            Some(slot) if self.bounds.checks == Checks::All => {
                Err(format!("replica {} is to take over without slot {slot}", to + 1))
            }
            _ => Ok(()),
        }
    }

    /// Adds a message, and returns whether it is new.
    fn send(&self, messages_sent: &mut MessageSet, message: u16) -> Result<bool, String> {
        let envelope = |number: u16| &self.messages[usize::from(number)].message;
        if !messages_sent.add(message) {
            return Ok(false);
        }
        if self.bounds.checks == Checks::All {
            check_one_proposal(envelope(message), messages_sent.iter().map(envelope))?;
        }
        Ok(true)
    }

    /// The messages that may trigger new replies after `step` has led from the closed world
    /// `before` to `world`.
    fn opened(&self, world: &World, before: &World, step: Step) -> Vec<u16> {
        let messages_sent = &world.rest.messages_sent;
        let addressed = &self.addressed[usize::from(step.replica)];
        let mut open: Vec<u16> = messages_sent.iter_and(addressed).collect();
        open.extend(
            messages_sent.iter().filter(|message| !before.rest.messages_sent.has(*message)),
        );
        open
    }

    /// Closes a world: delivers each message in `open` that triggers replies without changing a
    /// replica, and repeats this for the replies.
    fn close(&mut self, mut world: World, mut open: Vec<u16>) -> Result<World, BrokenStep> {
        while let Some(message) = open.pop() {
            let step = self.delivery(message);
            let number = world.replicas[usize::from(step.replica)];
            let outcome = self.outcome(number, step)?;
            if outcome.replica != number {
                continue;
            }
            for sent in self.sent_by(&outcome) {
                let messages_sent = &mut world.rest.messages_sent;
                if self.send(messages_sent, *sent).map_err(|what| (step, what))? {
                    open.push(*sent);
                }
            }
        }
        Ok(world)
    }

    /// Remembers a closed world, unless a known one covers it.
    fn arrive(&mut self, world: World, from: u32, depth: u32, step: Step) -> Result<(), String> {
        let chosen = match self.known.entry(world.replicas) {
            Entry::Occupied(mut entry) => {
                let (chosen, known) = entry.get_mut();
                if known.iter().any(|known| known.covers(&world.rest)) {
                    return Ok(());
                }
                known.retain(|known| !world.rest.covers(known));
                known.push(world.rest.clone());
                *chosen
            }
            Entry::Vacant(entry) => {
                let numbers = &world.replicas[..self.bounds.replicas];
                let local = |number: &u32| &self.locals[*number as usize];
                let locals: Vec<&Local> = numbers.iter().map(local).collect();
                let chosen = check(&locals, self.bounds)?;
                entry.insert((chosen, vec![world.rest.clone()]));
                chosen
            }
        };
        for (index, worlds) in self.report.worlds_chosen.iter_mut().enumerate() {
            *worlds += usize::from(chosen > index);
        }
        let found = self.origins.len() as u32;
        self.origins.push((from, step));
        self.waiting.push((world, found, depth + 1));
        Ok(())
    }

    // ---- the way to a violation ----

    /// The steps that led to world `number`, followed by `last`.
    fn steps_to(&self, mut number: u32, last: Vec<Step>) -> Vec<Step> {
        let mut steps = Vec::new();
        while number != 0 {
            let (before, step) = self.origins[number as usize];
            steps.push(step);
            number = before;
        }
        steps.reverse();
        steps.extend(last);
        steps
    }

    /// Minimizes a schedule, so that its last step violates the property and no single step can be
    /// removed. `steps` are the transitions between closed worlds.
    fn shrink(&mut self, steps: Vec<Step>, what: &str) -> Vec<Step> {
        let mut schedule = self.with_answers(&steps);
        loop {
            let length = schedule.len();
            // Go backwards, so that effects are removed before their causes.
            for index in (0..length).rev() {
                let mut shorter = schedule.clone();
                shorter.remove(index);
                if self.breaks(&shorter, what) {
                    schedule = shorter;
                }
            }
            if schedule.len() == length {
                return schedule;
            }
        }
    }

    /// Expands `steps` with the implicit deliveries that `close` made between them.
    fn with_answers(&mut self, steps: &[Step]) -> Vec<Step> {
        let mut all = Vec::new();
        let mut world = self.first_world();
        for step in steps {
            let mut open: Vec<u16> = world.rest.messages_sent.iter().collect();
            while let Some(message) = open.pop() {
                let answer = self.delivery(message);
                let before = world.replicas;
                let Ok(Some(next)) = self.step(&world, answer) else { continue };
                if next.replicas == before {
                    all.push(answer);
                    let fresh = next
                        .rest
                        .messages_sent
                        .iter()
                        .filter(|m| !world.rest.messages_sent.has(*m));
                    open.extend(fresh);
                    world = next;
                }
            }
            all.push(*step);
            if let Ok(Some(next)) = self.step(&world, *step) {
                world = next;
            }
        }
        all
    }

    /// Whether the schedule is possible and its last step, and no earlier one, breaks the property.
    fn breaks(&mut self, schedule: &[Step], what: &str) -> bool {
        let mut world = self.first_world();
        for (index, step) in schedule.iter().enumerate() {
            let known = match step.action {
                Action::Deliver(message) => world.rest.messages_sent.has(message),
                action => self.actions(&world, usize::from(step.replica)).contains(&Some(action)),
            };
            if !known {
                return false;
            }
            let result = self.step(&world, *step).and_then(|next| match next {
                None => Ok(None),
                Some(next) => {
                    let numbers = &next.replicas[..self.bounds.replicas];
                    let local = |number: &u32| &self.locals[*number as usize];
                    let locals: Vec<&Local> = numbers.iter().map(local).collect();
                    check(&locals, self.bounds).map_err(|what| (*step, what))?;
                    Ok(Some(next))
                }
            });
            match result {
                Err((_, broken)) => return index + 1 == schedule.len() && broken == what,
                Ok(Some(next)) => world = next,
                Ok(None) => {}
            }
        }
        false
    }

    fn show(&self, step: Step) -> String {
        let replica = step.replica + 1;
        let what = match self.event(step.action) {
            Event::Campaign => format!("{replica} campaigns"),
            Event::Transfer(to) => format!("{replica} is to transfer to {}", to + 1),
            Event::Change => format!("{replica} proposes the next voters"),
            Event::Propose => format!("{replica} proposes a client's value"),
            Event::Durable(file) => format!("{replica}'s oldest write is durable: {file:?}"),
            Event::Crash => format!("{replica} crashes and starts again"),
            Event::Deliver(from, message) => format!("{} -> {replica} {message}", from + 1),
        };
        let waits = if step.delay { " (its writes wait)" } else { "" };
        format!("{what}{waits}")
    }
}

fn text_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    text.unwrap_or_else(|| "with something that is no text".to_owned())
}
