//! Books a transfer in the ledgers of two accounts, so that no reader ever sees only one half.
//!
//! `cargo run --example transaction -- 127.0.0.1:7101`, with any member of a running cluster.

use std::error::Error;

use loggos_client::{AppendOptions, Client, ClientOptions, LogConfig, ReadLevel, ReadOptions};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::connect(std::env::args().skip(1), ClientOptions::default()).await?;
    let payer = client.create_log(&LogConfig::named("ledgers/payer")).await?;
    let payee = client.create_log(&LogConfig::named("ledgers/payee")).await?;

    // The transfer goes through only if the payer's ledger has not changed since it was checked.
    let checked = client.of_log(payer).tail(ReadLevel::ReadIndex).await?;
    let unchanged = AppendOptions { if_tail: Some(checked), ..AppendOptions::default() };
    let credit = client.transaction().append(payee, &["+25"]);
    let transfer = credit.append_if(payer, unchanged, &["-25"]);
    let booked = transfer.clone().commit().await?;

    // The second attempt fails its condition, so its first half is aborted too.
    match transfer.commit().await {
        Err(error) if error.is_aborted() => println!("{error}"),
        other => return Err(format!("the repeated transfer was not aborted: {other:?}").into()),
    }

    let ledger = client.of_log(payee).read(booked[0].first, ReadOptions::default()).await?;
    println!("the payee was paid {} time", ledger.count());
    Ok(())
}
