//! Limits how many responses hold a huge record at a time.

use std::sync::Arc;

use bytes::Bytes;
use loggos_client::RecordBatch;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::common::error::ApiError;
use crate::common::limits::{HUGE_RESPONSES_MAX, OPERATION_TIME_MAX, READ_BYTES_MAX};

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
        Some(Admission(Some(Arc::new(self.0.clone().try_acquire_owned().ok()?))))
    }

    pub(crate) async fn acquire(self) -> Admission {
        Admission(self.0.acquire_owned().await.ok().map(Arc::new))
    }

    /// Calls `read`. If that returns a huge record while no permit is free, the record is dropped,
    /// and read again once there is one.
    pub(crate) async fn admit<T, F>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<(T, RecordBatch, Admission), ApiError>
    where
        F: Future<Output = Result<(T, RecordBatch), ApiError>>,
    {
        let mut admission = None;
        loop {
            let (context, batch) = read().await?;
            if !is_huge(batch.block_bytes()) {
                return Ok((context, batch, Admission::default()));
            }
            if let Some(admission) = admission.or_else(|| self.try_acquire()) {
                return Ok((context, batch, admission));
            }
            drop(batch);
            let waited = timeout(OPERATION_TIME_MAX, self.clone().acquire()).await;
            admission = Some(
                waited.map_err(|_| ApiError::overloaded("too many huge records are being sent"))?,
            );
        }
    }
}

/// The permit of a response. One with ordinary records needs none.
#[derive(Default)]
pub(crate) struct Admission(Option<Arc<OwnedSemaphorePermit>>);

impl Admission {
    /// Keeps the permit until these bytes have been sent.
    pub(crate) fn hold(&self, bytes: Bytes) -> Bytes {
        match self.0.clone() {
            Some(permit) => Bytes::from_owner(Held { bytes, _permit: permit }),
            None => bytes,
        }
    }
}

struct Held {
    bytes: Bytes,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
