//! The figures that are derived from the report of a run.

use crate::results::bench::BenchReport;
use crate::results::model;

/// The numbers that tables, plots and comparisons are made of.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Figures {
    pub per_s: f64,
    /// Payload a second in 10^6 bytes.
    pub mb_per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub p999_us: f64,
    /// Servers' CPU time for an acknowledged append, in microseconds.
    pub cpu_us: Option<f64>,
    /// The load generator's for each, which shares the machine with the servers.
    pub client_cpu_us: Option<f64>,
    /// p50 over the price of a lone commit.
    pub over_commit: Option<f64>,
    /// Payload that the replicas on one disk must write, over what it can write durably.
    pub of_bandwidth: Option<f64>,
    pub lost: f64,
    /// Bytes that all servers wrote to their disks for each append.
    pub written_bytes: Option<f64>,
    /// What the model predicts from the baseline; of closed loops only.
    pub model_per_s: Option<f64>,
    pub model_p50_us: Option<f64>,
}

/// What is judged: name, unit, the number, and whether more is better.
pub type Measure = (&'static str, &'static str, fn(&Figures) -> f64, bool);

pub const MEASURES: [Measure; 3] = [
    ("throughput", "/s", |f| f.per_s, true),
    ("p50", "us", |f| f.p50_us, false),
    ("p99", "us", |f| f.p99_us, false),
];

impl BenchReport {
    pub fn figures(&self) -> Figures {
        let ok = self.appends.ok as f64;
        // As reported: of what was acknowledged in the time in which the CPU time was spent, and
        // for no append where there were reads too. Reports without these fields: by what was
        // started in that time, which differs by what a stall moves over its end.
        let cost = &self.resources;
        let tells = cost.loadgen_cpu_us_per_op.is_some();
        let each_us = |cpu_s: Option<f64>| over(cpu_s? * 1e6, ok).filter(|_| !tells);
        let floor = self.floor.as_ref();
        let has_own_disks = floor.is_some_and(|floor| floor.network_bytes_per_s.is_some());
        let replicas = if has_own_disks { 1.0 } else { self.cluster.nodes as f64 };
        let predicted = model::of_run(self);
        Figures {
            per_s: self.appends.per_s,
            mb_per_s: self.appends.bytes_per_s / 1e6,
            p50_us: self.appends.latency_us.p50,
            p99_us: self.appends.latency_us.p99,
            p999_us: self.appends.latency_us.p999,
            cpu_us: cost.server_cpu_us_per_append.or_else(|| each_us(cost.server_cpu_s)),
            client_cpu_us: cost.loadgen_cpu_us_per_op.or_else(|| each_us(cost.loadgen_cpu_s)),
            over_commit: floor.and_then(|f| over(self.appends.latency_us.p50, f.commit_us)),
            of_bandwidth: floor
                .and_then(|f| over(self.appends.bytes_per_s * replicas, f.durable_bytes_per_s)),
            lost: (self.appends.failed + self.appends.unknown) as f64,
            written_bytes: cost.server_written_bytes_per_append,
            model_per_s: predicted.map(|predicted| predicted.per_s),
            model_p50_us: predicted.map(|predicted| predicted.latency_us),
        }
    }
}

impl Figures {
    /// Each number's median over runs of the same settings.
    pub fn median(all: &[Figures]) -> Option<Figures> {
        let of = |get: &dyn Fn(&Figures) -> Option<f64>| {
            let values: Vec<f64> = all.iter().filter_map(get).collect();
            median(&values)
        };
        Some(Figures {
            per_s: of(&|f| Some(f.per_s))?,
            mb_per_s: of(&|f| Some(f.mb_per_s))?,
            p50_us: of(&|f| Some(f.p50_us))?,
            p99_us: of(&|f| Some(f.p99_us))?,
            p999_us: of(&|f| Some(f.p999_us))?,
            cpu_us: of(&|f| f.cpu_us),
            client_cpu_us: of(&|f| f.client_cpu_us),
            over_commit: of(&|f| f.over_commit),
            of_bandwidth: of(&|f| f.of_bandwidth),
            // What was lost is not smoothed away.
            lost: all.iter().map(|f| f.lost).sum(),
            written_bytes: of(&|f| f.written_bytes),
            model_per_s: of(&|f| f.model_per_s),
            model_p50_us: of(&|f| f.model_p50_us),
        })
    }
}

/// The median, of an even count the mean of the middle two; none of nothing.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    // The lower one of two would flatter latencies and slight throughput.
    let (low, high) = (sorted.len().checked_sub(1)? / 2, sorted.len() / 2);
    Some((sorted.get(low)? + sorted.get(high)?) / 2.0)
}

/// A ratio, unless there is nothing to divide by.
pub fn over(a: f64, b: f64) -> Option<f64> {
    (b > 0.0 && a.is_finite()).then_some(a / b)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// What `loggos bench --floor --json` prints.
    pub const SAMPLE: &str = include_str!("testdata/bench.json");
    /// What it printed before it told stages, pace, agents, preallocation, io, and CPU time for
    /// each append.
    const SAMPLE_BEFORE: &str = include_str!("testdata/bench_before.json");

    #[test]
    fn a_report_of_the_bench_is_understood() {
        let report: BenchReport = serde_json::from_str(SAMPLE).unwrap();
        assert_eq!((report.cluster.nodes, report.cluster.groups), (3, Some(1)));
        assert_eq!(report.cluster.durability, "fsync");
        assert_eq!(report.cluster.preallocate_bytes, Some(0));
        assert_eq!(report.cluster.io.as_deref(), Some("uring"));
        assert!(report.host.to_text().ends_with("ext4 on vda, io uring"));
        assert_eq!(report.depth(), 256);
        let figures = report.figures();
        assert_eq!(figures.lost, 0.0);
        assert_eq!(figures.cpu_us, report.resources.server_cpu_us_per_append);
        assert_eq!(figures.client_cpu_us, report.resources.loadgen_cpu_us_per_op);
        assert!(figures.cpu_us.unwrap() > 0.0 && figures.client_cpu_us.unwrap() > 0.0);
        let floor = report.floor.as_ref().unwrap();
        assert_eq!(figures.over_commit, Some(report.appends.latency_us.p50 / floor.commit_us));
        let bandwidth = report.appends.bytes_per_s * 3.0 / floor.durable_bytes_per_s;
        assert_eq!(figures.of_bandwidth, Some(bandwidth));
        let mut apart = report.clone();
        apart.floor.as_mut().unwrap().network_bytes_per_s = Some(1e9);
        let of_own_disk = report.appends.bytes_per_s / floor.durable_bytes_per_s;
        assert_eq!(apart.figures().of_bandwidth, Some(of_own_disk));
    }

    #[test]
    fn a_report_from_before_has_the_same_figures() {
        let report: BenchReport = serde_json::from_str(SAMPLE_BEFORE).unwrap();
        assert_eq!(report.cluster.preallocate_bytes, None);
        assert!(report.host.to_text().ends_with("ext4 on vda"));
        assert!(!report.host_fields().contains_key("io"), "it does not tell");
        let figures = report.figures();
        let ok = report.appends.ok as f64;
        let (server_s, client_s) = (report.resources.server_cpu_s, report.resources.loadgen_cpu_s);
        assert_eq!(figures.cpu_us, Some(server_s.unwrap() * 1e6 / ok));
        assert_eq!(figures.client_cpu_us, Some(client_s.unwrap() * 1e6 / ok));
        // What is reported is of other appends, and so near it but not the same.
        let report: BenchReport = serde_json::from_str(SAMPLE).unwrap();
        let mut bare = report.clone();
        bare.resources.server_cpu_us_per_append = None;
        assert_eq!(bare.figures().cpu_us, None, "there were reads");
        bare.resources.loadgen_cpu_us_per_op = None;
        let ratio = over(bare.figures().cpu_us.unwrap(), report.figures().cpu_us.unwrap()).unwrap();
        assert!((0.8..1.25).contains(&ratio), "{ratio}");
    }

    #[test]
    fn ratios_need_baseline_and_acknowledgements() {
        let mut report: BenchReport = serde_json::from_str(SAMPLE).unwrap();
        (report.floor, report.appends.ok) = (None, 0);
        report.resources.server_cpu_us_per_append = None;
        report.resources.loadgen_cpu_us_per_op = None;
        let figures = report.figures();
        assert_eq!((figures.cpu_us, figures.over_commit, figures.of_bandwidth), (None, None, None));
    }

    #[test]
    fn fields_that_nobody_here_uses_may_come_and_go() {
        let mut value: serde_json::Value = serde_json::from_str(SAMPLE).unwrap();
        value.as_object_mut().unwrap().insert("new".to_owned(), 1.into());
        value.as_object_mut().unwrap().remove("batching");
        assert!(serde_json::from_value::<BenchReport>(value).is_ok());
    }

    #[test]
    fn a_median_favours_nobody_and_losses_add_up() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
        assert_eq!(median(&[7.0]), Some(7.0));
        assert_eq!(median(&[]), None);
        let run = |per_s, lost| Figures { per_s, lost, ..Figures::default() };
        let both = Figures::median(&[run(10.0, 1.0), run(20.0, 2.0), run(90.0, 0.0)]).unwrap();
        assert_eq!((both.per_s, both.lost, both.cpu_us), (20.0, 3.0, None));
        assert!(Figures::median(&[]).is_none());
    }

    #[test]
    fn nothing_is_divided_by_zero() {
        assert_eq!(over(1.0, 0.0), None);
        assert_eq!(over(f64::NAN, 1.0), None);
        assert_eq!(over(3.0, 2.0), Some(1.5));
    }
}
