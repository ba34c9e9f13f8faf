//! Admits the responses that hold records: within the memory budget, and only a few huge ones.

use std::sync::Arc;

use bytes::Bytes;
use loggos_budget::Charge;
use loggos_client::RecordBatch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use crate::common::error::ApiError;
use crate::common::expansion::ITEM_BYTES;
use crate::common::limits::{HUGE_RESPONSES_MAX, OPERATION_TIME_MAX, READ_BYTES_MAX};
use crate::common::memory::{ROOM_WAIT_MAX, RequestMemory, keep_with};

pub(crate) fn is_huge(bytes: usize) -> bool {
    bytes > 2 * READ_BYTES_MAX as usize
}

#[derive(Clone, Debug)]
pub(crate) struct HugeResponses(Arc<Semaphore>);

impl HugeResponses {
    pub(crate) fn new() -> HugeResponses {
        HugeResponses(Arc::new(Semaphore::new(HUGE_RESPONSES_MAX)))
    }

    pub(crate) fn try_acquire(&self) -> Option<Admission> {
        Some(Admission(Some(Arc::new(self.0.clone().try_acquire_owned().ok()?)), None))
    }

    pub(crate) async fn acquire(self) -> Admission {
        Admission(self.0.acquire_owned().await.ok().map(Arc::new), None)
    }

    /// Calls `read`. If that returns a huge record while no permit is free, the record is dropped,
    /// and read again once there is one. Ordinary records are treated likewise if memory is short.
    pub(crate) async fn admit<T, F>(
        &self,
        memory: &RequestMemory,
        read: impl Fn() -> F,
    ) -> Result<(T, RecordBatch, Admission), ApiError>
    where
        F: Future<Output = Result<(T, RecordBatch), ApiError>>,
    {
        let (mut admission, mut deadline) = (None, None);
        loop {
            let (context, batch) = read().await?;
            let bytes = batch.block_bytes();
            let admitted = if is_huge(bytes) {
                admission.take().or_else(|| self.try_acquire())
            } else {
                Some(Admission::default())
            };
            if let Some(Admission(permit, _)) = admitted {
                // The second copy is the rendered text.
                let held = 2 * bytes + ITEM_BYTES * batch.count();
                let mut wait = || {
                    let deadline = *deadline.get_or_insert_with(|| Instant::now() + ROOM_WAIT_MAX);
                    memory.wait_until(deadline, held)
                };
                let mut charge = memory.charge(held);
                // The node may not have released its copy yet, and another read would make one too.
                while charge.is_err() && permit.is_some() && wait().await.is_ok() {
                    charge = memory.charge(held);
                }
                if charge.is_ok() || permit.is_some() {
                    return Ok((context, batch, Admission(permit, Some(Arc::new(charge?)))));
                }
                drop(batch);
                wait().await?;
                continue;
            }
            drop(batch);
            let waited = timeout(OPERATION_TIME_MAX, self.clone().acquire()).await;
            admission = Some(
                waited.map_err(|_| ApiError::overloaded("too many huge records are being sent"))?,
            );
        }
    }
}

/// The permit of a response with a huge record, and the memory of any response's records.
#[derive(Clone, Default)]
pub(crate) struct Admission(
    Option<Arc<OwnedSemaphorePermit>>,
    #[expect(dead_code, reason = "it is only held")] Option<Arc<Charge>>,
);

impl Admission {
    /// Keeps the admission until these bytes have been sent.
    pub(crate) fn hold(&self, bytes: Bytes) -> Bytes {
        keep_with(self.clone(), bytes)
    }
}
