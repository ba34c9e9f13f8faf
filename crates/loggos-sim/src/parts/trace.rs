//! The trace of a run: a hash over all events, and the last events of each host.
//!
//! The cluster adds an entry for each event. The hash covers the order, the time and the content of
//! everything that reached a node or a client: two runs with equal hashes were the same run.

use std::collections::VecDeque;
use std::fmt::Write;

use super::host::HostId;
use super::time::Time;

const KEPT_PER_HOST: usize = 60;

/// A short entry, which is spelled out only for a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    what: &'static str,
    /// Their meaning depends on `what`.
    numbers: [u64; 3],
}

#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    entries: u64,
    hosts: Vec<VecDeque<(Time, Entry)>>,
}

impl Trace {
    pub(crate) fn new(hosts: usize) -> Trace {
        Trace { hash: 0xcbf2_9ce4_8422_2325, entries: 0, hosts: vec![VecDeque::new(); hosts] }
    }

    pub(crate) fn add(&mut self, now: Time, host: HostId, what: &'static str, numbers: [u64; 3]) {
        self.mix(now.0);
        self.mix(u64::from(host.0));
        what.bytes().for_each(|byte| self.mix(u64::from(byte)));
        numbers.into_iter().for_each(|number| self.mix(number));
        self.entries += 1;
        let Some(kept) = self.hosts.get_mut(usize::from(host.0)) else { return };
        if kept.len() == KEPT_PER_HOST {
            kept.pop_front();
        }
        kept.push_back((now, Entry { what, numbers }));
    }

    fn mix(&mut self, number: u64) {
        // FNV over words, with a rotation so that the high bits take part.
        self.hash = (self.hash ^ number).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
    }

    /// The hash over all entries so far.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// How many entries there were.
    pub(crate) fn count(&self) -> u64 {
        self.entries
    }

    /// The last entries of a host, a line each.
    pub(crate) fn last_of(&self, host: HostId) -> String {
        let mut text = String::new();
        for (time, entry) in self.hosts.get(usize::from(host.0)).into_iter().flatten() {
            let Entry { what, numbers: [a, b, c] } = entry;
            // Writing to a string cannot fail.
            let _ = writeln!(text, "  {time}  {what} {a} {b} {c}");
        }
        text
    }
}

/// A short digest of bytes, for entries.
pub(crate) fn digest(bytes: &[u8]) -> u64 {
    u64::from(loggos_base::Checksum::of(bytes).0)
}
