//! A client that declares neither codecs nor huge records.

use std::io::{Read, Write};

use loggos_protocol::{
    ErrorCode, FrameDecoder, FrameEncoder, FrameKind, GroupId, Hello, HelloRole, LogId,
    PROTOCOL_VERSION, Position, ReadLevel, Request, RequestId, Response, decode_response,
    encode_hello, encode_request,
};

use crate::harness::{self, Cluster};

/// Sends one request. Returns the records of the reply.
pub(crate) fn ask(cluster: &Cluster, request: Request<'_>) -> Result<Vec<u8>, ErrorCode> {
    let (mut encoder, mut bytes, group) = (FrameEncoder::new(), Vec::new(), GroupId(0));
    let (protocol_version, role) = (PROTOCOL_VERSION, HelloRole::Client);
    let hello = Hello { protocol_version, cluster: None, role, group, token: None };
    encode_hello(&hello, &mut encoder, &mut bytes);
    encode_request(&request, group, &mut encoder, &mut bytes);
    let leader = &cluster.nodes[cluster.wait_for_leader()];
    let mut stream = std::net::TcpStream::connect(&leader.address).unwrap();
    stream.set_read_timeout(Some(harness::TEST_TIMEOUT)).unwrap();
    stream.write_all(&bytes).unwrap();
    let (mut decoder, mut buffer) = (FrameDecoder::plain(), [0; 4096]);
    loop {
        let size = stream.read(&mut buffer).unwrap();
        assert!(size > 0, "the node replies");
        let mut rest = &buffer[..size];
        while let Some(frame) = decoder.next(&mut rest, &()).unwrap() {
            if frame.kind != FrameKind::HelloReply {
                return match decode_response(&frame).unwrap() {
                    Response::Failed { error, .. } => Err(error),
                    Response::Records { block, .. } => Ok(block.to_vec()),
                    _ => Ok(Vec::new()),
                };
            }
        }
    }
}

pub(crate) fn read(cluster: &Cluster, log: LogId, from: u64) -> Result<Vec<u8>, ErrorCode> {
    let (request, from, level) = (RequestId(1), Position(from), ReadLevel::ReadIndex);
    ask(
        cluster,
        Request::Read { request, log, from, records_max: 0, bytes_max: 0, level, wait_ms: 0 },
    )
}
