//! A client of the leader, which checks every reply.

use loggos_client::{
    AppendConditions, ClientConnection, Incoming, LogId, Position, ReadLevel, ReadRequest,
    Response, SessionConfig,
};

const LOG: LogId = LogId(0);
const RECORD: [u8; 256] = [7; 256];

pub(crate) struct Client {
    /// Each request is tagged with the number of records that its reply must contain.
    pub(crate) connection: ClientConnection<u32>,
    conditions: AppendConditions,
    /// Where the next read begins.
    pub(crate) position: Position,
    /// The number of replies with records so far.
    pub(crate) reads: u64,
}

impl Client {
    pub(crate) fn new() -> Client {
        Client {
            connection: ClientConnection::new(None, 1024),
            conditions: AppendConditions::default(),
            position: Position(0),
            reads: 0,
        }
    }

    pub(crate) fn open_session(&mut self) {
        let config = SessionConfig { timeout_ms: 60_000, window: 1024, nonce: 0 };
        self.connection.open_session(0, config).expect("the connection is ready");
    }

    /// Submits this many requests, with this many records each.
    pub(crate) fn append(&mut self, requests: u16, records: u32) {
        let records = vec![&RECORD[..]; records as usize];
        for unanswered in 0..requests {
            self.conditions.sequence = self.conditions.sequence.next();
            self.conditions.unanswered = unanswered;
            self.connection.append(0, LOG, self.conditions, &records).expect("within the limits");
        }
    }

    /// Submits a read of the next records, at the default level of consistency.
    pub(crate) fn read(&mut self, records: u32, wait_ms: u32) {
        let wanted = ReadRequest {
            log: LOG,
            from: self.position,
            records_max: records,
            bytes_max: 0,
            level: ReadLevel::default(),
            wait_ms,
        };
        self.connection.read(records, &wanted).expect("within the limits");
        self.position = self.position.plus(records.into());
    }

    /// Subscribes to the log, whose records must then arrive one at a time.
    pub(crate) fn subscribe(&mut self) {
        self.connection.follow(1, LOG, self.position, u32::MAX).expect("the connection is ready");
    }

    /// Whether every request has been answered, apart from subscriptions.
    pub(crate) fn is_idle(&self) -> bool {
        self.connection.is_ready()
            && self.connection.inflight_count() == self.connection.followers_count()
    }

    pub(crate) fn receive(&mut self, bytes: &[u8]) {
        let received = self.connection.receive(bytes, |incoming| match incoming {
            Incoming::Welcome(_) | Incoming::Reply { response: Response::Appended { .. }, .. } => {}
            Incoming::Reply { response: Response::SessionOpened { session, .. }, .. } => {
                self.conditions.session = session;
            }
            Incoming::Reply { tag: wanted, response: Response::Records { records, .. } }
            | Incoming::Pushed { tag: &wanted, response: Response::Records { records, .. } } => {
                assert_eq!(records, wanted, "a read returns the records that it asked for");
                self.reads += 1;
            }
            other => panic!("unexpected: {other:?}"),
        });
        received.expect("the server keeps to the protocol");
    }
}
