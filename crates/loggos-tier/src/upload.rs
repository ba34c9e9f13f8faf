//! Stores the records of one round, the index that adds them to the manifest, and the next head.
//!
//! Guarantee: when it returns a root, every new object has been read back, the store still belongs
//! to the cluster, and from feature level 7 on the highest head names that root. So the store alone
//! can restore every record that leaves the disks. Until a chosen command carries the root, the
//! group does not depend on the objects.
//!
//! Garbage is deleted only after a head, so an upload that finds the store full removes its objects
//! at once. They would take the room that the heads need.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, join, join_all, select};
use loggos_base::ClusterId;
use loggos_io::tier::{
    HeadInfo, ManifestChange, ObjectId, RecordBlock, StoreState, TierError, TierErrorKind,
    TierOutput, TierResult, TierView, Upload,
};

use crate::format::head::Head;
use crate::format::object::ObjectWriter;
use crate::heads::Heads;
use crate::rebuild::rebuild;
use crate::writer::Writer;
use crate::{manifest, owner};

pub(crate) async fn upload(writer: &Writer<'_>, cluster: ClusterId, job: Upload) -> TierResult {
    let head = job.head.as_ref().filter(|_| matches!(job.change, ManifestChange::None));
    let (lone_head, view) = (head.map(|head| head.info), job.view.clone());
    let full = match try_upload(writer, cluster, job).await {
        Err(error) if error.kind == TierErrorKind::Full => error,
        result => return result,
    };
    writer.withdraw().await;
    let Some(info) = lone_head else { return Err(full) };
    // A repeated head fits in place of an old one, and needs no new attachment.
    let heads = Heads::read_own(writer.objects, cluster, &view.lineage).await?;
    heads.make_room(&view.lineage).await;
    let repeated = heads.repeat(writer, cluster, info).await.and_then(|state| state.ok_or(full));
    let state = repeated.map_err(|mut error| {
        if error.kind == TierErrorKind::Full {
            error.text += "; trims free nothing until you add room or run `loggos tier purge`";
        }
        error
    })?;
    Ok(TierOutput::Uploaded(view.root.clone(), StoreState { is_full: true, ..state }))
}

async fn try_upload(
    writer: &Writer<'_>,
    cluster: ClusterId,
    Upload { view, nonce, change, head }: Upload,
) -> TierResult {
    let read_heads = || Heads::read_own(writer.objects, cluster, &view.lineage);
    let mut heads = read_heads().await?;
    let next_root = async {
        match change {
            ManifestChange::None => Ok(view.root.clone()),
            ManifestChange::Add { blocks, spread } => {
                add(writer, &view, nonce, blocks, spread).await
            }
            ManifestChange::Rebuild { accepts_gaps } => {
                rebuild(writer, &view, nonce, accepts_gaps).await
            }
        }
    };
    let Some(head) = head else {
        let root = next_root.await?;
        writer.check(|| owner::check(writer.objects, cluster)).await?;
        return Ok(TierOutput::Uploaded(root, heads.state()));
    };
    let info = head.info;
    let prepared = async {
        let (root, head) = join(next_root, heads.prepare(writer, cluster, nonce, head)).await;
        Ok(Head { root: root?, lineage: view.lineage.encode(), version: view.version, ..head? })
    };
    let repeat = || async { read_heads().await?.repeat(writer, cluster, info).await };
    let (head, was_slow) = while_repeating(writer, info, repeat, prepared).await?;
    if was_slow {
        heads = writer.check(read_heads).await?;
    }
    let state = heads.advance(writer, &head, &view.lineage).await?;
    Ok(TierOutput::Uploaded(head.root, state))
}

/// Awaits the `next` head, and says whether that took longer than the interval between heads. The
/// last one is repeated meanwhile, so that a busy cluster neither looks stopped nor misses a fork.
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
                // If it were cancelled, it could still take the number of the next head.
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

async fn add(
    writer: &Writer<'_>,
    view: &TierView,
    nonce: u64,
    blocks: Vec<RecordBlock>,
    spread: Duration,
) -> Result<Bytes, TierError> {
    let Writer { objects, environment, limits, .. } = *writer;
    let store = async |object, bytes| writer.store(&objects.name(object), bytes).await;
    let id = |part: usize| ObjectId { version: view.version + 1, nonce, part: part as u32 };
    let mut bytes_left: usize = blocks.iter().map(|block| block.data.len()).sum();
    let (mut blocks, mut entries, mut parts) = (blocks.into_iter(), Vec::new(), Vec::new());
    while blocks.len() > 0 {
        let object = id(parts.len() + 1);
        let mut writer = ObjectWriter::new(object, bytes_left.min(limits.object_bytes) * 3 / 2);
        for block in &mut blocks {
            writer.push_block(&block);
            bytes_left -= block.data.len();
            // A small remainder is not worth a request.
            if writer.size() >= limits.object_bytes && bytes_left > limits.object_bytes / 4 {
                break;
            }
        }
        let sealed = writer.seal();
        entries.extend(sealed.entries);
        parts.push(store(object, sealed.bytes));
    }
    let (index, root) = manifest::extend(objects, limits, view, (id(0), entries)).await?;
    let interval = spread / parts.len().max(1) as u32;
    let staggered = parts.into_iter().zip(0..).map(|(part, earlier)| async move {
        let delay: Duration = interval * earlier;
        if !delay.is_zero() {
            environment.sleep(delay).await;
        }
        part.await
    });
    // No write is cancelled, because it could take effect after the upload was withdrawn.
    let (parts, index) = join(join_all(staggered), store(id(0), index)).await;
    parts.into_iter().chain([index]).collect::<Result<(), _>>()?;
    Ok(root.encode())
}
