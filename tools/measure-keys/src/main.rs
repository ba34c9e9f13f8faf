//! Loads a key-value store from one thread, and prints one line of JSON.
//!
//! `measure-keys native|grpc ADDRESS put|get|fill|watch COUNT SECONDS`, called by `run`. COUNT is
//! the calls in flight; for `watch`, the watchers of one key.

use std::error::Error;
use std::time::{Duration, Instant};

use loggos_client::kv::{KeyRange, KeySpace};
use loggos_client::{Client, ClientOptions};
use tokio::task::{JoinSet, LocalSet};

type Fallible<T> = Result<T, Box<dyn Error>>;

/// Puts and gets go round so many keys, each with a value of this size.
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 256;
/// `fill` puts so many keys of 1 KiB, whatever time that takes: 1 GiB.
const FILL_KEYS: u64 = 1 << 20;
/// The watchers' key is put this often.
const EVENT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone)]
enum Store {
    Native(KeySpace),
    Grpc(Box<etcd_client::Client>),
}

impl Store {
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

    /// How long after their puts the events came. Each value tells when it was put.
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

    /// The calls with the numbers `first`, `first + step` and so on.
    async fn call(
        mut self,
        load: String,
        first: u64,
        step: usize,
        end: Instant,
    ) -> Fallible<Vec<Duration>> {
        let mut latencies = Vec::new();
        for number in (first..).step_by(step) {
            let (invoked, key) = (Instant::now(), format!("key-{:08}", number * 7919 % KEYS));
            match &*load {
                "fill" if number < FILL_KEYS => {
                    self.put(format!("fill-{number}"), vec![7; 1024]).await?
                }
                // Each key is put, so that the gets find it.
                "put" if invoked < end || (step > 1 && number < KEYS) => {
                    self.put(key, vec![7; VALUE_BYTES]).await?
                }
                "get" if invoked < end => self.get(key).await?,
                _ => break,
            }
            latencies.push(invoked.elapsed());
        }
        Ok(latencies)
    }
}

async fn measure(mut store: Store, load: &str, count: usize, time: Duration) -> Fallible<()> {
    store.put("first".to_owned(), Vec::new()).await?;
    let (mut tasks, began) = (JoinSet::new(), Instant::now());
    if load == "watch" {
        let events = time.div_duration_f64(EVENT_INTERVAL) as usize;
        (0..count).for_each(|_| drop(tasks.spawn_local(store.clone().watch(events, began))));
        // A watcher that is not there by then waits in vain, and the run fails.
        tokio::time::sleep(Duration::from_secs(3)).await;
        for _ in 0..events {
            store.put("watched".to_owned(), began.elapsed().as_nanos().to_string().into()).await?;
            tokio::time::sleep(EVENT_INTERVAL).await;
        }
    } else {
        for first in 0..count as u64 {
            tasks.spawn_local(store.clone().call(load.to_owned(), first, count, began + time));
        }
    }
    let mut all = tasks.join_all().await.into_iter().collect::<Fallible<Vec<_>>>()?.concat();
    let per_s = all.len() as f64 / began.elapsed().as_secs_f64();
    all.sort();
    let [p50, p99, max] = [50, 99, 100].map(|part| all[(all.len() - 1) * part / 100].as_micros());
    println!(r#"{{"per_s": {per_s:.0}, "p50_us": {p50}, "p99_us": {p99}, "max_us": {max}}}"#);
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Fallible<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [protocol, address, load, count, seconds] = &arguments[..] else {
        return Err("give: native|grpc ADDRESS put|get|fill|watch COUNT SECONDS".into());
    };
    let store = if protocol == "native" {
        let options = ClientOptions { inflight_max: 4096, ..ClientOptions::default() };
        Store::Native(KeySpace::open(&Client::connect([address], options).await?, "default").await?)
    } else {
        Store::Grpc(Box::new(etcd_client::Client::connect([address], None).await?))
    };
    let time = Duration::from_secs(seconds.parse()?);
    LocalSet::new().run_until(measure(store, load, count.parse()?, time)).await
}
