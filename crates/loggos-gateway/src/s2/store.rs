//! Streams and their logs: keeps each log consistent with the catalog.
//!
//! Handlers, sequencers and the sweeper use it. A stream gets its log when it is first used. Every
//! change goes to the catalog first, as a [`Phase`], and to the log second. So any gateway can
//! finish a change that a crashed gateway began.

use std::sync::Arc;

use loggos_client::{
    AppendError, Client, ClientError, FenceToken, LogConfig, LogId, LogStatus, Position, ReadLevel,
    ReadOptions, Record, Retention,
};
use s2_api::v1::config::RetentionPolicy;
use s2_api::v1::error::ErrorCode;
use s2_common::config::{BasinConfig, OptionalStreamConfig};
use tokio::sync::Notify;

use super::catalog::{Basin, Catalog, Entry, Phase, Stream, View, basin_of};
use super::clock::now_ms;
use super::error::{S2Error, S2Result};
use crate::common::app::App;

/// How many characters of a stream's name appear in its log's name, to help operators.
const NAME_CHARS_MAX: usize = 128;
pub(super) const DEFAULT_STORAGE_CLASS: &str = "express";
/// A storage class is kept and shown, and has no effect.
const STORAGE_CLASSES: [&str; 2] = [DEFAULT_STORAGE_CLASS, "standard"];
/// The maximum number of attempts at an operation that conflicts with concurrent changes.
const ATTEMPTS_MAX: usize = 16;

/// Returns a random number. `RandomState` is seeded by the kernel, so gateways do not collide.
pub(super) fn nonce() -> u64 {
    std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), now_ms())
}

pub(super) fn check_storage_class(config: &OptionalStreamConfig) -> S2Result<()> {
    let is_known = config.storage_class.as_deref().is_none_or(|of| STORAGE_CLASSES.contains(&of));
    is_known.then_some(()).ok_or_else(|| S2Error::invalid("there is no such storage class"))
}

/// A new stream with these settings, and otherwise those of its basin.
pub(super) fn new_stream(basin: &Basin, config: OptionalStreamConfig) -> S2Result<Stream> {
    check_storage_class(&config)?;
    let mut config =
        config.merge(BasinConfig::try_from(basin.config.clone())?.default_stream_config);
    config.storage_class.get_or_insert(DEFAULT_STORAGE_CLASS.into());
    Ok(Stream { id: nonce(), created_ms: now_ms(), config: config.into(), ..Stream::default() })
}

fn retention_of(stream: &Stream) -> Retention {
    match stream.config.retention_policy {
        Some(RetentionPolicy::Age(age_s)) => {
            Retention { age_s: Some(age_s), ..Retention::default() }
        }
        _ => Retention::default(),
    }
}

/// Identifies one incarnation of a stream. A recreated stream has the same key but a new id.
#[derive(Clone, Debug)]
pub(super) struct StreamRef {
    pub key: String,
    pub id: u64,
}

impl StreamRef {
    fn log_name(&self) -> String {
        let basin = basin_of(&self.key);
        let name = self.key.chars().skip(basin.len() + 1).take(NAME_CHARS_MAX);
        let name: String = name.map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        format!("s2/{basin}/{name}.{:016x}", self.id)
    }

    fn find_in<'a>(&self, view: &'a View) -> S2Result<&'a Stream> {
        view.stream(&self.key).filter(|stream| stream.id == self.id).ok_or_else(S2Error::no_stream)
    }
}

/// A client of a stream's log, with the log's status at the time of the lookup.
#[derive(Debug)]
pub(super) struct StreamLog {
    pub client: Client,
    pub status: LogStatus,
}

impl StreamLog {
    /// Fences out every sequencer that started before the log was looked up. Returns the new fence
    /// and the tail at that point, or `None` if another gateway has set a higher fence.
    pub(super) async fn raise_fence(&self) -> S2Result<Option<(FenceToken, u64)>> {
        let fence = FenceToken(self.status.fence.saturating_add(1));
        match self.client.fence(fence).await {
            Err(AppendError::Fenced { .. }) => Ok(None),
            tail => Ok(Some((fence, tail?.0))),
        }
    }

    /// The record before `end`, unless it was trimmed.
    pub(super) async fn record_before(&self, end: u64) -> S2Result<Option<Record>> {
        let Some(position) = end.checked_sub(1) else { return Ok(None) };
        let options = ReadOptions { records_max: 1, ..ReadOptions::default() };
        match self
            .client
            .clone()
            .with_lost_records()
            .try_read(Position(position), options)
            .await
            .map_err(ClientError::from)
        {
            Err(ClientError::Trimmed { .. }) => Ok(None),
            batch => Ok(batch?.iter().next()),
        }
    }
}

/// The purpose of a stream lookup, with the settings to use if the basin creates the stream
/// automatically. `None` means that the caller's token does not permit the creation.
#[derive(Clone, Debug)]
pub(super) enum Access {
    Append(Option<OptionalStreamConfig>),
    Read(Option<OptionalStreamConfig>),
}

#[derive(Debug)]
pub(super) struct Store {
    pub app: Arc<App>,
    pub catalog: Catalog,
    /// Wakes the sweeper early.
    pub sweep: Notify,
}

impl Store {
    pub(super) fn new(app: Arc<App>) -> Store {
        Store { catalog: Catalog::new(app.clone()), app, sweep: Notify::new() }
    }

    /// Looks up the current stream with this key, creating it if the basin and `access` allow.
    pub(super) async fn resolve(&self, key: &str, access: &Access) -> S2Result<StreamRef> {
        let id = self.catalog.update(key, |view| {
            let basin = view.live_basin(basin_of(key))?;
            let (creates, config) = match access {
                Access::Append(config) => (basin.config.create_stream_on_append, config),
                Access::Read(config) => (basin.config.create_stream_on_read, config),
            };
            let stream = match view.live_stream(key)? {
                Some(stream) => stream.clone(),
                None if creates => {
                    let why = "the stream does not exist, and the token does not permit this \
                               request to create it";
                    let denied = || S2Error::new(ErrorCode::PermissionDenied, why);
                    new_stream(basin, config.clone().ok_or_else(denied)?)?
                }
                None => return Err(S2Error::no_stream()),
            };
            let id = stream.id;
            Ok((Some(Entry::Stream(stream)), id))
        });
        Ok(StreamRef { key: key.to_owned(), id: id.await? })
    }

    /// Runs `operation` on the stream with this key. Trying the cached stream first is safe: if it
    /// was deleted, its log is gone too, and the key is looked up again.
    pub(super) async fn with_stream<T, F: Future<Output = S2Result<T>>>(
        &self,
        key: &str,
        access: &Access,
        operation: impl Fn(StreamRef) -> F,
    ) -> S2Result<T> {
        let cached = self.catalog.cached().live_stream(key).map(|of| of.map(|stream| stream.id));
        if let Ok(Some(id)) = cached {
            match operation(StreamRef { key: key.to_owned(), id }).await {
                Err(error) if error.is_gone() => {}
                result => return result,
            }
        }
        operation(self.resolve(key, access).await?).await
    }

    /// The stream's entry as it is now, unless it is being deleted.
    pub(super) async fn live_entry(&self, stream: &StreamRef) -> S2Result<Stream> {
        let entry = self.catalog.read(|view| {
            let entry = stream.find_in(view)?;
            view.live_stream(&stream.key)?;
            Ok(entry.clone())
        });
        entry.await
    }

    /// Looks at the stream's entry as this gateway last saw it.
    pub(super) fn peek<T>(&self, stream: &StreamRef, look: impl FnOnce(&Stream) -> T) -> Option<T> {
        stream.find_in(&self.catalog.cached()).ok().map(look)
    }

    /// Changes the stream's entry, and returns it.
    pub(super) async fn edit(
        &self,
        stream: &StreamRef,
        change: impl Fn(&mut Stream),
    ) -> S2Result<Stream> {
        let edited = self.catalog.update(&stream.key, |view| {
            let mut entry = stream.find_in(view)?.clone();
            change(&mut entry);
            Ok((Some(Entry::Stream(entry.clone())), entry))
        });
        edited.await
    }

    /// Moves the stream from one phase to another, unless it has left the first.
    pub(super) async fn advance(&self, of: &StreamRef, from: Phase, to: Phase) -> S2Result<Stream> {
        self.edit(of, |entry| entry.phase = if entry.phase == from { to } else { entry.phase })
            .await
    }

    pub(super) async fn find_log(&self, stream: &StreamRef) -> S2Result<Option<StreamLog>> {
        let client = self.app.client().await?;
        let found = client.find_log(&stream.log_name(), ReadLevel::ReadIndex).await?;
        Ok(found.map(|status| StreamLog { client: client.of_log(LogId(status.log)), status }))
    }

    /// The stream's log, which is created if this is its first use.
    pub(super) async fn open_log(&self, stream: &StreamRef) -> S2Result<StreamLog> {
        if let Some(log) = self.find_log(stream).await? {
            return Ok(log);
        }
        let retention = retention_of(&self.live_entry(stream).await?);
        let client = self.app.client().await?;
        let config = LogConfig { retention, ..LogConfig::named(&stream.log_name()) };
        let log = client.create_log(&config).await?;
        // Another gateway may have deleted the stream meanwhile, and found no log to delete.
        let phase = self.catalog.read(|view| Ok(stream.find_in(view).ok().map(|of| of.phase)));
        if let None | Some(Phase::Deleting { .. }) = phase.await? {
            client.delete_log(log).await?;
        }
        self.find_log(stream).await?.ok_or_else(S2Error::no_stream)
    }

    /// Applies the stream's retention to its log. A slow gateway could write an outdated value, so
    /// the catalog is checked again after each write.
    pub(super) async fn sync_retention(
        &self,
        stream: &StreamRef,
        log: &StreamLog,
        entry: &Stream,
    ) -> S2Result<()> {
        let (mut set, mut wanted) = (log.status.retention, retention_of(entry));
        for _ in 0..ATTEMPTS_MAX {
            if set == wanted {
                return Ok(());
            }
            log.client.force_retention(wanted).await?;
            set = wanted;
            wanted = self.catalog.read(|view| stream.find_in(view).map(retention_of)).await?;
        }
        Err(changes_too_often())
    }

    /// Carries out a trim command, even if another gateway has taken the stream since.
    pub(super) async fn trim(&self, stream: &StreamRef, before: u64) -> S2Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let log = self.find_log(stream).await?.filter(|log| log.status.first < before);
            let Some(StreamLog { client, status }) = log else { return Ok(()) };
            match client.trim_unchecked(Position(before), Some(FenceToken(status.fence))).await {
                Err(ClientError::Server { code: loggos_client::ErrorCode::Fenced, .. }) => {}
                trimmed => return Ok(trimmed.map(drop)?),
            }
        }
        Err(changes_too_often())
    }

    /// Completes the stream's pending work, until it is active or deleted.
    pub(super) async fn settle(&self, stream: &StreamRef) -> S2Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            match self.settle_phase(stream).await {
                Ok(Phase::Active) => return Ok(()),
                Ok(_) => {}
                Err(error) => return if error.is_gone() { Ok(()) } else { Err(error) },
            }
        }
        Err(changes_too_often())
    }

    /// Does the work of the current phase, and returns the next phase.
    async fn settle_phase(&self, stream: &StreamRef) -> S2Result<Phase> {
        let entry = self.catalog.read(|view| stream.find_in(view).cloned()).await?;
        // Look up the log after the catalog, so any sequencer that fences later sees this phase.
        let log = self.find_log(stream).await?;
        let deleting = Phase::Deleting { since_ms: now_ms() };
        let next = match (entry.phase, log) {
            (Phase::Active, _) => return Ok(Phase::Active),
            (Phase::Reconfiguring { .. }, None) => Phase::Active,
            (Phase::Reconfiguring { .. }, Some(log)) => {
                log.raise_fence().await?;
                self.sync_retention(stream, &log, &entry).await?;
                Phase::Active
            }
            (Phase::Expiring { .. }, None) => deleting,
            (Phase::Expiring { tail, .. }, Some(log)) => {
                let is_unchanged = log.raise_fence().await?.is_some_and(|(_, now)| now == tail);
                if is_unchanged { deleting } else { Phase::Active }
            }
            (Phase::Deleting { .. }, log) => {
                if let Some(StreamLog { client, .. }) = log {
                    client.delete_log(client.log()).await?;
                }
                let remove = |view: &View| stream.find_in(view).map(|_| (None, ()));
                self.catalog.update(&stream.key, remove).await?;
                return Err(S2Error::no_stream());
            }
        };
        Ok(self.advance(stream, entry.phase, next).await?.phase)
    }

    /// Deletes a stream with its log.
    pub(super) async fn delete(&self, stream: &StreamRef) -> S2Result<()> {
        let since_ms = now_ms();
        self.edit(stream, |entry| entry.phase = Phase::Deleting { since_ms }).await?;
        self.settle(stream).await.map_err(S2Error::after_effect)
    }
}

fn changes_too_often() -> S2Error {
    S2Error::new(ErrorCode::Unavailable, "other requests keep changing the stream; try again")
}
