//! The page of `loggos bench report`, for the runs of a results directory.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::error::Error;
use crate::results::loads::added_for;
use crate::results::record::{LOGGOS, read_runs};

/// Writes `report.html`. Other systems, and runs with added distance, appear only in the README.
pub fn write(loggos: &Path, dir: &Path) -> Result<(), Error> {
    let mut runs = read_runs(dir)?;
    runs.retain(|run| run.record.system == LOGGOS && added_for(&run.record.name).is_none());
    if runs.is_empty() {
        return Ok(());
    }
    // In one file, so that repeated runs are combined.
    let mut file = tempfile::NamedTempFile::new_in(dir).map_err(Error::at(dir))?;
    for run in runs {
        writeln!(file, "{}", run.record.report).map_err(Error::at(dir))?;
    }
    let mut command = Command::new(loggos);
    command.args(["bench", "report"]).arg(file.path()).arg("--report").arg(dir.join("report.html"));
    // The measured binary may be an older release, or built for another processor.
    if !command.stdout(Stdio::null()).status().is_ok_and(|status| status.success()) {
        eprintln!("warning: {} could not write report.html", loggos.display());
    }
    Ok(())
}
