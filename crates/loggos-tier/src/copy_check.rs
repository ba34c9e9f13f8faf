//! Verifies that an operator's copy of the store is complete, before the tier moves to that copy.
//!
//! The group keeps uploading to the old store while the operator copies it, so objects that are
//! newer than the copy's highest head are fetched from the old store. A missing older object is an
//! error. It suggests that the copying tool is still running, and a tool that mirrors the old store
//! would delete whatever the group uploads after the move.
//!
//! Guarantee: on success, every object that the view needs has been read intact from the copy.
//! Nothing is deleted. The only write to the old store is the marker [`MOVED`].

use std::collections::BTreeSet;

use futures_util::{StreamExt, TryStreamExt, stream};
use loggos_base::ClusterId;
use loggos_io::tier::{
    CopyCheck, HeadInfo, ObjectId, TierError, TierErrorKind, TierOutput, TierResult,
};

use crate::heads::Heads;
use crate::manifest::{Root, Summaries};
use crate::objects::{Objects, is_gap};
use crate::owner;
use crate::store::PutMode;
use crate::writer::Writer;

/// The maximum number of objects that are verified, and so held in memory, at once.
const READS_MAX: usize = 4;
/// The name of the marker object that is left in the old store when the tier moves. It stops a
/// script that still sets the old URL from moving the tier back to a store that the operator may be
/// deleting. The marker holds its store's URL, so it has no effect if copied to another store.
const MOVED: &str = "moved";

/// Verifies that the store of `copy` has every object that the job's view needs, and fetches recent
/// ones from the original store. Skips the objects that an earlier pass has verified.
pub(crate) async fn check(
    copy: &Writer<'_>,
    cluster: ClusterId,
    summaries: &Summaries,
    mut job: CopyCheck,
) -> TierResult {
    let (objects, view) = (copy.objects, job.view.clone());
    copy.check(|| owner::check(objects, cluster)).await?;
    copy.check(|| check_not_left(objects)).await?;
    let top = copy.check(|| Heads::read(objects, 0)).await?.top;
    let copied_version = match &top {
        Some(top) if !may_be_own(&top.info, &job) => {
            let what = "has a newer head that this cluster does not know: another copy of the \
                        cluster may use that store, so copy the tier to an empty prefix";
            return Err(objects.error(TierErrorKind::NotOwned, &objects.heads_folder(), what));
        }
        Some(top) => Root::decode(&top.root)?.last_version(),
        None => u64::MAX,
    };
    let listed = copy.check(|| objects.sizes()).await?;
    job.checked.retain(|object| listed.contains_key(object));
    let open = |url| Objects::open(copy.environment, url, objects.group, objects.counters.clone());
    let source = job.source_url.as_deref().and_then(|url| open(url).ok());
    if let Some(source) = &source
        && let Some(inner) = objects.store.real_path().await
        && source.store.real_path().await.is_some_and(|outer| inner.starts_with(outer))
    {
        let what = "is inside the old store, and would be deleted with it";
        return Err(objects.error(TierErrorKind::NotOwned, "", what));
    }
    let pass = Pass { copy, source, copied_version, job: &job };

    let mut unread = Root::decode(&view.root)?.needed_indexes(&view);
    let mut needed = BTreeSet::from_iter(unread.iter().copied());
    while let Some(index) = unread.pop() {
        pass.verify(index).await?;
        let summary = copy.check(|| summaries.get(objects, &view, index)).await?;
        unread.extend(summary.indexes.iter().filter(|older| needed.insert(**older)));
        needed.extend(summary.records.iter().map(|(object, _)| *object));
    }
    let records = needed.iter().filter(|object| object.part > 0 && !is_gap(**object));
    let verified = stream::iter(records).map(|object| pass.verify(*object));
    verified.buffer_unordered(READS_MAX).try_collect::<()>().await?;
    copy.check(|| owner::check(objects, cluster)).await?;
    // On the last pass, mark the old store as moved. Ignore failures: that store may be gone or
    // read-only, which must not prevent the move.
    if let Some(source) = pass.source.filter(|_| job.is_last)
        && owner::check(&source, cluster).await.is_ok()
    {
        _ = source.put(MOVED, source.url.clone().into(), PutMode::Replace).await;
    }
    job.checked.append(&mut needed);
    Ok(TierOutput::CopyChecked(job.checked, top.map(|top| top.info)))
}

/// Fails if the store has the mark [`MOVED`].
pub(crate) async fn check_not_left(objects: &Objects) -> Result<(), TierError> {
    if objects.get_if_present(MOVED).await?.is_none_or(|url| url != objects.url) {
        return Ok(());
    }
    let what = "shows that the tier has left this store: delete that object to use the store \
                again, or follow the move with `loggos tier take-over --replica`";
    Err(objects.error(TierErrorKind::NotOwned, MOVED, what))
}

/// Whether this group may have written `head`. The group forgets the random values that identify
/// its old heads, so any old head passes. That is safe even if a running clone of the cluster wrote
/// it: the clone will find this group's next head in the store, and report the conflict.
fn may_be_own(head: &HeadInfo, CopyCheck { view, writer, .. }: &CopyCheck) -> bool {
    head.number < view.lineage.head_number
        || view.lineage.has_chosen(head)
        || head.writer == *writer
}

/// Adds the remedy for a copy that lacks an object which the old store may no longer have.
fn suggest_take_over(mut error: TierError) -> TierError {
    error.text += "; if the old store is gone for good, `loggos tier take-over --replica` accepts \
                   the copy and gives up the records that it lacks";
    error
}

struct Pass<'a> {
    copy: &'a Writer<'a>,
    source: Option<Objects>,
    /// The copy must already have the needed objects up to this version. Newer ones may be fetched
    /// from `source`.
    copied_version: u64,
    job: &'a CopyCheck,
}

impl Pass<'_> {
    async fn verify(&self, object: ObjectId) -> Result<(), TierError> {
        let Pass { copy, job, .. } = self;
        if job.demand.strong_count() == 0 {
            let text = "the move was abandoned".to_owned();
            return Err(TierError { kind: TierErrorKind::Unavailable, text });
        }
        if job.checked.contains(&object) {
            return Ok(());
        }
        let read = || copy.check(move || copy.objects.get_intact(object));
        let mut flaw = match read().await {
            Err(error) if error.kind != TierErrorKind::Unavailable => error,
            result => return result.map(drop),
        };
        let Some(source) = self.source.as_ref().filter(|_| object.version > self.copied_version)
        else {
            flaw.text += ": copy the folders `group-*` again";
            return Err(suggest_take_over(flaw));
        };
        let bytes = copy.check(|| source.get_intact(object)).await.map_err(suggest_take_over)?;
        copy.put(&copy.objects.name(object), &bytes, PutMode::Replace).await?;
        drop(bytes);
        read().await.map(drop)
    }
}
