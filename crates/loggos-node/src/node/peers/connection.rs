//! An established connection that this node dialled to a peer, and whether it still works.
//!
//! Owned by [`super::dial`]. A connection can die without notice: a firewall forgets it, and each
//! side sends into the void until its kernel gives up after many seconds, while a new connection
//! would work at once. So each side reports to the other, four times per election timeout, how many
//! bytes it has received on the connection that the other one dialled ([`Alive`]). A connection
//! works as long as that count grows; one whose count has not grown for an election timeout is
//! *silent*.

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

/// Extra keepalives are not added to a send queue of this size.
const NEWS_QUEUED_BYTES_MAX: usize = 16 << 10;
/// The least and the most time that a dial or a handshake gets.
const HANDSHAKE_TIMEOUT_MIN: Duration = Duration::from_millis(500);
const HANDSHAKE_TIMEOUT_MAX: Duration = Duration::from_secs(3);

/// What a keepalive reports about this node.
#[derive(Clone, Copy)]
pub(crate) struct OwnReport<'a> {
    pub(crate) group: GroupId,
    pub(crate) durability: &'a PeerDurability,
    pub(crate) holdings: Holdings,
    /// `None` for a peer that could not decode them.
    pub(crate) resources: Option<&'a Resources>,
}

/// The timeouts of the connections to peers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    keepalive_interval: Duration,
    /// A connection whose count of received bytes has not grown for so long is silent.
    silence_timeout: Duration,
    /// A look-up, dial or handshake that takes longer is given up. So a member that was unreachable
    /// is found soon after it can be reached, and not only when the kernel repeats its request.
    pub(crate) handshake_timeout: Duration,
}

impl Timing {
    /// Derived from the election timeout: nobody is elected sooner, so nothing is lost before.
    pub(crate) fn of(election_timeout: Duration) -> Timing {
        let keepalive_interval = election_timeout / 4;
        Timing {
            keepalive_interval,
            silence_timeout: election_timeout + keepalive_interval,
            handshake_timeout: (election_timeout * 2)
                .clamp(HANDSHAKE_TIMEOUT_MIN, HANDSHAKE_TIMEOUT_MAX),
        }
    }

    /// The longest time until a silent connection is replaced, where each attempt takes up to
    /// `attempt_max` longer than the handshake timeout: the silence, and two attempts that fail.
    pub(crate) fn replacement_max(self, attempt_max: Duration) -> Duration {
        self.silence_timeout + (self.handshake_timeout + attempt_max) * 2
    }
}

/// What has been received on the connection that the peer dialled. The peer is told.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Received {
    /// The peer's number for the connection; 0: it has not told one yet.
    pub(crate) conn: u64,
    /// The bytes received on it.
    pub(crate) bytes: u64,
}

/// A connection that was dialled from here.
#[derive(Debug)]
pub(crate) struct PeerConnection {
    id: ConnId,
    encoder: FrameEncoder,
    decoder: FrameDecoder,
    queue: SendQueue,
    /// Bytes that the peer reports to have received on it.
    received_bytes: u64,
    /// When that count has grown last.
    progress_at: Instant,
    /// When the peer last reported a count that had not grown, if it has not grown since.
    no_progress_at: Option<Instant>,
    /// When the next keepalive is due.
    keepalive_at: Instant,
    /// Bytes that the queue will have sent when the last keepalive has left: one waits at a time.
    keepalive_end: u64,
    /// The next keepalive has news, so it is not skipped when another one still waits.
    has_news: bool,
}

impl PeerConnection {
    /// The connection is open: begins the handshake.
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

    /// The handshake is done: silence counts from now on.
    pub(crate) fn established(&mut self, now: Instant) {
        (self.progress_at, self.keepalive_at) = (now, now);
    }

    /// The reply to the handshake, once it is here. A peer sends nothing else on this connection.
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
    /// Before the first keepalive. That one names the connection, and the peer can report what it
    /// receives only then. Example: a leader sends a lagging peer 16 MiB over a link of 100 Mbit/s,
    /// with the keepalive behind them. The peer reports nothing for more than a second, the
    /// connection counts as silent, and the next one goes the same way, for ever.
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

    /// A send has completed.
    pub(crate) fn on_sent(&mut self, parts: Vec<SendPart>) {
        self.queue.on_sent(parts);
    }

    /// The peer reports what it has received. Returns by how many bytes that has grown.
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

    /// When this connection counts as silent, if nothing changes. `heard_at`: when anything has
    /// arrived from the peer last.
    pub(crate) fn silent_at(&self, timing: Timing, heard_at: Instant) -> Instant {
        let no_progress_until = self.progress_at + timing.silence_timeout;
        let unheard_until = self.progress_at.max(heard_at) + timing.silence_timeout;
        // The peer's report may wait behind much other data. So as long as anything arrives from
        // it, only its own report that nothing reaches it counts.
        match self.no_progress_at {
            Some(at) if at >= no_progress_until => at.min(unheard_until),
            _ => unheard_until,
        }
    }

    /// When the next keepalive is due.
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
        // The data queued before it proves as much as a keepalive would.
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
