//! The heads of a group: numbered objects that show which history of the cluster uses the store,
//! and that describe the tier for a restore.
//!
//! Each head carries a random value that the group's replicated log has chosen. Heads are only
//! created, never replaced, so of two clusters with a common past only one can write the next
//! number. The other finds a value that it does not know, and writes the fork marker.
//!
//! Guarantee: [`Heads::advance`] succeeds only if its head is intact and the highest in the store.

use bytes::Bytes;
use futures_util::future::{join, join_all, try_join3};
use loggos_base::ClusterId;
use loggos_io::tier::{
    HeadInfo, Lineage, NewHead, ObjectId, StoreState, StoredLog, TierError, TierErrorKind,
};
use loggos_protocol::kv::Encoded;

use crate::commits;
use crate::format::head::{Attachment, Head, LogList, decode_logs, encode_copies, encode_logs};
use crate::format::object::{open_single, seal_single};
use crate::objects::{Objects, READ_ATTEMPTS};
use crate::owner;
use crate::store::PutMode;
use crate::writer::{Writer, digest};

/// The file extensions in the folder of heads, indexed by part number.
const KINDS: [&str; 4] = ["head", "logs", "copies", commits::KIND];
const LOGS_PART: u32 = 1;
const COPIES_PART: u32 = 2;
const FORK_MARK: &str = "fork";
const FORK_TEXT: &[u8] = b"Two copies of one cluster use this tier. See `loggos tier status`.\n";
/// The number of recent heads to keep, so that a reader can still fetch those it has just listed.
const KEPT_HEADS: u64 = 4;
/// An attachment (an object that heads share) is rewritten after this many heads, even if it is
/// unchanged. Only a restore reads it, so damage would otherwise go unnoticed.
const REUSES_MAX: u64 = 120;
/// Old heads are deleted in batches, so that most uploads do not wait for that.
const DELETIONS_MIN: usize = 8;
const DELETIONS_MAX: usize = 32;

fn head_id(number: u64) -> ObjectId {
    ObjectId::new(number, 0, 0)
}

fn file_name(object: ObjectId) -> String {
    object.name_with(KINDS.get(object.part as usize).unwrap_or(&""))
}

fn name(objects: &Objects, object: ObjectId) -> String {
    format!("{}/{}", objects.heads_folder(), file_name(object))
}

fn fork_mark(objects: &Objects) -> String {
    format!("{}/{FORK_MARK}", objects.heads_folder())
}

/// Lists the folder of heads. Returns the objects sorted by number, and whether the fork marker is
/// present.
async fn list(objects: &Objects) -> Result<(Vec<ObjectId>, bool), TierError> {
    let names = objects.list_folder(&objects.heads_folder()).await?;
    let parse = |name: &String| ObjectId::parse(name).filter(|object| file_name(*object) == *name);
    let mut listed = Vec::from_iter(names.iter().filter_map(|(name, _)| parse(name)));
    listed.sort_unstable();
    Ok((listed, names.iter().any(|(name, _)| name == FORK_MARK)))
}

fn head_numbers(listed: &[ObjectId]) -> impl DoubleEndedIterator<Item = u64> {
    listed.iter().filter(|object| **object == head_id(object.version)).map(|head| head.version)
}

/// Reads a head, or returns `None` if it is damaged. A single read may be wrong, so the head counts
/// as damaged only if several reads return the same invalid bytes.
async fn read_head(objects: &Objects, number: u64) -> Result<Option<Head>, TierError> {
    let (name, mut reads) = (name(objects, head_id(number)), Vec::new());
    let unusable = |why| objects.error(TierErrorKind::Unavailable, &name, why);
    for _ in 0..READ_ATTEMPTS {
        let bytes = objects.get_if_present(&name).await?;
        let bytes = bytes.ok_or_else(|| unusable("is listed, but cannot be found"))?;
        if let Ok(content) = open_single(head_id(number), &bytes) {
            let head = Head::decode(&content);
            return head.map(Some).ok_or_else(|| unusable("was written by a newer version"));
        }
        reads.push(bytes);
    }
    reads.dedup();
    if reads.len() == 1 { Ok(None) } else { Err(unusable("differs from one read to the next")) }
}

async fn read_with_logs(
    objects: &Objects,
    number: u64,
) -> Result<(Head, Vec<StoredLog>), TierError> {
    let name = name(objects, head_id(number));
    let damaged = || objects.error(TierErrorKind::Damaged, &name, "is damaged");
    let head = read_head(objects, number).await?.ok_or_else(damaged)?;
    let logs = match &head.logs {
        LogList::Inline(list) => decode_logs(list).ok_or_else(damaged)?,
        LogList::Attached(list) => read_attachment(objects, *list, decode_logs).await?,
    };
    Ok((head, logs))
}

/// The highest head that can be read together with its list of logs. If a higher head had to be
/// skipped, adds that head's error to `damage`.
pub(crate) async fn read_newest_usable(
    objects: &Objects,
    damage: &mut Vec<String>,
) -> Result<Option<(Head, Vec<StoredLog>)>, TierError> {
    let mut skipped = None;
    for number in head_numbers(&list(objects).await?.0).rev() {
        match read_with_logs(objects, number).await {
            Ok(found) => {
                damage.extend(
                    skipped.map(|why| format!("{why}, so the newest records may be left out")),
                );
                return Ok(Some(found));
            }
            Err(error) if error.kind == TierErrorKind::Unavailable => return Err(error),
            Err(error) => skipped = skipped.or(Some(error)),
        }
    }
    skipped.map_or(Ok(None), Err)
}

pub(crate) async fn read_attachment<T>(
    objects: &Objects,
    Attachment { object, .. }: Attachment,
    decode: fn(&[u8]) -> Option<T>,
) -> Result<T, TierError> {
    let name = name(objects, object);
    open_single(object, &objects.get(&name, None).await?)
        .and_then(|content| decode(&content).ok_or("its content is invalid"))
        .map_err(|flaw| objects.error(TierErrorKind::Damaged, &name, format!("is damaged: {flaw}")))
}

pub(crate) async fn is_fork_marked(objects: &Objects) -> Result<bool, TierError> {
    Ok(objects.get_if_present(&fork_mark(objects)).await?.is_some())
}

pub(crate) async fn mark_fork(objects: &Objects) -> Result<(), TierError> {
    owner::check_present(objects).await?;
    objects.put(&fork_mark(objects), FORK_TEXT.into(), PutMode::Replace).await
}

pub(crate) async fn clear_fork_mark(objects: &Objects) -> Result<(), TierError> {
    if is_fork_marked(objects).await? { objects.delete(&fork_mark(objects)).await } else { Ok(()) }
}

/// Reads the store's owner and highest head. `from` is the number of a head that the group has
/// already seen there.
pub(crate) async fn inspect(
    objects: &Objects,
    cluster: ClusterId,
    from: u64,
) -> Result<StoreState, TierError> {
    match join(owner::check(objects, cluster), Heads::read(objects, from)).await {
        (Err(error), _) if error.kind != TierErrorKind::NotOwned => Err(error),
        (Err(error), Err(_)) => Err(error),
        (owned, heads) => {
            let heads = heads?;
            let is_behind = heads.is_behind(from);
            let state = if is_behind { Heads::read(objects, 0).await? } else { heads }.state();
            let has_other_owner = owned.is_err() && owner::is_other(objects, cluster).await?;
            Ok(StoreState { not_owned: owned.err(), has_other_owner, is_behind, ..state })
        }
    }
}

/// The folder of a group's heads at one moment.
pub(crate) struct Heads<'a> {
    objects: &'a Objects,
    listed: Vec<ObjectId>,
    next_number: u64,
    /// The highest head that is intact.
    pub top: Option<Head>,
    pub is_fork_marked: bool,
}

impl<'a> Heads<'a> {
    /// Lists the heads and reads the highest intact one whose number is at least `from`.
    ///
    /// Pass the group's latest known head number as `from`, or 0 to consider every head. The group
    /// no longer recognizes older heads as its own, so if a listing omitted the newer heads, an
    /// older head would be mistaken for a clone's.
    pub(crate) async fn read(objects: &'a Objects, from: u64) -> Result<Heads<'a>, TierError> {
        let (listed, lists_mark) = list(objects).await?;
        let mut top = None;
        for number in head_numbers(&listed).rev().take_while(|number| *number >= from) {
            top = read_head(objects, number).await?;
            if top.is_some() {
                break;
            }
        }
        let next_number = head_numbers(&listed).fold(from, u64::max).saturating_add(1);
        let is_fork_marked = lists_mark && is_fork_marked(objects).await?;
        Ok(Heads { objects, listed, next_number, top, is_fork_marked })
    }

    /// Like [`Heads::read`], but fails if the store belongs to another cluster, lacks this group's
    /// latest heads, or has a highest head from another copy of this cluster.
    pub(crate) async fn read_own(
        objects: &'a Objects,
        cluster: ClusterId,
        lineage: &Lineage,
    ) -> Result<Heads<'a>, TierError> {
        let read = Heads::read(objects, lineage.head_number);
        let (owned, heads) = join(owner::check(objects, cluster), read).await;
        let heads = owned.and(heads)?;
        if heads.is_behind(lineage.head_number) {
            let what = "lacks the latest heads of this cluster";
            return Err(objects.error(TierErrorKind::Unavailable, &objects.heads_folder(), what));
        }
        match &heads.top {
            Some(top) if !lineage.has_chosen(&top.info) => Err(heads.overtaken()),
            _ => Ok(heads),
        }
    }

    fn is_behind(&self, seen_number: u64) -> bool {
        head_numbers(&self.listed).next_back().unwrap_or(0) < seen_number
    }

    pub(crate) fn state(&self) -> StoreState {
        let (head, head_cluster) = self.top.as_ref().map(|top| (top.info, top.cluster)).unzip();
        StoreState {
            head,
            head_cluster,
            is_fork_marked: self.is_fork_marked,
            ..StoreState::default()
        }
    }

    pub(crate) fn overtaken(&self) -> TierError {
        let what = "has been changed by another leader or another cluster";
        self.objects.error(TierErrorKind::NotOwned, &self.objects.heads_folder(), what)
    }

    /// Stores the attachments of the next head, and returns that head. The caller must fill in its
    /// `root`, `lineage` and `version`.
    pub(crate) async fn prepare(
        &self,
        writer: &Writer<'_>,
        cluster: ClusterId,
        nonce: u64,
        NewHead { info, group_count, skipped_groups, logs, copies, commits }: NewHead,
    ) -> Result<Head, TierError> {
        let attach = async |part: u32, content: Vec<u8>, previous: Option<Attachment>| {
            let digest = digest(&content);
            let is_same = |old: &Attachment| {
                old.digest == digest
                    && self.next_number < old.object.version + REUSES_MAX
                    && self.listed.contains(&old.object)
            };
            if let Some(previous) = previous.filter(is_same) {
                return Ok::<_, TierError>(previous);
            }
            let object = ObjectId::new(self.next_number, nonce, part);
            let (name, bytes) = (name(self.objects, object), seal_single(object, &content));
            writer.store(&name, bytes).await?;
            Ok(Attachment { object, digest })
        };
        let top = self.top.as_ref();
        let logs = async {
            let list = encode_logs(&logs);
            if list.len() <= writer.limits.inline_logs_bytes_max {
                return Ok(LogList::Inline(list.into()));
            }
            let previous = top.and_then(|top| top.logs.attachment());
            attach(LOGS_PART, list, previous).await.map(LogList::Attached)
        };
        let copies = async {
            let previous = top.and_then(|top| top.copies);
            match copies {
                None => Ok(previous),
                Some(copies) if copies.is_empty() => Ok(None),
                Some(copies) => {
                    attach(COPIES_PART, encode_copies(&copies), previous).await.map(Some)
                }
            }
        };
        let commits = async {
            let Some(notes) = commits else { return Ok(()) };
            commits::store(writer, cluster, (self.next_number, nonce), &notes).await
        };
        let (logs, copies, ()) = try_join3(logs, copies, commits).await?;
        Ok(Head {
            info,
            cluster,
            group_count,
            skipped_groups,
            root: Bytes::new(),
            logs,
            copies,
            lineage: Bytes::new(),
            version: 0,
        })
    }

    /// Adds the head that [`Heads::prepare`] has returned, and deletes old ones.
    pub(crate) async fn advance(
        &self,
        writer: &Writer<'_>,
        head: &Head,
        lineage: &Lineage,
    ) -> Result<StoreState, TierError> {
        let state = self.add(writer, head.clone()).await?;
        let old = self.old(head, lineage, KEPT_HEADS);
        if old.len() >= DELETIONS_MIN {
            self.delete_all(old).await;
        }
        Ok(state)
    }

    /// Creates a head with the next number, and checks the store's owner again.
    async fn add(&self, writer: &Writer<'_>, mut head: Head) -> Result<StoreState, TierError> {
        head.info.number = self.next_number;
        let (objects, object, mut content) = (self.objects, head_id(head.info.number), Vec::new());
        head.put(&mut content);
        let (name, bytes) = (name(objects, object), seal_single(object, &content));
        if let Err(error) = writer.put(&name, &bytes, PutMode::Create).await {
            // An earlier attempt may have created the head and filled the store. If the head
            // exists, do not fail: the caller would delete objects that the head refers to.
            if error.kind != TierErrorKind::Full || objects.get_if_present(&name).await?.is_none() {
                return Err(error);
            }
        }
        let owned = writer.check(|| owner::check(objects, head.cluster));
        let (stored, (listed, _), ()) =
            try_join3(writer.get(&name), writer.check(|| list(objects)), owned).await?;
        // A successful put does not prove that this head is the newest. While this process was
        // paused, another writer may have used this number, written more heads, and deleted this
        // one as old. So also check for heads with higher numbers.
        if stored != bytes || head_numbers(&listed).any(|number| number > head.info.number) {
            return Err(self.overtaken());
        }
        Ok(StoreState { head: Some(head.info), head_cluster: Some(head.cluster), ..self.state() })
    }

    /// Adds a head that describes the same tier as the highest one, if there is one.
    pub(crate) async fn repeat(
        &self,
        writer: &Writer<'_>,
        cluster: ClusterId,
        info: HeadInfo,
    ) -> Result<Option<StoreState>, TierError> {
        let Some(top) = self.top.clone() else { return Ok(None) };
        self.add(writer, Head { info, cluster, ..top }).await.map(Some)
    }

    /// Deletes the heads below the highest one.
    pub(crate) async fn make_room(&self, lineage: &Lineage) {
        if let Some(top) = &self.top {
            self.delete_all(self.old(top, lineage, 1)).await;
        }
    }

    /// The names of the heads and attachments that may be deleted: those that are older than the
    /// last `kept` heads, and that neither `newest` nor the head before it needs.
    fn old(&self, newest: &Head, lineage: &Lineage, kept: u64) -> Vec<String> {
        let Some(previous) = &self.top else { return Vec::new() };
        let numbers = lineage.inherited_head + 1..=self.next_number.saturating_sub(kept);
        let last_notes = self.listed.iter().rfind(|object| object.part == commits::PART);
        let old = self.listed.iter().copied().filter(|object| {
            numbers.contains(&object.version)
                && Some(object) != last_notes
                && *object != head_id(previous.info.number)
                && !newest.refers_to(*object)
                && !previous.refers_to(*object)
        });
        old.take(DELETIONS_MAX).map(|old| name(self.objects, old)).collect()
    }

    /// Deletes old heads and attachments. Failures are ignored: the objects stay listed, so the
    /// cleanup after a later head tries again.
    async fn delete_all(&self, names: Vec<String>) {
        join_all(names.iter().map(|name| self.objects.delete(name))).await;
    }
}
