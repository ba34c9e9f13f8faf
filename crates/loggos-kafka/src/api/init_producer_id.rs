//! InitProducerId: gives an idempotent producer its id.

use loggos_client::Action;
use ring::rand::{SystemRandom, generate};

use super::call::Call;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct InitProducerId {
    is_transactional: bool,
}

impl InitProducerId {
    async fn new_id(&self, caller: &Caller) -> Result<i64, Code> {
        if self.is_transactional {
            // Clients take this code as final, whereas librdkafka retries most others for ever.
            return Err(Code::TransactionalIdAuthorizationFailed);
        }
        if !caller.account.token().has(Action::Append) {
            return Err(Code::ClusterAuthorizationFailed);
        }
        caller.app.enable_producers().await.map_err(|error| {
            tracing::warn!(%error, "idempotent Kafka producers have to wait");
            Code::CoordinatorLoadInProgress
        })?;
        // Use a random id, because a counter would reissue old ids after a restore.
        let random = generate(&SystemRandom::new()).or(Err(Code::UnknownServerError))?;
        Ok(i64::from_le_bytes(random.expose()) & i64::MAX)
    }
}

impl Call for InitProducerId {
    fn decode(input: &mut Reader) -> Decoded<InitProducerId> {
        // The other fields matter only for transactions.
        Ok(InitProducerId { is_transactional: input.nullable_string()?.is_some() })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let id = self.new_id(caller).await;
        out.throttle_time();
        out.i16(id.err().unwrap_or(Code::None));
        out.i64(id.unwrap_or(-1));
        out.i16(id.map_or(-1i16, |_| 0)); // The epoch.
    }
}
