//! Stores the records of one round, and the index that adds them to the manifest.
//!
//! Guarantee: when it returns a root, every new object has been read back. Until a chosen command
//! carries that root, the objects are orphans and nothing depends on them.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{try_join, try_join_all};
use loggos_io::tier::{ObjectId, RecordBlock, TierError, TierView};

use crate::format::object::ObjectWriter;
use crate::limits::TierLimits;
use crate::manifest;
use crate::objects::Objects;
use crate::store::{Environment, PutMode};

pub(crate) async fn upload(
    objects: &Objects,
    limits: &TierLimits,
    (view, nonce): (&TierView, u64),
    blocks: Vec<RecordBlock>,
    (environment, spread): (&dyn Environment, Duration),
) -> Result<Bytes, TierError> {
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
        parts.push(store(objects, object, sealed.bytes));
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
    try_join(try_join_all(staggered), store(objects, id(0), index)).await?;
    Ok(root.encode())
}

async fn store(objects: &Objects, object: ObjectId, bytes: Bytes) -> Result<(), TierError> {
    let (name, written) = (objects.name(object), digest(&bytes));
    objects.put(&name, bytes, PutMode::Unique).await?;
    if digest(&objects.get(&name, None).await?) != written {
        return Err(objects.damaged(object, "the data read back differs from the data written"));
    }
    Ok(())
}

/// Not a CRC: over chunks that end in their own CRC, it would not depend on their content.
fn digest(bytes: &[u8]) -> u64 {
    twox_hash::XxHash3_64::oneshot(bytes)
}
