//! The partitions that a fetch names.
//!
//! Every fetch covers all of a consumer's partitions, and thousands of them may be idle. An
//! idle one costs only a look at its cached tail. The others each get a [`Partition`].

use std::sync::Arc;

use loggos_client::{Action, GroupId};

use super::partition::{Partition, Wanted, write_bounds};
use super::pauses::Pauses;
use super::routes::{Redirects, Routes};
use super::session::Session;
use crate::api::topic_lookup::TopicKey;
use crate::caller::Caller;
use crate::error::Code;
use crate::isolation::Isolation;
use crate::tails::{Bounds, Tail, TopicTails};
use crate::wire::Writer;

/// The size of a partition without records in a response.
const EMPTY_PARTITION_BYTES_MAX: usize = 42;

#[derive(Clone, Copy)]
enum Progress {
    New,
    /// The consumer is at the current tail of a log that begins at `first`.
    Idle {
        first: u64,
    },
    /// The index of its [`Partition`].
    Active(usize),
}

pub(super) struct WantedTopic {
    key: TopicKey,
    partitions: Vec<(Wanted, Progress)>,
    /// `None` if the cached catalog lacks the topic.
    tails: Option<Arc<TopicTails>>,
    isolation: Isolation,
    accepts_zstd: bool,
}

impl WantedTopic {
    pub(super) fn new(
        key: TopicKey,
        partitions: Vec<Wanted>,
        isolation: Isolation,
        accepts_zstd: bool,
    ) -> WantedTopic {
        let partitions = partitions.into_iter().map(|wanted| (wanted, Progress::New)).collect();
        WantedTopic { key, partitions, tails: None, isolation, accepts_zstd }
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partitions.len()
    }

    /// Adds a [`Partition`] to `active` for each partition that is no longer known to be idle.
    pub(super) async fn activate(
        &mut self,
        caller: &Caller,
        pauses: &Pauses,
        active: &mut Vec<Partition>,
    ) {
        if self.tails.is_none() {
            let topic = match &self.key {
                TopicKey::Name(name) => caller.app.topics.cached(name),
                TopicKey::Id(id) => caller.app.topics.cached_by_id(*id),
            };
            self.tails = topic.map(|topic| caller.app.tails.of(topic, self.isolation));
        }
        let may_read_all =
            self.tails.as_ref().is_some_and(|of| caller.may_read_all(&of.topic.name));
        for (wanted, progress) in &mut self.partitions {
            if let Progress::Active(_) = progress {
                continue;
            }
            let cached = self.tails.as_ref().and_then(|tails| {
                if !may_read_all {
                    caller.authorize(Some(Action::Read), &tails.topic.name, wanted.index).ok()?;
                }
                Some((&tails.topic, tails.get(wanted.index)?))
            });
            if let Some((topic, tail)) = cached
                && !wanted.predates(caller, &self.key, topic)
                && let Some(first) = tail.first_if_at(wanted.offset)
            {
                *progress = Progress::Idle { first };
                continue;
            }
            let source = match cached {
                Some((topic, tail)) => Ok((topic.clone(), tail.clone())),
                None => {
                    Box::pin(Partition::find_source(
                        caller,
                        &self.key,
                        wanted.index,
                        self.isolation,
                    ))
                    .await
                }
            };
            let is_fenced =
                source.as_ref().is_ok_and(|of| wanted.predates(caller, &self.key, &of.0));
            let source = if is_fenced { Err(Code::FencedLeaderEpoch) } else { source };
            let is_current = matches!(progress, Progress::Idle { .. });
            let known = Bounds { tail: wanted.offset, is_current, ..Bounds::default() };
            active.push(Partition::new(*wanted, source, known, self.accepts_zstd, pauses));
            *progress = Progress::Active(active.len() - 1);
        }
    }

    /// The Paxos groups of the idle partitions, with repetitions.
    pub(super) fn idle_groups(&self) -> impl Iterator<Item = GroupId> {
        self.idle().map(|(tail, _)| tail.log.group())
    }

    /// Adds a [`Partition`] to `active` for each idle one that this broker should not serve.
    pub(super) fn divert_idle(
        &mut self,
        routes: &Routes,
        past: &mut Redirects,
        active: &mut Vec<Partition>,
    ) {
        let Some(tails) = &self.tails else { return };
        for (wanted, progress) in &mut self.partitions {
            if let Progress::Idle { .. } = progress
                && let Some(tail) = tails.get(wanted.index)
                && let Some(diversion) = routes.of(tail.log, wanted.offset, past)
            {
                let (source, bounds) = (Ok((tails.topic.clone(), tail.clone())), Bounds::default());
                let mut partition =
                    Partition::new(*wanted, source, bounds, self.accepts_zstd, &Pauses::default());
                partition.divert(diversion);
                *progress = Progress::Active(active.len());
                active.push(partition);
            }
        }
    }

    /// The cached bounds and the tail of each idle partition.
    pub(super) fn idle(&self) -> impl Iterator<Item = (&Tail, u64)> {
        let idle = self.partitions.iter().filter(|(_, of)| matches!(of, Progress::Idle { .. }));
        idle.filter_map(|(wanted, _)| {
            Some((self.tails.as_ref()?.get(wanted.index)?, wanted.offset))
        })
    }

    /// Leaves out the partitions about which the session's client would learn nothing new.
    pub(super) fn keep_news(&mut self, session: &mut Session, active: &[Partition]) {
        let Some(known) = session.topic(&self.key) else { return };
        self.partitions.retain(|(wanted, progress)| match *progress {
            Progress::Idle { first } => known.report(wanted.index, Some(first..wanted.offset)),
            Progress::Active(at) => {
                known.report(wanted.index, active[at].reported_bounds()) || active[at].has_payload()
            }
            Progress::New => unreachable!("`activate` has run"),
        });
    }

    pub(super) fn write(self, active: &mut [Partition], out: &mut Writer) {
        match self.key {
            TopicKey::Name(name) => out.string(&name),
            TopicKey::Id(id) => out.uuid(id),
        }
        out.reserve(self.partitions.len() * EMPTY_PARTITION_BYTES_MAX);
        out.structs(self.partitions, |out, (wanted, progress)| match progress {
            Progress::Idle { first } => {
                let high =
                    self.tails.as_ref().and_then(|of| of.get(wanted.index)).map_or(0, Tail::high);
                write_bounds(out, wanted.index, Code::None, first..wanted.offset, high, None);
                out.bytes(&[]);
            }
            Progress::Active(at) => active[at].write(out),
            Progress::New => unreachable!("`activate` has run"),
        });
    }
}
