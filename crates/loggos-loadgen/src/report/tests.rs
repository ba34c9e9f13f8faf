//! Tests every key of the JSON report, and the text report for each kind of run.

use std::time::Duration;

use super::*;

const BASELINE: BaselineReport = BaselineReport {
    durable_write_us_p50: 130.0,
    round_trip_us_p50: 35.0,
    commit_us: 0.0,
    durable_bytes_per_s: 2.2e9,
    fresh_bytes_per_s: 1.9e9,
    shared_write_us_p50: 210.0,
    shared_commit_us: 0.0,
    shared_bytes_per_s: 2.4e9,
    sustained_bytes_per_s: 1.1e9,
};

fn report() -> Report {
    let workload = Workload { duration: Duration::from_secs(10), ..Workload::default() };
    Report {
        version: "0.1.0".into(),
        commit: "abc".into(),
        host: HostReport {
            kernel: "6.18".into(),
            cpus: 2,
            cpu_model: "cpu".into(),
            memory_bytes: 8_000_000_000,
            filesystem: Some("ext4".into()),
            disk: Some("vda".into()),
            io: IoBackend::Uring,
        },
        cluster: ClusterReport {
            nodes: 3,
            groups: 1,
            replicas: None,
            local: true,
            durability: "fsync",
            preallocate_bytes: Some(0),
            io: Some(IoBackend::Posix),
            tls: true,
            tokens: false,
            accept_quorum: Some(2),
            target: Vec::new(),
        },
        workload: WorkloadReport::from(&workload),
        appends: OperationsReport { ok: 1_234_567, per_s: 123_456.7, ..Default::default() },
        reads: None,
        batching: Some(BatchingReport::default()),
        floor: Some(BASELINE.of_cluster(3)),
        resources: ResourcesReport::new(
            Some(1.5),
            Some(1),
            0.5,
            (&OperationsReport { per_s: 100_000.0, ..Default::default() }, None),
            10.0,
        ),
        follow: None,
        stages: None,
        pace: None,
        agents: None,
        timeline: vec![Second::default()],
        interrupted: false,
        began_ms: 7,
        command: "loggos bench".into(),
        warnings: Vec::new(),
    }
}

/// The stable JSON format, with every key in order.
const GOLDEN: &str = concat!(
    r#"{"version":"0.1.0","commit":"abc","host":{"kernel":"6.18","cpus":2,"cpu_model":"cpu","#,
    r#""memory_bytes":8000000000,"filesystem":"ext4","disk":"vda","io":"uring"},"#,
    r#""cluster":{"nodes":3,"groups":1,"local":true,"durability":"fsync","#,
    r#""preallocate_bytes":0,"io":"posix","#,
    r#""tls":true,"tokens":false,"accept_quorum":2,"target":[]},"#,
    r#""workload":{"connections":4,"inflight":64,"records_per_append":1,"record_bytes":256,"#,
    r#""duration_s":10.0,"warmup_s":2.0,"loop":"closed","rate_per_s":null,"#,
    r#""append_percent":100,"level":null,"read_from":null,"sessions":true,"logs":1,"follow":0,"#,
    r#""protocol":"native","runs":true,"payload":"random","compression":"none"},"#,
    r#""appends":{"ok":1234567,"failed":0,"unknown":0,"per_s":123456.7,"records_per_s":0.0,"#,
    r#""bytes_per_s":0.0,"latency_us":{"p50":0.0,"p90":0.0,"p99":0.0,"p999":0.0,"#,
    r#""p9999":0.0,"max":0.0,"mean":0.0}},"reads":null,"#,
    r#""batching":{"slots":0,"records_per_slot_mean":0.0,"durable_writes":0,"log_bytes":0},"#,
    r#""floor":{"durable_write_us_p50":130.0,"round_trip_us_p50":35.0,"commit_us":200.0,"#,
    r#""durable_bytes_per_s":2200000000.0,"fresh_bytes_per_s":1900000000.0,"#,
    r#""shared_write_us_p50":210.0,"shared_commit_us":280.0,"shared_bytes_per_s":2400000000.0,"#,
    r#""sustained_bytes_per_s":1100000000.0},"#,
    r#""resources":{"server_cpu_s":1.5,"server_rss_bytes_max":1,"loadgen_cpu_s":0.5,"#,
    r#""server_cpu_us_per_append":1.5,"loadgen_cpu_us_per_op":0.5},"follow":null,"stages":null,"#,
    r#""pace":null,"agents":null,"interrupted":false,"timeline":[{"appends":0,"reads":0}],"#,
    r#""began_ms":7,"command":"loggos bench","warnings":[]}"#,
);

#[test]
fn the_json_is_the_contracts() {
    assert_eq!(serde_json::to_string(&report()).unwrap(), GOLDEN);
}

#[test]
fn an_open_loop_with_reads_says_so() {
    let workload = Workload {
        pacing: Pacing::Open { rate_per_s: 5000.0 },
        append_percent: 50,
        ..Workload::default()
    };
    let json = serde_json::to_value(WorkloadReport::from(&workload)).unwrap();
    assert_eq!(json["loop"], "open");
    assert_eq!(json["rate_per_s"], 5000.0);
    assert_eq!(json["level"], "local");
}

#[test]
fn the_text_has_aligned_columns_and_the_ratio() {
    let mut report = report();
    report.appends.latency_us.p50 = 300.0;
    report.reads = Some(OperationsReport::default());
    report.follow = Some(FollowReport { followers: 12, late: 3, ..Default::default() });
    let text = report.to_text();
    assert!(text.contains("12 followers got 0 records"), "{text}");
    assert!(text.contains("3 of them had not"), "{text}");
    assert!(text.contains("1 234 567"), "{text}");
    assert!(text.contains("p50 is 1.50 x"), "{text}");
    let table: Vec<_> = text.lines().skip_while(|l| !l.contains("unit")).take(14).collect();
    assert!(table.iter().all(|line| line.len() == table[0].len()), "{text}");
}

#[test]
fn an_open_loop_that_is_behind_says_so_in_words() {
    let open = Workload { pacing: Pacing::Open { rate_per_s: 2e6 }, ..Workload::default() };
    let mut lag = Latencies::new();
    lag.record(30_000);
    let kept = PaceReport::new(&open, 1.99e6, 0, &lag).unwrap();
    assert_eq!((kept.behind, kept.lag_us_max), (false, 30.015));
    assert_eq!(kept.warning(1.99e6, 64), None);
    let behind = PaceReport::new(&open, 280_000.0, 5_000_000, &lag).unwrap();
    let mut report = report();
    (report.pace, report.appends.per_s) = (Some(behind), 280_000.0);
    let text = report.to_text();
    for words in ["took 280 000 of the 2 000 000 operations/s", "5 000 000 were never sent"] {
        assert!(text.contains(words), "{text}");
    }
    assert!(PaceReport::new(&open, 1.9e6, 0, &lag).unwrap().behind);
    assert_eq!(PaceReport::new(&Workload::default(), 0.0, 0, &lag), None);
}

#[test]
fn cpu_is_shared_by_what_was_answered_and_by_reads_too() {
    let of = |per_s| OperationsReport { per_s, ..Default::default() };
    let cost = |appends: f64, reads: Option<f64>| {
        let (appends, reads) = (of(appends), reads.map(of));
        let found = ResourcesReport::new(Some(3.0), None, 1.0, (&appends, reads.as_ref()), 2.0);
        (found.server_cpu_us_per_append, found.loadgen_cpu_us_per_op)
    };
    assert_eq!(cost(500_000.0, None), (Some(3.0), Some(1.0)));
    assert_eq!(cost(250_000.0, Some(250_000.0)), (None, Some(1.0)));
    assert_eq!(cost(0.0, None), (None, None));
}

#[test]
fn a_null_server_is_called_so() {
    let mut report = report();
    report.cluster.durability = DURABILITY_NULL;
    let text = report.to_text();
    assert!(text.contains("stores nothing") && !text.contains("durability fsync"), "{text}");
    assert!(text.contains("servers 1.50 us of cpu an append"), "{text}");
    // The baseline is shown without a comparison, because a null server writes nothing.
    assert!(text.contains("lone commit 200.0 us") && !text.contains("p50 is"), "{text}");
}

#[test]
fn a_preallocated_log_is_told_where_it_is_known() {
    let mut report = report();
    assert!(!report.to_text().contains("preallocated"));
    report.cluster.preallocate_bytes = Some(1_073_741_824);
    let text = report.to_text();
    assert!(text.contains("io posix, durability fsync, 1.1 GB of log preallocated on each\n"));
    report.cluster.preallocate_bytes = None;
    assert!(report.to_text().contains("durability fsync\n"));
    let json = serde_json::to_value(&report.cluster).unwrap();
    assert!(json["preallocate_bytes"].is_null());
}

#[test]
fn one_node_needs_one_round_trip() {
    assert_eq!(BASELINE.of_cluster(1).commit_us, 165.0);
}

#[test]
fn numbers_read_well() {
    assert_eq!([count(0.0), count(999.4), count(1000.0)], ["0", "999", "1 000"]);
    assert_eq!([bytes(999.0), bytes(1.5e6)], ["999 B", "1.5 MB"]);
}
