//! Clients that reach only one member, and not at its member address.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use loggos_client::blocking::Client;
use loggos_client::{
    ClientError, ClientOptions, Dialing, ErrorCode, GroupId, LogConfig, NodeId, Position,
    QuorumState, ReadLevel, Transport,
};
use loggos_protocol::{
    Codecs, FrameDecoder, FrameEncoder, FrameKind, Hello, HelloReply, HelloRole, PROTOCOL_VERSION,
    RefuseReason, Routing, decode_hello_reply, encode_routed_hello,
};
use serde_json::Value;

use super::security::secure_cluster;
use crate::harness::proxy::Proxies;
use crate::harness::{Cluster, TEST_TIMEOUT, free_address, run, secure, wait_for};

/// Translates some addresses. Connections to any other get no answer.
#[derive(Debug)]
struct Nat {
    inner: Arc<dyn Transport>,
    forwards: BTreeMap<String, String>,
}

impl Transport for Nat {
    fn dial(&self, target: String) -> Dialing {
        self.dial_group(target, GroupId(0))
    }

    fn dial_group(&self, target: String, group: GroupId) -> Dialing {
        match self.forwards.get(&target) {
            Some(real) => self.inner.dial_group(real.clone(), group),
            None => Box::pin(std::future::pending()),
        }
    }
}

/// A client whose target leads to `entry`, and for which each address in `wrong` leads to another.
fn outside(entry: &str, wrong: &[(&str, &str)], options: ClientOptions) -> Client {
    let target = "forwarded:1";
    let pairs = wrong.iter().copied().chain([(target, entry)]);
    let forwards = pairs.map(|(from, to)| (from.to_owned(), to.to_owned())).collect();
    let transport = Arc::new(Nat { inner: options.transport.clone(), forwards });
    Client::connect(
        [target],
        ClientOptions { transport, operation_timeout: TEST_TIMEOUT, ..options },
    )
    .unwrap()
}

fn add(cluster: &mut Cluster, role: &str) -> String {
    let address = free_address();
    let index = cluster.format_newcomer(address.clone());
    cluster.start_node(index);
    cluster.command(&format!("member add {}={address} --{role}", index + 1)).unwrap();
    address
}

#[test]
fn learner_relays_every_group_with_only_the_clients_authority() {
    let (mut cluster, keys, _folder) = secure_cluster(3, &["--groups", "2"]);
    keys.cert(&["node", "4"]);
    keys.cert(&["client", "shop"]);
    let (entry, foreign) = (add(&mut cluster, "learner"), Cluster::start(1));
    let own = cluster.addresses();
    let wrong = [(&*own[0], &*foreign.nodes[0].address), (&*own[1], &*entry)];
    foreign.wait_for_leader();
    let root = outside(&entry, &wrong, keys.options());
    let id = root.status().unwrap().cluster_id;
    let status = wait_for("all members answer", || {
        let status = root.cluster_status().ok()?;
        status.groups.iter().all(|of| of.quorum.state == QuorumState::Healthy).then_some(status)
    });
    assert_eq!(status.first.nodes[0].status.as_ref().unwrap().cluster_id, id);

    // More than a relay queues, in each direction.
    let records = [vec![7; 900_000]];
    for group in [0, 1].map(GroupId) {
        let mut names = (0..).map(|number| format!("log-{number}"));
        let name = names.find(|name| GroupId::of_log_name(name, 2) == group).unwrap();
        let log = root.of_log(root.create_log(&LogConfig::named(&name)).unwrap());
        let mut subscriber = log.follow(Position(0));
        for leader in 1..=3 {
            wait_for("it takes over", || log.transfer_leadership(NodeId(leader)).ok());
            assert_eq!(log.append(&records).unwrap().first.0, u64::from(leader) - 1);
            assert!(subscriber.next().unwrap().bytes == records[0]);
        }
    }

    cluster
        .command("token create shop --allow append --log default --certificate-subject shop")
        .unwrap();
    let shop = outside(&entry, &[], keys.options_of_certificate("client-shop"));
    assert_eq!(shop.append(&["before"]).unwrap().first, Position(0));
    assert!(matches!(shop.list_tokens(), Err(ClientError::Server { code: ErrorCode::Denied, .. })));
    cluster.kill_node(cluster.wait_for_leader());
    assert_eq!(shop.append(&["after"]).unwrap().first, Position(1));
    assert_eq!(foreign.client().tail(ReadLevel::ReadIndex), Ok(Position(0)));
}

#[test]
fn commands_work_through_a_witness_or_a_follower() {
    secure::choose(None);
    let (mut cluster, proxies) = Proxies::start_cluster(2, &[]);
    let witness = add(&mut cluster, "witness");
    cluster.client().append(&["first"]).unwrap();
    cluster.command("cluster set --accept-quorum 3").unwrap();
    proxies.ignore_clients();
    let through = |target: &str, line: &str| {
        let output = run(&Vec::from_iter(line.split(' ').chain(["--target", target])));
        output
            .status
            .success()
            .then(|| String::from_utf8_lossy(&output.stdout).into_owned())
            .ok_or(output)
    };
    wait_for("node 1 leads", || through(&witness, "transfer-leader --to 1").ok());
    for target in [&witness, &proxies.listen[1]] {
        wait_for("it is healthy", || through(target, "status --check healthy").ok());
        through(target, &format!("kv put entry {target}")).unwrap();
        assert_eq!(through(target, "kv get entry").unwrap().trim(), target);
        assert_eq!(through(target, "read").unwrap(), "first\n");
    }
    // The session is opened within this time, which takes a durable write on all three members.
    let bench = "bench --json --duration 3 --warmup 0 --connections 1 --inflight 1 --follow 1";
    let report: Value = serde_json::from_str(&through(&witness, bench).unwrap()).unwrap();
    assert!(
        through(&proxies.listen[1], "tail bench-0000").unwrap().trim().parse::<u64>().unwrap() > 0,
        "{report}"
    );

    // The remaining two are no quorum.
    cluster.kill_node(0);
    assert_eq!(through(&witness, "read --level local --to 1 --timeout 60").unwrap(), "first\n");
    assert_eq!(through(&witness, "status --check").unwrap_err().status.code(), Some(1));
}

/// Connects to node 2 through `entry`.
fn relayed(entry: &str) -> Result<TcpStream, (RefuseReason, String)> {
    let (protocol_version, role) = (PROTOCOL_VERSION, HelloRole::Client);
    let hello = Hello { protocol_version, cluster: None, role, group: GroupId(0), token: None };
    let (routing, mut bytes) = (Routing { to: Some(NodeId(2)), origin: None }, Vec::new());
    encode_routed_hello(&hello, Codecs::default(), &routing, &mut FrameEncoder::new(), &mut bytes);
    let mut stream = TcpStream::connect(entry).unwrap();
    stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
    stream.write_all(&bytes).unwrap();
    let (mut decoder, mut buffer) = (FrameDecoder::plain(), [0; 4096]);
    loop {
        let size = stream.read(&mut buffer).unwrap();
        assert!(size > 0, "the node replies");
        if let Some(frame) = decoder.next(&mut &buffer[..size], &()).unwrap() {
            return match decode_hello_reply(&frame).unwrap() {
                HelloReply::Welcome(_) => Ok(stream),
                HelloReply::Refused { reason, text, .. } => Err((reason, text)),
            };
        }
    }
}

#[test]
fn node_at_its_relay_limit_refuses_only_further_relays() {
    secure::choose(None);
    let cluster = Cluster::start(2);
    cluster.wait_until_equal();
    let entry = &cluster.nodes[0];
    let admitted = || wait_for("it relays", || relayed(&entry.address).ok());
    let mut clients: Vec<_> = (0..512).map(|_| admitted()).collect();
    let (reason, text) = relayed(&entry.address).unwrap_err();
    assert!(reason == RefuseReason::TooManyConnections && text.contains("relays 512"), "{text}");
    wait_for("it serves its own clients", || entry.status());
    clients.pop();
    admitted();
}

#[test]
fn relays_that_stall_count_against_the_memory_and_are_closed() {
    secure::choose(None);
    let mut cluster = Cluster::formatted(2);
    cluster.start_node_with(0, &["--memory-bytes", "128M"]);
    cluster.start_node(1);
    let client = cluster.client();
    (0..200).for_each(|_| _ = client.append(&[vec![b'x'; 100_000]]).unwrap());
    let (entry, mut encoder, mut frames) = (&cluster.nodes[0], FrameEncoder::new(), Vec::new());
    encoder.encode(FrameKind::Hello, GroupId(0), &[], &[], &mut Vec::new());
    // A subscription to the start of the log, with all the credit that it can use.
    let fields = [&1u64.to_le_bytes()[..], &[0; 12], &(32u32 << 20).to_le_bytes()].concat();
    encoder.encode(FrameKind::Follow, GroupId(0), &fields, &[], &mut frames);
    let subscribe = |_| {
        let mut stream = wait_for("it relays", || relayed(&entry.address).ok());
        stream.write_all(&frames).unwrap();
        stream
    };
    let _stalled = Vec::from_iter((0..80).map(subscribe));
    entry.wait_for_log("closing relays that have stalled");
}
