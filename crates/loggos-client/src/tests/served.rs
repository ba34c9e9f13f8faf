//! The server side of a connection, which test scripts use to read requests and send replies.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};

use loggos_protocol::transaction::BEYOND_EVERY_TAIL;

use super::*;

/// An owned copy of a received request. An append's records keep their length prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Got {
    Append { id: RequestId, name: AppendConditions, records: Vec<Vec<u8>> },
    Read { id: RequestId, from: Position },
    Tail { id: RequestId, level: ReadLevel },
    Lead { id: RequestId, node: NodeId },
    Status { id: RequestId },
    Trim { id: RequestId },
    OpenSession { id: RequestId },
    CloseSession { id: RequestId },
    Follow { id: RequestId, from: Position },
    Credit { id: RequestId, bytes: u32 },
    Unfollow { id: RequestId },
}

impl Got {
    pub(super) fn id(&self) -> RequestId {
        match self {
            Got::Append { id, .. }
            | Got::Read { id, .. }
            | Got::Tail { id, .. }
            | Got::Lead { id, .. }
            | Got::Status { id }
            | Got::Trim { id }
            | Got::OpenSession { id }
            | Got::CloseSession { id }
            | Got::Follow { id, .. }
            | Got::Credit { id, .. }
            | Got::Unfollow { id } => *id,
        }
    }

    pub(super) fn name(&self) -> AppendConditions {
        match self {
            Got::Append { name, .. } => *name,
            other => panic!("an append was due, not {other:?}"),
        }
    }

    pub(super) fn asks_for_stable_position(&self) -> bool {
        matches!(self, Got::Read { from, .. } if *from == BEYOND_EVERY_TAIL)
    }

    /// The answer to an append.
    pub(super) fn appended(&self, first: u64) -> Response<'static> {
        let Got::Append { id, records, .. } = self else { panic!("not an append: {self:?}") };
        let records = records.len() as u32;
        Response::Appended { request: *id, first: Position(first), records }
    }

    pub(super) fn failed(&self, error: ErrorCode, leader: Option<u16>) -> Response<'static> {
        let leader = leader.map(NodeId);
        let text = "as the script says";
        Response::Failed { request: self.id(), error, leader, detail: 0, text }
    }
}

/// The server's end of one connection.
pub(super) struct Served {
    pub(super) stream: TcpStream,
    encoder: FrameEncoder,
    decoder: FrameDecoder<Vec<u8>>,
    received: Vec<u8>,
    used: usize,
}

impl Served {
    pub(super) fn accept(listener: &TcpListener) -> Served {
        let (stream, _) = listener.accept().expect("the client connects");
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Served {
            stream,
            encoder: FrameEncoder::new(),
            decoder: FrameDecoder::plain(),
            received: Vec::new(),
            used: 0,
        }
    }

    /// Accepts a connection and completes the handshake with `welcome`.
    pub(super) fn welcome(listener: &TcpListener, welcome: &Welcome) -> Served {
        let mut served = Served::accept(listener);
        served.hello();
        served.reply(&HelloReply::Welcome(welcome.clone()));
        served
    }

    pub(super) fn reply(&mut self, reply: &HelloReply) {
        let mut out = Vec::new();
        encode_hello_reply(reply, &mut self.encoder, &mut out);
        self.stream.write_all(&out).unwrap();
    }

    pub(super) fn hello(&mut self) {
        loop {
            let mut rest = &self.received[self.used..];
            let size = rest.len();
            let frame = self.decoder.next(&mut rest, &()).expect("the client speaks the protocol");
            if let Some(frame) = frame {
                let hello = decode_hello(&frame).unwrap();
                assert_eq!(
                    (hello.protocol_version, hello.role),
                    (PROTOCOL_VERSION, HelloRole::Client)
                );
                self.used += size - rest.len();
                return;
            }
            self.fill();
        }
    }

    /// Replaces the fully decoded buffer with new bytes. Returns false at the end of the stream.
    pub(super) fn fill(&mut self) -> bool {
        let mut buffer = vec![0; 16 * 1024];
        let size = self.stream.read(&mut buffer).expect("the client goes on in time");
        self.received = buffer[..size].to_vec();
        self.used = 0;
        size > 0
    }

    /// The next request; `None` when the client has closed the connection.
    pub(super) fn request(&mut self) -> Option<Got> {
        loop {
            let mut rest = &self.received[self.used..];
            let size = rest.len();
            let frame = self.decoder.next(&mut rest, &()).expect("the client speaks the protocol");
            if let Some(frame) = frame {
                let got = owned(decode_request(&frame).unwrap());
                self.used += size - rest.len();
                return Some(got);
            }
            if !self.fill() {
                return None;
            }
        }
    }

    pub(super) fn next(&mut self) -> Got {
        self.request().expect("the client asks")
    }

    pub(super) fn answer(&mut self, response: &Response<'_>) {
        let mut out = Vec::new();
        encode_response(response, GroupId(0), &mut self.encoder, &mut out);
        self.stream.write_all(&out).unwrap();
    }

    pub(super) fn answer_records(&mut self, got: &Got, records: &[&str], tail: u64) {
        let (Got::Read { id, from } | Got::Follow { id, from }) = got else {
            panic!("a read was due, not {got:?}")
        };
        self.push_records(*id, *from, records, tail);
    }

    /// Answers a silent subscriber's two questions: the log ends at `tail`, and no transaction
    /// holds its records back.
    pub(super) fn admit_tail(&mut self, tail: u64) {
        let got = self.next();
        assert!(matches!(got, Got::Tail { .. }), "{got:?}");
        self.answer(&Response::TailReply { request: got.id(), tail: Position(tail) });
        let got = self.next();
        assert!(got.asks_for_stable_position(), "{got:?}");
        self.answer_records(&got, &[], tail);
    }

    pub(super) fn push_records(
        &mut self,
        request: RequestId,
        first: Position,
        records: &[&str],
        tail: u64,
    ) {
        let frame = self.records_frame(request, first, records, tail);
        self.stream.write_all(&frame).unwrap();
    }

    pub(super) fn records_frame(
        &mut self,
        request: RequestId,
        first: Position,
        records: &[&str],
        tail: u64,
    ) -> Vec<u8> {
        let mut block = Vec::new();
        records.iter().for_each(|record| push_record(&mut block, record.as_bytes()));
        let (records, tail) = (records.len() as u32, Position(tail));
        let (block, timestamps) = (&block[..], Timestamps::default());
        let response = Response::Records { request, first, records, tail, block, timestamps };
        let mut out = Vec::new();
        encode_response(&response, GroupId(0), &mut self.encoder, &mut out);
        out
    }

    /// Waits for the client to disconnect, and asserts that no further request arrives.
    pub(super) fn until_closed(mut self) {
        assert_eq!(self.request(), None, "nothing more was due");
    }
}

pub(super) fn owned(request: Request<'_>) -> Got {
    match request {
        Request::Append { request, conditions, records, block, .. } => {
            let found = Records::new(block).map(|record| record.unwrap().framed().to_vec());
            let found: Vec<_> = found.collect();
            assert_eq!(found.len(), records as usize);
            Got::Append { id: request, name: conditions, records: found }
        }
        Request::Read { request, from, .. } => Got::Read { id: request, from },
        Request::Tail { request, level, .. } => Got::Tail { id: request, level },
        Request::TransferLeadership { request, node } => Got::Lead { id: request, node },
        Request::Status { request } => Got::Status { id: request },
        Request::Trim { request, .. } => Got::Trim { id: request },
        Request::OpenSession { request, .. } => Got::OpenSession { id: request },
        Request::CloseSession { request, .. } => Got::CloseSession { id: request },
        Request::Follow { request, from, .. } => Got::Follow { id: request, from },
        Request::Credit { request, bytes } => Got::Credit { id: request, bytes },
        Request::Unfollow { request } => Got::Unfollow { id: request },
        other => panic!("no test asks {other:?}"),
    }
}
