//! Finds and decodes whole objects of records, for backups that copy them out of the tier.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use loggos_base::GroupId;
use loggos_io::tier::{ObjectId, RecordBlock, TierError, TierView};

use crate::format::Flaw;
use crate::format::block::decode_block;
use crate::format::object::{open_chunk, read_footer};
use crate::manifest::Root;
use crate::objects::Objects;
use crate::store::Store;

/// The objects with the records that `view` retains. Each log's positions rise in this order.
pub async fn find_record_objects(
    store: Rc<dyn Store>,
    url: &str,
    group: GroupId,
    view: &TierView,
) -> Result<Vec<ObjectId>, TierError> {
    let objects = Objects { store, url: url.to_owned(), group, counters: Rc::default() };
    let mut referenced = BTreeSet::new();
    for top in Root::decode(&view.root)?.0 {
        top.add_references(&objects, view, &mut referenced).await?;
    }
    Ok(referenced.into_iter().filter(|object| object.part > 0).collect())
}

/// Verifies an object of records, and returns its blocks by log and position.
pub fn decode_record_object(object: ObjectId, bytes: &Bytes) -> Result<Vec<RecordBlock>, Flaw> {
    let entries = read_footer(object, bytes)?;
    entries.iter().map(|entry| decode_block(entry, &open_chunk(entry.at, 0, bytes)?)).collect()
}
