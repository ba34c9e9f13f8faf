//! Runs a node inside this process, restarts it, and finds its records again.
//!
//! `cargo run --example embedded`. The temporary directory must be on a real disk: set `TMPDIR`.

use std::net::TcpListener;

use loggos::embedded::{EmbeddedNode, EmbeddedOptions};
use loggos_client::blocking::Client;
use loggos_client::{ClientOptions, ReadLevel};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    // A real program has a fixed directory and port.
    let data = tempfile::tempdir()?;
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string();
    let options = EmbeddedOptions::new(data.path(), &address);

    for start in 1..=2 {
        let node = EmbeddedNode::start(&options)?;
        let may_found = ClientOptions { allow_blank: true, ..ClientOptions::default() };
        let client = Client::connect([node.address().to_string()], may_found)?;
        if start == 1 {
            client.init_at(&address)?;
        }
        client.append(&["hello"])?;
        println!("start {start}: the log ends at {}", client.tail(ReadLevel::ReadIndex)?);
        client.close();
        node.stop()?;
    }
    Ok(())
}
