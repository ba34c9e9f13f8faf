//! The page of `loggos bench report`, for the runs of a results directory.

use std::path::Path;

use loggos_bench::comparison::{Comparison, to_html};

use crate::error::Error;
use crate::results::loads::added_for;
use crate::results::record::{LOGGOS, read_runs};

/// Writes `report.html`. Other systems, and runs with added distance, appear only in the README.
pub fn write(dir: &Path) -> Result<(), Error> {
    let mut runs = read_runs(dir)?;
    runs.retain(|run| run.record.system == LOGGOS && added_for(&run.record.name).is_none());
    if runs.is_empty() {
        return Ok(());
    }
    let runs: Result<_, _> =
        runs.into_iter().map(|run| serde_json::from_value(run.record.report)).collect();
    let comparison = Comparison::new(runs.map_err(|why| Error::content(dir, why))?);
    let path = dir.join("report.html");
    std::fs::write(&path, to_html(&comparison)).map_err(Error::at(&path))
}
