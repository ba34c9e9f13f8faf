//! Clients with neighbouring or equal ids never have their writes mistaken for retries.

use std::time::Duration;

use loggos_client::kv::KeySpace;
use loggos_client::{Client, ClientOptions, blocking};
use tokio::runtime::Runtime;

use crate::harness::{Cluster, TEST_TIMEOUT, read_all, secure, wait_for};

fn options(id: u128) -> ClientOptions {
    ClientOptions { client_id: Some(id), operation_timeout: TEST_TIMEOUT, ..secure::options() }
}

#[test]
fn next_session_is_not_that_of_a_neighbour() {
    let cluster = Cluster::start(1);
    let short_lived = ClientOptions { session_timeout: Duration::from_secs(1), ..options(1) };
    let [one, two] = [short_lived, options(2)]
        .map(|options| blocking::Client::connect(cluster.addresses(), options).unwrap());
    one.append(&["first"]).unwrap();
    wait_for("the first session has expired", || {
        two.append(&["other"]).unwrap();
        two.status().unwrap().limits.into_iter().find(|of| of.name == "sessions" && of.used == 1)
    });
    one.append(&["last"]).unwrap();
    assert_eq!(read_all(&cluster.nodes[0].address).last().unwrap(), b"last");
}

#[test]
fn id_can_be_used_again_after_a_crash() {
    let cluster = Cluster::start(1);
    for run in 0..3 {
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(Client::connect(cluster.addresses(), options(1))).unwrap();
        runtime.block_on(async {
            assert_eq!(client.append(&["started"]).await.unwrap().first.0, run);
            let keys = KeySpace::open(&client, "default").await.unwrap();
            keys.put("run", run.to_string()).await.unwrap();
            assert_eq!(keys.get("run").await.unwrap().unwrap().value, run.to_string());
        });
        // Without its runtime, the client cannot close its session.
        drop(runtime);
    }
}
