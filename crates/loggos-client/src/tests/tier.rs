//! A slow or failing object store is no reason to leave a node, and its errors reach the caller.

use loggos_protocol::tier::ERROR_DETAIL;

use super::*;
use crate::admin::tier::ReadError;

const TEXT: &str = "s3://bucket/object cannot be read";

/// Fails the next request, which must be for position 0.
fn fail(served: &mut Served, error: ErrorCode) {
    let request = loop {
        match served.next() {
            Got::Read { id, from: Position(0) } | Got::Follow { id, from: Position(0) } => {
                break id;
            }
            Got::Unfollow { .. } => {}
            other => panic!("{other:?}"),
        }
    };
    let (leader, detail) = (Some(NodeId(1)), ERROR_DETAIL);
    served.answer(&Response::Failed { request, error, leader, detail, text: TEXT });
}

#[tokio::test]
async fn store_errors_keep_their_text_and_the_connection() {
    use ErrorCode::{Corrupted, Unavailable};
    let (address, server) = alone(|listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        for code in [Unavailable, Unavailable, Corrupted, Unavailable, Corrupted] {
            fail(&mut served, code);
        }
        while served.request().is_some() {}
    });
    let error = |code| ClientError::Server { code, text: TEXT.to_owned() };
    let client = Client::connect([address], options()).await.unwrap();
    let (from, read) = (Position(0), ReadOptions::default());
    let first = client.try_read(from, read).await.unwrap_err();
    assert_eq!(first, ReadError::Store(error(Unavailable)));
    // `read` and `follow` retry after an outage, but not after corruption.
    assert_eq!(client.read(from, read).await.unwrap_err(), error(Corrupted));
    assert_eq!(client.follow(from).next().await.unwrap_err(), error(Corrupted));
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

#[tokio::test]
async fn a_timeout_at_the_next_node_does_not_hide_a_store_error() {
    let code = ErrorCode::Unavailable;
    let (address, server) = alone(move |listener, welcome| {
        let mut served = Served::welcome(&listener, &welcome);
        let Got::Read { id: request, .. } = served.next() else { panic!("expected a read") };
        let (leader, detail) = (Some(NodeId(2)), ERROR_DETAIL);
        served.answer(&Response::Failed { request, error: code, leader, detail, text: TEXT });
        let mut silent = Served::welcome(&listener, &welcome);
        while silent.request().is_some() {}
    });
    let options = ClientOptions { operation_timeout: Duration::from_secs(2), ..options() };
    let client = Client::connect([address], options).await.unwrap();
    let error = client.read(Position(0), ReadOptions::default()).await.unwrap_err();
    assert_eq!(error, ClientError::Server { code, text: TEXT.to_owned() });
    drop(client);
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}

#[tokio::test]
async fn follower_outwaits_a_store_that_is_slow_on_every_node() {
    let (address, server) = alone(|listener, welcome| {
        let withhold = |silences| {
            let mut served = Served::welcome(&listener, &welcome);
            let follow = served.next();
            for _ in 0..silences {
                served.admit_tail(1);
            }
            (served, follow)
        };
        let _left = withhold(2);
        let (mut served, follow) = withhold(3);
        served.answer_records(&follow, &["r0"], 1);
        served.next();
    });
    let client = Client::connect([address], options()).await.unwrap();
    assert_eq!(client.follow(Position(0)).next().await.unwrap().bytes, "r0");
    tokio::task::spawn_blocking(move || join(server)).await.unwrap();
}
