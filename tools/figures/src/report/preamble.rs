//! The sections that every report has: how it was measured, and the remarks of its runs.

use std::collections::BTreeSet;

use crate::report::markdown::Table;
use crate::results::record::{LOGGOS, Meta, Run};

const ONE_MACHINE: &str =
    "All replicas and the load generator share this one machine and its one disk.";

/// What is said of every result on one machine: where, when, of what, and that it is durable.
pub fn preamble(title: &str, meta: &Meta, runs: &[Run]) -> String {
    introduction(title, ONE_MACHINE, meta, runs)
}

pub fn introduction(title: &str, place: &str, meta: &Meta, runs: &[Run]) -> String {
    let mut text = format!("# {title}\n\n");
    if meta.smoke {
        text.push_str(
            "**A smoke test: short runs on a machine that may be busy. Not a measurement.**\n\n",
        );
    }
    text.push_str(&facts(meta, runs));
    text.push_str(&format!(
        "\n{place} Each run's exact command, start and report are in `raw.tar.gz`.\n"
    ));
    for note in &meta.notes {
        text.push_str(&format!("\n- {note}"));
    }
    if !meta.notes.is_empty() {
        text.push('\n');
    }
    text
}

fn facts(meta: &Meta, runs: &[Run]) -> String {
    let loggos: Vec<&Run> = runs.iter().filter(|run| run.record.system == LOGGOS).collect();
    let distinct = |of: &dyn Fn(&Run) -> String| {
        let all: BTreeSet<String> = loggos.iter().map(|run| of(run)).collect();
        all.into_iter().collect::<Vec<_>>().join("; ")
    };
    let rows = [
        ("command", format!("`{}`", meta.command)),
        ("begun", meta.started.clone()),
        ("loggos", distinct(&|run| format!("{} ({})", run.bench.version, run.bench.commit))),
        ("repository", meta.commit.clone()),
        ("machine", format!("{}: {}", meta.host_name, distinct(&|r| r.bench.host.to_text()))),
        (
            "a run",
            distinct(&|run| {
                let load = &run.bench.workload;
                format!("{} s measured after {} s of warm-up", load.duration_s, load.warmup_s)
            }),
        ),
        (
            "durability",
            "fsync: an append is answered when a majority has it on its disk. Loggos has no other \
             mode"
                .to_owned(),
        ),
    ];
    let mut table = Table::new(2, &["", ""]);
    for (name, value) in rows {
        table.row([name.to_owned(), value]);
    }
    table.to_text()
}

/// What runs said of themselves beyond their numbers, if any did.
pub fn remarks(runs: &[Run]) -> String {
    let mut text = String::new();
    for run in runs {
        for remark in &run.record.remarks {
            let record = &run.record;
            text.push_str(&format!(
                "- {} {} (run {}): {remark}\n",
                record.system, record.name, record.repeat
            ));
        }
    }
    if text.is_empty() { text } else { format!("\n## Remarks of runs\n\n{text}") }
}
