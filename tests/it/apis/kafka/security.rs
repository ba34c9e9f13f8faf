//! Authentication, scopes and bad requests.

use std::io::Write;

use loggos_client::blocking::Client;
use loggos_client::{Action, ClientOptions, Secret, Token};
use loggos_kafka::Code;
use loggos_kafka::wire::Reader;

use super::client::{Kafka, batch, record, start};
use crate::harness::{scratch_dir, wait_for};

#[test]
fn a_password_counts_even_where_none_is_required() {
    let (cluster, brokers) = start(1, &[]);
    let (actions, logs) = (vec![Action::Read], vec!["kafka/*".into()]);
    let token = Token { name: "guest".into(), actions, logs, ..Token::default() };
    let secret = cluster.client().create_token(&token).unwrap();
    Kafka::connect(&brokers[0]).create_topic("orders", 1);
    let mut guest = Kafka::connect(&brokers[0]);
    assert_eq!(guest.log_in(secret.expose()), 0);
    let denied = Code::TopicAuthorizationFailed.into();
    assert_eq!(guest.produce("orders", 0, &batch(None, &[record(b"x")])), Err(denied));

    cluster.client().revoke_token("guest").unwrap();
    for invalid in [secret.expose(), "placeholder", ""] {
        let failed = i16::from(Code::SaslAuthenticationFailed);
        assert_eq!(Kafka::connect(&brokers[0]).log_in(invalid), failed);
    }
}

#[test]
fn tokens_are_required_scoped_and_revoked() {
    let (folder, root) = (scratch_dir(), Secret::of_random([7; 32]));
    let file = folder.path().join("root");
    std::fs::write(&file, root.expose()).unwrap();
    let (cluster, brokers) = start(1, &["--root-token-file", file.to_str().unwrap()]);
    let [mut admin, mut user, mut stranger, mut guesser] =
        [(); 4].map(|()| Kafka::connect(&brokers[0]));
    assert_eq!(admin.log_in(root.expose()), 0);
    admin.create_topic("own", 1);
    admin.create_topic("other", 1);
    stranger.send_fetch("own", &[0], 0, 100);
    assert!(stranger.receive().is_none());
    assert_eq!(guesser.log_in("wrong"), i16::from(Code::SaslAuthenticationFailed));
    assert!(guesser.receive().is_none());

    let options = ClientOptions { token: Some(root), ..ClientOptions::default() };
    let client = Client::connect(cluster.addresses(), options).unwrap();
    let (actions, logs) = (vec![Action::Append], vec!["kafka/own/*".into()]);
    let token = Token { name: "writer".into(), actions, logs, ..Token::default() };
    assert_eq!(user.log_in(client.create_token(&token).unwrap().expose()), 0);
    let (records, denied) = (batch(None, &[record(b"x")]), Code::TopicAuthorizationFailed.into());
    assert_eq!(user.produce("own", 0, &records), Ok(0));
    assert_eq!(user.fetch("own", 1), Err(denied));
    for topic in ["other", "absent"] {
        assert_eq!(user.produce(topic, 0, &records), Err(denied));
        assert_eq!(user.offset_at(topic, -1), Err(denied));
    }
    client.revoke_token("writer").unwrap();
    wait_for("the writer is disconnected", || {
        user.send_produce(-1, "own", 0, &records);
        user.receive().is_none().then_some(())
    });
    assert_eq!(admin.offset_at("own", -1), Ok(1));

    // A fetch that is already waiting gets no record from after the revocation.
    let token = Token { name: "reader".into(), actions: vec![Action::Read], ..token };
    let mut reader = Kafka::connect(&brokers[0]);
    assert_eq!(reader.log_in(client.create_token(&token).unwrap().expose()), 0);
    assert!(reader.fetch("own", 0).is_ok());
    reader.send_fetch("own", &[1], 30_000, 1000);
    client.revoke_token("reader").unwrap();
    assert_eq!(admin.produce("own", 0, &batch(None, &[record(b"secret")])), Ok(1));
    let response = reader.receive().map(Reader::into_rest).unwrap_or_default();
    assert!(!String::from_utf8_lossy(&response).contains("secret"));
}

#[test]
fn a_bad_request_ends_only_its_own_connection() {
    let (cluster, brokers) = start(1, &[]);
    let mut good = Kafka::connect(&brokers[0]);
    for bytes in [
        &b"GET / HTTP/1.1\r\n\r\n"[..],
        b"\xff\xff\xff\xff",
        b"\0\0\0\0",
        // A Metadata request of 32 MiB.
        b"\x02\0\0\0\0\x03",
        // An unknown key, an unknown version, and an array of two billion topics.
        b"\0\0\0\x0a\x7f\0\0\0\0\0\0\0\0\0",
        b"\0\0\0\x0a\0\x03\0\x63\0\0\0\0\0\0",
        b"\0\0\0\x0e\0\x03\0\x01\0\0\0\0\0\0\x7f\xff\xff\xff",
    ] {
        let mut bad = Kafka::connect(&brokers[0]);
        bad.0.write_all(bytes).unwrap();
        assert!(bad.receive().is_none(), "{bytes:?}");
    }
    wait_for("the cause is logged", || cluster.nodes[0].log().find("another protocol"));
    let mut versions = good.call(18, 99, |out| out.i8(0));
    assert_eq!(versions.i16(), Ok(Code::UnsupportedVersion.into()));
    let ranges = versions.structs(|input| Ok([input.i16()?, input.i16()?, input.i16()?]));
    assert!(ranges.unwrap().contains(&[18, 0, 4]) && versions.into_rest().is_empty());
}
