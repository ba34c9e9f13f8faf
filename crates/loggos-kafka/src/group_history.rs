//! What clients have lately asked about consumer groups. It tells a commit from before a restore or
//! a recovery from a new one; see `api/outdated_offsets.rs`.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error::Code;

/// Beyond this, a gateway forgets them all, as it does when it restarts.
const POSITIONS_MAX: usize = 256 * 1024;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What a group has last replied to a connection's member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Membership {
    Joined,
    Unknown,
}

/// The history of one connection.
#[derive(Debug, Default)]
pub(crate) struct GroupHistory {
    last_reply: Mutex<Option<(String, Membership)>>,
    has_inspected: AtomicBool,
    has_sent_outdated: AtomicBool,
}

impl GroupHistory {
    /// Called with the result of a member's request.
    pub(crate) fn note_reply(&self, group: &str, code: Code) {
        let membership = match code {
            Code::None => Membership::Joined,
            Code::UnknownMemberId => Membership::Unknown,
            _ => return,
        };
        if self.membership(group) != Some(membership) {
            *lock(&self.last_reply) = Some((group.to_owned(), membership));
        }
    }

    /// Called when the connection reads a group's offsets or state, as tools do before they commit.
    pub(crate) fn note_inspection(&self) {
        self.has_inspected.store(true, Ordering::Relaxed);
    }

    /// Called for each commit with an outdated offset. A consumer may repeat one for a long time.
    pub(crate) fn is_first_outdated_commit(&self) -> bool {
        !self.has_sent_outdated.swap(true, Ordering::Relaxed)
    }

    pub(crate) fn membership(&self, group: &str) -> Option<Membership> {
        lock(&self.last_reply).as_ref().filter(|(of, _)| of == group).map(|(_, reply)| *reply)
    }

    pub(crate) fn has_inspected(&self) -> bool {
        self.has_inspected.load(Ordering::Relaxed)
    }
}

/// What a gateway has seen of a group's position in a partition that has diverged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// A member has asked for the committed offset, so it resumes from there.
    Resumed,
    /// An old position has been refused.
    Refused,
}

/// A group, a topic and a partition.
pub(crate) type PositionKey<'a> = (&'a str, &'a str, i32);

/// The standings on all connections, because a pipeline reads its offsets on one and commits them
/// on another. Names are hashed, so that long ones take no memory.
#[derive(Debug, Default)]
pub(crate) struct Standings {
    by_hash: Mutex<HashMap<u64, Standing>>,
    hasher: RandomState,
}

impl Standings {
    pub(crate) fn get(&self, key: PositionKey<'_>) -> Option<Standing> {
        lock(&self.by_hash).get(&self.hasher.hash_one(key)).copied()
    }

    pub(crate) fn set(&self, key: PositionKey<'_>, standing: Standing) {
        let mut all = lock(&self.by_hash);
        if all.len() >= POSITIONS_MAX {
            all.clear();
        }
        all.insert(self.hasher.hash_one(key), standing);
    }
}
