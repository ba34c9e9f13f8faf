//! Uses the protocol without `tokio`. The client library encodes requests and decodes replies,
//! while the program manages its own sockets and threads. This example uses a blocking socket; an
//! event loop or an embedded runtime works the same way.
//!
//! `cargo run --example own_runtime -- 127.0.0.1:7101`, with any member of a running cluster. No
//! crate features are required.

use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;

use loggos_client::{AppendConditions, ClientConnection, Incoming, LogId, Response, Welcome};

/// Sends pending output and processes incoming messages until `done` returns a result.
fn exchange<T>(
    stream: &mut TcpStream,
    connection: &mut ClientConnection<()>,
    mut done: impl FnMut(Incoming<'_, ()>) -> Option<T>,
) -> Result<T, Box<dyn Error>> {
    stream.write_all(&connection.take_output(Vec::new()))?;
    let (mut buffer, mut found) = ([0; 4096], None);
    while found.is_none() {
        let size = stream.read(&mut buffer)?;
        if size == 0 {
            return Err("the node has closed the connection".into());
        }
        connection.receive(&buffer[..size], |incoming| found = found.take().or(done(incoming)))?;
    }
    found.ok_or_else(|| "no reply was received".into())
}

/// Connects and performs the handshake.
fn open(address: &str) -> Result<(TcpStream, ClientConnection<()>, Welcome), Box<dyn Error>> {
    let mut stream = TcpStream::connect(address)?;
    let mut connection = ClientConnection::new(None, 16);
    let welcome = exchange(&mut stream, &mut connection, |incoming| match incoming {
        Incoming::Welcome(welcome) => Some(Ok(welcome.clone())),
        Incoming::Refused { text, .. } => Some(Err(text.to_owned())),
        _ => None,
    })??;
    Ok((stream, connection, welcome))
}

fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).ok_or("pass the address of a member")?;
    let (mut stream, mut connection, welcome) = open(&address)?;

    // Appends go to the leader. Any member can report which node that is.
    let leader = welcome.leader.ok_or("no leader is elected yet; try again")?;
    if leader != welcome.node {
        let found = welcome.members.iter().find(|(node, _)| *node == leader);
        let (_, address) = found.ok_or("the leader is not a member")?;
        (stream, connection, _) = open(address)?;
    }
    let conditions = AppendConditions::default();
    connection
        .append((), LogId(0), conditions, &["from my own runtime"])
        .map_err(|(_, why)| why)?;
    let position = exchange(&mut stream, &mut connection, |incoming| match incoming {
        Incoming::Reply { response: Response::Appended { first, .. }, .. } => Some(Ok(first)),
        Incoming::Reply { response, .. } => Some(Err(format!("{response:?}"))),
        _ => None,
    })??;
    println!("appended at position {position}");
    Ok(())
}
