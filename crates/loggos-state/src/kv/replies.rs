//! Remembered replies: a change that is sent again takes effect once, and gets its first reply.
//!
//! Owned by a [`super::space::Space`]. Append sessions are unsuitable here: a reply may contain
//! keys and values, and an HTTP client chooses its own name and sequence numbers. Source: Lee et
//! al., *Implementing Linearizability at Large Scale and Low Latency*, section 3.
//!
//! Guarantee: a reply is kept until its client acknowledges it, or has been silent for the period
//! that it requested. If there is no room for the reply, the change is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use imbl::{OrdMap, OrdSet};
use loggos_base::{Checksum, TokenId};
use loggos_protocol::kv::{Encoded, Once, Reader, Rejection, SpaceChange};

use super::clock::LeaseClock;
use super::{Rows, counter, pop_first, row_of};

/// The maximum number of bytes of replies per client. The client's oldest outstanding change is
/// exempt.
const CLIENT_BYTES_MAX: u64 = 4 << 20;
/// The fixed size that each client counts against the table's limit, besides its replies.
const CLIENT_BYTES: u64 = 256;
/// The overhead charged for each reply, in bytes.
const REPLY_BYTES: u64 = 64;

/// The threshold for [`ClientUsage::has_many_siblings`]. Each client counts at least
/// [`CLIENT_BYTES`], so this also bounds the work of summing an access token's clients.
const SIBLING_BYTES_FEW: u64 = 1024 * CLIENT_BYTES;

/// An access token's number and a client name. The token keeps other users from reading the
/// replies.
type ClientId = (u64, Bytes);

#[derive(Clone, Debug, Default, PartialEq)]
struct Client {
    sequence_min: u64,
    deadline_ms: u64,
    /// The checksum and the reply of each change, keyed by sequence number.
    replies: BTreeMap<u64, (u32, Bytes)>,
    reply_bytes: u64,
}

impl Client {
    fn insert(&mut self, sequence: u64, checksum: u32, reply: Bytes) {
        self.reply_bytes += REPLY_BYTES + reply.len() as u64;
        self.replies.insert(sequence, (checksum, reply));
    }

    fn forget_below(&mut self, sequence_min: u64) {
        self.sequence_min = self.sequence_min.max(sequence_min);
        while let Some(oldest) = self.replies.first_entry().filter(|of| *of.key() < sequence_min) {
            self.reply_bytes -= REPLY_BYTES + oldest.remove().1.len() as u64;
        }
    }
}

/// The result of looking up a change among the remembered replies.
pub(super) enum Lookup<'a> {
    /// The change is new: apply it, and pass its reply to [`Replies::remember`].
    New(NewChange<'a>),
    /// The change was already applied, with this reply.
    Repeated(Bytes),
    Rejected(Rejection),
    /// The change is new, but there is no room for its reply.
    Full,
}

/// A change whose reply is to be remembered.
pub(super) struct NewChange<'a> {
    client: ClientId,
    once: &'a Once,
    checksum: u32,
}

/// A client's use of the reply table, at the time that one of its changes arrives.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClientUsage {
    /// Whether the change is a retry, which needs no room for a new reply.
    pub is_repeated: bool,
    /// The bytes of the client's replies that remain unacknowledged. `None` for a new client.
    pub kept_bytes: Option<u64>,
    /// The bytes of the stored replies that this change acknowledges, and so frees.
    pub freed_bytes: u64,
    /// Whether the clients of the same access token exceed [`SIBLING_BYTES_FEW`] together.
    pub has_many_siblings: bool,
}

/// The replies of all clients of a key space.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Replies {
    clients: OrdMap<ClientId, Arc<Client>>,
    by_deadline: OrdSet<(u64, ClientId)>,
    bytes: u64,
}

impl Replies {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn usage_of(&self, owner: TokenId, once: &Once) -> ClientUsage {
        let Some(client) = self.clients.get(&(owner.0, once.client.clone())) else {
            let from_owner = self.clients.range((owner.0, Bytes::new())..);
            let mut siblings = from_owner.take_while(|((of, _), _)| *of == owner.0);
            let few = siblings.try_fold(SIBLING_BYTES_FEW, |left, (_, sibling)| {
                left.checked_sub(CLIENT_BYTES + sibling.reply_bytes)
            });
            let has_many_siblings = few.is_none();
            return ClientUsage { has_many_siblings, ..ClientUsage::default() };
        };
        let confirmed = client.replies.range(..once.sequence_min);
        let freed_bytes = confirmed.map(|(_, (_, reply))| REPLY_BYTES + reply.len() as u64).sum();
        ClientUsage {
            is_repeated: client.replies.contains_key(&once.sequence)
                || once.sequence < client.sequence_min,
            kept_bytes: Some(client.reply_bytes - freed_bytes),
            freed_bytes,
            has_many_siblings: false,
        }
    }

    /// Drops the replies that the client has acknowledged, and looks up this change. `has_room`
    /// says whether the group can remember more replies.
    pub(super) fn look_up<'a>(
        &mut self,
        owner: TokenId,
        once: &'a Once,
        change: &SpaceChange,
        has_room: bool,
    ) -> Lookup<'a> {
        let mut encoded = Vec::with_capacity(512);
        change.put(&mut encoded);
        let (client, checksum) = ((owner.0, once.client.clone()), Checksum::of(&encoded).0);
        let Some(known) = self.clients.get_mut(&client).map(Arc::make_mut) else {
            let new = Lookup::New(NewChange { client, once, checksum });
            return if has_room { new } else { Lookup::Full };
        };
        self.bytes -= known.reply_bytes;
        known.forget_below(once.sequence_min);
        self.bytes += known.reply_bytes;
        // The oldest change is exempt from the client's limit, because the client can acknowledge
        // nothing until it has that reply.
        let is_oldest = once.sequence == known.sequence_min;
        let has_room = has_room && (is_oldest || known.reply_bytes < CLIENT_BYTES_MAX);
        match known.replies.get(&once.sequence) {
            Some((first, reply)) if *first == checksum => Lookup::Repeated(reply.clone()),
            Some(_) => Lookup::Rejected(Rejection::SequenceReused),
            None if once.sequence < known.sequence_min => Lookup::Rejected(Rejection::Forgotten),
            None if has_room => Lookup::New(NewChange { client, once, checksum }),
            None => Lookup::Full,
        }
    }

    pub(super) fn remember(&mut self, new: NewChange<'_>, reply: Bytes, clock: LeaseClock) {
        let NewChange { client: id, once, checksum } = new;
        if !self.clients.contains_key(&id) {
            self.insert(
                id.clone(),
                Client { sequence_min: once.sequence_min, ..Client::default() },
            );
        }
        let client = Arc::make_mut(self.clients.get_mut(&id).expect("it is there now"));
        self.bytes += REPLY_BYTES + reply.len() as u64;
        client.insert(once.sequence, checksum, reply);
        let deadline_ms = clock.reply_deadline_ms(once.keep_s);
        if deadline_ms > client.deadline_ms {
            self.by_deadline.remove(&(client.deadline_ms, id.clone()));
            self.by_deadline.insert((deadline_ms, id));
            client.deadline_ms = deadline_ms;
        }
    }

    fn insert(&mut self, id: ClientId, client: Client) {
        self.bytes += CLIENT_BYTES + client.reply_bytes;
        self.by_deadline.insert((client.deadline_ms, id.clone()));
        self.clients.insert(id, Arc::new(client));
    }

    /// Whether [`Replies::sweep`] has work.
    pub(super) fn has_expired(&self, clock: LeaseClock) -> bool {
        self.by_deadline.get_min().is_some_and(|(deadline_ms, _)| *deadline_ms < clock.reply_ms())
    }

    /// Removes expired clients, and deducts the work from `budget`.
    pub(super) fn sweep(&mut self, clock: LeaseClock, budget: &mut usize) {
        while *budget > 0 && self.has_expired(clock) {
            let (_, id) = self.by_deadline.remove_min().expect("it has expired");
            let client = self.clients.remove(&id).expect("each deadline has its client");
            self.bytes -= CLIENT_BYTES + client.reply_bytes;
            *budget = budget.saturating_sub(1 + client.replies.len() / 8);
        }
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// Encodes the count, and then each client with its replies.
    pub(super) fn rows(&self) -> [Rows; 2] {
        let mut head = Vec::new();
        (self.clients.len() as u64).put(&mut head);
        let mut clients = self.clients.clone();
        let rows = move |out: &mut Vec<u8>| {
            let Some(((owner, name), client)) = pop_first(&mut clients) else { return false };
            name.put(out);
            let count = client.replies.len() as u64;
            let numbers = [owner, client.sequence_min, client.deadline_ms, count];
            numbers.iter().for_each(|number| number.put(out));
            for (sequence, (checksum, reply)) in &client.replies {
                [*sequence, u64::from(*checksum)].iter().for_each(|number| number.put(out));
                reply.put(out);
            }
            true
        };
        [row_of(head), Box::new(rows)]
    }

    pub(super) fn decode(from: &mut Reader<'_>) -> Option<Replies> {
        let mut replies = Replies::default();
        for _ in 0..counter(from)? {
            let (name, owner) = (Bytes::take(from)?, u64::take(from)?);
            let (sequence_min, deadline_ms) = (u64::take(from)?, counter(from)?);
            let mut client = Client { sequence_min, deadline_ms, ..Client::default() };
            for _ in 0..counter(from)? {
                let sequence = u64::take(from).filter(|at| !client.replies.contains_key(at))?;
                client.insert(sequence, u64::take(from)?.try_into().ok()?, Bytes::take(from)?);
            }
            let id = Some((owner, name)).filter(|id| !replies.clients.contains_key(id))?;
            replies.insert(id, client);
        }
        Some(replies)
    }
}
