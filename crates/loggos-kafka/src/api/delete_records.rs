//! DeleteRecords: trims the logs of partitions.

use std::collections::HashMap;

use loggos_client::{Action, Position, TrimError};

use super::admin::change_each;
use super::call::Call;
use super::topic_changes::{admin_failure, unknown_topic};
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::topics::log_name;
use crate::wire::{Decoded, Reader, Writer};

/// The offset that stands for a partition's end.
const END: i64 = -1;

#[derive(Debug)]
pub(super) struct DeleteRecords {
    /// Each topic's partitions, with the offset of the first record to keep.
    topics: Vec<(String, Vec<(i32, i64)>)>,
}

async fn trim(caller: &Caller, name: &str, index: i32, offset: i64) -> Result<Position, Failure> {
    if !caller.permits(Action::Trim, &log_name(name, index)) {
        return Err(Code::TopicAuthorizationFailed.because("the token does not permit `trim`"));
    }
    caller.app.topics.refresh().await.map_err(admin_failure)?;
    let topic = caller.app.topics.cached(name).ok_or_else(unknown_topic)?;
    let log = caller.client.of_log(topic.log(index).ok_or_else(unknown_topic)?);
    if topic.is_compacted() && !topic.drops_records() {
        return Err(Code::PolicyViolation.because("the topic's cleanup policy keeps all records"));
    }
    if offset == END {
        return log.trim_all(None).await.map_err(admin_failure);
    }
    let before = u64::try_from(offset).map_err(|error| Code::OffsetOutOfRange.because(error))?;
    log.trim_strict(Position(before), None).await.map_err(|error| match error {
        TrimError::BeyondTail { .. } => Code::OffsetOutOfRange.because(error),
        TrimError::Client(error) => admin_failure(error),
    })
}

impl Call for DeleteRecords {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.structs(|input| {
            Ok((input.topic_name()?, input.structs(|input| Ok((input.i32()?, input.i64()?)))?))
        })?;
        let _timeout_ms = input.i32()?;
        Ok(DeleteRecords { topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut trims = Vec::new();
        for (topic, (_, partitions)) in self.topics.iter().enumerate() {
            trims.extend(partitions.iter().map(|&(index, offset)| ((topic, index), offset)));
        }
        let results = change_each(&trims, |&(topic, index), &offset| {
            trim(caller, &self.topics[topic].0, index, offset)
        });
        let results: HashMap<_, _> = results.await.into_iter().collect();
        out.throttle_time();
        out.structs(self.topics.iter().enumerate(), |out, (topic, (name, partitions))| {
            out.string(name);
            out.structs(partitions, |out, &(index, _)| {
                let result = &results[&(topic, index)];
                out.i32(index);
                out.i64(result.as_ref().map_or(-1, |first| first.0 as i64));
                out.i16(Code::of(result));
            });
        });
    }
}
