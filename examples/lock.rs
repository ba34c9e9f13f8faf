//! A lock with a fencing token, an election, and a counter.
//!
//! `cargo run --example lock -- 127.0.0.1:7101`, with any member of a running cluster.

use std::time::Duration;

use loggos_client::kv::KeySpace;
use loggos_client::recipes::{Counter, Election, Lease, Lock};
use loggos_client::{AppendOptions, Client, ClientOptions, LogConfig};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default()).await?;
    let keys = KeySpace::open(&client, "examples").await?;
    let log = client.of_log(client.create_log(&LogConfig::named("guarded")).await?);
    let fenced = |lock: &Lock| AppendOptions { fence: Some(lock.token()), if_tail: None };

    // The first holder stalls: its lease is not renewed any more, and the second one gets the lock.
    let stalled = Lease::grant(&keys, Duration::from_secs(1)).await?;
    let first = Lock::acquire(&keys, "writer", stalled.id()).await?;
    drop(stalled);
    let lease = Lease::grant(&keys, Duration::from_secs(10)).await?;
    let second = Lock::acquire(&keys, "writer", lease.id()).await?;
    log.append_if(fenced(&second), &["by the holder"]).await?;
    let late = log.append_if(fenced(&first), &["by one who believes to be"]).await;
    println!("the first holder is refused: {}", late.expect_err("its token is lower"));
    second.release().await?;

    let election = Election::new(&keys, "scheduler");
    let leadership = election.campaign(lease.id(), "10.0.0.1").await?;
    let leader = election.observe().next().await?.value;
    println!("{:?} leads, with the token {}", leader.value, leadership.token());

    let visits = Counter::new(&keys, "visits");
    let (one, other) = tokio::try_join!(visits.add(1), visits.add(1))?;
    println!("two visits are {} apart", one.abs_diff(other));
    Ok(lease.revoke().await?)
}
