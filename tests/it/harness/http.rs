//! A minimal HTTP client: one request per connection, with the body as raw bytes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use super::{Cluster, TEST_TIMEOUT, free_address, secure, wait_for};

/// A reply whose body has not been read.
pub(crate) struct Head {
    pub status: u16,
    /// In lower case, as received.
    headers: Vec<(String, String)>,
    pub body: BufReader<TcpStream>,
}

/// A whole reply.
#[derive(Debug)]
pub(crate) struct Reply {
    pub status: u16,
    headers: Vec<(String, String)>,
    pub body: Vec<u8>,
}

fn header<'h>(headers: &'h [(String, String)], name: &str) -> Option<&'h str> {
    headers.iter().find(|(found, _)| found == name).map(|(_, value)| value.as_str())
}

impl Reply {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(&self.headers, name)
    }

    pub(crate) fn json(&self) -> Value {
        let text = String::from_utf8_lossy(&self.body);
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// The JSON of a success.
    ///
    /// # Panics
    /// When it is none.
    pub(crate) fn ok(&self) -> Value {
        assert!((200..300).contains(&self.status), "{}: {}", self.status, self.json());
        self.json()
    }
}

/// Sends a request of HTTP/1.0, whose answer ends with the connection.
///
/// # Errors
/// When the server does not take it, or does not answer.
pub(crate) fn open(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> std::io::Result<Head> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(TEST_TIMEOUT))?;
    let mut text = format!("{request} HTTP/1.0\r\n");
    if headers.iter().all(|(name, _)| *name != "host") {
        text.push_str(&format!("host: {address}\r\n"));
    }
    for (name, value) in headers {
        text.push_str(&format!("{name}: {value}\r\n"));
    }
    if !request.starts_with("GET ") {
        text.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    stream.write_all(text.as_bytes())?;
    stream.write_all(b"\r\n")?;
    // A server that refuses the length does not read the body.
    let _ = stream.write_all(body);
    let mut body = BufReader::new(stream);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        if body.read_line(&mut line)? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        match line.trim_end() {
            "" => break,
            line => lines.push(line.to_owned()),
        }
    }
    let status = lines[0].split(' ').nth(1).and_then(|status| status.parse().ok());
    let headers = lines[1..].iter().filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned()));
    Ok(Head { status: status.expect("a status"), headers: headers.collect(), body })
}

/// As [`open`], with the whole answer.
pub(crate) fn try_request(
    address: &str,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> std::io::Result<Reply> {
    let Head { status, headers, body: mut rest } = open(address, request, headers, body)?;
    let mut body = Vec::new();
    rest.read_to_end(&mut body)?;
    Ok(Reply { status, headers, body })
}

pub(crate) fn get(address: &str, path: &str) -> Reply {
    try_request(address, &format!("GET {path}"), &[], &[]).expect("it answers")
}

/// Sends JSON.
pub(crate) fn send(address: &str, request: &str, body: &Value) -> Reply {
    let json = [("content-type", "application/json")];
    let body = body.to_string();
    try_request(address, request, &json, body.as_bytes()).expect("it answers")
}

/// Three nodes, and where each serves HTTP.
pub(crate) fn start_cluster() -> (Cluster, Vec<String>) {
    let mut cluster = Cluster::formatted(3);
    let http: Vec<String> = (0..3).map(|_| free_address()).collect();
    for (index, address) in http.iter().enumerate() {
        cluster.start_node_with(index, &["--http", address]);
    }
    for address in &http {
        wait_until_ready(address);
    }
    (cluster, http)
}

/// A cluster of one node, with the addresses of its gateways. It takes plain text.
pub(crate) struct Gateways {
    pub cluster: Cluster,
    pub http: String,
    pub etcd: String,
}

impl Gateways {
    /// Starts the node with these additional flags.
    pub(crate) fn start(flags: &[&str]) -> Gateways {
        secure::choose(None);
        let mut cluster = Cluster::formatted(1);
        let (http, etcd) = (free_address(), free_address());
        cluster.start_node_with(0, &[&["--http", &http, "--etcd", &etcd], flags].concat());
        wait_until_ready(&http);
        wait_for("etcd's gateway is ready", || {
            try_request(&etcd, "GET /health", &[], &[]).ok().filter(|reply| reply.status == 200)
        });
        Gateways { cluster, http, etcd }
    }
}

pub(crate) fn wait_until_ready(address: &str) {
    wait_for("the gateway is ready", || {
        let answer = try_request(address, "GET /readyz", &[], &[]).ok()?;
        (answer.status == 200).then_some(())
    });
}
