//! Stores the records of an upload, the index that adds them to the manifest, and the next head.
//!
//! Guarantee: when it returns a root, every new object has been read back, the store still belongs
//! to the cluster, and from feature level 7 on the highest head names that root. So the store alone
//! can restore every record that leaves the disks. Until a chosen command carries the root, the
//! group does not depend on the objects.
//!
//! An upload that finds the store full deletes its own objects at once. Garbage collection runs
//! only after a new head has been written, and those objects could leave no room for that head.

mod rounds;

use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use loggos_base::ClusterId;
use loggos_io::tier::{
    HeadInfo, ManifestChange, StoreState, TierError, TierErrorKind, TierOutput, TierResult, Upload,
};

use crate::format::head::Head;
use crate::heads::Heads;
use crate::manifest::Summaries;
use crate::owner;
use crate::rebuild::rebuild;
use crate::rewrite::rewrite;
use crate::writer::Writer;
pub(crate) use rounds::{LaterRound, LaterRounds};

pub(crate) async fn upload(
    writer: &Writer<'_>,
    cluster: ClusterId,
    summaries: &Summaries,
    job: Upload,
    later: LaterRounds,
) -> TierResult {
    let head = job.head.as_ref().filter(|_| matches!(job.change, ManifestChange::None));
    let (lone_head, view) = (head.map(|head| head.info), job.view.clone());
    let full = match try_upload(writer, cluster, summaries, job, later).await {
        Err(error) if error.kind == TierErrorKind::Full => error,
        result => return result,
    };
    writer.withdraw().await;
    let Some(info) = lone_head else { return Err(full) };
    // The store is full, but this job adds no records and only has to write a head. Delete the old
    // heads to make room. Then reuse the content of the highest head, so that no other object has
    // to be written.
    let heads = Heads::read_own(writer.objects, cluster, &view.lineage).await?;
    heads.make_room(&view.lineage).await;
    let repeated = heads.repeat(writer, cluster, info).await.and_then(|state| state.ok_or(full));
    let state = repeated.map_err(|mut error| {
        if error.kind == TierErrorKind::Full {
            error.text += "; trims free nothing until you add room or run `loggos tier purge`";
        }
        error
    })?;
    Ok(TierOutput::Uploaded(
        view.root.clone(),
        StoreState { is_full: true, ..state },
        writer.report(),
    ))
}

async fn try_upload(
    writer: &Writer<'_>,
    cluster: ClusterId,
    summaries: &Summaries,
    Upload { view, nonce, change, head }: Upload,
    later: LaterRounds,
) -> TierResult {
    let read_heads = || Heads::read_own(writer.objects, cluster, &view.lineage);
    let mut heads = read_heads().await?;
    let is_continued = matches!(&change, ManifestChange::Add(round) if round.is_continued);
    let next_root = async {
        match change {
            ManifestChange::None => Ok((view.root.clone(), Vec::new())),
            ManifestChange::Add(first) => rounds::store(writer, &view, nonce, first, later).await,
            ManifestChange::Rewrite(sparse) => {
                Ok((rewrite(writer, summaries, &view, nonce, &sparse).await?, Vec::new()))
            }
            ManifestChange::Rebuild { accepts_gaps } => {
                Ok((rebuild(writer, &view, nonce, accepts_gaps).await?, Vec::new()))
            }
        }
    };
    let Some(mut head) = head else {
        let (root, _) = next_root.await?;
        writer.check(|| owner::check(writer.objects, cluster)).await?;
        return Ok(TierOutput::Uploaded(root, heads.state(), writer.report()));
    };
    let info = head.info;
    let prepared = async {
        let (root, head) = if is_continued {
            // The leader computed `head.logs` from the upload's first batch of records. Advance
            // each log's end to include the later batches.
            let (root, ends) = next_root.await?;
            for (log, end) in ends {
                if let Ok(index) = head.logs.binary_search_by_key(&log, |stored| stored.log) {
                    head.logs[index].tiered_end = end.max(head.logs[index].tiered_end);
                }
            }
            (root, heads.prepare(writer, cluster, nonce, head).await)
        } else {
            let (added, head) = join(next_root, heads.prepare(writer, cluster, nonce, head)).await;
            (added?.0, head)
        };
        Ok(Head { root, lineage: view.lineage.encode(), version: view.version, ..head? })
    };
    let repeat = || async { read_heads().await?.repeat(writer, cluster, info).await };
    let (head, was_slow) = while_repeating(writer, info, repeat, prepared).await?;
    if was_slow {
        heads = writer.check(read_heads).await?;
    }
    let state = heads.advance(writer, &head, &view.lineage).await?;
    Ok(TierOutput::Uploaded(head.root, state, writer.report()))
}

/// Waits until the `next` head is prepared, and also returns whether that took over `interval_ms`.
/// Calls `repeat` at that interval to write the previous head under a new number. Otherwise a long
/// upload would make the cluster look stopped, and would delay the detection of a clone.
async fn while_repeating<F: Future<Output = Result<Option<StoreState>, TierError>>>(
    writer: &Writer<'_>,
    HeadInfo { interval_ms, .. }: HeadInfo,
    repeat: impl Fn() -> F,
    next: impl Future<Output = Result<Head, TierError>>,
) -> Result<(Head, bool), TierError> {
    let (mut next, mut was_slow) = (pin!(next), false);
    loop {
        let interval = writer.environment.sleep(Duration::from_millis(interval_ms));
        if let Either::Left((next, _)) = select(&mut next, interval).await {
            return Ok((next?, was_slow));
        }
        was_slow = true;
        match select(&mut next, pin!(repeat())).await {
            Either::Left((next, repeated)) => {
                // Let the running `repeat` finish. If it were cancelled, its write could still
                // succeed later, and take the number that the `next` head needs.
                _ = repeated.await;
                return Ok((next?, was_slow));
            }
            Either::Right((Err(error), _)) if error.kind == TierErrorKind::NotOwned => {
                return Err(error);
            }
            Either::Right(_) => {}
        }
    }
}
