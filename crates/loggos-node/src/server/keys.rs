//! Key space requests. Changes go to the node, queries are answered from the applied state, and
//! watch queries wait for an event.
//!
//! Owned by the [`super::Server`]. A watch is a series of queries, each of which states where to
//! resume, so a failover loses no watch state. Guarantee: every waiting query gets exactly one
//! reply, and the number of waiting queries is limited.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use loggos_base::{Action, GroupId, Instant, Token, TokenId};
use loggos_budget::{Charge, Lasting};
use loggos_io::ConnId;
use loggos_protocol::kv::{
    ALL_SPACES, Compare, Encoded, EventPage, EventQuery, FEATURE_LEVEL, Op, Outcome, Query,
    QueryRequest, Reply, Revision, SpaceRequest, Txn,
};
use loggos_state::{RepliesFull, permits, permits_change};

use super::ServerLimits;
use super::clients::Clients;
use super::commands::invalid_argument;
use super::error::RequestError;
use crate::node::Node;
use crate::wire::{ErrorCode, RequestId, Response};

/// The longest that a query may wait for an event.
const WAIT_MAX: Duration = Duration::from_mins(1);
/// The largest reply that is still queued for a client whose reply queue is full.
const SMALL_REPLY_BYTES: usize = 4096;

/// The memory of a waiting query, without its keys, its operations and the name of its key space.
const QUERY_BYTES: usize = 256;

/// Roughly how many changes the woken queries may scan in one turn. This takes a few milliseconds.
const CHANGES_PER_TURN_MAX: usize = 64 * 1024;

/// A connection, and the number of its request.
type Asker = (ConnId, RequestId);

fn check_space(node: &Node, space: &str, is_permitted: bool) -> Result<(), RequestError> {
    let group = GroupId::of_log_name(space, node.identity().group_count);
    if group != node.options().group && space != ALL_SPACES {
        let text = format!("the key space {space:?} is in group {group}");
        return Err(RequestError::new(ErrorCode::BadRequest, text));
    }
    if !is_permitted {
        let text = format!("the token does not permit that in the key space {space:?}");
        return Err(RequestError::new(ErrorCode::Denied, text));
    }
    Ok(())
}

/// Validates a change as far as possible before it is proposed.
pub(super) fn check_change(
    node: &Node,
    limits: &ServerLimits,
    (owner, token): (TokenId, Option<&Token>),
    block: &[u8],
) -> Result<(), RequestError> {
    let request = SpaceRequest::from_block(block).filter(|of| of.validate().is_ok());
    let request = request.ok_or_else(|| invalid_argument("the change of keys is malformed"))?;
    check_space(node, &request.space, token.is_none_or(|token| permits_change(token, &request)))?;
    if block.len() > node.options().large_append_bytes_max() {
        return Err(RequestError::new(ErrorCode::TooLarge, "the change is over this node's limit"));
    }
    let level = match request.feature_level(block.len()) {
        FEATURE_LEVEL => limits.keys_feature_level,
        _ => limits.extended_keys_feature_level,
    };
    if node.feature_level() >= level {
        return if node.leads() { check_room(node, owner, &request) } else { Ok(()) };
    }
    // Redirect to the leader, because a follower's feature level may be out of date.
    if !node.leads() {
        return Err(node.gate().not_leader().into());
    }
    let needs = if level == FEATURE_LEVEL { "keys need" } else { "this change needs" };
    let text = format!("{needs} feature level {level}: run `loggos cluster upgrade --finalize`");
    Err(RequestError::new(ErrorCode::Unsupported, text))
}

/// Rejects a change that would exceed a limit. The error names the limit.
fn check_room(node: &Node, owner: TokenId, request: &SpaceRequest) -> Result<(), RequestError> {
    let keys = node.machine().keys();
    if !keys.has_room_for_space(request) {
        let text = "the limit `key_spaces` is reached: this group has 1,024 key spaces";
        return Err(RequestError::new(ErrorCode::LimitReached, text));
    }
    let Some(once) = &request.once else { return Ok(()) };
    keys.admit(&request.space, owner, once).map_err(|full| {
        let code = match full {
            RepliesFull::ForLongKeeping => ErrorCode::LimitReached,
            RepliesFull::ForNow => ErrorCode::Overloaded,
        };
        RequestError::new(code, full.to_string())
    })
}

/// A decoded query, with the memory that it holds until its read index is confirmed.
#[derive(Debug)]
pub(super) struct AdmittedQuery {
    pub request: QueryRequest,
    _memory: Option<Charge>,
}

/// Decodes a query, and checks that it may be asked here.
pub(super) fn check_query(
    node: &Node,
    token: Option<&Token>,
    bytes: &[u8],
) -> Result<QueryRequest, RequestError> {
    let request = QueryRequest::decode(bytes).filter(|of| of.validate().is_ok());
    let request = request.ok_or_else(|| invalid_argument("the query of keys is malformed"))?;
    let may_read = |token| permits(token, Action::Read, &request.space);
    check_space(node, &request.space, token.is_none_or(may_read))?;
    Ok(request)
}

/// Like [`check_query`], for a query that may have to wait.
pub(super) fn admit_query(
    node: &Node,
    (clients, conn): (&mut Clients, ConnId),
    token: Option<&Token>,
    bytes: &[u8],
) -> Result<Box<AdmittedQuery>, RequestError> {
    let request = check_query(node, token, bytes)?;
    let lists = if let Query::Txn(txn) = &request.query { list_bytes(txn) } else { 0 };
    let held = QUERY_BYTES + bytes.len() + lists;
    let _memory = clients.charge_waiting(conn, |account| account.try_charge(held))?;
    Ok(Box::new(AdmittedQuery { request, _memory }))
}

/// The memory of a transaction's lists, without the keys and values in them.
fn list_bytes(Txn { compares, success, failure }: &Txn) -> usize {
    let nested = success.iter().chain(failure).map(|op| match op {
        Op::Txn(nested) => list_bytes(nested),
        _ => 0,
    });
    size_of::<Compare>() * compares.capacity()
        + size_of::<Op>() * (success.capacity() + failure.capacity())
        + nested.sum::<usize>()
}

/// Queues an encoded reply of a key space.
pub(super) fn respond(node: &Node, clients: &mut Clients, (conn, request): Asker, reply: &[u8]) {
    let (term, leader) = (node.core().promised().round, node.leading_node());
    clients.respond(conn, &Response::Keys { request, term, leader, reply });
}

/// The parts of the server that are needed to answer queries.
pub(super) struct Replica<'a> {
    pub node: &'a Node,
    pub clients: &'a mut Clients,
    pub limits: &'a ServerLimits,
}

impl Replica<'_> {
    fn send(&mut self, asker: Asker, reply: &Reply) {
        let (encoded, (conn, request)) = (reply.encode(), asker);
        if encoded.len() > SMALL_REPLY_BYTES && !self.clients.takes_replies(conn, self.limits) {
            let text = "too many replies wait on this connection";
            return self.clients.fail(
                conn,
                request,
                RequestError::new(ErrorCode::Overloaded, text),
            );
        }
        if !self.clients.has_memory(conn, encoded.len(), self.limits) {
            let error = RequestError::new(ErrorCode::Overloaded, loggos_budget::EXHAUSTED);
            return self.clients.fail(conn, request, error);
        }
        self.clients.charge_read(conn, encoded.len());
        respond(self.node, self.clients, asker, &encoded);
    }

    /// Answers a watch query. If the client's reply queue is full, the reply has no events, and the
    /// client asks again.
    fn send_events(&mut self, space: &str, Poll { asker, wanted, .. }: Poll) {
        let reply = if self.clients.takes_replies(asker.0, self.limits) {
            query_keys(self.node, space, &Query::Events(wanted.resumed()))
        } else {
            let page = EventPage { events: Vec::new(), next: wanted.from, skip: wanted.skip };
            Reply { outcome: Outcome::Events(page), ..query_keys(self.node, space, &Query::Status) }
        };
        self.send(asker, &reply);
    }
}

#[derive(Debug)]
struct Poll {
    asker: Asker,
    wanted: EventQuery,
    deadline: Instant,
    _memory: Option<Lasting>,
}

/// A watch query that has finished waiting, and is ready to be answered.
#[derive(Debug)]
struct Woken {
    space: String,
    poll: Poll,
    /// An estimate of how many changes must be scanned to answer the query.
    changes: usize,
}

impl Woken {
    /// Wakes a query, skipping the revisions up to `seen`, which have no events for it.
    fn new(space: &str, mut poll: Poll, seen: Revision, changes: usize) -> Woken {
        if poll.wanted.from <= seen {
            (poll.wanted.from, poll.wanted.skip) = (seen.next(), 0);
        }
        Woken { space: space.to_owned(), poll, changes }
    }
}

/// The queries that wait in one key space.
#[derive(Debug)]
struct Polls {
    /// The revision up to which changes have been checked, and matched no waiting query.
    seen: Revision,
    /// Keyed by a number that increases with each query.
    waiting: BTreeMap<u64, Poll>,
}

/// Answers queries, and holds those that wait.
#[derive(Debug, Default)]
pub(super) struct KeyService {
    spaces: BTreeMap<String, Polls>,
    by_deadline: BTreeSet<(Instant, u64, String)>,
    woken: VecDeque<Woken>,
    last: u64,
}

impl KeyService {
    /// The earliest deadline of any waiting query.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.by_deadline.first().map(|(deadline, ..)| *deadline)
    }

    /// Whether answers are left for the next turn.
    pub(super) fn has_work(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Whether any query waits for a change, or for its answer.
    #[inline]
    pub(super) fn has_queries(&self) -> bool {
        !self.spaces.is_empty() || self.has_work()
    }

    /// Drops the waiting queries of a closed connection.
    pub(super) fn drop_conn(&mut self, conn: ConnId) {
        for (space, polls) in &mut self.spaces {
            polls.waiting.retain(|number, poll| {
                poll.asker.0 != conn
                    || !self.by_deadline.remove(&(poll.deadline, *number, space.clone()))
            });
        }
    }

    /// Answers a query whose read index is confirmed, or lets it wait for an event.
    pub(super) fn serve(
        &mut self,
        at: &mut Replica<'_>,
        now: Instant,
        asker: Asker,
        QueryRequest { space, query }: QueryRequest,
    ) {
        let reply = query_keys(at.node, &space, &query);
        let (Query::Events(mut wanted), Outcome::Events(page)) = (query, &reply.outcome) else {
            return at.send(asker, &reply);
        };
        let EventPage { events, next, skip } = page;
        let may_wait = wanted.wait_ms > 0 && !wanted.is_resumed();
        if !events.is_empty() || *next <= reply.revision || !may_wait {
            return at.send(asker, &reply);
        }
        if self.by_deadline.len() + self.woken.len() >= at.limits.waiting_reads_max {
            let error = RequestError::new(ErrorCode::Overloaded, "too many watches wait");
            return at.clients.fail(asker.0, asker.1, error);
        }
        let held = QUERY_BYTES + space.len() + wanted.keys.start.len() + wanted.keys.end.len();
        let _memory = match at.clients.charge_waiting(asker.0, |account| account.try_keep(held)) {
            Ok(memory) => memory,
            Err(error) => return at.clients.fail(asker.0, asker.1, error),
        };
        (wanted.from, wanted.skip) = (*next, *skip);
        let deadline = now + Duration::from_millis(wanted.wait_ms).min(WAIT_MAX);
        self.last += 1;
        self.by_deadline.insert((deadline, self.last, space.clone()));
        let new = || Polls { seen: reply.revision, waiting: BTreeMap::new() };
        let polls = self.spaces.entry(space).or_insert_with(new);
        polls.waiting.insert(self.last, Poll { asker, wanted, deadline, _memory });
    }

    /// Answers the queries whose keys have changed, and those whose time is over.
    pub(super) fn serve_changes(&mut self, at: &mut Replica<'_>, now: Instant) {
        let keys = at.node.machine().keys();
        for (space, polls) in &mut self.spaces {
            let seen = std::mem::replace(&mut polls.seen, keys.revision(space));
            if seen == polls.seen {
                continue;
            }
            let changed = keys.changed_keys(space, seen);
            let changes = changed.as_ref().map_or(CHANGES_PER_TURN_MAX / 4, Vec::len);
            let is_ready = |poll: &Poll| {
                let Some(changed) = &changed else { return true };
                let first = changed.partition_point(|key| **key < poll.wanted.keys.start[..]);
                changed.get(first).is_some_and(|key| poll.wanted.keys.contains(key))
            };
            let ready = polls.waiting.iter().filter(|(_, poll)| is_ready(poll));
            for number in ready.map(|(number, _)| *number).collect::<Vec<_>>() {
                let poll = polls.waiting.remove(&number).expect("it was just found");
                self.by_deadline.remove(&(poll.deadline, number, space.clone()));
                self.woken.push_back(Woken::new(space, poll, seen, changes));
            }
        }
        while self.next_deadline().is_some_and(|deadline| deadline <= now) {
            let (_, number, space) = self.by_deadline.pop_first().expect("it has a deadline");
            let polls = self.spaces.get_mut(&space).expect("each deadline has its query");
            let poll = polls.waiting.remove(&number).expect("each deadline has its query");
            self.woken.push_back(Woken::new(&space, poll, polls.seen, 0));
        }
        self.spaces.retain(|_, polls| !polls.waiting.is_empty());
        let mut budget = CHANGES_PER_TURN_MAX;
        while budget > 0
            && let Some(Woken { space, poll, changes }) = self.woken.pop_front()
        {
            budget = budget.saturating_sub(changes);
            at.send_events(&space, poll);
        }
    }
}

/// Answers a valid query, as of the last applied slot.
fn query_keys(node: &Node, space: &str, query: &Query) -> Reply {
    node.machine().keys().query(node.machine().applied(), space, query)
}
