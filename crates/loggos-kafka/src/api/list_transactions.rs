//! ListTransactions: lists the transactional ids whose homes this broker leads. Clients ask every
//! broker.

use std::collections::BTreeSet;
use std::time::UNIX_EPOCH;

use loggos_client::GroupId;
use loggos_protocol::transaction::{
    IdReport, KAFKA_PREFIX, Stage, TransactionReply, TransactionRequest,
};

use super::call::Call;
use super::describe_transactions::state_name;
use super::group_requests::code_of;
use crate::caller::Caller;
use crate::error::Code;
use crate::transactions::code_of_error;
use crate::wire::{Decoded, Reader, Writer};

/// The states that Kafka knows. A filter may name any of them.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

/// An empty set, or a negative duration, matches every id.
pub(super) struct ListTransactions {
    states: BTreeSet<String>,
    producers: BTreeSet<i64>,
    open_ms_min: i64,
}

impl ListTransactions {
    fn matches(&self, report: &IdReport, now_ms: u64) -> bool {
        let producer = report.standing.transactor.producer as i64;
        let open_ms = now_ms.saturating_sub(report.began_ms) as i64;
        (self.states.is_empty() || self.states.contains(state_name(report.stage)))
            && (self.producers.is_empty() || self.producers.contains(&producer))
            && (self.open_ms_min < 0 || (report.stage == Stage::Open && open_ms > self.open_ms_min))
    }

    async fn list(&self, caller: &Caller) -> Result<Vec<IdReport>, Code> {
        let (brokers, mut found) = (&caller.app.brokers, Vec::new());
        brokers.ensure_registered().await;
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        for home in (0..caller.app.homes).map(GroupId) {
            let leader = brokers.leader_of(home).ok_or(Code::CoordinatorNotAvailable)?;
            let (client, mut after) = (caller.client.of_group(home), KAFKA_PREFIX.to_owned());
            if leader.id != brokers.own_id()
                || !client.may_have_transactions().await.map_err(code_of_error)?
            {
                continue;
            }
            while let TransactionReply::Ids(mut page) = client
                .ask_transactions(TransactionRequest::List(after))
                .await
                .map_err(code_of_error)?
            {
                page.retain(|report| report.id.starts_with(KAFKA_PREFIX));
                let Some(last) = page.last() else { break };
                after = last.id.clone();
                found.extend(page.into_iter().filter(|report| self.matches(report, now_ms)));
            }
        }
        Ok(found)
    }
}

impl Call for ListTransactions {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self {
            states: input.array(Reader::string)?.into_iter().collect(),
            producers: input.array(Reader::i64)?.into_iter().collect(),
            open_ms_min: input.since(1, Reader::i64)?.unwrap_or(-1),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let found = self.list(caller).await;
        out.throttle_time();
        out.i16(code_of(&found));
        let unknown = self.states.iter().map(String::as_str).filter(|name| !STATES.contains(name));
        out.array(Vec::from_iter(unknown), Writer::string);
        out.structs(found.unwrap_or_default(), |out, report| {
            out.string(&report.id[KAFKA_PREFIX.len()..]);
            out.i64(report.standing.transactor.producer as i64);
            out.string(state_name(report.stage));
        });
    }
}
