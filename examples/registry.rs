//! Workers register themselves and start together at a barrier. One then dies and drops out of the
//! registry.
//!
//! `cargo run --example registry -- 127.0.0.1:7101`, with any member of a running cluster.

use std::time::Duration;

use loggos_client::kv::{KeySpace, KvError};
use loggos_client::recipes::{Barrier, Instance, Lease, Registry};
use loggos_client::{Client, ClientOptions};

/// Returns the lease, which is renewed until it is dropped.
async fn start_worker(keys: &KeySpace, number: u32) -> Result<Lease, KvError> {
    let lease = Lease::grant(keys, Duration::from_secs(3)).await?;
    let (name, address) = (format!("worker-{number}"), format!("10.0.0.{number}:80"));
    let instance = Instance { name: name.into(), address: address.into() };
    Registry::new(keys, "workers").register(instance, lease.id()).await?;
    Barrier::new(keys, "start", 2).wait(lease.id()).await?;
    Ok(lease)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default()).await?;
    let keys = KeySpace::open(&client, "examples").await?;
    let (first, second) = tokio::try_join!(start_worker(&keys, 1), start_worker(&keys, 2))?;
    Barrier::new(&keys, "start", 2).reset().await?;

    let registry = Registry::new(&keys, "workers");
    let all = registry.instances().await?;
    drop(first);
    let left = registry.changed(&all).await?;
    println!("{} of {} workers are left: {left:?}", left.len(), all.len());
    Ok(second.revoke().await?)
}
