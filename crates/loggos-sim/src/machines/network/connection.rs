//! A simulated connection: its two ends, and the data in transit to each.

use std::collections::VecDeque;

use loggos_io::{ConnId, SendPart};

use super::{Blackhole, Chunk};
use crate::parts::host::HostId;
use crate::parts::time::Time;

#[derive(Debug)]
pub(super) enum Transmission {
    Bytes(Chunk),
    /// The other end was closed.
    End,
    /// The other end is gone.
    Reset,
}

#[derive(Debug)]
pub(super) struct End {
    pub(super) host: HostId,
    pub(super) conn: ConnId,
    /// Whether the application still considers the connection open.
    pub(super) open: bool,
    pub(super) paused: bool,
    /// The host has lost power without notifying the other end.
    pub(super) ghost: bool,
}

/// One direction of a connection. `pipes[i]` carries data to `ends[i]`.
#[derive(Debug, Default)]
pub(super) struct Pipe {
    pub(super) unsent: VecDeque<u8>,
    /// The sender's buffers, which are returned once all bytes have been sent.
    pub(super) parts: Option<Vec<SendPart>>,
    pub(super) in_transit: VecDeque<(Time, Transmission)>,
    /// Data that has arrived while the host is not reading.
    pub(super) waiting: VecDeque<Transmission>,
    /// Bytes sent and not acknowledged.
    pub(super) inflight: usize,
    /// The part of `inflight` that was received while the return path was blocked.
    pub(super) unacknowledged: usize,
    /// The time since which delivery has been blocked.
    pub(super) held_since: Option<Time>,
    /// An arrival is scheduled.
    pub(super) armed: bool,
    /// An end or a reset has been queued: nothing follows it.
    pub(super) ended: bool,
}

#[derive(Debug)]
pub(super) struct Conn {
    /// The dialling end, then the accepting one.
    pub(super) ends: [End; 2],
    pub(super) pipes: [Pipe; 2],
    pub(super) connected: bool,
    /// Whether the host was still at the dialled address.
    pub(super) is_there: bool,
    /// For the direction towards each end, its silent failure, if any.
    pub(super) blackholes: [Option<Blackhole>; 2],
}

impl Transmission {
    pub(super) fn size(&self) -> usize {
        match self {
            Transmission::Bytes(bytes) => bytes.len(),
            Transmission::End | Transmission::Reset => 0,
        }
    }
}

/// Keeps the first `keep` bytes that are in transit.
pub(super) fn cut_after(in_transit: &mut VecDeque<(Time, Transmission)>, mut keep: usize) {
    for (_, transmission) in in_transit.iter_mut() {
        if let Transmission::Bytes(bytes) = transmission {
            bytes.truncate(keep);
            keep -= bytes.len().min(keep);
        }
    }
    in_transit.retain(
        |(_, transmission)| !matches!(transmission, Transmission::Bytes(bytes) if bytes.is_empty()),
    );
}
