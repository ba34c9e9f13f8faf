//! A counter that several writers increment without a lock. Each writer appends the next number
//! only if the log has not grown since the writer read it.
//!
//! `cargo run --example conditional_append -- 127.0.0.1:7101`, with any member of a running
//! cluster.

use std::error::Error;

use loggos_client::blocking::Client;
use loggos_client::{
    AppendError, AppendOptions, ClientOptions, LogConfig, Position, ReadLevel, ReadOptions,
};

/// Returns the last number in the log, and the position after it.
fn last(log: &Client) -> Result<(u64, Position), Box<dyn Error>> {
    let tail = log.tail(ReadLevel::ReadIndex)?;
    let Some(before) = tail.0.checked_sub(1) else { return Ok((0, tail)) };
    let options = ReadOptions { records_max: 1, ..ReadOptions::default() };
    let batch = log.read(Position(before), options)?;
    let record = batch.iter().next().ok_or("the log's last record is missing")?;
    Ok((std::str::from_utf8(&record.bytes)?.parse()?, tail))
}

fn increment(log: &Client) -> Result<u64, Box<dyn Error>> {
    loop {
        let (number, tail) = last(log)?;
        let options = AppendOptions { if_tail: Some(tail), ..AppendOptions::default() };
        match log.append_if(options, &[(number + 1).to_string()]) {
            Ok(_) => return Ok(number + 1),
            // Another writer got there first. Nothing was appended, so read again.
            Err(AppendError::TailMoved { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let targets: Vec<String> = std::env::args().skip(1).collect();
    let client = Client::connect(targets.clone(), ClientOptions::default())?;
    let log = client.create_log(&LogConfig::named("counter"))?;
    let (before, _) = last(&client.of_log(log))?;
    std::thread::scope(|scope| {
        for writer in ["a", "b"] {
            let targets = targets.clone();
            scope.spawn(move || {
                let client = Client::connect(targets, ClientOptions::default()).expect("it runs");
                for _ in 0..10 {
                    let number = increment(&client.of_log(log)).expect("the cluster answers");
                    println!("{writer} made it {number}");
                }
            });
        }
    });
    let (after, _) = last(&client.of_log(log))?;
    println!("incremented {} times", after - before);
    Ok(())
}
