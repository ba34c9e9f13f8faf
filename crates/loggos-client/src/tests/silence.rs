//! If a node accepts connections or requests but never replies, the client tries another node.

use loggos_protocol::sparse::Marks;
use loggos_protocol::transaction::BEYOND_EVERY_TAIL;

use super::*;

/// The operation timeout. It is shorter than [`TEST_TIMEOUT`], so a call that waits on a silent
/// node fails before the script times out.
const TIMEOUT: Duration = Duration::from_secs(10);

fn quick() -> ClientOptions {
    ClientOptions {
        operation_timeout: TIMEOUT,
        connect_timeout: TEST_TIMEOUT,
        stall_timeout: TEST_TIMEOUT,
        attempt_delay: Duration::from_millis(50),
        probe_after: Duration::from_millis(100),
        exactly_once: true,
        ..Default::default()
    }
}

/// Serves `count` probes: completes each handshake, then waits for the client to disconnect.
fn serve_probes(listener: &TcpListener, welcome: &Welcome, count: usize) {
    (0..count).for_each(|_| Served::welcome(listener, welcome).until_closed());
}

#[tokio::test]
async fn silent_target_is_passed_over() {
    let (mut listeners, members) = nodes(2);
    // The first node never calls `accept`. The kernel still completes its connections, as it does
    // for a paused process.
    let (second, silent) = (listeners.pop().unwrap(), listeners.pop().unwrap());
    let welcome = welcome_of(2, Some(2), &members);
    let server = std::thread::spawn(move || {
        let mut served = Served::welcome(&second, &welcome);
        let got = served.next();
        served.answer(&Response::TailReply { request: got.id(), tail: Position(5) });
        served.until_closed();
    });
    let targets = members.iter().map(|(_, address)| address.clone());
    let client = Client::connect(targets, quick()).await.expect("the second one answers");
    assert_eq!(client.tail(ReadLevel::Local).await, Ok(Position(5)));
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
    drop(silent);
}

#[tokio::test]
async fn short_calls_get_past_silent_nodes() {
    let (mut listeners, members) = nodes(3);
    // Node 2 is silent from the start, and node 1 after its first request. The kernel still
    // completes their connections.
    let (last, first) = (listeners.pop().unwrap(), listeners[0].try_clone().unwrap());
    let welcomes = (welcome_of(1, Some(1), &members), welcome_of(3, Some(3), &members));
    std::thread::spawn(move || {
        Served::welcome(&first, &welcomes.0).next();
        let mut served = Served::welcome(&last, &welcomes.1);
        let got = served.next();
        served.answer(&Response::TailReply { request: got.id(), tail: Position(5) });
        served.until_closed();
    });
    // No call has the time to try a second node.
    let options = ClientOptions {
        operation_timeout: Duration::from_secs(1),
        attempt_delay: TEST_TIMEOUT,
        probe_after: TEST_TIMEOUT,
        ..quick()
    };
    let client = Client::connect([members[0].1.clone()], options).await.unwrap();
    for _ in &members {
        if let Ok(tail) = client.tail(ReadLevel::Local).await {
            return assert_eq!(tail, Position(5));
        }
    }
    panic!("the third node was never asked");
}

#[tokio::test]
async fn silent_leader_is_left_for_the_new_one() {
    let (mut listeners, members) = nodes(2);
    let (second, first) = (listeners.pop().unwrap(), listeners.pop().unwrap());
    let welcomes = (welcome_of(1, Some(1), &members), welcome_of(2, Some(2), &members));
    let silent = std::thread::spawn(move || {
        let mut served = Served::welcome(&first, &welcomes.0);
        let got = served.next();
        served.answer(&Response::SessionOpened { request: got.id(), session: SessionId(7) });
        let name = served.next().name();
        // Stay silent, but keep the connection open.
        served.until_closed();
        name
    });
    let leader = std::thread::spawn(move || {
        serve_probes(&second, &welcomes.1, 1);
        let mut served = Served::welcome(&second, &welcomes.1);
        let got = served.next();
        served.answer(&got.appended(17));
        got.name()
    });
    let client = Client::connect([members[0].1.clone()], quick()).await.unwrap();
    assert_eq!(client.append(&["a"]).await.expect("the new leader takes it").first, Position(17));
    let names = tokio::task::spawn_blocking(move || (silent.join(), leader.join())).await.unwrap();
    assert_eq!(names.0.unwrap(), names.1.unwrap(), "sent again under its number");
}

#[tokio::test]
async fn slow_leader_is_kept_while_no_other_says_it_leads() {
    let (mut listeners, members) = nodes(3);
    let (third, second) = (listeners.pop().unwrap(), listeners.pop().unwrap());
    let first = listeners.pop().unwrap();
    let leads = welcome_of(1, Some(1), &members);
    // Node 2 is out of date: it wrongly reports node 3 as the leader.
    let (behind, follows) = (welcome_of(2, Some(3), &members), welcome_of(3, Some(1), &members));
    let (probed, was_probed) = std::sync::mpsc::channel();
    let second = std::thread::spawn(move || serve_probes(&second, &behind, 1));
    let third = std::thread::spawn(move || {
        // Node 3 is probed twice, in either order: in its own turn, and because node 2 names it.
        serve_probes(&third, &follows, 2);
        probed.send(()).unwrap();
    });
    let slow = std::thread::spawn(move || {
        let mut served = Served::welcome(&first, &leads);
        let got = served.next();
        was_probed.recv_timeout(TEST_TIMEOUT).expect("the others are asked");
        served.answer(&Response::TailReply { request: got.id(), tail: Position(9) });
        served.until_closed();
    });
    let client = Client::connect([members[0].1.clone()], quick()).await.unwrap();
    assert_eq!(client.tail(ReadLevel::Local).await, Ok(Position(9)));
    drop(client);
    let servers = [second, third, slow];
    tokio::task::spawn_blocking(move || servers.map(join)).await.unwrap();
}

/// The operation timeout includes the time that an append waits for room in the session's window.
#[tokio::test]
async fn operation_timeout_counts_the_wait_in_the_queue() {
    const APPENDS: usize = 4000;
    let timeout = Duration::from_secs(3);
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        // Read every request, but never reply.
        while served.request().is_some() {}
    });
    let stall_timeout = timeout + Duration::from_secs(1);
    let options = ClientOptions { operation_timeout: timeout, stall_timeout, ..quick() };
    let client = Client::connect([address], options).await.unwrap();
    let mut appends = tokio::task::JoinSet::new();
    let started = Instant::now();
    for _ in 0..APPENDS {
        let client = client.clone();
        appends.spawn(async move { (client.append(&["a"]).await, started.elapsed()) });
    }
    let mut worst = Duration::ZERO;
    while let Some(ended) = appends.join_next().await {
        let (result, took) = ended.unwrap();
        assert!(result.is_err(), "nobody answers");
        worst = worst.max(took);
    }
    assert!(worst < timeout * 3 / 2, "the slowest took {worst:?} of {timeout:?}");
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

/// A node with a hung disk reports the tail, but never sends the records below it.
#[tokio::test]
async fn follower_leaves_a_node_that_withholds_records() {
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        let got = served.next();
        assert!(matches!(got, Got::Follow { .. }), "{got:?}");
        for _ in 0..2 {
            served.admit_tail(1);
        }
        let got = served.next();
        assert!(matches!(got, Got::Unfollow { .. }), "{got:?}");
        let mut served = Served::welcome(&listener, &welcome);
        let got = served.next();
        served.answer_records(&got, &["r0"], 1);
        let got = served.next();
        assert!(matches!(got, Got::Unfollow { .. }), "{got:?}");
    });
    let client = Client::connect([address], options()).await.unwrap();
    let mut follower = client.follow(Position(0));
    assert_eq!(follower.next().await.unwrap().bytes, "r0");
    drop((follower, client));
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

/// Every node would hold these records back, so changing nodes would not help.
#[tokio::test]
async fn follower_stays_behind_an_open_transaction() {
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        let follow = served.next();
        let (mut block, first, tail) = (Vec::new(), BEYOND_EVERY_TAIL, Position(1));
        Marks { stable: Some(Position(0)), ..Marks::default() }.encode(&mut block);
        // Without the transaction, the subscriber would leave after two checks.
        for _ in 0..3 {
            let got = served.next();
            assert!(matches!(got, Got::Tail { .. }), "{got:?}");
            served.answer(&Response::TailReply { request: got.id(), tail });
            let got = served.next();
            assert!(got.asks_for_stable_position(), "{got:?}");
            let (request, block, timestamps) = (got.id(), &block[..], Timestamps::default());
            served.answer(&Response::Records {
                request,
                first,
                records: 0,
                tail,
                block,
                timestamps,
            });
        }
        served.answer_records(&follow, &["r0"], 1);
        let got = served.next();
        assert!(matches!(got, Got::Unfollow { .. }), "{got:?}");
    });
    let client = Client::connect([address], options()).await.unwrap();
    let mut follower = client.follow(Position(0));
    assert_eq!(follower.next().await.unwrap().bytes, "r0");
    drop((follower, client));
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

/// A push that is still arriving does not count as silence, even after the operation timeout.
#[tokio::test]
async fn follower_waits_for_a_push_on_a_slow_network() {
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        let follow = served.next();
        let push = served.records_frame(follow.id(), Position(0), &["r0"], 1);
        // Send one byte of the push for each tail request, and let the tail requests wait.
        let (mut sent, mut asked) = (0, Vec::new());
        while asked.len() < 3 {
            served.stream.write_all(&push[sent..=sent]).unwrap();
            sent += 1;
            let got = served.next();
            assert!(matches!(got, Got::Tail { .. }), "{got:?}");
            asked.push(got.id());
        }
        served.stream.write_all(&push[sent..]).unwrap();
        for request in asked {
            served.answer(&Response::TailReply { request, tail: Position(1) });
        }
        let got = served.next();
        assert!(got.asks_for_stable_position(), "{got:?}");
        served.answer_records(&got, &[], 1);
        let got = served.next();
        assert!(matches!(got, Got::Unfollow { .. }), "{got:?}");
    });
    let client = Client::connect([address], short(300)).await.unwrap();
    let mut follower = client.follow(Position(0));
    assert_eq!(follower.next().await.unwrap().bytes, "r0");
    drop((follower, client));
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}
