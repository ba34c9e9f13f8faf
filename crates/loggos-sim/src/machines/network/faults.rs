//! Network faults: partitions, extra latency, resets, silent failures and address changes.

use std::time::Duration;

use loggos_io::ConnId;

use super::connection::{Transmission, cut_after};
use super::{Blackhole, KEEPALIVE, NetEvent, NetSchedule, Network};
use crate::parts::fault_class::FaultSet;
use crate::parts::host::HostId;
use crate::parts::time::Time;

impl Network {
    /// Cuts one direction. Traffic resumes once all overlapping cuts are healed.
    pub(crate) fn cut(&mut self, from: HostId, to: HostId) {
        let link = self.link(from, to);
        self.cuts[link] += 1;
    }

    pub(crate) fn heal(&mut self, queue: &mut dyn NetSchedule, from: HostId, to: HostId) {
        let link = self.link(from, to);
        self.cuts[link] = self.cuts[link].checked_sub(1).expect("a cut is mended once");
        self.healed_at[link] = queue.now();
        self.release_holds(queue);
    }

    pub(crate) fn set_extra_latency(&mut self, from: HostId, to: HostId, extra: Duration) {
        let link = self.link(from, to);
        self.extra[link] = extra;
    }

    /// The working connections between nodes, each with its dialling and its accepting host.
    pub(crate) fn connections_between_nodes(&self) -> Vec<(u64, HostId, HostId)> {
        let all = self.conns.iter().map(|(key, conn)| (*key, conn));
        let alive = all.filter(|(_, conn)| {
            let stands = conn.connected && conn.ends.iter().all(|end| end.open);
            let of_nodes = conn.ends.iter().all(|end| usize::from(end.host.0) < self.nodes);
            stands && of_nodes && conn.blackholes == [None; 2]
        });
        alive.map(|(key, conn)| (key, conn.ends[0].host, conn.ends[1].host)).collect()
    }

    /// The host has left its address: its connections deliver nothing any more.
    fn abandon_address(&mut self, queue: &mut dyn NetSchedule, host: HostId) {
        for (key, side) in self.ends_of(host) {
            self.conn_mut(key).blackholes = [Some(Blackhole::Dropped); 2];
            // The other end notices only when its keepalive fails.
            queue.after(KEEPALIVE, NetEvent::Keepalive(key, 1 - side));
        }
    }

    /// Makes the connection silently drop traffic to each end for which `towards` is set.
    pub(crate) fn silence(&mut self, key: u64, blackhole: Blackhole, towards: [bool; 2]) {
        self.conn_mut(key).blackholes = towards.map(|is_set| is_set.then_some(blackhole));
    }

    /// Whether the dialling host still holds the connection.
    pub(crate) fn is_dialled(&self, key: u64) -> bool {
        self.conns.get(&key).is_some_and(|conn| conn.ends[0].open)
    }

    /// Whether a bit was flipped in transit on this connection.
    pub(crate) fn was_corrupted(&self, conn: ConnId) -> bool {
        self.corrupted.contains(&conn)
    }

    /// Whether a direction has neither a cut nor extra latency.
    pub(crate) fn is_clear(&self, from: HostId, to: HostId) -> bool {
        !self.is_cut(from, to) && self.extra[self.link(from, to)].is_zero()
    }

    /// Whether both directions between two hosts pass without extra latency.
    pub(crate) fn is_connected(&self, a: HostId, b: HostId) -> bool {
        self.is_clear(a, b) && self.is_clear(b, a)
    }

    /// Whether a direction has had no cut since `since`, and now has no extra latency.
    pub(crate) fn was_clear_since(&self, from: HostId, to: HostId, since: Time) -> bool {
        self.is_clear(from, to) && self.healed_at[self.link(from, to)] < since
    }

    pub(crate) fn is_calm(&self) -> bool {
        self.options.loss_ppm == 0
    }

    /// Ends packet loss, refused attempts, failing look-ups and the limits of links.
    pub(crate) fn stop_faults(&mut self) {
        self.names.set_faults(FaultSet::NONE);
        self.options.loss_ppm = 0;
        self.options.refuse_ppm = 0;
        self.links.stop_faults();
    }

    pub(crate) fn set_loss(&mut self, ppm: u64) {
        self.options.loss_ppm = ppm;
    }

    /// Resets one connection; with `mid_frame`, within the bytes that are in transit. Returns
    /// whether there was one.
    pub(crate) fn reset_connection(
        &mut self,
        queue: &mut dyn NetSchedule,
        mid_frame: bool,
    ) -> bool {
        let standing: Vec<u64> = self
            .conns
            .iter()
            .filter(|(_, conn)| conn.connected && conn.ends.iter().all(|end| end.open))
            .filter(|(_, conn)| {
                !mid_frame || conn.pipes.iter().any(|pipe| !pipe.in_transit.is_empty())
            })
            .map(|(key, _)| *key)
            .collect();
        if standing.is_empty() {
            return false;
        }
        let key = standing[self.rng.below(standing.len() as u64) as usize];
        for to in [0, 1] {
            let keep = self.rng.next_u64();
            let pipe = &mut self.conn_mut(key).pipes[to];
            let bytes: usize =
                pipe.in_transit.iter().map(|(_, transmission)| transmission.size()).sum();
            let keep = if mid_frame { keep as usize % (bytes + 1) } else { bytes };
            cut_after(&mut pipe.in_transit, keep);
            pipe.unsent.clear();
            pipe.parts = None;
            if !pipe.ended {
                self.transmit(queue, key, to, Transmission::Reset);
            }
        }
        true
    }

    /// Moves the host to another address. Look-ups find it there only after a while. Returns the
    /// new subnet.
    pub(crate) fn move_host(&mut self, queue: &mut dyn NetSchedule, host: HostId) -> u8 {
        let (subnet, published_after) = self.names.move_host(host);
        self.abandon_address(queue, host);
        queue.after(published_after, NetEvent::Published(host, subnet));
        subnet
    }

    /// Whether look-ups find the host at its present address.
    pub(crate) fn is_published(&self, host: HostId) -> bool {
        self.names.is_published(host)
    }
}
