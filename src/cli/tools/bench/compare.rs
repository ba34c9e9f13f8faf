//! Reads saved runs, and writes the page that compares them.

use std::fs::File;
use std::path::Path;

use loggos_bench::comparison::{Comparison, Run, parse_runs, to_html, to_text};

use crate::cli::args::ReportArgs;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::text_file;

pub(super) const FILE_BYTES_MAX: u64 = 256 << 20;

fn read(path: &Path) -> Result<Vec<Run>, CliError> {
    let why = match parse_runs(&text_file::read(path, FILE_BYTES_MAX)?, &path.to_string_lossy()) {
        Ok(runs) if runs.is_empty() => "the file contains no runs".to_owned(),
        Ok(runs) => return Ok(runs),
        Err(error) => format!("this is not the output of `loggos bench --json`: {error}"),
    };
    Err(CliError::file(path, why))
}

/// `loggos bench report`: compares saved runs.
pub(super) fn run(args: &ReportArgs) -> Result<(), CliError> {
    let page = args.report.as_deref();
    let mut runs = Vec::new();
    for path in &args.files {
        runs.extend(read(path)?);
    }
    page.map(check_page).transpose()?;
    let comparison = Comparison::new(runs);
    page.map(|path| write_page(path, &comparison)).transpose()?;
    let mut output = Output::stdout();
    output.write(to_text(&comparison).as_bytes())?;
    output.flush()
}

/// Compares the runs that have just been measured.
pub(super) fn of_reports(reports: &[impl serde::Serialize]) -> Result<Comparison, CliError> {
    let runs = serde_json::to_value(reports).and_then(serde_json::from_value::<Vec<Run>>);
    runs.map(Comparison::new).map_err(CliError::failed)
}

/// Fails if the page cannot be written, or would replace measurements. Changes nothing.
pub(super) fn check_page(path: &Path) -> Result<(), CliError> {
    if path.is_file() && read(path).is_ok() {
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
    std::fs::write(path, to_html(comparison))
        .map_err(|error| CliError::failed(format!("{}: {error}", path.display())))?;
    note!("the report is in {}", path.display());
    Ok(())
}
