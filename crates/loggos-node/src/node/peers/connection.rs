//! An established connection that this node dialled to a peer, and whether it still works.
//!
//! Owned by [`super::dial`]. A connection can die without notice: a firewall forgets it, and each
//! side keeps sending until its kernel gives up after many seconds, while a new connection would
//! work at once. So each side reports to the other, four times per election timeout, how many bytes
//! it has received on the connection that the other one dialled ([`Alive`]). A connection works as
//! long as that count grows; one whose count has not grown for an election timeout is *silent*.

use std::time::Duration;

use loggos_base::{Batch, BlockPool, GroupId, Instant};
use loggos_io::{ConnId, Net, SendPart};
use loggos_paxos::Message;

use super::member_coverage::Holdings;
use super::peer_durability::PeerDurability;
use super::send_queue::SendQueue;
use crate::wire::hello::{decode_hello_reply, encode_hello};
use crate::wire::{
    Alive, FrameDecoder, FrameEncoder, Hello, HelloReply, Resources, WireError, encode_alive,
    encode_message,
};

/// An urgent keepalive is queued behind an unsent one only if the queue is smaller than this.
const NEWS_QUEUED_BYTES_MAX: usize = 16 << 10;
/// The bounds of the timeout for a dial or a handshake.
const HANDSHAKE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// What a keepalive reports about this node.
#[derive(Clone, Copy)]
pub(crate) struct OwnReport<'a> {
    pub(crate) group: GroupId,
    pub(crate) durability: &'a PeerDurability,
    pub(crate) holdings: Holdings,
    /// This node's free disk space and memory. `None` if the peer is too old to decode them.
    pub(crate) resources: Option<&'a Resources>,
}

/// The timeouts of the connections to peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    keepalive_interval: Duration,
    /// A connection is silent once its count of received bytes has not grown for this long.
    pub(crate) silence_timeout: Duration,
    /// The timeout of a lookup, dial or handshake. Redialling finds a member soon after it becomes
    /// reachable, without waiting for the kernel's next retransmission.
    pub(crate) handshake_timeout: Duration,
}

impl Timing {
    /// Derives the timeouts from the election timeout. A shorter outage cannot cause an election,
    /// so faster detection is not needed.
    pub(crate) fn of(election_timeout: Duration) -> Timing {
        let keepalive_interval = election_timeout / 4;
        Timing {
            keepalive_interval,
            silence_timeout: election_timeout + keepalive_interval,
            handshake_timeout: (election_timeout * 2)
                .clamp(HANDSHAKE_TIMEOUT_MIN, HANDSHAKE_TIMEOUT_MAX),
        }
    }

    /// The longest time until a silent connection is replaced: the silence timeout plus two failed
    /// attempts. Each attempt takes up to the handshake timeout plus `attempt_max`.
    pub(crate) fn replacement_max(self, attempt_max: Duration) -> Duration {
        self.silence_timeout + (self.handshake_timeout + attempt_max) * 2
    }
}

/// The progress of the connection that the peer dialled. Keepalives report it back to the peer.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Received {
    /// The id that the peer gave the connection, or 0 until the peer has sent it.
    pub(crate) conn: u64,
    /// The bytes received on the connection.
    pub(crate) bytes: u64,
}

/// An outgoing connection to a peer.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    id: ConnId,
    encoder: FrameEncoder,
    decoder: FrameDecoder,
    queue: SendQueue,
    /// The bytes that the peer reports to have received on this connection.
    received_bytes: u64,
    /// When `received_bytes` last increased.
    progress_at: Instant,
    /// When the peer last reported an unchanged `received_bytes`. Cleared by any progress.
    no_progress_at: Option<Instant>,
    keepalive_at: Instant,
    /// The offset in the sent stream at which the last keepalive ends. Used to avoid queueing one
    /// keepalive behind another.
    keepalive_end: u64,
    /// The next keepalive carries an urgent change, so it is queued even behind an unsent one.
    has_news: bool,
}

impl PeerConnection {
    /// Starts the handshake on a newly opened connection.
    pub(crate) fn begin_handshake<N: Net>(
        net: &mut N,
        id: ConnId,
        now: Instant,
        hello: &Hello,
    ) -> Box<Self> {
        let mut connection = Box::new(PeerConnection {
            id,
            encoder: FrameEncoder::new(),
            decoder: FrameDecoder::new(),
            queue: SendQueue::default(),
            received_bytes: 0,
            progress_at: now,
            no_progress_at: None,
            keepalive_at: now,
            keepalive_end: 0,
            has_news: false,
        });
        let PeerConnection { encoder, queue, .. } = &mut *connection;
        queue.encode(|out| encode_hello(hello, encoder, out));
        connection.flush(net);
        connection
    }

    pub(crate) fn id(&self) -> ConnId {
        self.id
    }

    pub(crate) fn queue(&self) -> &SendQueue {
        &self.queue
    }

    /// Starts the silence and keepalive timers, once the handshake is complete.
    pub(crate) fn established(&mut self, now: Instant) {
        (self.progress_at, self.keepalive_at) = (now, now);
    }

    /// Decodes the peer's handshake reply, the only data that a peer sends on this connection.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        pool: &BlockPool,
    ) -> Result<Option<HelloReply>, WireError> {
        let mut rest = bytes;
        let frame = self.decoder.next(&mut rest, pool)?;
        frame.map(|frame| decode_hello_reply(&frame)).transpose()
    }

    /// Queues a message.
    ///
    /// # Panics
    /// If no keepalive has been queued yet. The first keepalive carries the connection's number,
    /// which the peer needs to report its progress. Suppose that a leader queued 16 MiB ahead of it
    /// on a 100 Mbit/s link. The peer would report nothing for over a second, the connection would
    /// count as silent, and every replacement would fail in the same way.
    pub(crate) fn push(&mut self, message: &Message<Batch>, group: GroupId) {
        assert!(self.keepalive_end > 0, "a connection begins with the keepalive that names it");
        let PeerConnection { encoder, queue, .. } = self;
        let value = queue.encode(|out| encode_message(message, group, encoder, out));
        if let Some(batch) = value {
            queue.push_value(batch);
        }
    }

    /// Starts sending what is queued.
    pub(crate) fn flush<N: Net>(&mut self, net: &mut N) {
        self.queue.flush(net, self.id);
    }

    pub(crate) fn on_sent(&mut self, parts: Vec<SendPart>) {
        self.queue.on_sent(parts);
    }

    /// Handles the peer's keepalive. Returns the number of bytes newly reported as received.
    pub(crate) fn on_alive(&mut self, now: Instant, alive: &Alive) -> u64 {
        let before = self.received_bytes;
        let has_grown = alive.heard_line == self.id.0 && alive.heard_bytes > self.received_bytes;
        if has_grown {
            self.received_bytes = alive.heard_bytes;
            self.progress_at = now;
        }
        self.no_progress_at = (!has_grown).then_some(now);
        self.received_bytes - before
    }

    /// When this connection will count as silent if nothing changes. `heard_at` is when data last
    /// arrived from the peer.
    pub(crate) fn silent_at(&self, timing: Timing, heard_at: Instant) -> Instant {
        let no_progress_until = self.progress_at + timing.silence_timeout;
        let unheard_until = self.progress_at.max(heard_at) + timing.silence_timeout;
        // The peer's report may be queued behind a lot of data. So while data keeps arriving, only
        // an explicit report of no progress makes the connection silent.
        match self.no_progress_at {
            Some(at) if at >= no_progress_until => at.min(unheard_until),
            _ => unheard_until,
        }
    }

    pub(crate) fn keepalive_at(&self) -> Instant {
        self.keepalive_at
    }

    /// Makes a keepalive due at once.
    pub(crate) fn report_now(&mut self, now: Instant) {
        (self.keepalive_at, self.has_news) = (now, true);
    }

    /// Queues a keepalive, if one is due.
    pub(crate) fn keep_alive(
        &mut self,
        now: Instant,
        timing: Timing,
        received: Received,
        report: &OwnReport<'_>,
        time_of_day_ms: u64,
    ) {
        if now < self.keepalive_at {
            return;
        }
        self.keepalive_at = now + timing.keepalive_interval;
        // Skip this keepalive if the last one is still unsent: the queued data tests the connection
        // just as well.
        let has_news =
            std::mem::take(&mut self.has_news) && self.queue.queued_bytes() < NEWS_QUEUED_BYTES_MAX;
        if !has_news && self.queue.sent_bytes() < self.keepalive_end {
            return;
        }
        let Received { conn: heard_line, bytes: heard_bytes } = received;
        let OwnReport { group, durability, holdings: Holdings { covered, held }, .. } = *report;
        let resources = report.resources.copied();
        let extents = durability.report();
        let line = self.id.0;
        let alive = Alive {
            line,
            heard_line,
            heard_bytes,
            extents,
            covered,
            held,
            time_of_day_ms,
            resources,
        };
        let PeerConnection { encoder, queue, .. } = self;
        queue.encode(|out| encode_alive(&alive, group, encoder, out));
        self.keepalive_end = self.queue.sent_bytes() + self.queue.queued_bytes() as u64;
    }
}
