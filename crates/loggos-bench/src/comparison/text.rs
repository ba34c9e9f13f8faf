//! A comparison as text for the terminal.

use super::rows::{Comparison, LEGEND};

/// The table, followed by its notes.
pub fn to_text(comparison: &Comparison) -> String {
    let (main, others) = comparison.main_and_other_rows();
    let table = comparison.table(&[main, others].concat());
    let widths: [usize; 9] = std::array::from_fn(|at| {
        table.iter().map(|row| row[at].chars().count()).max().unwrap_or(0)
    });
    let mut text = comparison.context.join("\n") + "\n\n";
    for row in &table {
        text += &format!("{:<1$}", row[0], widths[0]);
        text.extend(row.iter().zip(widths).skip(1).map(|(cell, w)| format!("  {cell:>w$}")));
        text.extend(row.get(widths.len()).map(|limit| format!("  {limit}")));
        text.push('\n');
    }
    text += &format!("\n{LEGEND}\n");
    for (title, lines) in super::notes::of(comparison) {
        text += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
    }
    text.replace(|c: char| c.is_control() && c != '\n', "?")
}
