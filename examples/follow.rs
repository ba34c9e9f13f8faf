//! Subscribes to a log while others append to it. Every record is delivered once and in order, even
//! across failures.
//!
//! `cargo run --example follow -- 127.0.0.1:7101`, with any member of a running cluster.

use std::time::Duration;

use loggos_client::{AppendError, Client, ClientOptions, LogConfig, ReadLevel};

/// The number of records to append before exiting. A real subscriber would run indefinitely.
const RECORDS: usize = 20;

async fn append_events(log: Client) -> Result<(), AppendError> {
    for number in 0..RECORDS {
        log.append(&[format!("event {number}")]).await?;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default()).await?;
    let log = client.of_log(client.create_log(&LogConfig::named("events")).await?);

    // Start at the tail. A program that must see every record stores the next position together
    // with its own state, and resumes from there.
    let start = log.tail(ReadLevel::ReadIndex).await?;
    let writer = tokio::spawn(append_events(log.clone()));

    let mut follower = log.follow(start);
    for _ in 0..RECORDS {
        let record = follower.next().await?;
        println!("{}: {}", record.position, String::from_utf8_lossy(&record.bytes));
    }
    writer.await??;
    client.close().await;
    Ok(())
}
