//! The object that marks a store as one cluster's tier. Two clusters in one store would delete each
//! other's objects as orphans.
//!
//! Only an operator's request writes the mark, and every upload and deletion checks it first. So a
//! node whose shared directory is not mounted stores nothing there. And a cluster that
//! `loggos recover` made from a copy of a disk, which has a new id, can only read.

use loggos_base::ClusterId;
use loggos_io::tier::{TierError, TierErrorKind};

use crate::objects::Objects;
use crate::store::PutMode;

pub(crate) const NAME: &str = "owner";
const MISSING: &str = "is missing: every node must reach the same store under this URL";
/// How much of a foreign mark an error quotes.
const QUOTED_BYTES_MAX: usize = 64;

async fn read(objects: &Objects) -> Result<Option<String>, TierError> {
    match objects.get(NAME, None).await {
        Ok(bytes) => {
            let text = bytes[..bytes.len().min(QUOTED_BYTES_MAX)].trim_ascii();
            Ok(Some(text.escape_ascii().to_string()))
        }
        Err(error) if error.kind == TierErrorKind::Missing => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) async fn check(objects: &Objects, cluster: ClusterId) -> Result<(), TierError> {
    let what = match read(objects).await? {
        Some(owner) if owner == cluster.to_string() => return Ok(()),
        Some(owner) => format!(
            "names another cluster, {owner}: each cluster needs its own prefix (after `loggos \
             recover`, run `loggos tier take-over`)"
        ),
        None => MISSING.to_owned(),
    };
    Err(objects.error(TierErrorKind::NotOwned, NAME, what))
}

/// Fails if the store has no mark at all. Its objects are then out of this node's reach, as when a
/// directory is not mounted, and must not be reported as lost.
pub(crate) async fn check_present(objects: &Objects) -> Result<(), TierError> {
    read(objects)
        .await?
        .map(drop)
        .ok_or_else(|| objects.error(TierErrorKind::Unavailable, NAME, MISSING))
}

pub(crate) async fn claim(
    objects: &Objects,
    cluster: ClusterId,
    takes_over: bool,
) -> Result<(), TierError> {
    if takes_over || read(objects).await?.is_none() {
        let mode = if takes_over { PutMode::Replace } else { PutMode::Create };
        // If another claim came first, the check says whose.
        if let Err(error) = objects.put(NAME, format!("{cluster}\n").into(), mode).await
            && (takes_over || read(objects).await?.is_none())
        {
            return Err(error);
        }
    }
    check(objects, cluster).await
}
