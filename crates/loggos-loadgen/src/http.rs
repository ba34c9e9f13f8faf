//! An append workload over HTTP/2: `bench --protocol s2`, `s2-unary` or `http`.
//!
//! Called by `cli` instead of `bench`, and collects the same statistics. It uses only public APIs,
//! so it can also measure other S2 servers. Appends are never retried: a lost response counts as an
//! unknown outcome.

mod api;
mod appender;
mod follower;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::sync_channel;
use std::time::SystemTime;

use futures_util::future::try_join_all;
use tokio::time::timeout;

pub(crate) use api::HttpError;
pub use api::{Protocol, STAMP_BYTES};

use super::clock::Nanos;
use super::collect::{Collector, INTERVALS_QUEUED_MAX};
use super::run::{Observer, RunOptions, RunResult};
use super::stats::Phases;
use super::worker::{DRAIN_TIMEOUT, worker_count};
use api::Log;
use appender::{Appender, Link};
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
) -> Result<RunResult, HttpError> {
    let RunOptions { workload, addresses, credentials, cpus, .. } = options;
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(worker_count(workload.connections, *cpus));
    let runtime = runtime.enable_all().build()?;
    // The writers of an S2 stream are fastest through one gateway.
    let log =
        |index: usize| Log::new(protocol, &addresses[index % addresses.len()], credentials, index);
    let logs: Vec<Log> = (0..workload.logs).map(log).collect::<Result<_, _>>()?;
    let in_turn = |count| logs.iter().cycle().take(count);
    let (links, events) = runtime.block_on(async {
        let (mut links, mut events) = (Vec::new(), Vec::new());
        for log in &logs {
            timeout(DRAIN_TIMEOUT, log.create()).await??;
        }
        for log in in_turn(workload.connections) {
            links.push((log, timeout(DRAIN_TIMEOUT, Link::open(log)).await??));
        }
        for log in in_turn(workload.follow) {
            events.push(timeout(DRAIN_TIMEOUT, log.follow()).await??);
        }
        Ok::<_, HttpError>((links, events))
    })?;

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
