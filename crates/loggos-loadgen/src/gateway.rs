//! An append workload through gateways: `bench --protocol s2`, `s2-unary`, `http` or `kafka`.
//!
//! Called by `cli` instead of `bench`, and collects the same statistics. It uses only public APIs,
//! so it can also measure other servers. Appends are never retried: a lost response counts as an
//! unknown outcome.

mod api;
mod appender;
mod follower;
mod http;
mod kafka;
mod setup;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;
use std::time::SystemTime;

use futures_util::future::try_join_all;

pub(crate) use api::GatewayError;
pub use api::{Protocol, STAMP_BYTES};

use super::clock::Nanos;
use super::collect::{Collector, INTERVALS_QUEUED_MAX};
use super::run::{Observer, RunOptions, RunResult};
use super::stats::Phases;
use super::worker::worker_count;
use api::Endpoint;
use appender::Appender;
use follower::Followers;

/// Runs the load against the gateways at `options.addresses`. Setting `stop` ends it early.
///
/// # Errors
/// When a gateway cannot be reached, or refuses the logs.
pub fn run(
    options: &RunOptions,
    protocol: Protocol,
    observer: &mut dyn Observer,
    stop: &Arc<AtomicBool>,
) -> Result<RunResult, GatewayError> {
    let RunOptions { workload, addresses, credentials, .. } = options;
    // Use one gateway per log: S2 appends are fastest if all writers of a stream share it.
    let name = |index: usize| match protocol {
        Protocol::Kafka => kafka::topic_name(index, workload.logs),
        _ => format!("bench-{index:04}"),
    };
    let places = (0..workload.logs).map(name).zip(addresses.iter().cycle());
    if protocol == Protocol::Kafka {
        let topics = places.map(|(name, address)| kafka::Topic::new(address, credentials, name));
        run_on(&Vec::from_iter(topics), options, observer, stop)
    } else {
        let logs =
            places.map(|(name, address)| http::Log::new(protocol, address, credentials, name));
        run_on(&logs.collect::<Result<Vec<_>, _>>()?, options, observer, stop)
    }
}

fn run_on(
    logs: &[impl Endpoint],
    options: &RunOptions,
    observer: &mut dyn Observer,
    stop: &Arc<AtomicBool>,
) -> Result<RunResult, GatewayError> {
    let RunOptions { workload, cpus, .. } = options;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(worker_count(workload.connections, *cpus));
    let runtime = runtime.enable_all().build()?;
    let (links, events) = runtime.block_on(setup::set_up(logs, workload))?;

    let (phases, began) = (Phases::of(workload, Nanos::now()), SystemTime::now() + workload.warmup);
    let followers = Followers::start(&runtime, events, workload, phases);
    let (sender, intervals) = sync_channel(INTERVALS_QUEUED_MAX);
    let appenders = links.into_iter().enumerate().map(|(index, (log, link))| {
        let appender = Appender::new(workload, phases, index, log.clone());
        runtime.spawn(appender.run(link, sender.clone(), stop.clone()))
    });
    let appenders: Vec<_> = appenders.collect();
    drop(sender);
    let mut collector = Collector::new(workload, phases, appenders.len());
    let cpu = collector.collect(&intervals, observer);

    let ended = runtime.block_on(try_join_all(appenders)).map_err(std::io::Error::from)?;
    let (results, appended): (Vec<_>, Vec<u64>) = ended.into_iter().unzip();
    let of_log = |index| appended.iter().skip(index % logs.len()).step_by(logs.len()).sum();
    let follow = runtime.block_on(followers.finish(workload, of_log));
    Ok(RunResult { follow, ..collector.finish(results, began, cpu) })
}
