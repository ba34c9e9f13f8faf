//! InitProducerId: gives a producer its id, and fences the earlier users of a transactional id.

use loggos_client::Action;
use loggos_protocol::transaction::{Claim, TIMEOUT_MS_MAX, TransactionChange, Transactor};
use ring::rand::{SystemRandom, generate};

use super::call::Call;
use crate::caller::Caller;
use crate::error::Code;
use crate::transactions::{TransactionalId, code_for, read_transactor};
use crate::wire::{Decoded, Reader, Writer};

pub(super) struct InitProducerId {
    transactional_id: Option<String>,
    timeout_ms: i32,
    /// The id and epoch that the producer has had so far.
    expected: Option<Transactor>,
}

impl InitProducerId {
    async fn new_id(&self, caller: &Caller) -> Result<Transactor, Code> {
        // Use a random id, because a counter would reissue old ids after a restore.
        let random = generate(&SystemRandom::new()).or(Err(Code::UnknownServerError))?;
        let random = u64::from_le_bytes(random.expose()) >> 1;
        if let Some(id) = &self.transactional_id {
            return self.claim(TransactionalId::new(caller, id)?, random).await;
        }
        if !caller.account.token().has(Action::Append) {
            return Err(Code::ClusterAuthorizationFailed);
        }
        caller.app.enable_producers().await.map_err(|error| {
            tracing::warn!(%error, "idempotent Kafka producers have to wait");
            Code::CoordinatorLoadInProgress
        })?;
        Ok(Transactor { producer: random, epoch: 0 })
    }

    async fn claim(&self, id: TransactionalId<'_>, nonce: u64) -> Result<Transactor, Code> {
        let timeout_ms = u64::try_from(self.timeout_ms).unwrap_or(0);
        if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
            return Err(Code::InvalidTransactionTimeout);
        }
        let claim = Claim { nonce, timeout_ms, expected: self.expected };
        Ok(id.change(TransactionChange::Claim(id.name.clone(), claim)).await?.transactor)
    }
}

impl Call for InitProducerId {
    fn decode(input: &mut Reader) -> Decoded<InitProducerId> {
        let (transactional_id, timeout_ms) = (input.nullable_string()?, input.i32()?);
        let expected = input.since(3, read_transactor)?.filter(|user| user.producer != u64::MAX);
        Ok(InitProducerId { transactional_id, timeout_ms, expected })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let user = self.new_id(caller).await;
        out.throttle_time();
        out.i16(code_for(&user, out.version >= 4));
        out.i64(user.map_or(-1, |user| user.producer as i64));
        out.i16(user.map_or(-1, |user| user.epoch as i16));
    }
}
