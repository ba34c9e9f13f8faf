//! Compares runs, in a table for the terminal and in a self-contained page with plots.
//!
//! Fresh runs are read from their JSON too, so `bench report` shows exactly what `bench` showed.

mod input;
mod notes;
mod page;
mod rows;
mod text;

pub use input::{Run, parse_runs, reports_in};
pub use page::to_html;
pub use rows::Comparison;
pub use text::to_text;
