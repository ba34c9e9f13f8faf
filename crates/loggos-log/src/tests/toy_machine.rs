//! The state machine of the tests. The layout of a value is drawn from the value's bytes, so that
//! it is the same whenever and wherever the slot is applied. Values have records in log 0, records
//! in other logs, and rejected commands, in all combinations.

use std::collections::BTreeMap;

use loggos_base::rng::Rng;
use loggos_base::{LogId, Position, SlotLayout, Span};

use crate::layout_bytes_max;

/// A value that starts with this byte or a higher one has records in many logs, more than random
/// values ever have: its layout takes about a block.
pub(super) const MANY_LOGS: u8 = 0x80;
/// A value that starts with this byte has records in about 450 of 10,000 logs.
pub(super) const TEN_THOUSAND_LOGS: u8 = 0xf0;
/// A value with this second byte has records in log 0 only, and reserves no more space than it
/// needs.
pub(super) const PLAIN: u8 = 0;
/// The most commands of a value.
const COMMANDS_MAX: u64 = 64;

/// The layout of a value, apart from the positions.
#[derive(Clone, Debug, Default)]
pub(super) struct ToyLayout {
    /// How many records each log gets.
    pub records: BTreeMap<LogId, u32>,
    /// The rejected commands.
    refused: Vec<usize>,
    /// The bytes that its entry reserves for the layout.
    pub layout_bytes_max: u32,
}

impl ToyLayout {
    pub(super) fn of(value: &[u8]) -> ToyLayout {
        let mut head = [0; 8];
        let length = value.len().min(8);
        head[..length].copy_from_slice(&value[..length]);
        let mut rng = Rng::new(u64::from_le_bytes(head));
        let kind = head[1] % 8;
        let (others, ids) = match kind {
            _ if head[0] == TEN_THOUSAND_LOGS => (450, 10_000),
            _ if head[0] >= MANY_LOGS => (250, 400),
            4 | 5 => (1 + rng.below(5), 9),
            7 => (1 + rng.below(60), 400),
            _ => (0, 1),
        };
        let mut toy = ToyLayout::default();
        if head[0] % 4 > 0 {
            toy.records.insert(LogId(0), u32::from(head[0] % 4));
        }
        for _ in 0..others {
            toy.records.insert(LogId(1 + rng.below(ids) as u32), 1 + rng.below(4) as u32);
        }
        if kind == 6 || (kind == 7 && rng.below(2) == 0) {
            let count = 1 + rng.below(5);
            toy.refused = (0..count).map(|_| rng.below(COMMANDS_MAX) as usize).collect();
        }
        toy.layout_bytes_max = toy.room(head[2] % 4);
        toy
    }

    /// The bytes to reserve for the layout: exactly enough, or more, depending on `slack`.
    fn room(&self, slack: u8) -> u32 {
        let others = self.records.len() - usize::from(self.records.contains_key(&LogId(0)));
        let commands = self.refused.iter().max().map_or(0, |last| last + 1);
        match (others + commands, slack) {
            (0, 0..=2) => 0,
            (_, 0..=2) if commands == 0 => layout_bytes_max(1, others) - 1,
            (_, 0..=2) => layout_bytes_max(commands, others),
            _ => layout_bytes_max(COMMANDS_MAX as usize, others + 1),
        }
    }
}

/// Applies a value: its records follow the `tails`, which advance.
pub(super) fn apply_toy(value: &[u8], tails: &mut BTreeMap<LogId, Position>) -> SlotLayout {
    let toy = ToyLayout::of(value);
    let mut layout = SlotLayout::default();
    for (log, records) in toy.records {
        let tail = tails.entry(log).or_default();
        layout.spans.push(Span { log, first: *tail, records });
        *tail = tail.plus(u64::from(records));
    }
    toy.refused.iter().for_each(|command| layout.refuse(*command));
    layout
}
