//! Formats table cells that contain names chosen by Kafka clients.

use crate::cli::output::write_rows;

/// Clients choose their own names, of almost any length. `--json` prints them in full.
const CELL_CHARS_MAX: usize = 1024;

/// Clients choose the names, so control characters must not reach the terminal.
pub(super) fn cell(value: impl ToString) -> String {
    value.to_string().escape_debug().take(CELL_CHARS_MAX).collect()
}

pub(super) fn optional(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), cell)
}

pub(super) fn table<const N: usize>(
    head: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut text = String::new();
    write_rows(&Vec::from_iter([head.map(str::to_owned)].into_iter().chain(rows)), &mut text);
    text
}
