//! Compares runs, in a table for the terminal and in a self-contained page with plots.
//!
//! Fresh runs are read from their JSON too, so `bench report` shows exactly what `bench` showed.

mod input;
mod notes;
mod page;
mod plot;
mod rows;
mod text;

use std::fs::File;
use std::path::Path;

use crate::cli::args::ReportArgs;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use input::Run;
pub(super) use input::{FILE_BYTES_MAX, reports_in};
pub(super) use rows::Comparison;

/// `loggos bench report`: compares saved runs.
pub(super) fn run(args: &ReportArgs) -> Result<(), CliError> {
    let page = args.report.as_deref();
    let mut runs = Vec::new();
    for path in &args.files {
        runs.extend(input::read(path)?);
    }
    page.map(check_page).transpose()?;
    let comparison = Comparison::new(runs);
    page.map(|path| write_page(path, &comparison)).transpose()?;
    let mut output = Output::stdout();
    output.write(comparison.to_text().as_bytes())?;
    output.flush()
}

/// Compares the runs that have just been measured.
pub(super) fn of_reports(reports: &[impl serde::Serialize]) -> Result<Comparison, CliError> {
    let runs = serde_json::to_value(reports).and_then(serde_json::from_value::<Vec<Run>>);
    runs.map(Comparison::new).map_err(CliError::failed)
}

/// Fails if the page cannot be written, or would replace measurements. Changes nothing.
pub(super) fn check_page(path: &Path) -> Result<(), CliError> {
    if path.is_file() && input::read(path).is_ok() {
        return Err(CliError::file(path, "--report would overwrite these saved runs"));
    }
    let opened = if path.exists() {
        File::options().append(true).open(path)
    } else {
        tempfile::tempfile_in(path.with_file_name("."))
    };
    opened.map(drop).map_err(|error| CliError::file(path, error))
}

pub(super) fn write_page(path: &Path, comparison: &Comparison) -> Result<(), CliError> {
    let page = page::render(comparison)?;
    std::fs::write(path, page)
        .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))?;
    note!("the report is in {}", path.display());
    Ok(())
}
