//! OffsetForLeaderEpoch: where an epoch ends, so that a consumer can detect a truncated partition.
//!
//! Consumers see only chosen records, which no change of leader removes. So the answer for every
//! epoch is the partition's linearizable tail.

use super::call::Call;
use super::list_offsets::{LATEST, Wanted, find_all};
use crate::caller::Caller;
use crate::error::Code;
use crate::isolation::Isolation;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct OffsetForLeaderEpoch {
    topics: Wanted,
    /// The requested leader epoch of each partition, in the order of `topics`.
    epochs: Vec<i32>,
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

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut results = find_all(caller, &self.topics, Isolation::Uncommitted)
            .await
            .into_iter()
            .zip(self.epochs);
        out.since(2, Writer::throttle_time);
        out.structs(self.topics, |out, (name, partitions)| {
            out.string(&name);
            let partitions = partitions.into_iter().zip(&mut results);
            out.structs(partitions, |out, ((index, _), (result, epoch))| {
                let end = result.unwrap_or(None).filter(|_| epoch >= 0);
                out.i16(result.err().unwrap_or(Code::None));
                out.i32(index);
                out.since(1, |out| out.i32(end.map_or(-1, |_| epoch)));
                out.i64(end.map_or(-1, |end| end.offset as i64));
            });
        });
    }
}
