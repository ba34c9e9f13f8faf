//! Batches operations for another system, as the Loggos client does: operations already queued on a
//! connection share one request. There is no batching delay, and each is timed separately.

use std::future::Future;
use std::marker::PhantomData;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::drive::{KEYS, Target};
use super::server::{About, Client};

/// etcd's default limit on the operations of a transaction.
const OPERATIONS_MAX: usize = 128;
/// Below the default limits on a request: 1.5 MiB in etcd, 1 MiB in ZooKeeper.
const BYTES_MAX: usize = 512 * 1024;

/// A connection that can store several values with one request.
pub trait PutMany: Client {
    /// As [`Target::put`], for distinct keys.
    fn put_many(
        &self,
        pairs: Vec<(usize, Bytes)>,
    ) -> impl Future<Output = Result<(), String>> + Send;
}

pub fn about(single: About) -> About {
    let settings = format!(
        "{}; operations that are queued together share a transaction, up to {OPERATIONS_MAX} or \
         {BYTES_MAX} bytes",
        single.settings
    );
    About { settings, ..single }
}

struct Put {
    key: usize,
    value: Bytes,
    reply: oneshot::Sender<Result<(), String>>,
}

/// A connection that merges queued operations. The depth of the load bounds its queue.
#[derive(Clone)]
pub struct Batched<C>(mpsc::UnboundedSender<Put>, PhantomData<C>);

impl<C: PutMany> Client for Batched<C> {
    async fn find_leader(addresses: &[String]) -> Result<String, String> {
        C::find_leader(addresses).await
    }

    async fn connect(address: &str) -> Result<Batched<C>, String> {
        let (sender, queue) = mpsc::unbounded_channel();
        tokio::spawn(merge(C::connect(address).await?, queue));
        Ok(Batched(sender, PhantomData))
    }
}

impl<C: PutMany> Target for Batched<C> {
    async fn put(&self, key: usize, value: Bytes) -> Result<(), String> {
        let (reply, result) = oneshot::channel();
        self.0.send(Put { key, value, reply }).map_err(|error| error.to_string())?;
        result.await.map_err(|error| error.to_string())?
    }
}

async fn merge<C: PutMany>(connection: C, mut queue: mpsc::UnboundedReceiver<Put>) {
    while let Some(first) = queue.recv().await {
        // The other tasks that were just answered queue their next operations meanwhile.
        tokio::task::yield_now().await;
        let count_max = (BYTES_MAX / first.value.len().max(1)).clamp(1, OPERATIONS_MAX);
        // etcd refuses a transaction that has a key twice.
        let keys = (first.key..).map(|key| key % KEYS);
        let queued = std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok()));
        let (pairs, replies): (Vec<_>, Vec<_>) = queued
            .take(count_max)
            .zip(keys)
            .map(|(put, key)| ((key, put.value), put.reply))
            .unzip();
        let connection = connection.clone();
        tokio::spawn(async move {
            let result = connection.put_many(pairs).await;
            // A task that has timed out no longer listens.
            replies.into_iter().for_each(|reply| _ = reply.send(result.clone()));
        });
    }
}
