//! How full the key spaces are, and which changes a leader admits while the table of remembered
//! replies fills up.
//!
//! A reply cannot be dropped early, because its change could then take effect twice. So the table
//! is shared out when changes arrive: each kind of client may fill it only up to its own mark.
//!
//! | the change asks to keep its reply | new or heavy client | established client |
//! |---|---|---|
//! | for more than ten minutes | 28/32 | 29/32 |
//! | for ten minutes at most | 30/32 | 31/32 |
//!
//! A client is *established* if it is in the table and holds few replies, or if it is new and the
//! clients of its access token hold few. A program that invents a client name for each request
//! therefore stops only itself, and others that do the same under the same token.
//!
//! Only the leader applies these marks, before it proposes a change. They are not part of the
//! state, so replicas of different versions still agree.

use loggos_base::TokenId;
use loggos_protocol::kv::{GROUP_BYTES_MAX, Once, SpaceChange, SpaceRequest};
use loggos_protocol::{KeySpaceStatus, LimitStatus};

use super::leases::LEASES_MAX;
use super::replies::ClientUsage;
use super::space::Space;
use super::{KeySpaces, REPLY_BYTES_MAX, SPACES_MAX};

/// The admission thresholds in the module's table are fractions with this denominator.
const PARTS: u64 = 32;
const LOWEST_MARK: u64 = 28;
/// Changes that keep their reply for at most this many seconds get the higher thresholds.
const BRIEF_KEEP_S_MAX: u64 = 600;
/// A client with more bytes of stored replies than this is refused as early as a new client.
const LIGHT_BYTES_MAX: u64 = 64 * 1024;
/// The maximum number of key spaces that the status lists for each limit.
const SPACES_LISTED_MAX: usize = 8;

/// The maximum number of key spaces that have metrics of their own.
const SPACES_REPORTED_MAX: usize = 64;

/// Why a change is not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RepliesFull {
    /// Space is freed only when stored replies expire, which may take an hour.
    #[error(
        "the limit `key_replies` is reached: too many replies are remembered for repeated \
         changes. Use the same client id for many changes, or ask for replies to be kept for \
         {BRIEF_KEEP_S_MAX} s at most"
    )]
    ForLongKeeping,
    /// Space will be freed soon, as clients acknowledge their replies.
    #[error("the limit `key_replies` is reached: too many replies wait for their clients")]
    ForNow,
}

/// The status entry for a limit that applies to the whole group rather than to one key space.
pub(crate) fn limit(name: &str, used: u64, max: u64) -> LimitStatus {
    LimitStatus { name: name.to_owned(), key_space: None, used, max }
}

fn bytes_up_to(mark: u64, limit_bytes: u64) -> u64 {
    limit_bytes / PARTS * mark
}

impl KeySpaces {
    /// Whether the request stays within the limit on key spaces.
    pub fn has_room_for_space(&self, request: &SpaceRequest) -> bool {
        self.usage.spaces < SPACES_MAX
            || self.contains(&request.space)
            || request.change == SpaceChange::Remove
    }

    /// The size of all keys and their history.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.usage.bytes
    }

    /// Whether `request`, sent with the access token `owner`, is a retry of an applied change.
    pub fn is_repeated(&self, owner: TokenId, request: &SpaceRequest) -> bool {
        let known = self.spaces.get(&request.space).zip(request.once.as_ref());
        known.is_some_and(|(space, once)| space.client_usage(owner, once).is_repeated)
    }

    /// The largest key spaces, for a node's status.
    pub fn largest(&self) -> Vec<KeySpaceStatus> {
        let mut spaces = Vec::from_iter(self.existing());
        spaces.sort_by_key(|(_, space)| std::cmp::Reverse(space.usage().bytes));
        let largest = spaces.into_iter().take(SPACES_REPORTED_MAX);
        largest.map(|(name, of)| KeySpaceStatus::new(name, of.revision(), &of.status())).collect()
    }

    /// Checks that there is room to remember the reply to a change sent with the access token
    /// `owner`.
    ///
    /// # Errors
    /// The key space's or the group's replies have reached the threshold for this kind of client.
    pub fn admit(&self, space: &str, owner: TokenId, once: &Once) -> Result<(), RepliesFull> {
        let space = self.spaces.get(space);
        let space_bytes = space.map_or(0, |space| space.usage().reply_bytes);
        let is_below = |mark, freed: u64| {
            self.usage.reply_bytes - freed < bytes_up_to(mark, REPLY_BYTES_MAX)
                && space_bytes - freed < bytes_up_to(mark, REPLY_BYTES_MAX / 2)
        };
        if is_below(LOWEST_MARK, 0) {
            return Ok(());
        }
        let ClientUsage { is_repeated, kept_bytes, freed_bytes, has_many_siblings } =
            space.map(|space| space.client_usage(owner, once)).unwrap_or_default();
        let is_established = kept_bytes.map_or(!has_many_siblings, |kept| kept <= LIGHT_BYTES_MAX);
        let is_brief = once.keep_s <= BRIEF_KEEP_S_MAX;
        let mark = LOWEST_MARK + 2 * u64::from(is_brief) + u64::from(is_established);
        if is_repeated || is_below(mark, freed_bytes) {
            Ok(())
        } else if is_brief {
            Err(RepliesFull::ForNow)
        } else {
            Err(RepliesFull::ForLongKeeping)
        }
    }

    /// The usage of the group-wide limits, and of the per-space limits of the fullest key spaces.
    pub(crate) fn limits(&self) -> Vec<LimitStatus> {
        let replies_max = bytes_up_to(LOWEST_MARK, REPLY_BYTES_MAX);
        let mut limits = vec![
            limit("key_spaces", self.usage.spaces as u64, SPACES_MAX as u64),
            limit("key_bytes", self.usage.bytes, GROUP_BYTES_MAX),
            limit("key_replies", self.usage.reply_bytes, replies_max),
        ];
        limits.extend(self.fullest("key_space_quota", |of| (of.usage().bytes, of.quota_bytes())));
        limits.extend(self.fullest("key_replies", |of| (of.usage().reply_bytes, replies_max / 2)));
        limits.extend(self.fullest("key_leases", |of| (of.usage().leases, LEASES_MAX as u64)));
        limits
    }

    /// Status entries for the key space closest to a limit, and for others that are close.
    /// `measure` returns a key space's usage and limit.
    fn fullest(&self, name: &str, measure: impl Fn(&Space) -> (u64, u64)) -> Vec<LimitStatus> {
        let mut spaces = Vec::from_iter(self.existing().map(|(name, of)| (name, measure(of))));
        let share = |(used, max): (u64, u64)| used as f64 / max.max(1) as f64;
        spaces.sort_by(|a, b| share(b.1).total_cmp(&share(a.1)));
        let listed = spaces.into_iter().take(SPACES_LISTED_MAX).map(|(space, (used, max))| {
            LimitStatus { key_space: Some(space.clone()), ..limit(name, used, max) }
        });
        listed.enumerate().filter(|(rank, of)| *rank == 0 || of.is_near()).map(|of| of.1).collect()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use loggos_base::Slot;
    use loggos_protocol::kv::{Change, ChangeRequest, Put, Settings, Txn};

    use super::*;

    const HOUR_S: u64 = 3600;
    const FLOODER: TokenId = TokenId(1);

    fn once(client: u64, sequence: u64, keep_s: u64) -> Once {
        let client = Bytes::copy_from_slice(&client.to_le_bytes());
        Once { client, sequence, sequence_min: 0, keep_s }
    }

    /// Admits and applies a change, as a leader does.
    fn make(
        keys: &mut KeySpaces,
        owner: TokenId,
        once: Once,
        change: Change,
    ) -> Result<(), RepliesFull> {
        keys.admit("a", owner, &once)?;
        let request = ChangeRequest { space: "a".to_owned(), once: Some(once), change };
        keys.begin_slot(1);
        keys.apply(Slot(1), &request.to_block(), (owner, None)).expect("the table has room");
        Ok(())
    }

    /// A put of `bytes` bytes whose reply holds the previous value.
    fn swap(bytes: usize) -> Change {
        Change::Txn(Txn::of(Put { returns_previous: true, ..Put::new("k", vec![7; bytes]) }))
    }

    #[test]
    fn fresh_client_names_cannot_lock_others_out() {
        let mut keys = KeySpaces::default();
        let short_history = Settings { history_revisions: 1, ..Settings::default() };
        make(&mut keys, FLOODER, once(0, 0, HOUR_S), Change::Configure(short_history)).unwrap();
        let mut flood = |name| make(&mut keys, FLOODER, once(name, 0, HOUR_S), swap(20_000)).err();
        assert_eq!((1..10_000).find_map(&mut flood), Some(RepliesFull::ForLongKeeping));
        let near = Vec::from_iter(keys.limits().into_iter().filter(LimitStatus::is_near));
        assert_eq!(near.len(), 1, "{near:?}");
        assert_eq!((&*near[0].name, near[0].key_space.as_deref()), ("key_replies", Some("a")));

        let others = [
            (FLOODER, once(1, 0, HOUR_S), "a repetition"),
            (FLOODER, once(0, 1, HOUR_S), "a client that keeps its name"),
            (TokenId(2), once(70_000, 0, HOUR_S), "another access token"),
            (FLOODER, once(70_001, 0, 330), "the client library"),
        ];
        for (owner, once, who) in others {
            assert_eq!(make(&mut keys, owner, once, swap(20_000)), Ok(()), "{who}");
        }

        let mut flood = |name| make(&mut keys, FLOODER, once(name, 0, 330), swap(20_000)).err();
        assert_eq!((80_000..90_000).find_map(&mut flood), Some(RepliesFull::ForNow));
        assert_eq!(make(&mut keys, FLOODER, once(70_001, 1, 330), swap(1)), Ok(()));
    }
}
