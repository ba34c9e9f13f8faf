//! TCP proxies in front of the nodes, which can make connections slow, or fail silently.
//!
//! Each node listens on its own port but advertises its proxy's. A dead connection discards data in
//! both directions without closing or reporting an error, while new connections work. This imitates
//! a firewall that has lost its connection state, and needs no privileges.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loggos::wire::{FrameDecoder, HelloRole};
use loggos_protocol::decode_routed_hello;

use super::{Cluster, free_ports};

/// A connection that passes a proxy.
#[derive(Debug)]
struct Flow {
    /// The node that dialled it; none: a client.
    from: Option<u16>,
    to: u16,
    dead: Arc<AtomicBool>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Proxies {
    /// Where each node listens.
    pub listen: Vec<String>,
    ignores_clients: Arc<AtomicBool>,
    /// How long each byte takes from one node to another, in nanoseconds.
    byte_ns: Arc<AtomicU32>,
    /// The id of the node that cannot reach its peers, or 0.
    isolated: Arc<AtomicU16>,
    bytes_to_clients: Arc<AtomicUsize>,
    bytes_between_peers: Arc<AtomicUsize>,
    flows: Arc<Mutex<Vec<Flow>>>,
}

impl Proxies {
    /// A cluster of `count` nodes behind proxies, started with these flags besides.
    pub(crate) fn start_cluster(count: usize, flags: &[&str]) -> (Cluster, Proxies) {
        Proxies::start_formatted(count, &[], flags)
    }

    pub(crate) fn start_formatted(
        count: usize,
        format_flags: &[&str],
        flags: &[&str],
    ) -> (Cluster, Proxies) {
        let ports = free_ports(count);
        let listen = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let proxies = Proxies { listen, ..Proxies::default() };
        let listeners: Vec<TcpListener> = (0..count)
            .map(|_| TcpListener::bind("127.0.0.1:0").expect("a free port can be found"))
            .collect();
        let place = |listener: &TcpListener| {
            (listener.local_addr().expect("a bound socket has one").to_string(), None)
        };
        let mut cluster =
            Cluster::blank_at_with(listeners.iter().map(place).collect(), format_flags);
        for (index, (listener, port)) in listeners.into_iter().zip(ports).enumerate() {
            proxies.serve(listener, index as u16 + 1, port);
            proxies.start_node(&mut cluster, index, flags);
        }
        cluster.found();
        (cluster, proxies)
    }

    /// Starts a node again, behind its proxy.
    pub(crate) fn start_node(&self, cluster: &mut Cluster, index: usize, flags: &[&str]) {
        let flags = [&["--listen", self.listen[index].as_str()], flags].concat();
        cluster.start_node_with(index, &flags);
    }

    /// From now on, clients get no answer at the member addresses, as if they were outside a NAT.
    pub(crate) fn ignore_clients(&self) {
        self.ignores_clients.store(true, Ordering::Relaxed);
    }

    /// Like [`Proxies::ignore_clients`], but also for the clients that are already connected.
    pub(crate) fn silence_clients(&self) {
        self.ignore_clients();
        let flows = self.flows.lock().expect("nobody panics with it");
        for flow in flows.iter().filter(|flow| flow.from.is_none()) {
            flow.dead.store(true, Ordering::Relaxed);
        }
    }

    /// Silences all present and future connections between this node and its peers. `None` lets new
    /// connections work again.
    pub(crate) fn cut_off(&self, node: Option<u16>) {
        self.isolated.store(node.unwrap_or(0), Ordering::Relaxed);
        self.silence(|from, to| node == Some(from) || node == Some(to));
    }

    /// How many bytes the nodes have sent to clients through the proxies.
    pub(crate) fn bytes_to_clients(&self) -> usize {
        self.bytes_to_clients.load(Ordering::Relaxed)
    }

    /// How many bytes the nodes have sent to each other through the proxies.
    pub(crate) fn bytes_between_peers(&self) -> usize {
        self.bytes_between_peers.load(Ordering::Relaxed)
    }

    /// From now on, each connection between two nodes carries at most this much.
    pub(crate) fn limit_peers(&self, bytes_per_s: u32) {
        self.byte_ns.store(1_000_000_000 / bytes_per_s, Ordering::Relaxed);
    }

    /// The thread ends with the test's process.
    fn serve(&self, listener: TcpListener, to: u16, port: u16) {
        let proxies = self.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let Ok(near) = stream else { continue };
                let proxies = proxies.clone();
                std::thread::spawn(move || proxies.pass(near, to, port));
            }
        });
    }

    /// One connection: its hello tells whose it is.
    fn pass(&self, mut near: TcpStream, to: u16, port: u16) {
        // Where the node does not listen, whoever dials sees the end at once.
        let Ok(mut far) = TcpStream::connect(("127.0.0.1", port)) else { return };
        let (mut decoder, mut buffer) = (FrameDecoder::plain(), [0; 4096]);
        let from = loop {
            let Ok(count @ 1..) = near.read(&mut buffer) else { return };
            if far.write_all(&buffer[..count]).is_err() {
                return;
            }
            match decoder.next(&mut &buffer[..count], &()) {
                Ok(None) => {}
                Err(_) => return,
                Ok(Some(frame)) => match decode_routed_hello(&frame)
                    .map(|(hello, _, routing)| (hello.role, routing.origin))
                {
                    Ok((HelloRole::Peer { node, .. }, _)) => break Some(node.0),
                    Ok((_, None)) if self.ignores_clients.load(Ordering::Relaxed) => {
                        return drop(std::io::copy(&mut near, &mut std::io::sink()));
                    }
                    _ => break None,
                },
            }
        };
        let isolated = self.isolated.load(Ordering::Relaxed);
        let is_cut_off = from.is_some_and(|from| [from, to].contains(&isolated));
        let dead = Arc::new(AtomicBool::new(is_cut_off));
        let flow = Flow { from, to, dead: dead.clone() };
        self.flows.lock().expect("nobody panics with it").push(flow);
        let back = (far.try_clone(), near.try_clone());
        if let (Ok(far), Ok(near)) = back {
            let (dead, sent) =
                (dead.clone(), from.is_none().then(|| self.bytes_to_clients.clone()));
            std::thread::spawn(move || pump(far, near, &dead, None, sent.as_deref()));
        }
        pump(
            near,
            far,
            &dead,
            from.map(|_| &*self.byte_ns),
            from.map(|_| &*self.bytes_between_peers),
        );
    }

    /// Makes every flow between nodes that stands die, for which `which` holds: told who dialled,
    /// and whom. Returns how many.
    pub(crate) fn silence(&self, which: impl Fn(u16, u16) -> bool) -> usize {
        let flows = self.flows.lock().expect("nobody panics with it");
        let dying = flows.iter().filter(|flow| flow.from.is_some_and(|from| which(from, flow.to)));
        // Those that had ended or died before count for nothing.
        dying.filter(|flow| !flow.dead.swap(true, Ordering::Relaxed)).count()
    }
}

/// Passes on what arrives, until either side ends; of a dead flow nothing, not even its end.
fn pump(
    mut from: TcpStream,
    mut to: TcpStream,
    dead: &AtomicBool,
    byte_ns: Option<&AtomicU32>,
    counter: Option<&AtomicUsize>,
) {
    let mut buffer = vec![0; 64 * 1024];
    loop {
        let count = from.read(&mut buffer).unwrap_or(0);
        if let Some(counter) = counter {
            counter.fetch_add(count, Ordering::Relaxed);
        }
        let byte_ns = byte_ns.map_or(0, |time| time.load(Ordering::Relaxed));
        std::thread::sleep(Duration::from_nanos(count as u64) * byte_ns);
        let is_dead = dead.load(Ordering::Relaxed);
        if count == 0 {
            if is_dead {
                // Held open until the test ends: the other side is told nothing.
                std::mem::forget(to);
            } else {
                dead.store(true, Ordering::Relaxed);
                // Either may be gone already.
                drop((to.shutdown(Shutdown::Both), from.shutdown(Shutdown::Both)));
            }
            return;
        }
        if !is_dead && to.write_all(&buffer[..count]).is_err() {
            dead.store(true, Ordering::Relaxed);
            drop(from.shutdown(Shutdown::Both));
            return;
        }
    }
}
