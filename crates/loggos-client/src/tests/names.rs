//! If the client cannot resolve the members' names, it keeps using the addresses it was given.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use super::*;

/// A network whose resolver knows no names.
#[derive(Clone, Copy, Debug)]
enum Nameless {
    /// Every lookup fails immediately.
    Refuses,
    /// Every lookup hangs, as if the name server were unreachable.
    Hangs,
}

impl Transport for Nameless {
    fn dial(&self, target: String) -> Dialing {
        match self {
            _ if target.starts_with("127.") => Tcp.dial(target),
            Nameless::Refuses => Box::pin(async { Err(io::Error::other("no such name")) }),
            Nameless::Hangs => Box::pin(std::future::pending()),
        }
    }
}

async fn connect(network: Nameless, targets: &[String], options: ClientOptions) -> Client {
    let options = ClientOptions { transport: Arc::new(network), client_id: Some(1), ..options };
    let client = Client::connect(targets.to_vec(), options).await;
    client.expect("the nodes are reachable by their addresses")
}

fn nameless(count: u16) -> Vec<(NodeId, String)> {
    (1..=count).map(|id| (NodeId(id), format!("node-{id}.invalid:7400"))).collect()
}

/// Serves connections as `node`. While it is not the leader, it redirects appends and ignores tail
/// requests.
fn serve(listener: &TcpListener, node: u16, members: &[(NodeId, String)], leader: &AtomicU16) {
    loop {
        let now = leader.load(Ordering::SeqCst);
        let mut served = Served::welcome(listener, &welcome_of(node, Some(now), members));
        while let Some(got) = served.request() {
            let now = leader.load(Ordering::SeqCst);
            match got {
                Got::Tail { id, .. } if now == node => {
                    let tail = Position(u64::from(node));
                    served.answer(&Response::TailReply { request: id, tail });
                }
                Got::Tail { .. } => {}
                got if now == node => served.answer(&got.appended(u64::from(node))),
                got => served.answer(&got.failed(ErrorCode::NotLeader, Some(now))),
            }
        }
    }
}

/// Starts `count` nodes. Returns their addresses and the leader's id, which the test can change.
fn cluster(count: u16) -> (Vec<String>, Arc<AtomicU16>) {
    let (listeners, reachable) = nodes(count);
    let leader = Arc::new(AtomicU16::new(count));
    for (listener, id) in listeners.into_iter().zip(1..) {
        let (members, leader) = (nameless(count), leader.clone());
        std::thread::spawn(move || serve(&listener, id, &members, &leader));
    }
    (reachable.into_iter().map(|(_, address)| address).collect(), leader)
}

#[tokio::test]
async fn leader_is_found_without_its_name() {
    for network in [Nameless::Refuses, Nameless::Hangs] {
        let (targets, leader) = cluster(3);
        let options = ClientOptions { attempt_delay: Duration::from_millis(50), ..options() };
        let client = connect(network, &targets, options).await;
        // Move the leadership through all nodes, in both directions.
        for id in [3, 2, 1, 3, 1, 2] {
            leader.store(id, Ordering::SeqCst);
            let appended = client.append(&["a"]).await.expect("the leader is reachable");
            assert_eq!(appended.first, Position(u64::from(id)), "{network:?}");
        }
    }
}

/// Leader probes use the addresses that the user gave.
#[tokio::test]
async fn silent_leader_is_left_without_names() {
    let (targets, leader) = cluster(2);
    let options = ClientOptions {
        attempt_delay: Duration::from_millis(50),
        probe_after: Duration::from_millis(100),
        stall_timeout: TEST_TIMEOUT * 2,
        ..options()
    };
    let client = connect(Nameless::Hangs, &targets, options).await;
    for id in [1, 2] {
        client.append(&["a"]).await.expect("the leader is reachable");
        leader.store(id, Ordering::SeqCst);
        let tail = client.tail(ReadLevel::Local).await;
        assert_eq!(tail, Ok(Position(u64::from(id))), "the one before is silent");
    }
}
