//! Appends records and reads them back.
//!
//! `cargo run --example append_and_read -- 127.0.0.1:7101`, with any member of a running cluster.

use loggos_client::blocking::Client;
use loggos_client::{AppendError, ClientOptions, ReadOptions};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default())?;

    // Appends both records or neither. Their positions never change.
    let appended = match client.append(&["first", "second"]) {
        Ok(appended) => appended,
        // The client cannot retry any more. The records are in the log once or not at all.
        Err(error @ AppendError::OutcomeUnknown { .. }) => return Err(error.into()),
        // After any other error, the append had no effect.
        Err(error) => return Err(error.into()),
    };
    println!("appended {} records from position {}", appended.count, appended.first);

    // Linearizable, from any replica. A read returns as many records as fit in a megabyte.
    let options = ReadOptions { records_max: appended.count, ..ReadOptions::default() };
    for record in client.read(appended.first, options)?.iter() {
        println!("{}: {}", record.position, String::from_utf8_lossy(&record.bytes));
    }
    client.close();
    Ok(())
}
