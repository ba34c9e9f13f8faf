//! The latency of a steady load while unauthenticated clients flood the leader of a local cluster.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::process::Stdio;
use std::time::{Duration, Instant};

use rustix::net::{self, AddressFamily, SocketFlags, SocketType};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::secured::{LEADER, Secured};
use crate::error::Error;
use crate::local::load::LoadReport;
use crate::report::markdown::{Table, count, short};

/// The first record of a TLS handshake, captured from Python's `ssl` module with its defaults.
const CLIENT_HELLO: &[u8] = include_bytes!("client_hello.bin");
/// The content type of a TLS handshake record.
const HANDSHAKE: u8 = 0x16;
const OPEN_CONNECTIONS_MAX: usize = 10_000;
/// Connections come from this many loopback addresses, as if from different hosts.
const SOURCE_ADDRESSES: usize = 200;
const GUESSES_AT_ONCE: usize = 20;

enum Flood<'a> {
    ConnectAndClose,
    /// Sends these bytes and keeps the connection open.
    Send(&'a [u8]),
    GuessTokens,
}

pub fn run(secured: &Secured, duration_s: f64, rate: u32) -> Result<(), Error> {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })
        .map_err(|errno| Error::system("raising the limit of open files")(errno.into()))?;
    let garbage = [vec![HANDSHAKE], random(1 << 20)?].concat();
    let floods = [
        ("port scan", Flood::ConnectAndClose),
        ("half a ClientHello", Flood::Send(&CLIENT_HELLO[..100])),
        ("ClientHello, then silence", Flood::Send(CLIENT_HELLO)),
        ("1 MiB of garbage", Flood::Send(&garbage)),
        ("guessed tokens", Flood::GuessTokens),
    ];
    let flags = format!("--rate {rate} --duration {duration_s}");
    let load = || secured.load(&flags, &secured.root_token());
    let header =
        ["flood", "connections", "quiet p99 us", "p99 us", "p99 ratio", "p50 ratio", "peak kB"];
    let mut table = Table::new(1, &header);
    for (name, flood) in floods {
        let quiet = LoadReport::without_losses(load()?)?.appends.latency_us;
        let (job, mut flooder) = (load()?, Flooder::new(secured));
        // The flood covers the load's warm-up too.
        flooder.run(&flood, Duration::from_secs_f64(duration_s + 1.0))?;
        let loud = LoadReport::without_losses(job)?.appends.latency_us;
        let peak_bytes = secured.cluster.process(LEADER)?.peak_resident_bytes()?;
        table.row([
            name.to_owned(),
            count(flooder.connections as f64),
            count(quiet.p99),
            count(loud.p99),
            short(loud.p99 / quiet.p99),
            short(loud.p50 / quiet.p50),
            count((peak_bytes / 1024) as f64),
        ]);
    }
    println!("{}", table.to_text());
    if let Some(leader) = secured.cluster.status()?.node(LEADER) {
        println!("{}", leader.security);
    }
    Ok(())
}

struct Flooder<'a> {
    secured: &'a Secured,
    open: VecDeque<TcpStream>,
    connections: usize,
}

impl<'a> Flooder<'a> {
    fn new(secured: &'a Secured) -> Self {
        Flooder { secured, open: VecDeque::new(), connections: 0 }
    }

    fn run(&mut self, flood: &Flood<'_>, time: Duration) -> Result<(), Error> {
        let cluster = &self.secured.cluster;
        let leader = cluster.address(LEADER).parse().expect("nodes listen on numeric addresses");
        let began = Instant::now();
        while began.elapsed() < time {
            cluster.loggos.stop.check()?;
            // The node is expected to refuse or reset connections, so socket errors are ignored.
            match flood {
                Flood::ConnectAndClose => drop(self.connect(leader)),
                Flood::Send(bytes) => drop(self.send(leader, bytes)),
                Flood::GuessTokens => self.guess_tokens(leader)?,
            }
        }
        Ok(())
    }

    fn connect(&mut self, leader: SocketAddr) -> io::Result<TcpStream> {
        let source = Ipv4Addr::new(127, 0, 1, (self.connections % SOURCE_ADDRESSES) as u8 + 1);
        let socket =
            net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        let stream = TcpStream::from(socket);
        // On Linux this timeout limits `connect` too.
        stream.set_write_timeout(Some(Duration::from_secs(5)))?;
        net::bind(&stream, &SocketAddrV4::new(source, 0))?;
        net::connect(&stream, &leader)?;
        self.connections += 1;
        Ok(stream)
    }

    fn send(&mut self, leader: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        let mut stream = self.connect(leader)?;
        if self.open.len() == OPEN_CONNECTIONS_MAX {
            self.open.pop_front();
        }
        let sent = stream.write_all(bytes);
        self.open.push_back(stream);
        sent
    }

    fn guess_tokens(&mut self, leader: SocketAddr) -> Result<(), Error> {
        let path = self.secured.cluster.folder().join("guess");
        let token: String = random(32)?.iter().map(|byte| format!("{byte:02x}")).collect();
        std::fs::write(&path, token).map_err(Error::at(&path))?;
        let mut command = self.secured.command_with(&path, &format!("tail --target {leader}"));
        command.stderr(Stdio::null());
        let clients: Vec<_> = (0..GUESSES_AT_ONCE).map(|_| command.spawn()).collect();
        for client in clients {
            client.and_then(|mut client| client.wait()).map_err(Error::system("running loggos"))?;
        }
        self.connections += GUESSES_AT_ONCE;
        Ok(())
    }
}

fn random(length: usize) -> Result<Vec<u8>, Error> {
    let mut bytes = vec![0; length];
    let read = File::open("/dev/urandom").and_then(|mut source| source.read_exact(&mut bytes));
    read.map_err(Error::system("reading random bytes"))?;
    Ok(bytes)
}
