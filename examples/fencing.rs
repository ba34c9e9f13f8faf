//! A database whose log outlives its primary. The new primary fences off the old one before reading
//! the log, so that the old one cannot add records unnoticed.
//!
//! `cargo run --example fencing -- 127.0.0.1:7101`, with any member of a running cluster.

use std::error::Error;

use loggos_client::blocking::Client;
use loggos_client::{
    AppendError, AppendOptions, Appended, ClientOptions, FenceToken, LogConfig, Position, ReadLevel,
};

/// The name of the database's write-ahead log.
const WAL: &str = "database/wal";

/// A primary, identified by the fencing token that it sends with each write.
struct Primary {
    wal: Client,
    token: FenceToken,
}

impl Primary {
    /// Takes over from the previous primary. Returns the log's tail, beyond which the previous
    /// primary cannot write.
    fn take_over(client: &Client) -> Result<(Primary, Position), Box<dyn Error>> {
        let wal = client.of_log(client.create_log(&LogConfig::named(WAL))?);
        let status = client.find_log(WAL, ReadLevel::ReadIndex)?.ok_or("the log is missing")?;
        let token = FenceToken(status.fence + 1);
        let end = wal.fence(token)?;
        Ok((Primary { wal, token }, end))
    }

    fn write(&self, entry: &str) -> Result<Appended, AppendError> {
        let options = AppendOptions { fence: Some(self.token), ..AppendOptions::default() };
        self.wal.append_if(options, &[entry])
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default())?;
    let (old, _) = Primary::take_over(&client)?;
    println!("the old primary writes at {}", old.write("insert 1")?.first);

    // The old primary fails its health checks, so a new one starts. The old one may still be alive.
    let (new, end) = Primary::take_over(&client)?;
    println!("the new primary replays the log up to {end}");
    println!("the new primary writes at {}", new.write("insert 2")?.first);

    match old.write("insert 3") {
        Err(AppendError::Fenced { token }) => {
            println!("the old primary is shut out by token {token}")
        }
        other => return Err(format!("two primaries: {other:?}").into()),
    }
    Ok(())
}
