//! One member of the consumer protocol, and its steps towards its target.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::config::Config;
use super::holdings::Holdings;
use crate::groups::consumer_messages::{Owned, Partition, SubscribedTopic};

/// The partitions that a group divides among its members.
#[derive(Debug, Default)]
pub(super) struct Pool {
    /// The topics that any member subscribes to, each with the most partitions that any has seen.
    pub topics: BTreeMap<u128, SubscribedTopic>,
    /// The partitions that any member holds.
    pub taken: BTreeSet<Partition>,
}

impl Pool {
    pub(super) fn take_back<'a>(&mut self, partitions: impl IntoIterator<Item = &'a Partition>) {
        partitions.into_iter().for_each(|partition| _ = self.taken.remove(partition));
    }
}

#[derive(Debug, Default)]
pub(super) struct Consumer {
    pub config: Config,
    /// The revision and scope of the catalog in which `config.topics` were last looked up.
    pub resolved_in: Option<(u64, Vec<String>)>,
    pub holdings: Holdings,
    pub target: BTreeSet<Partition>,
    /// Whether the member holds exactly its target, so that its heartbeats have nothing to do.
    pub is_settled: bool,
    /// Whether the member has confirmed to this coordinator that it knows its partitions.
    pub is_informed: bool,
    /// Whether the member may have been given further partitions since its last report.
    pub has_new_grant: bool,
    /// Since when the member has been holding revoked partitions without releasing any, or has been
    /// missing its replies.
    pub stalled_since: Option<Duration>,
}

impl Consumer {
    pub(super) fn check_settled(&mut self) {
        self.is_settled = !self.holdings.has_revoked() && self.holdings.all().eq(&self.target);
    }

    /// Brings the member closer to its target: it must release its surplus before it gets anything.
    /// A release or a grant takes a new epoch. Returns whether the holdings have changed.
    pub(super) fn reconcile(
        &mut self,
        owned: Option<&Owned>,
        pool: &mut Pool,
        last_epoch: &mut i32,
        now: Duration,
    ) -> bool {
        let Consumer { holdings, target, .. } = self;
        if let Some(owned) = owned {
            holdings.note_report(owned);
            self.is_informed = holdings.is_acknowledged();
        }
        // The first report after a grant may omit partitions that librdkafka is about to start on.
        // Revoking them now would release them at once, and give them two owners. The report still
        // releases what was revoked earlier, because the member may not send another.
        let may_be_starting = owned.is_some()
            && std::mem::take(&mut self.has_new_grant)
            && holdings.unreported().any(|partition| !target.contains(partition));
        if self.is_settled {
            self.stalled_since = None;
            return false;
        }
        let has_revoked = !may_be_starting && holdings.revoke_except(target);
        // A member never reports a partition whose topic was deleted before it could look it up.
        let released =
            holdings.release(|it| owned.is_some() || !pool.topics.contains_key(&it.topic_id));
        pool.take_back(&released);
        let is_revoking = holdings.has_revoked();
        let mut granted = Vec::new();
        for partition in target.iter().filter(|_| !is_revoking && !may_be_starting) {
            if pool.taken.insert(partition.clone()) {
                granted.push(partition.clone());
            }
        }

        self.has_new_grant |= !granted.is_empty();
        let takes_epoch = !released.is_empty() || !granted.is_empty();
        if takes_epoch {
            holdings.advance(last_epoch);
            holdings.grant(granted);
        }
        let since = self.stalled_since.filter(|_| released.is_empty());
        self.stalled_since = is_revoking.then(|| since.unwrap_or(now));
        self.is_informed &= !has_revoked && !takes_epoch;
        self.check_settled();
        has_revoked || takes_epoch
    }

    /// Handles a heartbeat with the previous epoch. The member has missed the last reply, so it
    /// gets that again and nothing new. It may have released partitions meanwhile, and will not
    /// report that twice. Returns whether the holdings have changed.
    pub(super) fn repeat(&mut self, owned: Option<&Owned>, pool: &mut Pool, now: Duration) -> bool {
        self.stalled_since.get_or_insert(now);
        self.is_informed = false;
        let Some(owned) = owned else { return false };
        self.holdings.note_report(owned);
        let released = self.holdings.release(|_| true);
        pool.take_back(&released);
        self.check_settled();
        !released.is_empty()
    }

    /// Starts over for a member that has joined again, and so consumes nothing. It always takes a
    /// new epoch, which makes all of its earlier requests stale.
    pub(super) fn restart(&mut self, pool: &mut Pool, last_epoch: &mut i32, now: Duration) {
        let before = *last_epoch;
        self.has_new_grant = false;
        self.reconcile(Some(&Owned::new()), pool, last_epoch, now);
        if *last_epoch == before {
            self.holdings.advance(last_epoch);
        }
        self.holdings.renew();
        (self.is_informed, self.has_new_grant) = (false, true);
    }
}
