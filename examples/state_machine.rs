//! A custom replicated state machine, with snapshots stored in its log and exactly-once effects.
//!
//! `cargo run --example state_machine -- 127.0.0.1:7101`, with any member of a running cluster.

use bytes::Bytes;
use loggos_client::{Client, ClientOptions, LogConfig, ReadLevel, Record, Replica, StateMachine};

/// Sells numbered seats.
#[derive(Default)]
struct Theatre {
    sold: u64,
}

impl StateMachine for Theatre {
    type Output = u64;

    /// Each command is a guest's name, and its effect is an email to that guest.
    fn apply(&mut self, command: &Record, effects: &mut Vec<Bytes>) -> u64 {
        self.sold += 1;
        let guest = String::from_utf8_lossy(&command.bytes);
        effects.push(format!("{guest}, your seat is number {}", self.sold).into());
        self.sold
    }

    fn snapshot(&self) -> Vec<u8> {
        self.sold.to_le_bytes().to_vec()
    }

    fn restore(snapshot: &[u8]) -> Option<Theatre> {
        Some(Theatre { sold: u64::from_le_bytes(snapshot.try_into().ok()?) })
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default()).await?;
    let orders = client.of_log(client.create_log(&LogConfig::named("theatre/orders")).await?);
    let mails = client.of_log(client.create_log(&LogConfig::named("theatre/mails")).await?);
    let replica = || Replica::<Theatre>::new(orders.clone(), Some(mails.clone()));

    let (mut one, mut other) = (replica(), replica());
    println!("Ada has seat {}", one.submit("Ada").await?);
    println!("Leslie has seat {}", other.submit("Leslie").await?);
    // The orders so far are trimmed, and a snapshot takes their place.
    other.compact().await?;
    println!("Barbara has seat {}", one.submit("Barbara").await?);

    let sold = replica().sync().await?.sold;
    let sent = mails.tail(ReadLevel::ReadIndex).await?;
    println!("a new replica knows of {sold} seats, and there are {sent} mails");
    Ok(())
}
