//! Background work: deleted basins, delete-on-empty, and changes that a crashed gateway left
//! unfinished.
//!
//! Every gateway runs a sweeper. Each step is safe to run twice, even concurrently.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::catalog::{BASINS, Entry, Phase, Stream, View, stream_key};
use super::clock::{self, now_ms};
use super::error::S2Result;
use super::store::{Store, StreamRef, nonce};

const INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of entries per sweep. The next sweep continues after them.
const ENTRIES_MAX: usize = 1000;

/// Sweeps periodically until the gateway's runtime ends.
pub(super) async fn run(store: Arc<Store>) {
    let mut after = String::new();
    loop {
        // Read the clock regularly, so that an idle gateway also detects clock jumps.
        clock::read();
        if timeout(INTERVAL, store.sweep.notified()).await.is_ok() {
            // A basin was deleted. Restart from the beginning, because basin keys sort first.
            after.clear();
        }
        let entries = store.catalog.read(|view| {
            let entries = view.range("", &after).take(ENTRIES_MAX);
            Ok(entries.map(|(key, entry)| (key.to_owned(), entry.clone())).collect::<Vec<_>>())
        });
        match entries.await {
            Ok(entries) => {
                after =
                    entries.get(ENTRIES_MAX - 1).map(|(key, _)| key.clone()).unwrap_or_default();
                sweep(&store, entries).await;
            }
            // The cluster may not be there yet. Requests report that.
            Err(error) => tracing::debug!(?error, "the S2 catalog cannot be read"),
        }
    }
}

async fn sweep(store: &Store, entries: Vec<(String, Entry)>) {
    for (key, entry) in entries {
        let swept = match entry {
            Entry::Basin(basin) if basin.deleted_ms.is_some() => delete_basin(store, &key).await,
            Entry::Basin(_) => Ok(()),
            Entry::Stream(entry) => {
                let stream = StreamRef { key: key.clone(), id: entry.id };
                match entry.phase {
                    Phase::Active => delete_if_empty(store, &stream, &entry).await,
                    _ => store.settle(&stream).await,
                }
            }
        };
        if let Some(error) = swept.err().filter(|error| !error.is_gone()) {
            tracing::warn!(
                key,
                ?error,
                "failed to clean up an entry of the S2 catalog; the next sweep will retry"
            );
        }
    }
}

/// Deletes a basin and its streams. This terminates, because the basin accepts no new streams.
async fn delete_basin(store: &Store, key: &str) -> S2Result<()> {
    let name = key.trim_start_matches(BASINS);
    let streams = stream_key(name, "");
    let next_step = |view: &View| {
        // Another gateway may have finished the deletion, and a new basin may reuse the name.
        let is_deleted = view.basin(name).is_ok_and(|basin| basin.deleted_ms.is_some());
        let stream = view.range(&streams, "").next().filter(|_| is_deleted);
        let stream = stream
            .and_then(|(key, _)| Some(StreamRef { key: key.to_owned(), id: view.stream(key)?.id }));
        Ok((view.get(key).filter(|_| !is_deleted || stream.is_some()).cloned(), stream))
    };
    while let Some(stream) = store.catalog.update(key, next_step).await? {
        store.delete(&stream).await?;
    }
    Ok(())
}

async fn delete_if_empty(store: &Store, stream: &StreamRef, entry: &Stream) -> S2Result<()> {
    let age_s = entry.config.delete_on_empty.as_ref().map_or(0, |config| config.min_age_secs);
    let is_young =
        |(_, since_ms): (u64, u64)| !clock::read().has_passed(Duration::from_secs(age_s), since_ms);
    if age_s == 0 || entry.empty_since.is_some_and(is_young) {
        return Ok(());
    }
    let log = store.find_log(stream).await?;
    let (first, tail) = log.map_or((0, 0), |log| (log.status.first, log.status.tail));
    if first < tail {
        return Ok(());
    }
    let edited = store.edit(stream, |now| match now.empty_since {
        _ if now != entry => {}
        Some((then, _)) if then == tail => now.phase = Phase::Expiring { nonce: nonce(), tail },
        _ => now.empty_since = Some((tail, now_ms())),
    });
    edited.await?;
    store.settle(stream).await
}
