//! ListOffsets: finds the start or end of a partition, or a record by its timestamp.

pub(super) mod search;

use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{Action, Client, ClientError, LogId, LogStatus, Position, ReadLevel};
use tokio::time::{Instant, timeout_at};

use super::call::Call;
use crate::caller::{Caller, partition_failure};
use crate::error::{Code, Failure};
use crate::isolation::Isolation;
use crate::outcome_waits;
use crate::topics::log_name;
use crate::wire::{Decoded, Reader, Writer};
use search::{Found, Search};

pub(super) const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
const HIGHEST_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

const CONCURRENCY: usize = 32;
/// The time limit of a request. It is below the clients' default timeout, so they receive partial
/// results and retry only the remaining partitions.
const TIME_MAX: Duration = Duration::from_secs(20);

/// For each topic, the index and the wanted timestamp of each partition.
pub(super) type Wanted = Vec<(String, Vec<(i32, i64)>)>;

pub(super) struct ListOffsets {
    isolation: Isolation,
    topics: Wanted,
}

impl Call for ListOffsets {
    fn decode(input: &mut Reader) -> Decoded<ListOffsets> {
        let (_replica, isolation) = (input.i32()?, input.since(2, Isolation::decode)?);
        let partition = |input: &mut Reader| {
            let (index, _leader_epoch) = (input.i32()?, input.since(4, Reader::i32)?);
            let timestamp = input.i64()?;
            if input.version == 0 {
                let _offsets_max = input.i32()?;
            }
            Ok((index, timestamp))
        };
        let topics = input.structs(|input| Ok((input.topic_name()?, input.structs(partition)?)))?;
        Ok(ListOffsets { isolation: isolation.unwrap_or(Isolation::Uncommitted), topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let mut results = find_all(caller, &self.topics, self.isolation).await.into_iter();
        out.since(2, Writer::throttle_time);
        out.structs(self.topics, |out, (name, partitions)| {
            out.string(&name);
            let epoch = caller.app.topics.cached(&name).map(|topic| topic.record_epoch());
            out.structs(partitions.into_iter().zip(&mut results), |out, ((index, _), result)| {
                let found = result.unwrap_or(None);
                out.i32(index);
                out.i16(result.err().unwrap_or(Code::None));
                if out.version == 0 {
                    return out.array(found, |out, found| out.i64(found.offset as i64));
                }
                out.i64(found.map_or(-1, |found| found.timestamp_ms));
                out.i64(found.map_or(-1, |found| found.offset as i64));
                out.since(4, |out| out.i32(found.and(epoch).unwrap_or(-1)));
            });
        });
    }
}

pub(super) async fn find_all(
    caller: &Caller,
    topics: &Wanted,
    isolation: Isolation,
) -> Vec<Result<Option<Found>, Code>> {
    let began_at = Instant::now();
    let deadline = began_at + TIME_MAX;
    let mut results = Vec::new();
    for (name, partitions) in topics {
        for wave in partitions.chunks(CONCURRENCY) {
            let find = |&(index, time)| {
                timeout_at(deadline, find(caller, name, index, time, isolation, began_at))
            };
            for result in join_all(Vec::from_iter(wave.iter().map(find))).await {
                let result = result.map_err(|_| {
                    tracing::warn!(
                        topic = name,
                        "a search for offsets has taken over {TIME_MAX:?}"
                    );
                    Code::NotLeaderOrFollower
                });
                results.push(result.and_then(|found| found.map_err(|failure| failure.code)));
            }
        }
    }
    results
}

async fn find(
    caller: &Caller,
    topic: &str,
    index: i32,
    timestamp_ms: i64,
    isolation: Isolation,
    began_at: Instant,
) -> Result<Option<Found>, Failure> {
    let reads = !matches!(timestamp_ms, LATEST | EARLIEST | EARLIEST_LOCAL | LATEST_TIERED);
    let (_, log) = caller.partition(reads.then_some(Action::Read), topic, index).await?;
    let status = look_up(&caller.app.client.of_log(log), &log_name(topic, index)).await;
    let Some(mut status) = status.map_err(partition_failure)? else {
        return Err(Code::UnknownTopicOrPartition.because("the partition's log was deleted"));
    };
    let mut client = &caller.client;
    if isolation == Isolation::Committed && (reads || timestamp_ms == LATEST) {
        let log = caller.app.client.of_log(LogId(status.log));
        let (tail, deadline) = (Position(status.tail), began_at + outcome_waits::WAIT_MAX);
        let stable = caller.app.outcome_waits.find_stable(&log, tail, deadline);
        let stable = Box::pin(stable).await.map_err(partition_failure)?;
        status.tail = stable.0.max(status.first);
        if reads {
            client = caller
                .account
                .committed_reader(&caller.app.options)
                .await
                .map_err(partition_failure)?;
        }
    }
    let at = |offset| Found { offset, timestamp_ms: -1 };
    let found = match timestamp_ms {
        LATEST => Ok(Some(at(status.tail))),
        EARLIEST => Ok(Some(at(status.first))),
        EARLIEST_LOCAL => Ok(Some(at(first_local(caller, &status).await?))),
        LATEST_TIERED => {
            Ok((status.first..first_local(caller, &status).await?).next_back().map(at))
        }
        HIGHEST_TIMESTAMP => {
            Box::pin(Search::new(caller, (client, isolation), &status).highest()).await
        }
        0.. => {
            Box::pin(Search::new(caller, (client, isolation), &status).first_since(timestamp_ms))
                .await
        }
        _ => return Err(Code::UnsupportedVersion.because("this kind of offset is unknown")),
    };
    found.map_err(partition_failure)
}

/// Returns the status of a partition's log, or of its successor if the topic has just been created
/// again. Only the latter needs the home of the log's name.
async fn look_up(log: &Client, name: &str) -> Result<Option<LogStatus>, ClientError> {
    match log.describe_log(name).await? {
        None => Box::pin(log.find_log(name, ReadLevel::ReadIndex)).await,
        found => Ok(found),
    }
}

async fn first_local(caller: &Caller, log: &LogStatus) -> Result<u64, Failure> {
    let found = Box::pin(caller.app.client.tier().logs(&[LogId(log.log)])).await;
    let first_local = found.map_err(partition_failure)?.first().map_or(0, |of| of.first_local);
    Ok(first_local.max(log.first))
}
