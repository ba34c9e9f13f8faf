//! Compares benchmark runs, in a table for the terminal and in a self-contained page with plots.
//!
//! Runs that have just finished are parsed from JSON like saved ones, so `bench report` shows
//! exactly what `bench` showed.

mod input;
mod notes;
mod page;
mod rows;
mod text;

pub use input::{Run, parse_runs, reports_in};
pub use page::to_html;
pub use rows::Comparison;
pub use text::to_text;
