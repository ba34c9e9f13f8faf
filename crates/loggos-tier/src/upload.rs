//! Stores the records of one round, the index that adds them to the manifest, and the next head.
//!
//! Guarantee: when it returns a root, every new object has been read back, the store still belongs
//! to the cluster, and from feature level 7 on the highest head names that root. So the store alone
//! can restore every record that leaves the disks. Until a chosen command carries the root, the
//! group does not depend on the objects.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use loggos_base::ClusterId;
use loggos_io::tier::{
    ManifestChange, ObjectId, RecordBlock, TierError, TierOutput, TierResult, TierView, Upload,
};

use crate::format::head::Head;
use crate::format::object::ObjectWriter;
use crate::heads::Heads;
use crate::rebuild::rebuild;
use crate::writer::Writer;
use crate::{manifest, owner};

pub(crate) async fn upload(
    writer: &Writer<'_>,
    cluster: ClusterId,
    Upload { view, nonce, change, head }: Upload,
) -> TierResult {
    let heads = Heads::read_own(writer.objects, cluster, &view.lineage).await?;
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
        owner::check(writer.objects, cluster).await?;
        return Ok(TierOutput::Uploaded(root, heads.state()));
    };
    let (root, head) = try_join(next_root, heads.prepare(writer, cluster, nonce, head)).await?;
    let head = Head { root, lineage: view.lineage.encode(), ..head };
    let state = heads.advance(writer, &head, &view.lineage).await?;
    Ok(TierOutput::Uploaded(head.root, state))
}

async fn add(
    writer: &Writer<'_>,
    view: &TierView,
    nonce: u64,
    blocks: Vec<RecordBlock>,
    spread: Duration,
) -> Result<Bytes, TierError> {
    let Writer { objects, environment, limits } = *writer;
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
    try_join(try_join_all(staggered), store(id(0), index)).await?;
    Ok(root.encode())
}
