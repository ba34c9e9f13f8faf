//! DescribeTransactions: reports the state of transactional ids, and the partitions that they hold.

use std::collections::BTreeMap;

use loggos_protocol::transaction::{IdReport, Stage};

use super::call::Call;
use super::group_requests::{code_of, read_group_names};
use crate::caller::Caller;
use crate::error::Code;
use crate::groups::Partitions;
use crate::topics::log_prefix;
use crate::transactions::{TransactionalId, code_of_error};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct DescribeTransactions {
    ids: Vec<String>,
}

/// Kafka's name for a stage. A decision is complete at once, so no id is ever being prepared.
pub(super) fn state_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Unused => "Empty",
        Stage::Open => "Ongoing",
        Stage::Committed => "CompleteCommit",
        Stage::Aborted => "CompleteAbort",
    }
}

/// Describes an id. `topics` has the name of each topic, by the prefix of its logs' names.
async fn describe(
    caller: &Caller,
    id: &str,
    topics: &BTreeMap<String, String>,
) -> Result<(IdReport, Partitions), Code> {
    let id = TransactionalId::new(caller, id)?;
    let home = caller.client.of_group(id.home);
    if !home.may_have_transactions().await.map_err(code_of_error)? {
        return Err(Code::TransactionalIdNotFound);
    }
    let report = home.describe_transaction(&id.name).await.map_err(code_of_error)?;
    let (report, mut partitions) =
        (report.ok_or(Code::TransactionalIdNotFound)?, Partitions::new());
    for group in report.participants.iter().filter(|_| report.stage == Stage::Open) {
        let producer = Some(report.standing.transactor.producer);
        let open = home.of_group(group).open_in_group(producer).await.map_err(code_of_error)?;
        for (log, _) in open.iter().flat_map(|open| &open.logs) {
            let (prefix, index) = log.split_at(log.rfind('/').map_or(0, |at| at + 1));
            if let (Some(topic), Ok(index)) = (topics.get(prefix), index.parse::<i32>()) {
                partitions.entry(topic.clone()).or_default().insert(index);
            }
        }
    }
    Ok((report, partitions))
}

impl Call for DescribeTransactions {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { ids: read_group_names(input)? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        // Without a fresh catalog, a new topic is merely left out.
        _ = caller.app.topics.refresh().await;
        let topics = caller.app.topics.all_cached().into_iter();
        let topics = topics.map(|topic| (log_prefix(&topic.name), topic.name.clone())).collect();
        let mut results = Vec::new();
        for id in &self.ids {
            results.push(describe(caller, id, &topics).await);
        }
        out.throttle_time();
        out.structs(self.ids.iter().zip(results), |out, (id, result)| {
            out.i16(code_of(&result));
            out.string(id);
            let (report, partitions) = result.ok().unzip();
            let (report, user) =
                (report.as_ref(), report.as_ref().map(|of| of.standing.transactor));
            out.string(report.map_or("", |report| state_name(report.stage)));
            out.i32(report.map_or(0, |report| report.timeout_ms as i32));
            out.i64(
                report.filter(|of| of.stage == Stage::Open).map_or(-1, |of| of.began_ms as i64),
            );
            out.i64(user.map_or(-1, |user| user.producer as i64));
            out.i16(user.map_or(-1, |user| user.epoch as i16));
            out.structs(partitions.unwrap_or_default(), |out, (topic, indexes)| {
                out.string(&topic);
                out.array(indexes, Writer::i32);
            });
        });
    }
}
