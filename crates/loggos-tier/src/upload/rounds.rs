//! Cuts the rounds of an upload (batches of records that the leader has collected) into objects,
//! and stores them with their index.
//!
//! A round is sent while the one before it is still in flight, so the store does not idle between
//! rounds. Each object is encoded only when its turn comes, which spreads that work out too.
//!
//! Guarantee: within a log, later records are in objects with higher numbers.

use std::cell::OnceCell;
use std::rc::Rc;

use bytes::Bytes;
use futures_channel::{mpsc, oneshot};
use futures_util::StreamExt;
use futures_util::future::join;
use loggos_base::{LogId, Position};
use loggos_io::tier::{ObjectId, RecordBlock, TierError, TierErrorKind, TierView, UploadRound};

use crate::format::entry::Entry;
use crate::format::object::{ObjectWriter, SealedObject};
use crate::manifest;
use crate::writer::Writer;

/// A signal that fires when it is dropped.
type Signal = oneshot::Sender<()>;
/// A further batch of records for a running upload, and a signal that tells the leader when there
/// is enough memory to collect the next batch.
pub(crate) type LaterRound = (UploadRound, Signal);
pub(crate) type LaterRounds = mpsc::UnboundedReceiver<LaterRound>;
/// The new root, and where each new block ends.
type Added = (Bytes, Vec<(LogId, Position)>);

pub(super) async fn store(
    writer: &Writer<'_>,
    view: &TierView,
    nonce: u64,
    first: UploadRound,
    later: LaterRounds,
) -> Result<Added, TierError> {
    let (failure, (sealed, to_store)) = (&OnceCell::new(), mpsc::unbounded());
    let last = ObjectId::new(view.version + 1, nonce, 0);
    let encoder = Encoder { writer, failure, sealed, last, entries: Vec::new() };
    // Let every write finish, even after a failure. A cancelled write could still create its object
    // after the failed upload's objects have been deleted.
    let stored = to_store.for_each_concurrent(None, |(object, bytes, round)| async move {
        if let Err(error) = writer.store(&writer.objects.name(object), bytes).await {
            _ = failure.set(error);
        }
        drop(round);
    });
    let (added, ()) = join(encoder.encode_all(view, first, later), stored).await;
    failure.get().cloned().map_or(added, Err)
}

struct Encoder<'a> {
    writer: &'a Writer<'a>,
    failure: &'a OnceCell<TierError>,
    /// Sends encoded objects to be stored. Each record object holds its round's signal until it is
    /// stored, so the signal fires when the whole round is stored.
    sealed: mpsc::UnboundedSender<(ObjectId, Bytes, Option<Rc<Signal>>)>,
    last: ObjectId,
    entries: Vec<Entry>,
}

impl Encoder<'_> {
    async fn encode_all(
        mut self,
        view: &TierView,
        first: UploadRound,
        mut later: LaterRounds,
    ) -> Result<Added, TierError> {
        let mut is_continued = first.is_continued;
        let mut stored = self.encode(first).await?;
        while is_continued {
            let (round, _room) = later.next().await.ok_or_else(|| TierError {
                kind: TierErrorKind::Unavailable,
                text: "the upload was abandoned".to_owned(),
            })?;
            is_continued = round.is_continued;
            _ = std::mem::replace(&mut stored, self.encode(round).await?).await;
        }
        let ends = self.entries.iter().map(|entry| entry.end).collect();
        let (Writer { objects, limits, .. }, id) = (self.writer, ObjectId { part: 0, ..self.last });
        let (index, root) = manifest::extend(objects, limits, view, (id, self.entries)).await?;
        _ = self.sealed.unbounded_send((id, index, None));
        Ok((root.encode(), ends))
    }

    /// Encodes a round into objects. The returned receiver completes when all of them are stored.
    async fn encode(
        &mut self,
        UploadRound { classes, spread, .. }: UploadRound,
    ) -> Result<oneshot::Receiver<()>, TierError> {
        let (signal, stored) = oneshot::channel();
        let bytes: usize = classes.iter().map(|class| data_bytes(class)).sum();
        let mut classes = Vec::from_iter(classes.into_iter().map(Vec::into_iter));
        let (mut bytes_left, signal) = (bytes, Rc::new(signal));
        while let Some(blocks) = classes.iter_mut().find(|blocks| blocks.len() > 0) {
            self.failure.get().cloned().map_or(Ok(()), Err)?;
            let (sealed, taken_bytes) = self.next_object(blocks);
            bytes_left -= taken_bytes;
            self.entries.extend(sealed.entries);
            _ = self.sealed.unbounded_send((self.last, sealed.bytes, Some(signal.clone())));
            if bytes_left > 0 && !spread.is_zero() {
                let share = taken_bytes as f64 / bytes as f64;
                self.writer.environment.sleep(spread.mul_f64(share)).await;
            }
        }
        Ok(stored)
    }

    /// Takes blocks from `blocks` until they fill one object. Returns the encoded object, and the
    /// size of its records.
    fn next_object(
        &mut self,
        blocks: &mut std::vec::IntoIter<RecordBlock>,
    ) -> (SealedObject, usize) {
        let (object_bytes, bytes) =
            (self.writer.limits.object_bytes, data_bytes(blocks.as_slice()));
        self.last.part += 1;
        let mut object = ObjectWriter::new(self.last, bytes.min(object_bytes) * 3 / 2);
        let mut taken_bytes = 0;
        for block in blocks {
            object.push_block(&block);
            taken_bytes += block.data.len();
            // End a full object, unless the remaining blocks are too small to be worth another
            // request.
            if object.size() >= object_bytes && bytes - taken_bytes > object_bytes / 4 {
                break;
            }
        }
        (object.seal(), taken_bytes)
    }
}

fn data_bytes(blocks: &[RecordBlock]) -> usize {
    blocks.iter().map(|block| block.data.len()).sum()
}
