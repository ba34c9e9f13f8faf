//! Renders a comparison as text for the terminal.

use super::rows::{Comparison, LEGEND};

/// Renders the comparison's context, table, legend and notes as plain text.
pub fn to_text(comparison: &Comparison) -> String {
    let (main, others) = comparison.main_and_other_rows();
    let table = comparison.table(&[main, others].concat());
    let mut text = comparison.context.join("\n") + "\n\n";
    text += &crate::table::align(&table, 1..9);
    text += &format!("\n{LEGEND}\n");
    for (title, lines) in super::notes::of(comparison) {
        text += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
    }
    text.replace(|c: char| c.is_control() && c != '\n', "?")
}
