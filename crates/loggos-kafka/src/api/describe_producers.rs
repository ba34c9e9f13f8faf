//! DescribeProducers: lists the idempotent producers of partitions, with their open transactions.

use loggos_client::Action;
use loggos_protocol::transaction::{ProducerReport, TransactionReply, TransactionRequest};

use super::admin::write_result;
use super::call::Call;
use crate::caller::{Caller, partition_failure};
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

/// The most producers in one response.
const PRODUCERS_MAX: usize = 256 * 1024;

pub(super) struct DescribeProducers {
    topics: Vec<(String, Vec<i32>)>,
}

async fn describe(
    caller: &Caller,
    topic: &str,
    index: i32,
) -> Result<Vec<ProducerReport>, Failure> {
    let (_, log) = caller.partition(Some(Action::Read), topic, index).await?;
    let client = caller.client.of_log(log);
    if !client.may_have_transactions().await.map_err(partition_failure)? {
        return Err(Code::UnsupportedVersion.because("this request needs feature level 9"));
    }
    match client.ask_transactions(TransactionRequest::Producers(log)).await {
        Ok(TransactionReply::Producers(producers)) => Ok(producers),
        Ok(_) => Err(Code::UnknownServerError.because("the node has sent another reply")),
        Err(error) => Err(partition_failure(error)),
    }
}

fn write_producer(out: &mut Writer, producer: ProducerReport) {
    out.i64(producer.transactor.producer as i64);
    out.i32(producer.transactor.epoch.into());
    out.i32(producer.last_sequence.map_or(-1, |sequence| sequence as i32));
    out.i64(-1); // The timestamp of the last record is not kept.
    out.i32(-1); // Coordinators have no epochs.
    out.i64(producer.open_from.map_or(-1, |offset| offset as i64));
}

impl Call for DescribeProducers {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let topics = input.structs(|input| Ok((input.topic_name()?, input.array(Reader::i32)?)))?;
        Ok(Self { topics })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let (mut results, mut count) = (Vec::new(), 0);
        for (name, indexes) in &self.topics {
            for index in indexes {
                let result = if count < PRODUCERS_MAX {
                    describe(caller, name, *index).await
                } else {
                    Err(Code::NotLeaderOrFollower.because("the response is full, so ask again"))
                };
                count += result.as_ref().map_or(0, Vec::len);
                results.push(result);
            }
        }
        let mut results = results.into_iter();
        out.throttle_time();
        out.structs(self.topics, |out, (name, indexes)| {
            out.string(&name);
            out.structs(indexes.into_iter().zip(&mut results), |out, (index, result)| {
                out.i32(index);
                write_result(out, &result, 0);
                out.structs(result.unwrap_or_default(), write_producer);
            });
        });
    }
}
