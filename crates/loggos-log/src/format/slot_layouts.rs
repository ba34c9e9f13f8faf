//! The size of slot layouts on disk, and their checks. Pure; used by the formats (`footer.rs`,
//! `checkpoint_index.rs`), and by the log to reserve space for them.
//!
//! An index footer is written long after its segment fills up, so space for it is reserved from the
//! first entry on: each entry declares how large its layout can become ([`layout_bytes_max`]).

use std::collections::BTreeMap;
use std::rc::Rc;

use loggos_base::limits::{ENTRY_HEADER_SIZE, LOGS_PER_BATCH_MAX};
use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{LogId, Position, Slot, SlotLayout, Span};

use super::fields::{get_u32, get_u64, put_u32, put_u64};

/// The size of a layout's fixed header in a footer.
pub(crate) const HEAD_SIZE: usize = 20;
pub(crate) const SPAN_SIZE: usize = 16;
/// The size of a layout's fixed header when it is sent to another replica.
const SENT_HEAD_SIZE: usize = 16;

/// The smallest command of a value, in bytes. It bounds how many commands an entry has.
pub const COMMAND_BYTES_MIN: usize = 32;

/// Layouts of slots that are not applied, and whose values in the log are known to be chosen.
pub type ConfirmedSlots = BTreeMap<Slot, Rc<SlotLayout>>;

/// The most bytes that the layout of any slot takes in a footer.
pub(crate) const LAYOUT_BYTES_MAX: u32 = layout_bytes_worst(BUFFER_BYTES_MAX);

/// The most bytes that the layout of a batch takes in a footer, when the batch has `commands`
/// commands that name `logs` different logs besides log 0. More than [`LOGS_PER_BATCH_MAX`] logs
/// count as that many, since no batch may have records for more.
pub const fn layout_bytes_max(commands: usize, logs: usize) -> u32 {
    if commands == 0 {
        return 0;
    }
    let logs = if logs < LOGS_PER_BATCH_MAX { logs } else { LOGS_PER_BATCH_MAX };
    (HEAD_SIZE + logs * SPAN_SIZE + commands.div_ceil(8)) as u32
}

/// The most bytes that a layout takes when the slot's entry (header, value, padding) has up to
/// `entry_bytes_max` bytes.
pub(crate) const fn layout_bytes_worst(entry_bytes_max: usize) -> u32 {
    let commands = entry_bytes_max.saturating_sub(ENTRY_HEADER_SIZE) / COMMAND_BYTES_MIN;
    layout_bytes_max(commands, commands)
}

/// The size of a layout in the footer's layout section, or 0 if its row describes it completely.
pub(crate) fn layout_bytes(layout: &SlotLayout) -> usize {
    let others = other_spans(layout).count();
    if others == 0 && layout.refused.is_empty() && layout.timestamp_ms == 0 {
        0
    } else {
        HEAD_SIZE + others * SPAN_SIZE + layout.refused.len()
    }
}

pub(crate) fn check(layout: &SlotLayout) -> Result<(), &'static str> {
    let spans = &layout.spans;
    if spans.array_windows().any(|[a, b]| a.log >= b.log) {
        return Err("the spans of a slot layout are not sorted by log");
    }
    if spans.iter().any(|span| span.records == 0) {
        return Err("a span of a slot layout is empty");
    }
    if spans.iter().any(|span| span.first.0.checked_add(span.records.into()).is_none()) {
        return Err("the positions of a slot layout overflow");
    }
    match layout.refused.last() {
        Some(0) => Err("the rejections of a slot layout end in a zero byte"),
        _ => Ok(()),
    }
}

/// Checks that the layout is valid and needs no more bytes than are reserved for it.
pub(crate) fn fits(layout: &SlotLayout, reserved: u32) -> Result<(), String> {
    check(layout)?;
    match layout_bytes(layout) {
        bytes if bytes <= reserved as usize => Ok(()),
        bytes => Err(format!("its layout needs {bytes} bytes, and {reserved} are reserved")),
    }
}

pub fn encoded_layout_bytes(layout: &SlotLayout) -> usize {
    SENT_HEAD_SIZE + layout.spans.len() * SPAN_SIZE + layout.refused.len()
}

/// Encodes a layout for sending to other replicas: u64 timestamp, u32 spans, u32 bytes of
/// rejections, the spans ([`encode_span`]), the rejections.
pub fn encode_layout(layout: &SlotLayout) -> Vec<u8> {
    let SlotLayout { spans, refused, timestamp_ms } = layout;
    let mut out = Vec::with_capacity(encoded_layout_bytes(layout));
    out.extend_from_slice(&timestamp_ms.to_le_bytes());
    out.extend_from_slice(&(spans.len() as u32).to_le_bytes());
    out.extend_from_slice(&(refused.len() as u32).to_le_bytes());
    spans.iter().for_each(|span| out.extend_from_slice(&encode_span(span)));
    out.extend_from_slice(refused);
    out
}

/// Encodes a span in the form that all formats share: u32 log, u32 records, u64 first.
pub(crate) fn encode_span(span: &Span) -> [u8; SPAN_SIZE] {
    let mut out = [0; SPAN_SIZE];
    put_u32(&mut out, 0, span.log.0);
    put_u32(&mut out, 4, span.records);
    put_u64(&mut out, 8, span.first.0);
    out
}

/// Decodes consecutive spans of [`SPAN_SIZE`] bytes each.
pub(crate) fn decode_spans(bytes: &[u8]) -> impl Iterator<Item = Span> + Clone {
    bytes.as_chunks::<SPAN_SIZE>().0.iter().map(|bytes| Span {
        log: LogId(get_u32(bytes, 0)),
        records: get_u32(bytes, 4),
        first: Position(get_u64(bytes, 8)),
    })
}

/// Decodes what [`encode_layout`] has written.
pub fn decode_layout(bytes: &[u8]) -> Result<SlotLayout, &'static str> {
    const CUT_OFF: &str = "the layout's size differs from its declared size";
    let (head, rest) = bytes.split_at_checked(SENT_HEAD_SIZE).ok_or(CUT_OFF)?;
    let (spans, refused) = (get_u32(head, 8) as usize, get_u32(head, 12) as usize);
    let (spans, rest) = rest.split_at_checked(spans.saturating_mul(SPAN_SIZE)).ok_or(CUT_OFF)?;
    if rest.len() != refused {
        return Err(CUT_OFF);
    }
    let (spans, refused) = (decode_spans(spans).collect(), rest.to_vec());
    let layout = SlotLayout { spans, refused, timestamp_ms: get_u64(head, 0) };
    check(&layout).map(|()| layout)
}

/// The layout in one line, for messages.
pub(crate) fn describe(layout: &SlotLayout) -> String {
    const SPANS_SHOWN_MAX: usize = 4;
    let span =
        |span: &Span| format!("{} records from {} of log {}", span.records, span.first, span.log);
    let mut parts: Vec<String> = layout.spans.iter().take(SPANS_SHOWN_MAX).map(span).collect();
    if layout.spans.len() > SPANS_SHOWN_MAX {
        parts.push(format!("{} more logs", layout.spans.len() - SPANS_SHOWN_MAX));
    }
    match rejected_count(layout) {
        0 if parts.is_empty() => parts.push("no records".to_owned()),
        0 => {}
        rejected => parts.push(format!("{rejected} commands rejected")),
    }
    parts.join(", ")
}

pub(crate) fn rejected_count(layout: &SlotLayout) -> u64 {
    layout.refused.iter().map(|byte| u64::from(byte.count_ones())).sum()
}

/// The spans that the footer's row does not contain.
pub(crate) fn other_spans(layout: &SlotLayout) -> impl Iterator<Item = &Span> {
    layout.spans.iter().filter(|span| span.log != LogId(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sent_layout_round_trip() {
        let span = |log, first, records| Span { log: LogId(log), first: Position(first), records };
        let mut layout =
            SlotLayout { spans: vec![span(0, 9, 2), span(7, 1, 1)], ..SlotLayout::default() };
        for layout in [SlotLayout::default(), layout.clone(), {
            layout.refuse(9);
            layout.timestamp_ms = 77;
            layout
        }] {
            let bytes = encode_layout(&layout);
            assert_eq!(decode_layout(&bytes), Ok(layout));
            for length in 0..bytes.len() {
                assert!(decode_layout(&bytes[..length]).is_err(), "{length} bytes");
            }
        }
        let unsorted =
            SlotLayout { spans: vec![span(7, 1, 1), span(0, 9, 2)], ..SlotLayout::default() };
        assert!(decode_layout(&encode_layout(&unsorted)).is_err());
    }
}
