//! OffsetForLeaderEpoch: where an epoch ends, so that a consumer can detect a truncated partition.
//!
//! Consumers see only chosen records, which no change of leader removes. So the answer is the
//! partition's linearizable tail, unless the topic was restored, recovered or created again since.

use super::call::Call;
use super::list_offsets::{EARLIEST, LATEST, Wanted, find_all};
use crate::caller::Caller;
use crate::error::Code;
use crate::isolation::Isolation;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct OffsetForLeaderEpoch {
    topics: Wanted,
    /// The requested leader epoch of each partition, in the order of `topics`.
    epochs: Vec<i32>,
}

impl OffsetForLeaderEpoch {
    /// Returns the offset at which each partition has diverged since its epoch. For those that
    /// have, `topics` then asks for the start instead of the end.
    async fn find_divergences(&mut self, caller: &Caller) -> Vec<Result<Option<u64>, Code>> {
        let mut divergences = Vec::with_capacity(self.epochs.len());
        for (name, partitions) in &mut self.topics {
            for (index, wanted) in partitions {
                let epoch = self.epochs[divergences.len()];
                let found = caller.partition(None, name, *index).await.map_err(|it| it.code);
                let divergence = found.map(|(topic, _)| topic.diverges_at(*index, epoch));
                if let Ok(Some(_)) = divergence {
                    *wanted = EARLIEST;
                }
                divergences.push(divergence);
            }
        }
        divergences
    }
}

impl Call for OffsetForLeaderEpoch {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let (_replica, mut epochs) = (input.since(3, Reader::i32)?, Vec::new());
        let mut partition = |input: &mut Reader| {
            let (index, _current_epoch) = (input.i32()?, input.since(2, Reader::i32)?);
            epochs.push(input.i32()?);
            Ok((index, LATEST))
        };
        let topics =
            input.structs(|input| Ok((input.topic_name()?, input.structs(&mut partition)?)))?;
        Ok(OffsetForLeaderEpoch { topics, epochs })
    }

    async fn serve(mut self, caller: &Caller, out: &mut Writer) {
        let divergences = self.find_divergences(caller).await;
        let found = find_all(caller, &self.topics, Isolation::Uncommitted).await;
        // If the divergence has been trimmed, the consumer resumes at the partition's start.
        let ends = found.into_iter().zip(divergences).map(|(found, divergence)| {
            let (found, divergence) = (found?, divergence?);
            Ok::<_, Code>(found.map(|found| found.offset.max(divergence.unwrap_or(0))))
        });
        let mut results = ends.zip(self.epochs);
        out.since(2, Writer::throttle_time);
        out.structs(self.topics, |out, (name, partitions)| {
            out.string(&name);
            let partitions = partitions.into_iter().zip(&mut results);
            out.structs(partitions, |out, ((index, _), (result, epoch))| {
                let end = result.unwrap_or(None).filter(|_| epoch >= 0);
                out.i16(result.err().unwrap_or(Code::None));
                out.i32(index);
                out.since(1, |out| out.i32(end.map_or(-1, |_| epoch)));
                out.i64(end.map_or(-1, |end| end as i64));
            });
        });
    }
}
