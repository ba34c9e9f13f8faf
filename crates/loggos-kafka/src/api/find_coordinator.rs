//! FindCoordinator: names the gateway that coordinates a group.

use super::call::Call;
use super::group_requests::shard;
use crate::brokers::Broker;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::wire::{Decoded, Reader, Writer};

const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

pub(super) struct FindCoordinator {
    key: String,
    key_type: i8,
}

impl FindCoordinator {
    fn find(&self, caller: &Caller) -> Result<Broker, Failure> {
        match self.key_type {
            GROUP => {
                shard(caller, &self.key)
                    .map_err(|code| code.because("the access token does not cover this group"))?;
                let broker = caller.app.groups.coordinator(&self.key);
                broker.ok_or_else(|| Code::CoordinatorNotAvailable.because("no leader is known"))
            }
            // Clients retry most other codes for ever.
            TRANSACTION => Err(Code::TransactionalIdAuthorizationFailed
                .because("Loggos does not support transactions")),
            other => Err(Code::InvalidRequest.because(format!("unknown key type {other}"))),
        }
    }
}

impl Call for FindCoordinator {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(Self { key: input.string()?, key_type: input.since(1, Reader::i8)?.unwrap_or(GROUP) })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        caller.app.brokers.on_demand().await;
        let found = self.find(caller);
        out.since(1, Writer::throttle_time);
        out.i16(Code::of(&found));
        out.since(1, |out| out.nullable_string(Failure::message_of(&found)));
        out.i32(found.as_ref().map_or(-1, |broker| broker.id));
        out.string(found.as_ref().map_or("", |broker| &broker.host));
        out.i32(found.as_ref().map_or(-1, |broker| broker.port.into()));
    }
}
