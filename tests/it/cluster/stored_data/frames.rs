//! Sends the bytes that a release's client has sent, and expects the replies that its node gave.
//! `tools/upgrade/record-frames` describes the recording.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use loggos_protocol::{
    FrameDecoder, FrameKind, HelloReply, Response, decode_hello_reply, decode_response,
};

use super::{RELEASES_WITH_PLACEMENT, ask, lines, serve, unpack};
use crate::harness::TEST_TIMEOUT;

/// The replies of one connection, without the fields that differ from run to run.
struct Replies {
    decoder: FrameDecoder,
    seen: Vec<String>,
}

impl Replies {
    fn new() -> Replies {
        Replies { decoder: FrameDecoder::plain(), seen: Vec::new() }
    }

    fn add(&mut self, mut bytes: &[u8]) {
        while let Some(frame) = self.decoder.next(&mut bytes, &()).unwrap() {
            if frame.kind == FrameKind::HelloReply {
                let is_welcome = matches!(decode_hello_reply(&frame), Ok(HelloReply::Welcome(_)));
                self.seen.push(format!("welcome: {is_welcome}"));
                continue;
            }
            self.seen.push(match decode_response(&frame).unwrap() {
                Response::Failed { request, error, .. } => format!("{request:?} {error:?}"),
                Response::Records { request, first, block, .. } => {
                    format!("{request:?} {first} {block:?}")
                }
                whole @ (Response::Appended { .. }
                | Response::TailReply { .. }
                | Response::LogCreated { .. }
                | Response::SessionOpened { .. }) => format!("{whole:?}"),
                _ => format!("{:?}", frame.kind),
            });
        }
        // Pipelined requests may be answered in any order.
        self.seen.sort();
    }
}

#[test]
fn a_node_answers_the_client_of_a_release_as_that_release_did() {
    for release in RELEASES_WITH_PLACEMENT {
        let dir = unpack(release);
        let cluster = serve(&dir.path().join("replayed"), &[]);
        ask(&cluster, "tail");
        let recording = std::fs::read_to_string(dir.path().join("frames")).unwrap();
        let mut connections = BTreeMap::new();
        for (index, line) in recording.lines().enumerate() {
            let [number, direction, bytes] = Vec::from_iter(line.split(' '))[..] else { panic!() };
            let bytes = STANDARD.decode(bytes).unwrap();
            let (stream, expected, actual) = connections.entry(number).or_insert_with(|| {
                let stream = TcpStream::connect(cluster.targets()).unwrap();
                stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
                (stream, Replies::new(), Replies::new())
            });
            if direction == ">" {
                stream.write_all(&bytes).unwrap();
                continue;
            }
            expected.add(&bytes);
            while actual.seen.len() < expected.seen.len() {
                let mut buffer = [0; 4096];
                let size = stream.read(&mut buffer).unwrap();
                assert!(size > 0, "the connection was closed before line {}", index + 1);
                actual.add(&buffer[..size]);
            }
        }
        for (number, (_, expected, actual)) in &connections {
            assert_eq!(actual.seen, expected.seen, "connection {number}");
        }
        assert_eq!(ask(&cluster, "read orders --to 6"), lines(2..=6));
        assert_eq!(ask(&cluster, "kv get  --prefix"), "colour=green\nleased=1\n");
        assert!(!ask(&cluster, "token list").contains("reader"));
    }
}
