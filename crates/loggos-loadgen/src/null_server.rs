//! A mock node with runtime fault injection, for testing the load generator without a cluster. The
//! fast server for benchmarks is `null`.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use loggos_base::{
    ClusterDigest, ClusterId, GroupId, LogId, NodeId, Position, Sequence, SessionId,
};
use loggos_protocol::{
    ErrorCode, FrameDecoder, FrameEncoder, FrameKind, HelloReply, Limits, Request, Response,
    Timestamps, Welcome, decode_hello, decode_request, encode_hello_reply, encode_response,
};

use crate::null::{NullState, failed};

/// How the server behaves, changed while it runs.
#[derive(Debug, Default)]
pub(super) struct Behaviour {
    /// Wait this long before each batch of answers.
    pub delay: Mutex<Duration>,
    /// Once this many requests have come, wait this long before the next answers.
    pub stall: Mutex<Option<(u64, Duration)>>,
    /// Answer every n-th request with an error (0: none).
    pub fail_every: AtomicU64,
    /// The error that those requests get, if any.
    pub error: Mutex<Option<ErrorCode>>,
    /// Close the connection instead of answering the n-th request (0: never); counts down once.
    pub close_after: AtomicU64,
    /// The next position to be given out.
    pub tail: AtomicU64,
    /// The next sequence number of each open session.
    pub sessions: Mutex<BTreeMap<SessionId, Sequence>>,
    /// The last session opened.
    pub session_last: AtomicU64,
    /// Requests that have come so far.
    pub requests: AtomicU64,
    /// The leader that the welcome names; 0 = itself.
    pub leader: AtomicU64,
}

/// A running null server; ends when dropped.
#[derive(Debug)]
pub(super) struct NullServer {
    pub address: String,
    pub behaviour: Arc<Behaviour>,
    members: Arc<Mutex<Vec<(NodeId, String)>>>,
    listener: TcpListener,
    thread: Option<JoinHandle<()>>,
    stopping: Arc<AtomicU64>,
}

impl NullServer {
    /// Starts node `node` on a free port.
    pub(super) fn start(node: u16) -> NullServer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let behaviour = Arc::new(Behaviour::default());
        let members = Arc::new(Mutex::new(vec![(NodeId(node), address.clone())]));
        let stopping = Arc::new(AtomicU64::new(0));
        let thread = std::thread::spawn({
            let listener = listener.try_clone().unwrap();
            let (behaviour, members) = (Arc::clone(&behaviour), Arc::clone(&members));
            let stopping = Arc::clone(&stopping);
            move || accept(&listener, NodeId(node), &behaviour, &members, &stopping)
        });
        NullServer { address, behaviour, members, listener, thread: Some(thread), stopping }
    }

    /// Tells the server who else is a member.
    pub(super) fn set_members(&self, members: Vec<(NodeId, String)>) {
        *self.members.lock().unwrap() = members;
    }
}

impl Drop for NullServer {
    fn drop(&mut self) {
        self.stopping.store(1, Ordering::SeqCst);
        // Wakes the accepting thread.
        drop(TcpStream::connect(self.listener.local_addr().unwrap()));
        self.thread.take().unwrap().join().unwrap();
    }
}

fn accept(
    listener: &TcpListener,
    node: NodeId,
    behaviour: &Arc<Behaviour>,
    members: &Arc<Mutex<Vec<(NodeId, String)>>>,
    stopping: &AtomicU64,
) {
    let mut connections = Vec::new();
    while let Ok((stream, _)) = listener.accept() {
        if stopping.load(Ordering::SeqCst) != 0 {
            break;
        }
        let handle = stream.try_clone().unwrap();
        let behaviour = Arc::clone(behaviour);
        let members = members.lock().unwrap().clone();
        let thread = std::thread::spawn(move || serve(stream, node, &behaviour, members));
        connections.push((handle, thread));
    }
    for (stream, thread) in connections {
        let _ = stream.shutdown(Shutdown::Both);
        thread.join().unwrap();
    }
}

fn serve(
    mut stream: TcpStream,
    node: NodeId,
    behaviour: &Behaviour,
    members: Vec<(NodeId, String)>,
) {
    stream.set_nodelay(true).unwrap();
    let mut encoder = FrameEncoder::new();
    let mut decoder = FrameDecoder::plain();
    let mut buffer = vec![0; 256 * 1024];
    let mut out = Vec::new();
    loop {
        let Ok(count @ 1..) = stream.read(&mut buffer) else { return };
        let mut rest = &buffer[..count];
        while let Some(frame) = decoder.next(&mut rest, &()).unwrap() {
            if frame.kind == FrameKind::Hello {
                decode_hello(&frame).unwrap();
                let leader = match behaviour.leader.load(Ordering::SeqCst) {
                    0 => node,
                    leader => NodeId(leader as u16),
                };
                let welcome = Welcome {
                    node,
                    cluster: ClusterDigest::of_name("null"),
                    cluster_name: "null".to_owned(),
                    members: members.clone(),
                    leader: Some(leader),
                    limits: Limits::default(),
                    ..NullState::welcome(String::new())
                };
                encode_hello_reply(&HelloReply::Welcome(welcome), &mut encoder, &mut out);
                continue;
            }
            let request = decode_request(&frame).unwrap();
            if behaviour.close_after.load(Ordering::SeqCst) > 0
                && behaviour.close_after.fetch_sub(1, Ordering::SeqCst) == 1
            {
                let _ = stream.shutdown(Shutdown::Both);
                return;
            }
            let response = answer(&request, behaviour);
            encode_response(&response, GroupId(0), &mut encoder, &mut out);
        }
        let seen = behaviour.requests.load(Ordering::SeqCst);
        let stall = behaviour.stall.lock().unwrap().take_if(|(after, _)| seen >= *after);
        let delay = *behaviour.delay.lock().unwrap() + stall.unwrap_or_default().1;
        if !delay.is_zero() {
            std::thread::sleep(delay);
        }
        if stream.write_all(&out).is_err() {
            return;
        }
        out.clear();
    }
}

fn answer(request: &Request<'_>, behaviour: &Behaviour) -> Response<'static> {
    let seen = behaviour.requests.fetch_add(1, Ordering::Relaxed) + 1;
    let every = behaviour.fail_every.load(Ordering::Relaxed);
    if every > 0 && seen.is_multiple_of(every) {
        let error = behaviour.error.lock().unwrap().unwrap_or(ErrorCode::Overloaded);
        return failed(request.id(), error, "planted");
    }
    match *request {
        Request::Append { request, records, conditions, .. } => {
            if conditions.session != SessionId::NONE {
                let mut sessions = behaviour.sessions.lock().unwrap();
                let next = sessions.get(&conditions.session).copied();
                let error = match next {
                    Some(next) if next == conditions.sequence => None,
                    Some(_) => Some(ErrorCode::OutOfOrder),
                    None => Some(ErrorCode::SessionExpired),
                };
                if let Some(error) = error {
                    return failed(request, error, "not in turn");
                }
                sessions.insert(conditions.session, conditions.sequence.next());
            }
            let first = behaviour.tail.fetch_add(u64::from(records), Ordering::Relaxed);
            Response::Appended { request, first: Position(first), records }
        }
        Request::Read { request, from, .. } => Response::Records {
            request,
            first: from,
            records: 1,
            tail: Position(behaviour.tail.load(Ordering::Relaxed)),
            block: b"\x03\0\0\0one",
            timestamps: Timestamps::default(),
        },
        Request::Tail { request, .. } => {
            let tail = Position(behaviour.tail.load(Ordering::Relaxed));
            Response::TailReply { request, tail }
        }
        Request::OpenSession { request, .. } => {
            let session = SessionId(behaviour.session_last.fetch_add(1, Ordering::Relaxed) + 1);
            behaviour.sessions.lock().unwrap().insert(session, Sequence(1));
            Response::SessionOpened { request, session }
        }
        Request::CloseSession { request, session } => {
            behaviour.sessions.lock().unwrap().remove(&session);
            Response::Done { request }
        }
        Request::CreateLog { request, .. } => {
            Response::LogCreated { request, log: LogId(1), created: true }
        }
        Request::FindLog { request, .. } | Request::ListLogs { request, .. } => {
            Response::LogsReply { request, json: b"[]" }
        }
        Request::Trim { request, before, .. } => Response::Trimmed { request, first: before },
        Request::TransferLeadership { request, node } => {
            Response::LeadershipTransferred { request, node }
        }
        Request::Init { request, .. } => Response::Founded { request, cluster: ClusterId(1) },
        Request::Status { request } => Response::StatusReply { request, json: b"{}" },
        _ => Response::Done { request: request.id() },
    }
}
