//! Loads a key-value store from one thread, over one connection.

use std::time::{Duration, Instant};

use loggos_client::kv::{KeyRange, KeySpace};
use loggos_client::{Client, ClientOptions};
use serde::Serialize;
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinSet, LocalSet};

use crate::error::Error;
use crate::os::host::Stop;

type Fallible<T> = Result<T, Box<dyn std::error::Error>>;

/// Puts and gets cycle through this many keys.
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
pub const FILL_VALUE_BYTES: usize = 1024;
/// The watched key is put this often.
const EVENT_INTERVAL: Duration = Duration::from_millis(100);
/// How long a load may take beyond its duration.
const OVERTIME_MAX: Duration = Duration::from_mins(10);

#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    Native,
    /// The API of etcd, served by etcd or by Loggos.
    Grpc,
}

#[derive(Clone, Copy, Debug)]
pub enum Load {
    Put(Duration),
    Get(Duration),
    /// Every task watches the same key.
    Watch(Duration),
    /// Puts this many new keys, however long that takes.
    Fill(u64),
}

impl Load {
    fn duration(self) -> Duration {
        match self {
            Load::Put(time) | Load::Get(time) | Load::Watch(time) => time,
            Load::Fill(_) => Duration::ZERO,
        }
    }
}

#[derive(Debug, PartialEq, Serialize)]
pub struct Measured {
    pub per_s: f64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl Measured {
    fn new(mut latencies: Vec<Duration>, elapsed: Duration) -> Option<Measured> {
        latencies.sort();
        let last = latencies.len().checked_sub(1)?;
        let [p50_us, p99_us, max_us] =
            [50, 99, 100].map(|percent| latencies[last * percent / 100].as_micros() as f64);
        let per_s = (latencies.len() as f64 / elapsed.as_secs_f64()).round();
        Some(Measured { per_s, p50_us, p99_us, max_us })
    }
}

pub fn runtime() -> Result<Runtime, Error> {
    Builder::new_current_thread().enable_all().build().map_err(Error::system("starting a runtime"))
}

/// Runs `load` on a new connection, with `tasks` calls in flight or as many watchers.
pub fn run(
    protocol: Protocol,
    address: &str,
    load: Load,
    tasks: usize,
    stop: &Stop,
) -> Result<Measured, Error> {
    let work = async { measure(Store::connect(protocol, address).await?, load, tasks).await };
    let stopped = async {
        while !stop.is_set() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let failed =
        |why: &dyn std::fmt::Display| Error::Failed(format!("{load:?} at {address}: {why}"));
    LocalSet::new().block_on(&runtime()?, async {
        tokio::select! {
            measured = work => measured.map_err(|why| failed(&why)),
            () = tokio::time::sleep(load.duration() + OVERTIME_MAX) => Err(failed(&"timed out")),
            () = stopped => Err(Error::Interrupted),
        }
    })
}

async fn measure(mut store: Store, load: Load, count: usize) -> Fallible<Measured> {
    store.put("first".to_owned(), Vec::new()).await?;
    let (mut tasks, began) = (JoinSet::new(), Instant::now());
    if let Load::Watch(time) = load {
        let events = time.div_duration_f64(EVENT_INTERVAL) as usize;
        for _ in 0..count {
            tasks.spawn_local(store.clone().watch(events, began));
        }
        // A watcher that is not registered by then misses an event, and the run times out.
        tokio::time::sleep(Duration::from_secs(3)).await;
        for _ in 0..events {
            store.put("watched".to_owned(), began.elapsed().as_nanos().to_string().into()).await?;
            tokio::time::sleep(EVENT_INTERVAL).await;
        }
    } else {
        for first in 0..count as u64 {
            tasks.spawn_local(store.clone().call(load, first, count, began + load.duration()));
        }
    }
    let latencies = tasks.join_all().await.into_iter().collect::<Fallible<Vec<_>>>()?.concat();
    Ok(Measured::new(latencies, began.elapsed()).ok_or("no call was made")?)
}

#[derive(Clone)]
enum Store {
    Native(KeySpace),
    Grpc(Box<etcd_client::Client>),
}

impl Store {
    async fn connect(protocol: Protocol, address: &str) -> Fallible<Store> {
        Ok(match protocol {
            Protocol::Native => {
                let options = ClientOptions { inflight_max: 4096, ..ClientOptions::default() };
                let client = Client::connect([address], options).await?;
                Store::Native(KeySpace::open(&client, "default").await?)
            }
            Protocol::Grpc => {
                Store::Grpc(Box::new(etcd_client::Client::connect([address], None).await?))
            }
        })
    }

    async fn put(&mut self, key: String, value: Vec<u8>) -> Fallible<()> {
        match self {
            Store::Native(space) => drop(space.put(key, value).await?),
            Store::Grpc(client) => drop(client.put(key, value, None).await?),
        }
        Ok(())
    }

    async fn get(&mut self, key: String) -> Fallible<()> {
        let is_found = match self {
            Store::Native(space) => space.get(key).await?.is_some(),
            Store::Grpc(client) => client.get(key, None).await?.count() == 1,
        };
        if is_found { Ok(()) } else { Err("a key is missing".into()) }
    }

    /// Returns the delay of each event after its put. Each value holds the time of its put.
    async fn watch(self, events: usize, began: Instant) -> Fallible<Vec<Duration>> {
        let mut delays = Vec::new();
        let delay = |value: &[u8]| -> Fallible<Duration> {
            Ok(began.elapsed() - Duration::from_nanos(str::from_utf8(value)?.parse()?))
        };
        match self {
            Store::Native(space) => {
                let from = space.status().await?.header.revision.next();
                let mut watch = space.watch(KeyRange::key("watched"), from);
                while delays.len() < events {
                    for event in watch.next().await? {
                        delays.push(delay(&event.kv.value)?);
                    }
                }
            }
            Store::Grpc(mut client) => {
                let mut stream = client.watch("watched", None).await?;
                while delays.len() < events {
                    let response = stream.message().await?.ok_or("the watch has ended")?;
                    for kv in response.events().iter().filter_map(|event| event.kv()) {
                        delays.push(delay(kv.value())?);
                    }
                }
            }
        }
        Ok(delays)
    }

    /// Makes the calls numbered `first`, `first + step` and so on. Returns their latencies.
    async fn call(
        mut self,
        load: Load,
        first: u64,
        step: usize,
        end: Instant,
    ) -> Fallible<Vec<Duration>> {
        let mut latencies = Vec::new();
        for number in (first..).step_by(step) {
            let (invoked, key) = (Instant::now(), format!("key-{:08}", number * 7919 % KEYS));
            match load {
                Load::Fill(keys) if number < keys => {
                    self.put(format!("fill-{number}"), vec![7; FILL_VALUE_BYTES]).await?;
                }
                // Concurrent puts go on until every key exists, so that the gets find it.
                Load::Put(_) if invoked < end || (step > 1 && number < KEYS) => {
                    self.put(key, vec![7; VALUE_BYTES]).await?;
                }
                Load::Get(_) if invoked < end => self.get(key).await?,
                _ => break,
            }
            latencies.push(invoked.elapsed());
        }
        Ok(latencies)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_taken_from_the_sorted_latencies() {
        let latencies = (1..=200).rev().map(Duration::from_micros).collect();
        let expected = Measured { per_s: 50.0, p50_us: 100.0, p99_us: 198.0, max_us: 200.0 };
        assert_eq!(Measured::new(latencies, Duration::from_secs(4)), Some(expected));
        assert_eq!(Measured::new(Vec::new(), Duration::from_secs(4)), None);
    }
}
