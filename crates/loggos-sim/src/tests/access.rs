//! A simulated cluster with TLS and access tokens, exposed to attacks and operator actions.
//!
//! Holders of tokens append and follow, in and out of their scope. Meanwhile the seed draws what
//! happens: a token is created or revoked, a certificate is replaced, a node is killed or presents
//! another node's certificate, a stranger claims a member's id or replays a connection.
//! `LOGGOS_ACCESS_SEEDS=1000 cargo test -p loggos-sim tests::access` runs more seeds.

mod link;
mod world;

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use loggos_client::ClientConnection;
use loggos_tls::{Certificates, Role};

use crate::parts::time::Time;
use link::{Link, Outcome};
use loggos_base::{
    AccessRequest, Action, AppendConditions, ClusterDigest, GroupId, LogConfig, LogId,
    MemberChange, Position, Quota, Secret, Token,
};
use loggos_io::{Clock, Net};
use loggos_node::wire::hello::encode_hello;
use loggos_node::wire::{
    ErrorCode, FrameEncoder, Hello, HelloRole, PROTOCOL_VERSION, ReadLevel, RefuseReason, Standing,
};
use loggos_security::{Authority, KeyKind, Validity};
use world::{CLUSTER, NODES, World, node_id, root_secret, valid};

const SEEDS: u64 = 8;
const ROUNDS: usize = 14;
const CREDIT_BYTES: u32 = 1 << 20;
/// The request quota of the greedy access token, shared by its `GREEDY_CONNECTIONS` connections.
const GREEDY_REQUESTS_PER_S: u64 = 100;
const GREEDY_CONNECTIONS: usize = 4;
/// The timeout for every wait in this test.
const WAIT_MAX: Duration = Duration::from_secs(20);
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    /// Appends to both logs, at the leader.
    Append,
    /// Follows both logs, at any node.
    Follow,
    /// Asks the first node for the tail as fast as it can.
    Ask,
}

/// A client that holds an access token, and keeps reconnecting.
struct Holder {
    token: usize,
    work: Work,
    link: Option<Link>,
    acts_at: Time,
    requests: u64,
    /// The number of successful handshakes.
    welcomes: u64,
    answers: u64,
    is_refused: bool,
    /// The last position that was pushed to it.
    seen: Option<Position>,
}

/// An issued access token. Its index appears in its name and in its holders' records.
struct Issued {
    secret: Secret,
    is_valid: bool,
    /// The position of a record that was proposed immediately after the token's revocation.
    revoked_before: Option<Position>,
}

struct Run {
    world: World,
    anonymous: Certificates,
    /// One log within the tokens' scope, and one outside it.
    logs: [LogId; 2],
    names: [String; 2],
    tokens: Vec<Issued>,
    holders: Vec<Holder>,
    /// The connection of the operator or the stranger that acts now.
    own: Option<Link>,
    markers: u64,
}

fn append(protocol: &mut ClientConnection<u64>, tag: u64, log: LogId, record: &str) {
    protocol.append(tag, log, AppendConditions::default(), &[record.as_bytes()]).unwrap();
}

impl Run {
    fn new(seed: u64) -> Run {
        let world = World::new(seed);
        let of_group =
            |name: &String| GroupId::of_log_name(name, world.group_count) == world.group();
        let names = ["own", "other"]
            .map(|stem| (0..).map(|n| format!("{stem}-{n}")).find(of_group).unwrap());
        let (anonymous, logs) = (world.authorities.certificates(None), [LogId(0); 2]);
        let (tokens, holders) = (Vec::new(), Vec::new());
        let mut run = Run { world, anonymous, logs, names, tokens, holders, own: None, markers: 0 };
        let raise = MemberChange::RaiseFeatureLevel(Token::FEATURE_LEVEL);
        run.operate(|protocol| _ = protocol.change_members(0, &raise, None).unwrap());
        run.logs = run.names.clone().map(|name| {
            match run
                .operate(|protocol| _ = protocol.create_log(0, &LogConfig::named(&name)).unwrap())
            {
                Outcome::Created(log) => log,
                other => panic!("{other:?}"),
            }
        });
        run
    }

    fn leader(&self) -> usize {
        (0..NODES).find(|index| self.world.node(*index).leads()).unwrap_or(0)
    }

    // ---- time passes ----------------------------------------------------------------------------

    fn step(&mut self) {
        let until = self.world.now() + Duration::from_millis(1);
        for event in self.world.step(until) {
            let links =
                self.holders.iter_mut().map(|holder| &mut holder.link).chain([&mut self.own]);
            links.flatten().for_each(|link| link.on_event(&event));
        }
        let mut holders = std::mem::take(&mut self.holders);
        holders.iter_mut().for_each(|holder| self.drive(holder));
        self.holders = holders;
        self.own.iter_mut().for_each(|link| link.flush(&mut self.world));
    }

    fn pass(&mut self, time: Duration) {
        let until = self.world.now() + time;
        self.wait("time passes", |run| run.world.now() >= until);
    }

    fn wait(&mut self, what: &str, is_done: impl Fn(&Run) -> bool) {
        let give_up = self.world.now() + WAIT_MAX;
        while !is_done(self) {
            assert!(self.world.now() < give_up, "waited in vain: {what}");
            self.step();
        }
    }

    fn drive(&mut self, holder: &mut Holder) {
        let (now, secret) = (self.world.now(), &self.tokens[holder.token].secret);
        let Some(link) = &mut holder.link else {
            if now >= holder.acts_at && !holder.is_refused {
                let node = match holder.work {
                    Work::Append => self.leader(),
                    Work::Follow => self.world.rng.below(NODES as u64) as usize,
                    Work::Ask => 0,
                };
                let secret = Some(secret.clone());
                holder.link =
                    Some(Link::dial(&mut self.world, node, Some(&self.anonymous), secret));
                holder.requests = 0;
            }
            return;
        };
        for (position, record) in link.records.drain(..) {
            assert!(!record.starts_with(b"other"), "a record out of the scope was sent");
            holder.seen = holder.seen.max(Some(position));
        }
        let outcomes = std::mem::take(&mut link.outcomes);
        holder.answers += outcomes.len() as u64;
        let has_lost_leader =
            outcomes.values().any(|of| *of == Outcome::Failed(ErrorCode::NotLeader));
        if link.is_closed || has_lost_leader {
            // A node that is behind may not know a new token yet.
            holder.is_refused = link.hello == Some(Err(RefuseReason::Unauthenticated))
                && !self.tokens[holder.token].is_valid;
            Net::close(self.world.callers(), link.conn);
            (holder.link, holder.acts_at) = (None, now + RECONNECT_PAUSE);
            return;
        }
        if link.is_ready() && link.protocol.can_submit() && now >= holder.acts_at {
            let (tag, protocol) = (holder.requests, &mut link.protocol);
            holder.welcomes += u64::from(tag == 0);
            match holder.work {
                Work::Append => {
                    let (is_other, token) = (tag % 8 == 7, holder.token);
                    append(
                        protocol,
                        tag,
                        self.logs[usize::from(is_other)],
                        &format!("token {token}"),
                    );
                    holder.acts_at =
                        now + self.world.rng.between(Duration::ZERO, Duration::from_millis(4));
                }
                Work::Follow if tag < 2 => {
                    let from = holder.seen.filter(|_| tag == 0).unwrap_or_default();
                    protocol.follow(tag, self.logs[tag as usize], from, CREDIT_BYTES).unwrap();
                }
                Work::Follow => {}
                Work::Ask => _ = protocol.tail(tag, self.logs[0], ReadLevel::Local).unwrap(),
            }
            holder.requests += 1;
        }
        link.flush(&mut self.world);
    }

    // ---- the operator ---------------------------------------------------------------------------

    fn hang_up(&mut self) -> Link {
        let link = self.own.take().unwrap();
        Net::close(self.world.callers(), link.conn);
        link
    }

    fn wait_for_own(&mut self, what: &str, is_done: impl Fn(&Link) -> bool) {
        self.wait(what, |run| run.own.as_ref().is_some_and(|link| link.is_closed || is_done(link)));
    }

    /// Sends requests with the root token on a new connection to the leader, and waits for them.
    fn attempt(&mut self, submit: impl FnOnce(&mut ClientConnection<u64>)) -> Link {
        let leader = self.leader();
        self.own =
            Some(Link::dial(&mut self.world, leader, Some(&self.anonymous), Some(root_secret())));
        self.wait_for_own("a welcome", Link::is_ready);
        if let Some(link) = self.own.as_mut().filter(|link| link.is_ready()) {
            submit(&mut link.protocol);
        }
        self.wait_for_own("the answers", |link| link.protocol.inflight_count() == 0);
        self.hang_up()
    }

    /// Repeats a request, whose tag is 0, until it succeeds.
    fn operate(&mut self, mut submit: impl FnMut(&mut ClientConnection<u64>)) -> Outcome {
        let give_up = self.world.now() + WAIT_MAX;
        loop {
            match self.attempt(&mut submit).outcomes.remove(&0) {
                failed @ (None | Some(Outcome::Failed(_))) => {
                    assert!(self.world.now() < give_up, "{failed:?}")
                }
                Some(outcome) => return outcome,
            }
            self.pass(RECONNECT_PAUSE);
        }
    }

    /// Appends a unique marker record, and returns its position.
    fn mark(&mut self, which: usize) -> Position {
        let (log, stem, mut markers) = (self.logs[which], ["marker", "other"][which], self.markers);
        let outcome = self.operate(|protocol| {
            markers += 1;
            append(protocol, 0, log, &format!("{stem} {markers}"));
        });
        self.markers = markers;
        let Outcome::Appended(position) = outcome else { panic!("{outcome:?}") };
        position
    }

    fn create_token(&mut self, settings: Token, works: &[Work]) {
        let number = self.tokens.len();
        let (actions, logs) = (vec![Action::Append, Action::Read], vec![self.names[0].clone()]);
        let token = Token { name: format!("token-{number}"), actions, logs, ..settings };
        let (secret, is_valid) =
            (Secret::of_random([number as u8 + 1; 32]), token.expires_ms.is_none());
        let create = AccessRequest::Create(token, secret.clone());
        self.operate(|protocol| _ = protocol.access(0, &create).unwrap());
        self.tokens.push(Issued { secret, is_valid, revoked_before: None });
        self.holders.extend(works.iter().map(|&work| Holder {
            token: number,
            work,
            link: None,
            acts_at: self.world.now(),
            requests: 0,
            welcomes: 0,
            answers: 0,
            is_refused: false,
            seen: None,
        }));
    }

    /// Creates an access token, and revokes it while its holders are using it.
    fn create_and_revoke(&mut self) {
        let number = self.tokens.len();
        self.create_token(
            Token::default(),
            &[Work::Append, Work::Append, Work::Follow, Work::Follow],
        );
        self.wait("its holders are served", |run| {
            let mut own = run.holders.iter().filter(|holder| holder.token == number);
            own.all(|holder| holder.work == Work::Append || holder.seen.is_some())
        });
        if self.world.rng.below(3) == 0 {
            self.restart_any();
        }
        self.tokens[number].is_valid = false;
        let (revoke, log) = (AccessRequest::Revoke(format!("token-{number}")), self.logs[0]);
        let give_up = self.world.now() + WAIT_MAX;
        let position = loop {
            let link = self.attempt(|protocol| {
                protocol.access(0, &revoke).unwrap();
                append(protocol, 1, log, "revoked");
            });
            match (link.outcomes.get(&0), link.outcomes.get(&1)) {
                (Some(Outcome::Done), Some(Outcome::Appended(position))) => break *position,
                (Some(Outcome::Failed(ErrorCode::NoSuchToken)), _) => break self.mark(0),
                failed => assert!(self.world.now() < give_up, "{failed:?}"),
            }
            self.pass(RECONNECT_PAUSE);
        };
        self.tokens[number].revoked_before = Some(position);
    }

    fn restart_any(&mut self) {
        let index = self.world.rng.below(NODES as u64) as usize;
        self.world.restart(index, node_id(index));
    }

    // ---- attacks --------------------------------------------------------------------------------

    /// A stranger claims a member's id, using each kind of wrong certificate.
    fn claim_an_id(&mut self) {
        let target = self.world.rng.below(NODES as u64) as usize;
        let [to, claimed, third] = [0, 1, 2].map(|step| node_id((target + step) % NODES));
        let (authorities, claim) = (&self.world.authorities, || Role::Node(claimed));
        let own = &authorities.trusted[0];
        let unknown = Authority::generate(CLUSTER, KeyKind::Ed25519).unwrap();
        // The same authority may serve two clusters.
        let neighbour =
            Authority::of_key("neighbour", &own.certificate(valid()).unwrap().key).unwrap();
        let (now, two_days) = (SystemTime::now(), Duration::from_hours(48));
        let shown = [
            None,
            Some((own, Role::Node(third), valid())),
            Some((own, Role::Client(format!("node/{claimed}")), valid())),
            Some((&unknown, claim(), valid())),
            Some((&neighbour, claim(), valid())),
            Some((own, claim(), Validity::days(1, Some(now - two_days)))),
            Some((own, claim(), Validity::days(1, Some(now + two_days)))),
        ];
        let shown = shown.map(|own| Some(authorities.certificates(own)));
        let role = HelloRole::Peer {
            node: claimed,
            to,
            members_digest: 0,
            group_count: self.world.group_count,
            standing: Standing::default(),
            pending: None,
            configuration: None,
            feature_level_max: 0,
        };
        let (cluster, group, token) =
            (Some(ClusterDigest::of_name(CLUSTER)), self.world.group(), None);
        let hello = Hello { protocol_version: PROTOCOL_VERSION, cluster, role, group, token };
        for certificates in shown.iter().chain([&None]) {
            let mut link = Link::dial(&mut self.world, target, certificates.as_ref(), None);
            link.unsent.clear();
            encode_hello(&hello, &mut FrameEncoder::new(), &mut link.unsent);
            self.own = Some(link);
            self.wait_for_own("a refusal", |link| link.hello.is_some());
            // Any other reply would mean that the node processed the hello despite the certificate.
            let answer = self.hang_up().hello;
            let is_refused = |reason| answer == Some(Err(reason));
            let is_early =
                is_refused(RefuseReason::WrongCertificate) || is_refused(RefuseReason::TlsRequired);
            assert!(answer.is_none() || is_early, "a stranger's hello is answered with {answer:?}");
        }
    }

    /// Restarts a member with another member's certificate, and checks that its peers reject it.
    fn swap_certificate(&mut self) {
        let index = self.world.rng.below(NODES as u64) as usize;
        self.world.restart(index, node_id((index + 1) % NODES));
        self.pass(Duration::from_secs(1));
        assert_eq!(
            self.world.node(index).core().leader(),
            None,
            "a node with a wrong certificate is heard"
        );
        self.world.restart(index, node_id(index));
    }

    /// Replays a recording of the operator's connection: handshake, access token and append.
    fn replay(&mut self) {
        self.markers += 1;
        let (log, record) = (self.logs[0], format!("marker {}", self.markers));
        let (recorded, leader) =
            (self.attempt(|protocol| append(protocol, 0, log, &record)), self.leader());
        let mut link = Link::dial(&mut self.world, leader, None, None);
        link.unsent = recorded.sent;
        self.own = Some(link);
        self.wait_for_own("the replay is cut off", |_| false);
        assert_eq!(self.hang_up().hello, None);
    }

    // ---- what must hold -------------------------------------------------------------------------

    fn read_all(&mut self, which: usize) -> Vec<(Position, Vec<u8>)> {
        let (last, leader) = (self.mark(which), self.leader());
        self.own =
            Some(Link::dial(&mut self.world, leader, Some(&self.anonymous), Some(root_secret())));
        self.wait_for_own("a welcome", Link::is_ready);
        let protocol = &mut self.own.as_mut().unwrap().protocol;
        protocol.follow(0, self.logs[which], Position(0), CREDIT_BYTES).unwrap();
        self.wait_for_own("the whole log", |link| link.records.len() as u64 > last.0);
        self.hang_up().records
    }

    fn check(&mut self, greedy_since: Time) {
        self.wait("revoked and expired tokens are refused", |run| {
            run.holders.iter().all(|holder| holder.is_refused || run.tokens[holder.token].is_valid)
        });
        let other = self.read_all(1);
        assert!(
            other.iter().all(|(_, record)| record.starts_with(b"other")),
            "appended out of scope"
        );
        let (own, mut markers) = (self.read_all(0), BTreeSet::new());
        for (position, record) in &own {
            match str::from_utf8(record).unwrap().split_once(' ') {
                Some(("token", number)) => {
                    let revoked = self.tokens[number.parse::<usize>().unwrap()].revoked_before;
                    assert!(
                        revoked.is_none_or(|revoked| *position < revoked),
                        "a revoked token appends"
                    );
                }
                Some((_, number)) => assert!(markers.insert(number), "a replay has appended"),
                None => {}
            }
        }
        for Holder { token, seen, .. } in &self.holders {
            let revoked = self.tokens[*token].revoked_before;
            assert!(revoked.is_none() || *seen < revoked, "a revoked token is sent later records");
        }
        let greedy = self.holders.iter().filter(|holder| holder.work == Work::Ask);
        let (answers, welcomes) =
            greedy.fold((0, 0), |sum, of| (sum.0 + of.answers, sum.1 + of.welcomes));
        let paid =
            self.world.now().since(greedy_since).as_millis() as u64 * GREEDY_REQUESTS_PER_S / 1000;
        assert!(
            (paid / 8..=paid + welcomes).contains(&answers),
            "{answers} answers, {paid} paid for"
        );
        let secrets =
            self.tokens.iter().take(2).map(|token| token.secret.clone()).chain([root_secret()]);
        assert!(
            !secrets.into_iter().any(|secret| self.world.is_on_disk(secret.expose().as_bytes()))
        );

        for link in self.holders.drain(..).filter_map(|holder| holder.link) {
            Net::close(self.world.callers(), link.conn);
        }
        self.wait("only members are left", |run| {
            run.world.tls_connections_max() <= 2 * (NODES - 1)
        });
    }
}

/// Runs one seed, and returns its end time as a fingerprint of the run.
fn run_seed(seed: u64) -> Time {
    let mut run = Run::new(seed);
    run.mark(1);
    let quota = Quota { requests_per_s: Some(GREEDY_REQUESTS_PER_S), ..Quota::default() };
    let greedy_since = run.world.now();
    run.create_token(Token { quota, ..Token::default() }, &[Work::Ask; GREEDY_CONNECTIONS]);
    let expires_ms = Some(run.world.callers().time_of_day_ms() + 1000);
    run.create_token(Token { expires_ms, ..Token::default() }, &[Work::Append, Work::Follow]);
    for _ in 0..ROUNDS {
        match run.world.rng.below(9) {
            0..3 => run.create_and_revoke(),
            3 | 4 => (0..NODES).for_each(|index| run.world.rotate(index)),
            5 => run.restart_any(),
            6 => run.claim_an_id(),
            7 => run.swap_certificate(),
            _ => run.replay(),
        }
        run.mark(0);
    }
    run.check(greedy_since);
    run.world.now()
}

#[test]
fn access_holds_under_attack() {
    let seeds = std::env::var("LOGGOS_ACCESS_SEEDS").map_or(SEEDS, |text| text.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        run_seed(seed);
    }
}

#[test]
fn a_seed_repeats_its_run() {
    assert_eq!(run_seed(SEEDS + 1), run_seed(SEEDS + 1));
}

#[cfg(feature = "mutants")]
#[test]
fn every_access_mutant_is_caught() {
    use loggos_mutants::{Mutant, is_caught};
    for mutant in [
        Mutant::MemberIdUnchecked,
        Mutant::TokenCheckedAtProposalOnly,
        Mutant::AppendScopeUnchecked,
        Mutant::ReadScopeUnchecked,
        Mutant::RevokedTokenServed,
        Mutant::QuotaPerConnection,
    ] {
        assert!(is_caught(mutant, || (0..SEEDS).for_each(|seed| _ = run_seed(seed))), "{mutant:?}");
    }
}
