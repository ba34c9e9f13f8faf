//! A key lease that is kept alive while its process runs, like a ZooKeeper or Consul session.

use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use super::RETRY_PAUSE;
use crate::kv::{KeySpace, KvError, LeaseId, Rejection};

/// A key lease that a background task renews three times per time to live. After this handle is
/// dropped, the lease expires and its keys are deleted.
///
/// Guarantee: unless the lease is revoked, the cluster does not expire it before [`Lease::lost`]
/// returns, provided that the clocks run at the same rate.
#[derive(Debug)]
pub struct Lease {
    space: KeySpace,
    id: LeaseId,
    /// The earliest time at which the lease can expire.
    valid_until: watch::Receiver<Instant>,
    renewals: JoinHandle<()>,
}

impl Lease {
    /// Grants a lease for `ttl`, rounded up to seconds, and keeps it alive.
    pub async fn grant(space: &KeySpace, ttl: Duration) -> Result<Lease, KvError> {
        let asked_at = Instant::now();
        let granted = space.grant(LeaseId::NONE, ttl).await?.value;
        let (id, ttl) = (granted.id, Duration::from_secs(granted.ttl_s));
        let (sender, valid_until) = watch::channel(asked_at + ttl);
        let renewals = tokio::spawn(renew(space.clone(), id, ttl, sender));
        Ok(Lease { space: space.clone(), id, valid_until, renewals })
    }

    /// The id used to attach keys to this lease.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Waits until the lease may have expired. Any work that it protects must then stop.
    pub async fn lost(&self) {
        let mut valid_until = self.valid_until.clone();
        loop {
            let until = *valid_until.borrow_and_update();
            if !matches!(timeout_at(until, valid_until.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Revokes the lease, unless it has already ended.
    pub async fn revoke(self) -> Result<(), KvError> {
        match self.space.revoke(self.id).await {
            Ok(_) | Err(KvError::Rejected(Rejection::LeaseNotFound)) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// Renews the lease until a permanent error occurs, such as expiry or denied access.
async fn renew(space: KeySpace, id: LeaseId, ttl: Duration, valid_until: watch::Sender<Instant>) {
    loop {
        let renew_at = *valid_until.borrow() - ttl * 2 / 3;
        sleep_until(renew_at).await;
        let asked_at = Instant::now();
        match space.keep_alive(id).await {
            Ok(_) => _ = valid_until.send_replace(asked_at + ttl),
            Err(error) if error.is_transient() => sleep(RETRY_PAUSE).await,
            Err(_) => return,
        }
    }
}
