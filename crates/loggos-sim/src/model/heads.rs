//! The model's own parser of the heads in the store, and of the lists of logs that they name.
//!
//! Each of these objects is a single chunk. A head has its format, eight more numbers and the root.
//! Then follows its list, or in format 1 the list's version, nonce and part. A list has a count,
//! and for each log its number, fence, first position, tiered end, tail and settings.

use std::collections::BTreeMap;
use std::ops::Range;

use loggos_base::{GroupId, LogId, Position};

use super::batch::Bytes;
use super::objects::read_chunk;
use crate::parts::bucket::Bucket;

/// What a restore would find through one head.
pub(crate) struct Head {
    pub root: Vec<u8>,
    pub tiered: BTreeMap<LogId, Range<Position>>,
}

/// The group's heads that can be read, from the highest down.
pub(crate) fn read_heads(bucket: &Bucket, group: GroupId) -> impl Iterator<Item = Head> {
    let folder = format!("heads-{:04}", group.0);
    let names = bucket.names(&folder).filter(|name| name.ends_with(".head")).map(str::to_owned);
    let names = Vec::from_iter(names);
    names.into_iter().rev().filter_map(move |name| read_head(bucket, &folder, &name).ok())
}

fn read_head(bucket: &Bucket, folder: &str, name: &str) -> Result<Head, String> {
    let load =
        |name: &str| read_chunk(bucket.object(&format!("{folder}/{name}")).ok_or("missing")?);
    let head = load(name)?;
    let head = &mut Bytes(&head);
    let format = head.varint()?;
    (0..8).try_for_each(|_| head.varint().map(drop))?;
    let root = head.sized()?.to_vec();
    let list = if format == 1 {
        load(&format!("{:012}-{:016x}-{}.logs", head.varint()?, head.varint()?, head.varint()?))?
    } else {
        head.sized()?.to_vec()
    };
    let (list, mut tiered) = (&mut Bytes(&list), BTreeMap::new());
    for _ in 0..list.varint()? {
        let (log, _fence) = (LogId(list.varint()? as u32), list.varint()?);
        tiered.insert(log, Position(list.varint()?)..Position(list.varint()?));
        let (_tail, _settings) = (list.varint()?, list.sized()?);
    }
    Ok(Head { root, tiered })
}
