//! Programs written against version 0.1 still compile and work through `loggos::client`.

#![expect(deprecated, reason = "the deprecated paths are what is tested")]

use loggos::base::{GroupId, NodeId, Position};
use loggos::client::{self, ClientOptions, LogTerms, ReadLevel};

use crate::harness::{Cluster, read_all, read_log, wait_for};

/// Every other name that `loggos::client` had.
#[expect(unused_imports, reason = "the imports are the test")]
mod paths {
    use loggos::client::appends::{AppendAsk, AppendQueue, AppendReply, ToSend, Verdict};
    use loggos::client::blocking::Follower as _;
    use loggos::client::connection::{
        ClientConnection, ConnectionError, INFLIGHT_MAX, Incoming, ReadAsk, SubmitError,
    };
    use loggos::client::{
        Appended, ClientError, ErrorCode, Follower, LogStatus, NodeStatus, Record, RecordBatch,
        RefuseReason,
    };
}

/// The first program in the README of version 0.1. Only the address has become a parameter.
#[rustfmt::skip]
mod first_program {
    use loggos::base::Position;
    use loggos::client::blocking::Client;
    use loggos::client::{AppendError, ClientOptions, ReadOptions};

    pub(super) fn main(address: &str) -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect([address.to_owned()], ClientOptions::default())?;
        match client.append(&["first", "second"]) {
            Ok(appended) => println!("positions from {}", appended.first),
            // Rare: no node could be asked again in time. It may be in the log, once, or not.
            Err(error @ AppendError::OutcomeUnknown { .. }) => return Err(error.into()),
            // Everything else says that the append certainly had no effect.
            Err(error) => return Err(error.into()),
        }
        for record in client.read(Position(0), ReadOptions::default())?.iter() {
            println!("{} {:?}", record.position, record.bytes);
        }
        Ok(())
    }
}

/// The second program in that README, with only one line wrapped.
#[rustfmt::skip]
mod second_program {
    use loggos::base::{FenceToken, Position};
    use loggos::client::blocking::Client;
    use loggos::client::{AppendOptions, LogTerms, ReadLevel};

    pub(super) fn more(client: Client) -> Result<(), Box<dyn std::error::Error>> {
        // A log of its own, with its own positions.
        let orders = client.of_log(client.create_log(&LogTerms::named("orders"))?);
        // Append only if nobody else has appended since: all of these records, or none.
        let tail = orders.tail(ReadLevel::ReadIndex)?;
        orders.append_if(
            AppendOptions { if_tail: Some(tail), ..Default::default() }, &["a", "b"])?;
        // Take over from another writer: from now on it is refused.
        orders.fence(FenceToken(7))?;
        let mine = AppendOptions { fence: Some(FenceToken(7)), ..Default::default() };
        orders.append_if(mine, &["by the new primary"])?;
        // Every record, as it is appended, for ever.
        let mut follower = orders.follow(Position(0));
        println!("{:?}", follower.next()?.bytes);
        Ok(())
    }
}

#[test]
fn the_programs_of_the_first_readme_work() {
    let cluster = Cluster::start(1);
    let address = &cluster.nodes[0].address;
    first_program::main(address).unwrap();
    assert_eq!(read_all(address), [&b"first"[..], b"second"]);

    let client = client::blocking::Client::connect([address], ClientOptions::default()).unwrap();
    second_program::more(client.clone()).unwrap();
    let orders = client.find_log("orders", ReadLevel::ReadIndex).unwrap().unwrap();
    assert_eq!(orders.fence, 7);
    let records = read_log(address, loggos::base::LogId(orders.log));
    assert_eq!(records, [&b"a"[..], b"b", b"by the new primary"]);
}

#[test]
fn renamed_options_and_methods_keep_their_meaning() {
    let cluster = Cluster::start(3);
    let follower = &cluster.nodes[(cluster.wait_for_leader() + 1) % 3];
    let options = ClientOptions { stay: true, ..ClientOptions::default() };
    let pinned = client::blocking::Client::connect([&follower.address], options).unwrap();
    assert_eq!(pinned.status().unwrap().node, follower.id);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let connecting = client::Client::connect(cluster.addresses(), ClientOptions::default());
    let client = runtime.block_on(connecting).unwrap();
    runtime.block_on(async {
        let small = LogTerms { name: "small".to_owned(), record_bytes_max: 2 };
        assert_eq!(small.fault(), None);
        let log = client.of_log(client.create_log(&small).await.unwrap());
        assert!(log.append(&["abc"]).await.is_err());
        assert_eq!(log.append(&["ab"]).await.unwrap().first, Position(0));
    });
    assert!(LogTerms::named("no spaces").fault().is_some());

    let (group, node) = (client.of_group(GroupId(0)), NodeId(follower.id));
    wait_for("the transfer begins", || runtime.block_on(group.lead(node)).ok());
    wait_for("the follower leads", || {
        cluster.leader().filter(|leader| cluster.nodes[*leader].id == follower.id)
    });
}
