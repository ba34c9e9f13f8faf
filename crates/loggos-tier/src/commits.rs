//! The notes on transactions that are stored with each head.
//!
//! Once a group has used transactions, its notes form an archive, in a folder of their own and
//! named by their time. Until then only the last ones matter, so they are deleted with their heads.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use futures_util::stream::{self, StreamExt};
use loggos_base::{ClusterId, Slot};
use loggos_io::tier::{CommitNotes, ObjectId, TierError, TierErrorKind};
use loggos_protocol::kv::{Encoded, Reader};

use crate::format::object::{open_single, seal_single};
use crate::objects::{Objects, reread};
use crate::writer::Writer;

/// The part number and the file extension of notes.
pub(crate) const PART: u32 = 3;
pub(crate) const KIND: &str = "commits";
const FORMAT: u64 = 1;
/// How long notes stay in the archive.
const KEPT_MS: u64 = 14 * 24 * 3_600_000;
/// One head in this many deletes old notes. That is far fewer than it may delete.
const HEADS_PER_CLEANUP: u64 = 64;
const DELETIONS_MAX: usize = 256;
const CONCURRENT_READS: usize = 16;

fn encode(cluster: ClusterId, notes: &CommitNotes) -> Vec<u8> {
    let CommitNotes { version, after, through, untiered_since_ms, .. } = *notes;
    let (id, mut out) = (cluster.0, Vec::new());
    let numbers = [FORMAT, (id >> 64) as u64, id as u64, version, untiered_since_ms];
    for number in numbers.into_iter().chain([after.0.0, after.1, through.0.0, through.1]) {
        number.put(&mut out);
    }
    notes.has_transactions.put(&mut out);
    notes.has_keys.put(&mut out);
    notes.committed.put(&mut out);
    notes.undecided.put(&mut out);
    out
}

/// Returns `None` unless the content has a known format, and comes from `cluster`.
fn decode(cluster: ClusterId, content: &[u8]) -> Option<CommitNotes> {
    let from = &mut Reader::new(content);
    let mut take = || u64::take(from);
    if (take()?, u128::from(take()?) << 64 | u128::from(take()?)) != (FORMAT, cluster.0) {
        return None;
    }
    Some(CommitNotes {
        version: take()?,
        untiered_since_ms: take()?,
        after: (Slot(take()?), take()?),
        through: (Slot(take()?), take()?),
        has_transactions: Encoded::take(from)?,
        has_keys: Encoded::take(from)?,
        committed: Encoded::take(from)?,
        undecided: Encoded::take(from)?,
    })
}

/// The id and the name of some notes.
type Named = (ObjectId, String);

fn name_in(folder: &str, object: ObjectId) -> Named {
    (object, format!("{folder}/{}", object.name_with(KIND)))
}

/// The notes in a folder, from the oldest on.
async fn list(objects: &Objects, folder: &str) -> Result<Vec<Named>, TierError> {
    let names = objects.list_folder(folder).await?;
    let parse = |name: &String| ObjectId::parse(name).filter(|of| of.name_with(KIND) == *name);
    let listed = BTreeSet::from_iter(names.iter().filter_map(|(name, _)| parse(name)));
    Ok(listed.into_iter().map(|object| name_in(folder, object)).collect())
}

/// Stores the notes for the head with this number.
pub(crate) async fn store(
    writer: &Writer<'_>,
    cluster: ClusterId,
    (head, nonce): (u64, u64),
    notes: &CommitNotes,
) -> Result<(), TierError> {
    let (objects, now_ms) = (writer.objects, notes.through.1);
    let (object, name) = if notes.has_transactions {
        name_in(&objects.commits_folder(), ObjectId::new(now_ms, nonce, PART))
    } else {
        name_in(&objects.heads_folder(), ObjectId::new(head, nonce, PART))
    };
    if notes.has_transactions && head.is_multiple_of(HEADS_PER_CLEANUP) {
        // A later cleanup makes up for any failure.
        let listed = list(objects, &objects.commits_folder()).await.unwrap_or_default();
        let old = listed.iter().filter(|(object, _)| object.version + KEPT_MS < now_ms);
        join_all(old.take(DELETIONS_MAX).map(|(_, name)| objects.delete(name))).await;
    }
    writer.store(&name, seal_single(object, &encode(cluster, notes))).await
}

/// Returns `None` if the notes are missing, damaged or foreign.
async fn read(
    objects: &Objects,
    cluster: ClusterId,
    (object, name): &Named,
) -> Result<Option<CommitNotes>, TierError> {
    let read = async || {
        let damaged = |flaw| objects.error(TierErrorKind::Damaged, name, flaw);
        open_single(*object, &objects.get(name, None).await?).map_err(damaged)
    };
    match reread(read).await {
        Err(error) if error.kind == TierErrorKind::Unavailable => Err(error),
        content => Ok(content.ok().and_then(|content| decode(cluster, &content))),
    }
}

/// The notes of one group, as a restore finds them.
#[derive(Clone, Debug, Default)]
pub struct StoredCommits {
    /// The last notes that go with the head, unless they are missing.
    pub current: Option<CommitNotes>,
    archive: Vec<Named>,
}

impl StoredCommits {
    pub(crate) async fn find(
        objects: &Objects,
        cluster: ClusterId,
        version: u64,
    ) -> Result<StoredCommits, TierError> {
        let archive = list(objects, &objects.commits_folder()).await?;
        let idle = list(objects, &objects.heads_folder()).await?;
        let mut found = Vec::new();
        for candidates in [&idle, &archive] {
            for candidate in candidates.iter().rev() {
                // An upload that has not reached its head leaves notes with a higher version.
                let notes = read(objects, cluster, candidate).await?;
                if notes.as_ref().is_none_or(|notes| notes.version <= version) {
                    found.extend(notes.filter(|notes| notes.version == version));
                    break;
                }
            }
        }
        Ok(StoredCommits { current: found.into_iter().max_by_key(|of| of.through), archive })
    }

    /// Whether the store shows that the group has used transactions.
    pub fn has_transactions(&self) -> bool {
        !self.archive.is_empty()
    }

    /// Passes the current notes to `visit`, and then older ones. Returns whether they have every
    /// commit from `since_ms` on.
    pub(crate) async fn visit(
        &self,
        objects: &Objects,
        cluster: ClusterId,
        since_ms: u64,
        mut visit: impl FnMut(&CommitNotes),
    ) -> Result<bool, TierError> {
        let Some(current) = &self.current else { return Ok(false) };
        visit(current);
        let is_enough = |(slot, ms): (Slot, u64)| slot == Slot::NONE || ms < since_ms;
        let mut older = stream::iter(self.archive.iter().rev())
            .map(|named| read(objects, cluster, named))
            .buffered(CONCURRENT_READS);
        let mut covered = current.after;
        while current.has_transactions && !is_enough(covered) {
            let Some(notes) = older.next().await else { return Ok(false) };
            let continues = |of: &CommitNotes| of.after.0 < covered.0 && covered.0 <= of.through.0;
            if let Some(notes) = notes?.filter(continues) {
                visit(&notes);
                covered = notes.after;
            }
        }
        Ok(true)
    }
}
