//! `loggos bench --hosts`: compares cluster sizes on hosts that ssh can reach.
//!
//! Each step founds a new cluster on the first hosts that still work. If a host fails, its current
//! step is lost, and sizes that need more hosts than remain are skipped.

mod results;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use loggos_bench::comparison::to_text;
use loggos_bench::hosts::{Deployment, Host, HostError, Session, Setup, Ssh};
use loggos_loadgen::report::{bytes, count};
use loggos_loadgen::workload::Workload;
use serde_json::Value;

use self::results::Results;
use super::compare;
use crate::cli::args::{BenchArgs, HostName};
use crate::cli::error::CliError;
use crate::cli::output::Output;

const SIZES: [u16; 4] = [1, 3, 5, 7];
const P99_MS: f64 = 10.0;
const FREE_BYTES_MIN: u64 = 2 << 30;
const PREALLOCATE_BYTES: u64 = 1 << 30;

/// One load on a new cluster.
struct Step {
    size: usize,
    flags: Vec<String>,
    title: String,
    /// Identifies the step's settings. A saved run replaces this step only if its key matches.
    key: String,
}

pub(super) fn run(
    args: &BenchArgs,
    workloads: &[Workload],
    stop: &Arc<AtomicBool>,
) -> Result<(), CliError> {
    check(args, workloads)?;
    let (mut steps, mut results) = (plan(args, workloads), Results::open(args)?);
    steps.retain(|step| !results.has(&step.key));
    let hosts = if steps.is_empty() { Vec::new() } else { prepare(args, stop) };
    let (mut output, mut failures) = (Output::stdout(), Vec::new());
    for (number, step) in
        (1..).zip(&steps).take_while(|_| !hosts.is_empty() && !stop.load(Ordering::Relaxed))
    {
        note!("step {number} of {}: {} …", steps.len(), step.title);
        match measure(step, &hosts, args, workloads, &results.reports) {
            Ok(reports) => {
                results.add(&step.key, reports.clone())?;
                reports.iter().for_each(show);
                reports.iter().filter(|_| args.json).try_for_each(|report| output.json(report))?;
                output.flush()?;
            }
            Err(error) => {
                warning!("{error}");
                failures.push(format!("{}: {error}", step.title));
            }
        }
    }
    drop(hosts);
    let missing = steps.iter().filter(|step| !results.has(&step.key)).count();
    let gap =
        (missing > 0).then(|| format!("{missing} of {} steps were not measured", steps.len()));
    if !results.reports.is_empty() {
        let mut comparison = compare::of_reports(&results.reports)?;
        comparison.failures.extend(gap.iter().cloned().chain(failures));
        args.report.iter().try_for_each(|path| compare::write_page(path, &comparison))?;
        if !args.json {
            output.write(to_text(&comparison).as_bytes())?;
            output.flush()?;
        }
    }
    let hint = if results.path.is_some() { "; repeat the command with --resume" } else { "" };
    gap.map_or(Ok(()), |gap| Err(CliError::failed(format!("{gap}{hint}"))))
}

fn sizes(args: &BenchArgs) -> Vec<usize> {
    match &args.hosts.sizes[..] {
        [] => SIZES
            .into_iter()
            .filter(|size| *size >= args.replicas.map_or(1, u16::from))
            .map(usize::from)
            .filter(|size| *size <= args.hosts.hosts.len())
            .collect(),
        given => BTreeSet::from_iter(given.iter().copied().map(usize::from)).into_iter().collect(),
    }
}

fn check(args: &BenchArgs, workloads: &[Workload]) -> Result<(), CliError> {
    let (members, loaders, sizes) = (&args.hosts.hosts, &args.hosts.load_hosts, sizes(args));
    let repeats = |hosts: &[HostName]| {
        BTreeSet::from_iter(hosts.iter().map(|host| &host.name)).len() < hosts.len()
    };
    let has_few_connections = !args.connections.is_empty()
        && workloads.iter().any(|load| load.connections < loaders.len());
    let mistakes = [
        (repeats(members) || repeats(loaders), "a host is listed twice"),
        (sizes.iter().any(|size| *size > members.len()), "--sizes needs more --hosts"),
        (
            args.accept_quorum.is_some_and(|quorum| usize::from(quorum) > sizes[0]),
            "--accept-quorum exceeds one of the --sizes",
        ),
        (has_few_connections, "each of the --load-hosts needs one of the --connections"),
        (args.follow > 0 && loaders.len() > 1, "--follow works with only one of --load-hosts"),
        (
            args.data
                .as_ref()
                .is_some_and(|path| path.to_str().is_none_or(|path| path.contains('\n'))),
            "--data must be one line of UTF-8",
        ),
    ];
    mistakes
        .into_iter()
        .find(|(is_made, _)| *is_made)
        .map_or(Ok(()), |(_, text)| Err(CliError::usage(text)))
}

/// Plans the steps, interleaving the cluster sizes. A single closed loop is followed by a search
/// for the highest rate.
fn plan(args: &BenchArgs, workloads: &[Workload]) -> Vec<Step> {
    let (load, p99_ms) = (&args.hosts.load_flags, args.ramp_p99_ms.unwrap_or(P99_MS));
    let ramp = [&load[..], &["--ramp".to_owned(), format!("--ramp-p99-ms={p99_ms}")]].concat();
    let mut rounds = Vec::from_iter(
        (1..=args.repeat)
            .map(|round| (format!("round {round}"), if args.ramp { &ramp } else { load })),
    );
    if !args.ramp && workloads.len() == 1 && args.rate.is_empty() && args.follow == 0 {
        rounds.push((format!("the highest rate within a p99 of {p99_ms} ms"), &ramp));
    }
    let BenchArgs { groups, logs, accept_quorum, preallocate_bytes, data, .. } = args;
    let names = [&args.hosts.hosts, &args.hosts.load_hosts]
        .map(|hosts| Vec::from_iter(hosts.iter().map(|host| (&host.name, host.address))));
    let setup = serde_json::json!([
        super::COMMIT,
        names,
        groups,
        logs,
        accept_quorum,
        preallocate_bytes,
        data
    ]);
    let placed = args.replicas.map(|count| format!(" --replicas={count}")).unwrap_or_default();
    let placed = placed + if args.hosts.insecure { " --insecure" } else { "" };
    let mut steps = Vec::new();
    for (round, flags) in rounds {
        for size in sizes(args) {
            let title = format!("{size} {}, {round}", if size == 1 { "node" } else { "nodes" });
            steps.push(Step {
                size,
                flags: flags.clone(),
                key: format!("{title} {setup} {}{placed}", flags.join(" ")),
                title,
            });
        }
    }
    steps
}

fn open(name: &HostName, args: &BenchArgs, stop: &Arc<AtomicBool>) -> Result<Host, HostError> {
    let ssh = Ssh {
        config: args.hosts.ssh_config.clone(),
        program: "/proc/self/exe".into(),
        architecture: Some(std::env::consts::ARCH),
        stop: stop.clone(),
        warn: |text| warning!("{text}"),
    };
    // A load host needs room only for the binary, and may lack the nodes' directory.
    let is_member = args.hosts.hosts.iter().any(|member| member.name == name.name);
    let data = args.data.as_deref().filter(|_| is_member).and_then(|path| path.to_str());
    let (session, reached) = Session::open(&ssh, &name.name, data.unwrap_or("/var/tmp"))?;
    let address = name.address.map(|address| address.to_string()).or(reached);
    let address =
        address.ok_or_else(|| session.fail("its address is unknown; name it as HOST=IP"))?;
    Host::new(session, address, args.hosts.port)
}

/// Checks the free space first, because the measurement itself could fill a shared disk.
fn check_disk(host: &mut Host, args: &BenchArgs) -> Result<(), HostError> {
    let needed = FREE_BYTES_MIN.max(args.preallocate_bytes.unwrap_or(0).saturating_mul(2));
    let Some(free) = host.current_free_bytes()?.filter(|free| *free < needed) else {
        return host.measure_disk().map(drop);
    };
    let [free, needed] = [free, needed].map(|size| bytes(size as f64));
    Err(host.session.fail(format!("its disk has {free} free, but needs {needed}; see --data")))
}

/// Returns the hosts that have passed their checks, and reports the others.
fn prepare(args: &BenchArgs, stop: &Arc<AtomicBool>) -> Vec<Host> {
    let (mut seen, members) = (BTreeSet::new(), &args.hosts.hosts);
    let names = Vec::from_iter(
        members.iter().chain(&args.hosts.load_hosts).filter(|host| seen.insert(&host.name)),
    );
    let report = |error: HostError| {
        if !stop.load(Ordering::Relaxed) {
            warning!("{error}")
        }
    };
    note!("checking the hosts, and copying loggos to them …");
    let mut hosts: Vec<Host> = std::thread::scope(|scope| {
        let opening = Vec::from_iter(
            names.into_iter().map(|name| scope.spawn(|| open(name, args, stop).map_err(report))),
        );
        opening
            .into_iter()
            .filter_map(|thread| thread.join().expect("it does not panic").ok())
            .collect()
    });
    let is_member = |host: &Host| members.iter().any(|member| member.name == host.session.name);
    if hosts.iter().filter(|host| is_member(host)).count() < sizes(args)[0] {
        return Vec::new();
    }
    // One at a time, because hosts may share their storage or a switch.
    hosts.retain_mut(|host| {
        if stop.load(Ordering::Relaxed) || !is_member(host) {
            return true;
        }
        note!("measuring the disk of {} …", host.session.name);
        check_disk(host, args).map_err(report).is_ok()
    });
    for index in (0..hosts.len()).take_while(|_| !stop.load(Ordering::Relaxed)) {
        // A single load host accepts no connections, and may be behind a firewall.
        if is_member(&hosts[index]) || args.hosts.load_hosts.len() > 1 {
            _ = check_link(&mut hosts, index, args.hosts.port).map_err(report);
        }
    }
    hosts
}

/// Measures the link to a host from the one before it. If that fails, the fault may be at either
/// end, so a second host tries before this one is left out.
fn check_link(hosts: &mut [Host], index: usize, port: u16) -> Result<(), HostError> {
    let others = (0..index).rev().chain((index + 1..hosts.len()).rev());
    let others = Vec::from_iter(others.filter(|other| !hosts[*other].session.has_failed()).take(2));
    let mut tried = Vec::new();
    for other in others {
        let [from, to] = hosts.get_disjoint_mut([other, index]).expect("the hosts differ");
        note!("measuring the link from {} to {} …", from.session.name, to.session.name);
        match from.measure_link(to, port) {
            Err(error) if from.session.has_failed() => warning!("{error}"),
            Err(HostError::Failed(..)) if !to.session.has_failed() => {
                tried.push(from.session.name.clone())
            }
            measured => return measured.map(drop),
        }
    }
    if tried.is_empty() {
        return Ok(());
    }
    let (others, at) = (tried.join(" and "), hosts[index].at(port));
    Err(hosts[index].session.fail(format!(
        "{others} cannot reach it at {at}; open the firewall, change --port, or use HOST=IP"
    )))
}

fn measure(
    step: &Step,
    hosts: &[Host],
    args: &BenchArgs,
    workloads: &[Workload],
    earlier: &[Value],
) -> Result<Vec<Value>, CliError> {
    let working = |names: &[HostName]| {
        let found = names
            .iter()
            .filter_map(|name| hosts.iter().find(|host| host.session.name == name.name));
        Vec::from_iter(found.filter(|host| !host.session.has_failed()))
    };
    let members = working(&args.hosts.hosts);
    let loaders = match &args.hosts.load_hosts[..] {
        [] => Vec::from_iter(members.last().copied()),
        names => working(names),
    };
    let members = members.get(..step.size).filter(|_| !loaders.is_empty());
    let members =
        members.ok_or_else(|| CliError::failed("too few hosts are left for this step"))?;
    let cluster = Deployment { setup: setup(args, members), members: members.to_vec(), loaders };
    let flags = [&step.flags[..], &[format!("--logs={}", workloads[0].logs)]].concat();
    let place = |()| args.replicas.map_or(Ok(()), |replicas| cluster.place(replicas));
    let measured = cluster.found().and_then(place).and_then(|()| cluster.measure(&flags));
    let mut reports = measured.map_err(CliError::failed)?.reports;
    if let Some(flags) = higher_rates(&flags, &reports, earlier) {
        reports.extend(cluster.measure(&flags).map_err(CliError::failed)?.reports);
    }
    let named = args.hosts.hosts.iter().take(step.size).chain(&args.hosts.load_hosts);
    let used = || cluster.members.iter().chain(&cluster.loaders);
    let absent = named.filter(|name| used().all(|host| host.session.name != name.name));
    let absent = Vec::from_iter(
        absent.map(|host| format!("it ran without {}, which had failed", host.name).into()),
    );
    for report in &mut reports {
        report["command"] = super::command_line().into();
        report["data"] = serde_json::json!(args.data);
        report["warnings"]
            .as_array_mut()
            .expect("every report has them")
            .extend_from_slice(&absent);
    }
    Ok(reports)
}

/// A low p99 limit ends a search far below the cluster's capacity. Returns the flags for runs at
/// higher rates, which complete the plot of latency against offered load.
fn higher_rates(flags: &[String], search: &[Value], earlier: &[Value]) -> Option<Vec<String>> {
    let first = search.first().filter(|first| first["knee"].is_object())?;
    let closed = earlier.iter().rfind(|run| {
        run["pace"].is_null() && run["cluster"]["nodes"] == first["cluster"]["nodes"]
    })?;
    let capacity = closed["appends"]["records_per_s"].as_f64()?;
    let tried =
        search.iter().filter_map(|run| run["workload"]["rate_per_s"].as_f64()).fold(1.0, f64::max);
    let rates = [0.3, 0.5, 0.7, 0.9].map(|share| (share * capacity).round());
    let rates = Vec::from_iter(rates.iter().filter(|rate| **rate > tried).map(f64::to_string));
    let mut flags =
        Vec::from_iter(flags.iter().filter(|flag| !flag.starts_with("--ramp")).cloned());
    // A search has its own defaults for these.
    for (flag, field) in
        [("--inflight", "inflight"), ("--duration", "duration_s"), ("--warmup", "warmup_s")]
    {
        if !flags.iter().any(|given| given.starts_with(flag)) {
            flags.push(format!("{flag}={}", first["workload"][field]));
        }
    }
    flags.push(format!("--rate={}", rates.join(",")));
    (!rates.is_empty()).then_some(flags)
}

fn setup(args: &BenchArgs, members: &[&Host]) -> Setup {
    let room = members.iter().map(|host| host.free_bytes() / 4).min().unwrap_or_default();
    let io = args.hosts.load_flags.iter().filter(|flag| flag.starts_with("--io="));
    Setup {
        port: args.hosts.port,
        groups: args.groups,
        preallocate_bytes: args.preallocate_bytes.unwrap_or(PREALLOCATE_BYTES.min(room)),
        retention_bytes: Some(room),
        accept_quorum: args.accept_quorum.map(usize::from),
        serve_flags: io.cloned().collect(),
        is_insecure: args.hosts.insecure,
    }
}

fn show(report: &Value) {
    let done = &report[if report["workload"]["append_percent"] == 0 { "reads" } else { "appends" }];
    let [rate, p99] = [&done["per_s"], &done["latency_us"]["p99"]]
        .map(|figure| count(figure.as_f64().unwrap_or_default()));
    note!(
        "  {rate}/s with a p99 of {p99} us, limited by {}",
        report["limited_by"].as_str().unwrap_or_default()
    );
}
