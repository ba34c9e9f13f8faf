//! A client's appends take effect in the order of its calls, however their futures are driven.

use std::cell::Cell;

use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use loggos_client::{Client, ClientOptions, NodeId};
use tokio::runtime::Builder;

use crate::harness::{Cluster, TEST_TIMEOUT, read_all, secure};

/// More calls than all of the client's queues hold.
const CALLS: usize = 5000;

fn check_order(exactly_once: bool) {
    let cluster = Cluster::start(3);
    let successor = NodeId((cluster.wait_for_leader() as u16 + 1) % 3 + 1);
    let acknowledged =
        Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let options = ClientOptions {
                exactly_once,
                operation_timeout: TEST_TIMEOUT,
                ..secure::options()
            };
            let client = Client::connect(cluster.addresses(), options).await.unwrap();
            let calls = Cell::new(0_u64);
            let append = async |_| {
                let record = calls.replace(calls.get() + 1).to_be_bytes().to_vec();
                let result = client.append(std::slice::from_ref(&record)).await;
                assert!(result.is_ok() || !exactly_once, "{result:?}");
                result.ok().map(|appended| (appended.first, record))
            };
            let mut results = join_all((0..CALLS).map(&append)).await;
            for width in [100, CALLS] {
                let calls = stream::iter(0..2 * width.max(500)).map(&append).buffered(width);
                results.extend(calls.collect::<Vec<_>>().await);
            }
            // The next calls are redirected, and every third is cancelled. A transfer that fails
            // on a busy machine leaves only the cancellations.
            _ = client.transfer_leadership(successor).await;
            let cancel_some = async |call| match call % 3 {
                0 => append(call).now_or_never().flatten(),
                _ => append(call).await,
            };
            results.extend(join_all((0..CALLS).map(&cancel_some)).await);
            Vec::from_iter(results.into_iter().flatten())
        });
    cluster.wait_until_equal();
    let log = read_all(&cluster.nodes[0].address);
    assert_eq!(log.array_windows().filter(|[a, b]| a >= b).count(), 0, "out of order");
    assert!(acknowledged.len() > 2 * CALLS);
    assert!(acknowledged.iter().all(|(position, record)| log[position.0 as usize] == *record));
}

#[test]
fn appends_keep_their_order_in_a_session() {
    check_order(true);
}

#[test]
fn appends_keep_their_order_without_a_session() {
    check_order(false);
}

#[test]
fn a_client_without_a_session_outlives_its_first_runtime() {
    let cluster = Cluster::start(1);
    let runtime = || Builder::new_current_thread().enable_all().build().unwrap();
    let options =
        ClientOptions { exactly_once: false, operation_timeout: TEST_TIMEOUT, ..secure::options() };
    let client = runtime().block_on(Client::connect(cluster.addresses(), options)).unwrap();
    for position in 0..2 {
        assert_eq!(runtime().block_on(client.append(&["record"])).unwrap().first.0, position);
    }
}
