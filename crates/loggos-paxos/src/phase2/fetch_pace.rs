//! Paces a catch-up that no quorum waits for, so that it does not fill the links which appends use.
//!
//! One fetch is outstanding at a time. Its size adapts so that it takes only a little longer than
//! the quickest fetch did, which bounds the queue that it builds on a link of any speed.

use std::time::Duration;

use loggos_base::{Instant, Slot};

/// How long one fetch may occupy the link.
const BURST: Duration = Duration::from_millis(40);

#[derive(Clone, Debug, Default)]
pub(crate) struct FetchPace {
    /// When the last fetch was sent, its number of slots, and the peers' watermark at that time.
    last: Option<(Instant, u64, Slot)>,
    quickest: Option<Duration>,
}

impl FetchPace {
    /// How many slots to fetch now, up to `slots_max`. `known` is the peers' watermark.
    pub(crate) fn next(&mut self, now: Instant, known: Slot, slots_max: u64) -> u64 {
        let slots = self.last.map_or(1, |(sent_at, slots, known_before)| {
            let took = now.since(sent_at);
            let quickest = *self.quickest.insert(self.quickest.map_or(took, |of| of.min(took)));
            let fitting = u128::from(slots) * (quickest + BURST).as_micros();
            let fitting = fitting.div_ceil(took.as_micros().max(1)) as u64;
            // However busy the link is, the replica must gain on the group.
            fitting.min(2 * slots).max(2 * known.0.saturating_sub(known_before.0))
        });
        self.last.insert((now, slots.min(slots_max).max(1), known)).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size of the fiftieth fetch, on a link with a round trip of 10 ms.
    fn settled(slot_time: Duration, chosen_per_fetch: u64) -> u64 {
        let (mut pace, mut now, mut slots) = (FetchPace::default(), Instant(0), 0);
        for fetch in 0..50 {
            slots = pace.next(now, Slot(fetch * chosen_per_fetch), 512);
            now = now + (Duration::from_millis(10) + slot_time * slots as u32);
        }
        slots
    }

    #[test]
    fn fetches_fit_the_link_but_always_gain_on_the_group() {
        assert_eq!(settled(Duration::from_micros(10), 0), 512);
        assert_eq!(settled(Duration::from_millis(4), 0), 11);
        assert_eq!(settled(Duration::from_millis(4), 20), 40);
    }
}
