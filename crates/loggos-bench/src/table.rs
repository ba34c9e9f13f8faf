//! Tables for the terminal.

use std::ops::Range;

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};

/// Lays out `rows` with two spaces between columns. The columns in `numbers` are right-aligned.
pub fn align(rows: &[impl AsRef<[String]>], numbers: Range<usize>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).add_rows(rows.iter().map(AsRef::as_ref));
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
        if numbers.contains(&column.index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.lines().map(|line| line.trim_end().to_owned() + "\n").collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn columns_line_up_by_their_width_on_the_screen() {
        let rows = [["log", "tail", ""], ["注文", "7", "fenced"]].map(|row| row.map(String::from));
        assert_eq!(super::align(&rows, 1..2), "log   tail\n注文     7  fenced\n");
        assert_eq!(super::align(&rows[..0], 1..2), "");
    }
}
