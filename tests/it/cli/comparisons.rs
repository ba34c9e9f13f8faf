//! `loggos bench` with several cluster sizes, its page, and `loggos bench report`.

use std::fs;
use std::path::Path;
use std::process::Output;

use serde_json::{Value, json};

use crate::harness::{assert_refused, json_lines, loggos, scratch_dir, stdout};

fn bench(folder: &Path, line: &str) -> Output {
    loggos().arg("bench").args(line.split(' ')).current_dir(folder).output().unwrap()
}

/// A report with only the fields that every release has printed.
fn saved(nodes: u8, per_s: f64) -> Value {
    let latency =
        json!({"p50": 200, "p90": 300, "p99": 400, "p999": 500, "p9999": 600, "max": 700});
    json!({
        "version": "0.1.0", "commit": "abc", "resources": {},
        "host": {"cpus": 2, "cpu_model": "<script>", "kernel": "6"},
        "cluster": {"nodes": nodes, "local": false, "durability": "fsync"},
        "workload": {
            "connections": 4, "inflight": 64, "records_per_append": 1, "record_bytes": 256,
            "append_percent": 100,
        },
        "appends": {"ok": 9, "failed": 1, "unknown": 1, "per_s": per_s, "latency_us": latency},
    })
}

#[test]
fn sizes_alternate_and_saved_runs_give_the_same_page() {
    let folder = scratch_dir();
    let line = "--local 1,2 --repeat 2 --duration 1 --warmup 0 --inflight 2 --data . \
                --preallocate-bytes 0 --json --report live.html";
    let output = bench(folder.path(), line);
    let (closed, open): (Vec<_>, Vec<_>) =
        json_lines(&output).into_iter().partition(|run| run["workload"]["loop"] == "closed");
    let sizes: Vec<_> = closed.iter().map(|run| run["cluster"]["nodes"].clone()).collect();
    assert_eq!(sizes, [1, 2, 1, 2]);
    assert_eq!(open.len(), 8);

    fs::write(folder.path().join("runs.json"), &output.stdout).unwrap();
    stdout(&bench(folder.path(), "report runs.json --report saved.html"));
    let page = |name| fs::read_to_string(folder.path().join(name)).unwrap();
    assert_eq!(page("live.html").matches("<svg").count(), 6);
    assert!(page("live.html") == page("saved.html"));
}

#[test]
fn rows_have_medians_and_ratios_and_text_stays_text() {
    let folder = scratch_dir();
    let repeated = [100.0, 900.0, 200.0].map(|per_s| saved(1, per_s).to_string()).join("\r\n");
    fs::write(folder.path().join("a"), format!("\u{feff}{repeated}")).unwrap();
    let mut stalled = saved(3, 100.0);
    stalled["timeline"] = json!([{"appends": 0, "reads": 0}, {"appends": 150, "reads": 0}]);
    let ramp = json!({"steps": [{"report": stalled}]});
    fs::write(folder.path().join("<b>"), format!("{ramp:#}")).unwrap();

    let table = stdout(&bench(folder.path(), "report a <b> --report out.html"));
    let table = table.split_whitespace().collect::<Vec<_>>().join(" ");
    let first = "a, 1 node 200 (1.00x) - 200 (1.00x) 400 (1.00x) 500 (1.00x) - 6 3";
    assert!(table.contains(&format!("{first} <b>, 3 nodes 100 (0.50x) -100% +50%")), "{table}");
    let page = fs::read_to_string(folder.path().join("out.html")).unwrap();
    assert!(page.contains("&lt;b&gt;") && page.contains("Throughput by cluster size"));
    assert!(!page.contains("<b>") && !page.contains("<script"));
}

#[test]
fn mistakes_are_refused_and_overwrite_nothing() {
    let (folder, good) = (scratch_dir(), saved(1, 1.0).to_string());
    let files = [("good", &good[..]), ("cut", &good[..50]), ("empty", ""), ("old.html", "old")];
    for (name, text) in files {
        fs::write(folder.path().join(name), text).unwrap();
    }
    for (line, cause) in [
        ("report good cut --report old.html", "cut: this is not the output"),
        ("report empty", "no runs"),
        ("report good --report ./good", "would overwrite"),
        ("--report missing/out.html", "missing/out.html"),
        ("--local 1,3 --history good", "one run"),
        ("--local 1,16", "--local"),
    ] {
        assert_refused(&bench(folder.path(), line), 2, &[cause]);
    }
    for (name, text) in files {
        assert_eq!(fs::read_to_string(folder.path().join(name)).unwrap(), text);
    }
}

#[test]
fn different_setups_are_never_averaged_and_the_page_keeps_their_context() {
    let folder = scratch_dir();
    let changes = [
        ("cluster", "tls", json!(true)),
        ("cluster", "tokens", json!(true)),
        ("cluster", "accept_quorum", json!(3)),
        ("cluster", "target", json!(["b:1"])),
        ("host", "disk", json!("sda")),
        ("workload", "duration_s", json!(60)),
    ];
    let mut runs = changes.map(|(part, field, value)| {
        let mut run = saved(3, 100.0);
        run[part][field] = value;
        run
    });
    runs[0]["warnings"] = json!(["<i>behind"]);
    runs[0]["command"] = json!("loggos bench --local-tls");
    runs[0]["began_ms"] = json!(1_700_000_000_000_u64);
    fs::write(folder.path().join("runs"), json!(runs).to_string()).unwrap();
    stdout(&bench(folder.path(), "report runs --report out.html"));
    let page = fs::read_to_string(folder.path().join("out.html")).unwrap();
    for label in ["TLS", "tokens", "quorum 3", "b:1", "on sda", "60.0 s"] {
        assert!(page.contains(&format!("<td>3 nodes, {label}</td>")), "{label}");
    }
    assert!(
        ["TLS: &lt;i&gt;behind", "2023-11-14", "--local-tls"]
            .iter()
            .all(|text| page.contains(text))
    );
}
