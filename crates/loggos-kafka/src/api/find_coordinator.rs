//! FindCoordinator: returns the gateway that coordinates a consumer group or a transactional id.

use super::admin::write_result;
use super::call::Call;
use super::describe_cluster::write_broker;
use super::group_requests::{described_shard, read_group_names};
use crate::brokers::Broker;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::transactions::TransactionalId;
use crate::wire::{Decoded, Reader, Writer};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(super) struct FindCoordinator {
    /// The consumer groups or transactional ids to look up. Exactly one before version 4.
    keys: Vec<String>,
    key_type: i8,
}

impl FindCoordinator {
    fn find(&self, caller: &Caller, key: &str) -> Result<Broker, Failure> {
        match self.key_type {
            GROUP => {
                described_shard(caller, key)
                    .map_err(|code| code.because("the access token does not cover this group"))?;
                let broker = caller.app.groups.coordinator(key);
                broker.ok_or_else(|| Code::CoordinatorNotAvailable.because("no leader is known"))
            }
            TRANSACTION => {
                let id = TransactionalId::new(caller, key).map_err(|code| match code {
                    Code::InvalidRequest => {
                        code.because("the transactional id must have 1 to 512 bytes")
                    }
                    _ => code.because("the access token does not cover this transactional id"),
                })?;
                let broker = caller.app.brokers.leader_of(id.home);
                broker.ok_or_else(|| Code::CoordinatorNotAvailable.because("no leader is known"))
            }
            other => Err(Code::InvalidRequest.because(format!("unknown key type {other}"))),
        }
    }
}

impl Call for FindCoordinator {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        if input.version >= 4 {
            return Ok(Self { key_type: input.i8()?, keys: read_group_names(input)? });
        }
        let keys = vec![input.string()?];
        Ok(Self { keys, key_type: input.since(1, Reader::i8)?.unwrap_or(GROUP) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        caller.app.brokers.ensure_registered().await;
        out.since(1, Writer::throttle_time);
        if out.version < 4 {
            let found = self.find(caller, &self.keys[0]);
            write_result(out, &found, 1);
            return write_broker(out, found.as_ref().ok(), caller.listener);
        }
        out.structs(&self.keys, |out, key| {
            let found = self.find(caller, key);
            out.string(key);
            write_broker(out, found.as_ref().ok(), caller.listener);
            write_result(out, &found, 0);
        });
    }
}
