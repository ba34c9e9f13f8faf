//! Generates a results directory's README.md and plots from its raw files alone. `matrix` and
//! `peers` do this when they finish, and `plot` does it on demand.

pub mod comparison;
mod hosts;
pub mod lines;
pub mod markdown;
mod matrix;
pub mod page;
#[cfg(feature = "peers")]
mod peers;
mod preamble;

use std::path::Path;

use crate::error::Error;
use crate::results::record::{Kind, read_meta, read_runs};

/// Writes README.md and the plots of `dir` anew.
pub fn regenerate(dir: &Path) -> Result<(), Error> {
    let (meta, runs) = (read_meta(dir)?, read_runs(dir)?);
    let text = match meta.kind {
        Kind::Matrix => matrix::on_one_machine(dir, &meta, &runs)?,
        Kind::Hosts => matrix::on_hosts(dir, &meta, &runs)?,
        #[cfg(feature = "peers")]
        Kind::Peers => peers::peers(&meta, &runs),
        #[cfg(not(feature = "peers"))]
        Kind::Peers => return Err(Error::without_peers()),
    };
    let path = dir.join("README.md");
    std::fs::write(&path, text).map_err(Error::at(&path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::record::tests::run;
    use crate::results::record::{LOGGOS, Meta, Results, Run};

    fn meta(kind: Kind) -> Meta {
        Meta {
            kind,
            command: "figures matrix".to_owned(),
            commit: "abc".to_owned(),
            started: "2026-01-31T12:00:00Z".to_owned(),
            host_name: "box".to_owned(),
            smoke: true,
            notes: vec!["a note".to_owned()],
            fleet: None,
        }
    }

    #[test]
    fn a_matrix_becomes_tables_and_plots() {
        let root = tempfile::tempdir().unwrap();
        let results = Results::create(root.path(), "box", "matrix").unwrap();
        results.write_meta(&meta(Kind::Matrix)).unwrap();
        let keep = |run: Run| run.record.write(&results.raw()).unwrap();
        for (depth, per_s) in [(1, 3_000.0), (64, 250_000.0)] {
            keep(run(LOGGOS, &format!("n3-b256-d{}", depth * 4), 1, |bench| {
                bench.workload.inflight = depth;
                bench.appends.per_s = per_s;
            }));
        }
        keep(run(LOGGOS, "n3-b256-rate80", 1, |b| b.workload.rate_per_s = Some(200_000.0)));
        keep(run(LOGGOS, "n1-b4096-d256", 1, |bench| {
            bench.cluster.nodes = 1;
            bench.workload.record_bytes = 4096;
            bench.appends.failed = 7;
        }));
        regenerate(&results.dir).unwrap();
        let text = std::fs::read_to_string(results.dir.join("README.md")).unwrap();
        for part in ["smoke test", "## 1 node\n", "## 3 nodes", "4 KiB", "250,000", "Open loop"] {
            assert!(text.contains(part), "{part} is missing from\n{text}");
        }
        assert!(text.lines().any(|l| l.starts_with("| 4 KiB") && l.contains("|    7 |")), "{text}");
        for plot in ["n3-latency", "depth-cpu", "depth-client-cpu"] {
            assert!(results.dir.join(format!("{plot}.svg")).exists(), "{plot}");
            assert!(text.contains(&format!("({plot}.svg)")), "{plot} is missing from\n{text}");
        }
        assert!(text.lines().any(|l| l.contains("cpu us") && l.contains("client us")), "{text}");
        // No histograms were kept, so there is no such plot, and no dead link to it.
        assert!(!text.contains("n3-percentiles.svg"));
    }
}
