//! The key spaces of a group: etcd's model of keys, revisions and leases, as a part of the state.
//!
//! Owned by the [`super::StateMachine`]; `server/keys.rs` runs the queries. Everything is in
//! persistent maps, so a clone costs nothing, and a checkpoint is encoded from one while later
//! slots are applied. Guarantee: the reply to a change depends only on the commands before it.
//! Compares and quotas are checked here, and nowhere else.

mod alarms;
mod clock;
mod events;
mod history;
mod import;
mod leases;
mod limits;
mod replies;
mod space;
#[cfg(test)]
mod tests;
mod txn;

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use imbl::OrdMap;
use loggos_protocol::kv::{
    ALL_SPACES, Change, EXTENDED_FEATURE_LEVEL, Encoded, FLOOR_FEATURE_LEVEL, FLOOR_PREFIX,
    GROUP_BYTES_MAX, KeyValue, Outcome, Query, RangeResult, Reader, Rejection, Reply, Revision,
    SCOPE_PREFIX, SpaceChange, SpaceRequest, TXN_KEYS_MAX, WIDE_TXN_KEYS_MAX,
};

use super::outcome::AppendRejection;
use clock::LeaseClock;
pub use clock::Tick;
pub use limits::RepliesFull;
pub(crate) use limits::limit;
use loggos_base::{Action, Slot, Token, TokenId};
use replies::Lookup;
use space::{Allowance, Space};
use txn::Budget;

/// The maximum number of key spaces of a group.
const SPACES_MAX: usize = 1024;
/// The limit on key spaces including removed ones. At the limit, a removed one is forgotten.
const NAMES_MAX: usize = 4 * SPACES_MAX;
/// The memory limit, for all key spaces together, on compacted events kept for lagging watches.
const SWEPT_BYTES_MAX: usize = 8 << 20;
/// How many revisions `loggos recover` skips, since the lost members may have used them.
const LOST_REVISIONS_MAX: u64 = 1_000_000_000;
/// The size limit of a group's replies kept for retries. One key space may use half of it.
const REPLY_BYTES_MAX: u64 = 128 << 20;
/// Once a slot's changes have visited this many keys, its remaining changes are rejected, and the
/// clients retry them.
const SLOT_KEYS_MAX: usize = 2 * TXN_KEYS_MAX;
/// Once a slot's replies reach this size, its remaining changes are rejected. A request of 50 bytes
/// can produce a reply of 2 MB.
const SLOT_REPLY_BYTES_MAX: usize = 16 << 20;
/// Limits the clean-up of expired data in one clock tick to a few milliseconds of work.
const TICK_KEYS_MAX: usize = 2048;

/// An upper bound on the encoded size of all key spaces. It follows from the quotas, which count
/// each item as larger than its encoding.
pub const ENCODED_BYTES_MAX: u64 = GROUP_BYTES_MAX + 2 * REPLY_BYTES_MAX;

/// Encodes the rows of a checkpoint, one per call. Returns `false` when finished.
type Rows = Box<dyn FnMut(&mut Vec<u8>) -> bool + Send>;

/// The resources used by one key space, or by all of them.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    bytes: u64,
    reply_bytes: u64,
    leases: u64,
    /// The number of key spaces, not counting removed ones.
    spaces: usize,
}

impl Usage {
    fn replace(&mut self, before: Usage, after: Usage) {
        self.bytes = self.bytes + after.bytes - before.bytes;
        self.reply_bytes = self.reply_bytes + after.reply_bytes - before.reply_bytes;
        self.leases = self.leases + after.leases - before.leases;
        self.spaces = self.spaces + after.spaces - before.spaces;
    }

    fn swept_bytes_per_space(&self) -> usize {
        SWEPT_BYTES_MAX / self.spaces.max(1)
    }
}

/// All key spaces of a group.
#[derive(Clone, Debug, Default)]
pub struct KeySpaces {
    spaces: BTreeMap<String, Space>,
    clock: LeaseClock,
    // This field and the following ones are not part of the replicated state.
    usage: Usage,
    /// Whether some expired or compacted data may still await removal.
    has_backlog: bool,
    /// How many keys the changes of the current slot have looked at.
    slot_keys: usize,
    /// The feature level of the current slot.
    feature_level: u16,
    slot_reply_bytes: usize,
    /// The replies to the changes of the current slot, in order.
    replies: Vec<Bytes>,
}

impl PartialEq for KeySpaces {
    fn eq(&self, other: &KeySpaces) -> bool {
        (&self.spaces, self.clock) == (&other.spaces, other.clock)
    }
}

impl Eq for KeySpaces {}

/// Whether the access token permits `action` on a key space.
pub fn permits(token: &Token, action: Action, space: &str) -> bool {
    token.permits(action, &format!("{SCOPE_PREFIX}{space}"))
}

/// Whether the token may ask for this change.
pub fn permits_change(token: &Token, request: &SpaceRequest) -> bool {
    let may = |action| permits(token, action, &request.space);
    let change = match &request.change {
        SpaceChange::Keys(change) => change,
        SpaceChange::Remove | SpaceChange::SetAlarm(..) => return may(Action::Manage),
        _ => return may(Action::Manage) && may(Action::Append),
    };
    match change {
        Change::Txn(txn) => may(Action::Append) && (!txn.reads() || may(Action::Read)),
        Change::Grant(..) | Change::KeepAlive(_) | Change::Revoke(_) => may(Action::Append),
        Change::Compact(_) => may(Action::Trim),
        Change::Configure(_) | Change::ClearAlarm => may(Action::Manage),
    }
}

impl KeySpaces {
    /// Whether any change was ever applied.
    pub(super) fn is_used(&self) -> bool {
        !self.spaces.is_empty()
    }

    // ---- changes ----------------------------------------------------------------------------

    /// Resets the per-slot limits and replies. Call this before applying a slot's commands.
    pub(super) fn begin_slot(&mut self, feature_level: u16) {
        self.feature_level = feature_level;
        (self.slot_keys, self.slot_reply_bytes) = (0, 0);
        self.replies.clear();
    }

    /// The encoded replies that the last applied slot produced, in command order.
    pub fn replies(&self) -> &[Bytes] {
        &self.replies
    }

    /// Applies the change in `block`, checked against the client's access token, and returns its
    /// encoded reply.
    ///
    /// # Errors
    /// When the token forbids the change, or a limit is reached. The change then has no effect.
    pub(super) fn apply(
        &mut self,
        slot: Slot,
        block: &[u8],
        (owner, token): (TokenId, Option<&Token>),
    ) -> Result<&Bytes, AppendRejection> {
        if self.slot_keys >= SLOT_KEYS_MAX || self.slot_reply_bytes >= SLOT_REPLY_BYTES_MAX {
            return Err(AppendRejection::Busy);
        }
        let request = SpaceRequest::from_block(block).filter(|of| of.validate().is_ok());
        let refuse = |why| reply(slot, Revision::NONE, Err(why)).encode().into();
        let encoded: Bytes = match request {
            None => refuse(Rejection::Malformed),
            Some(request) if token.is_some_and(|token| !permits_change(token, &request)) => {
                return Err(AppendRejection::Denied);
            }
            Some(request) if !self.create(&request) => refuse(Rejection::NoSpace),
            Some(request) => self.change(slot, owner, &request).ok_or(AppendRejection::Busy)?,
        };
        self.slot_reply_bytes += encoded.len();
        self.replies.push(encoded);
        Ok(self.replies.last().expect("it was just added"))
    }

    /// Adds the request's key space if it is missing. Returns `false` if there is no room for it.
    fn create(&mut self, request: &SpaceRequest) -> bool {
        if !self.has_room_for_space(request) {
            return false;
        }
        if !self.spaces.contains_key(&request.space) {
            if self.spaces.len() == NAMES_MAX {
                self.forget_removed_space();
            }
            let is_ordinary = matches!(request.change, SpaceChange::Keys(_));
            let mut space = if is_ordinary { Space::default() } else { Space::absent() };
            if self.feature_level >= FLOOR_FEATURE_LEVEL {
                space = self.raised_to_floor(space);
            }
            self.usage.replace(Usage::default(), space.usage());
            self.spaces.insert(request.space.clone(), space);
        }
        true
    }

    /// The placeholder key space that stores the revision at which new key spaces start; see
    /// [`FLOOR_PREFIX`].
    fn floor(&self) -> Option<(&String, &Space)> {
        let from = (Bound::Included(FLOOR_PREFIX), Bound::Unbounded);
        let first = self.spaces.range::<str, _>(from).next();
        first.filter(|(name, space)| name.starts_with(FLOOR_PREFIX) && space.is_removed())
    }

    fn raised_to_floor(&self, mut new: Space) -> Space {
        if let Some((_, floor)) = self.floor().filter(|(_, of)| of.revision() > new.revision()) {
            new.skip_revisions(floor.revision().0 - new.revision().0);
        }
        new
    }

    /// Forgets the removed key space that was used least.
    fn forget_removed_space(&mut self) {
        let floor = self.floor().filter(|_| self.feature_level >= FLOOR_FEATURE_LEVEL);
        let kept = floor.map(|(name, _)| name);
        let removed =
            self.spaces.iter().filter(|(name, of)| of.is_removed() && Some(*name) != kept);
        let least = removed.min_by_key(|(_, of)| (of.usage().reply_bytes > 0, of.revision()));
        let (name, space) = least.expect("there are more names than key spaces");
        self.usage.replace(space.usage(), Usage::default());
        self.spaces.remove(&name.clone());
    }

    /// Applies a change and returns its reply. Returns `None` if there is currently no room to
    /// remember the reply.
    fn change(&mut self, slot: Slot, owner: TokenId, request: &SpaceRequest) -> Option<Bytes> {
        let space = self.spaces.get_mut(&request.space).expect("the caller has created it");
        let (before, clock) = (space.usage(), self.clock);
        let room = Allowance { bytes: GROUP_BYTES_MAX.saturating_sub(self.usage.bytes), clock };
        let is_wide = self.feature_level >= EXTENDED_FEATURE_LEVEL;
        let mut change = |space: &mut Space| {
            let mut budget = Budget::new(if is_wide { WIDE_TXN_KEYS_MAX } else { TXN_KEYS_MAX });
            let outcome = space.change(&request.change, room, &mut budget);
            self.slot_keys += budget.spent();
            Bytes::from(reply(slot, space.revision(), outcome).encode())
        };
        let has_room =
            self.usage.reply_bytes < REPLY_BYTES_MAX && before.reply_bytes < REPLY_BYTES_MAX / 2;
        let encoded = match &request.once {
            None => Some(change(space)),
            Some(once) => match space.replies().look_up(owner, once, &request.change, has_room) {
                Lookup::New(new) => Some(change(space)).inspect(|encoded| {
                    space.replies().remember(new, encoded.clone(), clock);
                }),
                Lookup::Repeated(encoded) => Some(encoded),
                Lookup::Rejected(why) => {
                    Some(reply(slot, space.revision(), Err(why)).encode().into())
                }
                Lookup::Full => None,
            },
        };
        self.usage.replace(before, space.usage());
        space.limit_swept_events(self.usage.swept_bytes_per_space());
        self.has_backlog |= space.has_backlog(clock);
        encoded
    }

    /// Advances all revisions after `loggos recover`, past any that the lost members may have used.
    /// Old watches then fail instead of seeing a different history, and no revision is issued
    /// twice.
    pub(super) fn skip_lost_revisions(&mut self) {
        for space in self.spaces.values_mut() {
            space.skip_revisions(LOST_REVISIONS_MAX);
            self.has_backlog |= space.has_backlog(self.clock);
        }
    }

    // ---- time -------------------------------------------------------------------------------

    /// The number of ticks that have taken effect.
    pub fn ticks(&self) -> u64 {
        self.clock.ticks()
    }

    /// The delay from the last clock tick to the next. `None` if nothing is waiting to expire.
    pub fn tick_interval_ms(&self) -> Option<u64> {
        if self.has_backlog {
            Some(0)
        } else if self.usage.leases > 0 {
            Some(clock::LEASE_INTERVAL_MS)
        } else {
            (self.usage.reply_bytes > 0).then_some(clock::REPLY_INTERVAL_MS)
        }
    }

    /// Advances the clock, and removes a bounded amount of expired data. Returns whether the tick
    /// took effect.
    pub(super) fn tick(&mut self, tick: Tick) -> bool {
        if !self.is_used() || !self.clock.advance(tick) {
            return false;
        }
        self.has_backlog = false;
        // Leases have a separate budget, so that one key space's garbage cannot delay the expiry of
        // another's leases.
        let (mut of_leases, mut of_garbage) = (TICK_KEYS_MAX, TICK_KEYS_MAX);
        for space in self.spaces.values_mut() {
            let before = space.usage();
            space.sweep(self.clock, &mut of_leases, &mut of_garbage);
            self.usage.replace(before, space.usage());
            space.limit_swept_events(self.usage.swept_bytes_per_space());
            self.has_backlog |= space.has_backlog(self.clock);
        }
        true
    }

    // ---- queries ----------------------------------------------------------------------------

    fn existing(&self) -> impl Iterator<Item = (&String, &Space)> {
        self.spaces.iter().filter(|(_, space)| !space.is_removed())
    }

    fn with_space<T>(&self, name: &str, read: impl FnOnce(&Space) -> T) -> T {
        match self.spaces.get(name) {
            Some(space) => read(space),
            None => read(&self.raised_to_floor(Space::default())),
        }
    }

    /// Answers a valid query, where `applied` is the last applied slot.
    pub fn query(&self, applied: Slot, space: &str, query: &Query) -> Reply {
        if space == ALL_SPACES {
            let as_key =
                |name: &String| KeyValue { key: name.clone().into(), ..KeyValue::default() };
            let kvs = self.existing().map(|(name, _)| as_key(name)).collect();
            let names = RangeResult { kvs, count: self.usage.spaces as u64, has_more: false };
            return reply(applied, Revision::NONE, Ok(Outcome::Range(names, None)));
        }
        self.with_space(space, |of| reply(applied, of.revision(), of.query(query, self.clock)))
    }

    /// Whether any key space has a key.
    pub fn has_keys(&self) -> bool {
        self.spaces.values().any(|space| space.status().keys > 0)
    }

    /// A number that changes whenever a key space that was written to is removed.
    pub fn removal_mark(&self) -> u64 {
        let removed = self.spaces.values().filter(|space| space.is_removed());
        let unused = Space::default().revision().0;
        removed.map(|space| space.revision().0 - unused).fold(0, u64::wrapping_add)
    }

    /// Whether a change has created this key space, and it has not been removed since.
    pub fn contains(&self, space: &str) -> bool {
        self.spaces.get(space).is_some_and(|space| !space.is_removed())
    }

    pub fn revision(&self, space: &str) -> Revision {
        self.with_space(space, Space::revision)
    }

    /// The sorted keys that changed after revision `after`. `None` if that history is gone, or if
    /// there are too many keys.
    pub fn changed_keys(&self, space: &str, after: Revision) -> Option<Vec<&[u8]>> {
        self.spaces.get(space)?.changed_keys(after)
    }

    // ---- checkpoints ------------------------------------------------------------------------

    /// An upper bound on the encoded size, in bytes.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        (self.usage.bytes + self.usage.reply_bytes) as usize + 1024 * (1 + self.spaces.len())
    }

    /// Begins to encode the key spaces as they are now.
    pub(super) fn begin_encoding(&self) -> KeysEncoding {
        let mut head = Vec::new();
        self.clock.put(&mut head);
        (self.spaces.len() as u64).put(&mut head);
        let mut parts = vec![row_of(head)];
        for (name, space) in &self.spaces {
            let mut head = Vec::new();
            name.put(&mut head);
            parts.push(row_of(head));
            parts.extend(space.rows());
        }
        parts.reverse();
        KeysEncoding { parts }
    }

    /// Decodes the output of a [`KeysEncoding`]. Returns `None` if it is invalid.
    pub(super) fn decode(from: &mut Reader<'_>) -> Option<KeySpaces> {
        let clock = LeaseClock::take(from)?;
        let mut decoded = KeySpaces { clock, ..KeySpaces::default() };
        for _ in 0..u64::take(from).filter(|count| (1..=NAMES_MAX as u64).contains(count))? {
            let (name, space) = (String::take(from)?, Space::decode(from)?);
            decoded.usage.replace(Usage::default(), space.usage());
            decoded.has_backlog |= space.has_backlog(clock);
            decoded.spaces.insert(name, space).is_none().then_some(())?;
        }
        (decoded.usage.spaces <= SPACES_MAX).then_some(decoded)
    }
}

fn reply(slot: Slot, revision: Revision, outcome: Result<Outcome, Rejection>) -> Reply {
    Reply { slot: slot.0, revision, outcome: outcome.unwrap_or_else(Outcome::Rejected) }
}

/// An incremental encoder for a snapshot of all key spaces.
pub(super) struct KeysEncoding {
    /// The remaining parts, in reverse order.
    parts: Vec<Rows>,
}

impl std::fmt::Debug for KeysEncoding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} parts of key spaces", self.parts.len())
    }
}

impl KeysEncoding {
    /// Encodes rows until `out` is `until` bytes long. Returns whether all rows are done.
    pub(super) fn advance(&mut self, out: &mut Vec<u8>, until: usize) -> bool {
        while out.len() < until
            && let Some(part) = self.parts.last_mut()
        {
            if !part(out) {
                self.parts.pop();
            }
        }
        self.parts.is_empty()
    }
}

/// An encoder that emits `bytes` as its only row.
fn row_of(mut bytes: Vec<u8>) -> Rows {
    Box::new(move |out| {
        out.append(&mut bytes);
        false
    })
}

/// Removes the first entry. Encoding drains its clone this way, so that data held only by the clone
/// is freed gradually rather than in one long pause.
pub(super) fn pop_first<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>) -> Option<(K, V)> {
    let key = map.get_min()?.0.clone();
    map.remove_with_key(&key)
}

/// Decodes a counter, rejecting values large enough to overflow later.
fn counter(from: &mut Reader<'_>) -> Option<u64> {
    u64::take(from).filter(|number| *number <= super::snapshot::COUNTER_MAX)
}
