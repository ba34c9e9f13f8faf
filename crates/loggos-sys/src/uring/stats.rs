//! A ring's counters since its creation. They never affect behaviour.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UringStats {
    /// The number of [`loggos_io::Io::turn`] calls.
    pub turns: u64,
    /// The number of `io_uring_enter` calls.
    pub enters: u64,
    /// The number of `io_uring_enter` calls that were allowed to sleep.
    pub waits: u64,
    /// Waits that polled the ring before they slept.
    pub polls: u64,
    /// Polls that found a completion, and so avoided sleeping.
    pub poll_hits: u64,
    /// Submissions that the kernel has taken.
    pub sqes: u64,
    /// Completions that were reaped.
    pub completions: u64,
    /// Times that the completion queue had overflowed. Nothing is lost: the kernel keeps the rest.
    pub cq_overflows: u64,
    /// Completions that the kernel has dropped for lack of memory: 0 unless the machine is failing.
    pub completions_lost: u64,
    /// Times that the thread yielded because a log write was in flight and the turn had not slept.
    pub yields: u64,
    /// Receives that found no buffer and were armed again later.
    pub recv_starved: u64,
    /// Connections refused because `connections_max` were open.
    pub conns_refused: u64,
    /// Accepts that failed (no descriptors, no memory, aborted by the peer).
    pub accept_failures: u64,
    /// Operations started again after EINTR or EAGAIN.
    pub retries: u64,
}
