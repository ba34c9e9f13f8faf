//! The tasks of a library client that uses keys: changes and reads of a few keys, leases, a watch,
//! and a lock. Their replies are checked at the end of the run (`checks/keys.rs`).

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::kv::{
    Change, Compare, Delete, Field, KeyRange, KeySpace, KeyValue, KvError, LeaseId, Op, Put, Range,
    Rejection, Relation, Revision, Settings, SortBy, Txn,
};
use loggos_client::recipes::{Lease, Lock};
use loggos_client::{Client, ReadLevel};
use tokio::time::{sleep, timeout};

use super::ClientSetup;
use super::workload::{Report, Reports};
use crate::checks::{FENCED_KEY, LOCK};
use crate::machines::client::log_name;
use crate::parts::history::{KeyCall, KeyExchange};
use crate::parts::time::Time;

const KEYS: u64 = 4;
const TTL: Duration = Duration::from_secs(1);
/// The limit on calls per task, needed because the model keeps every revision.
const CALLS_MAX: u64 = 300;

/// The state of one task that uses the key space.
struct User {
    space: KeySpace,
    setup: ClientSetup,
    reports: Arc<Reports>,
    rng: Rng,
    /// A counter for generating unique values and lease ids.
    unique: u64,
    /// The newest revision that the task has seen.
    revision: Revision,
    lease: LeaseId,
}

/// Starts the tasks of a connected client.
pub(super) async fn start(client: &Client, setup: &ClientSetup, reports: &Arc<Reports>) {
    let name = log_name(1, setup.group, setup.group_count);
    let space = KeySpace::open(client, &name).await.expect("it has a name, and is connected");
    let user = |task: u64| User {
        space: space.clone(),
        setup: setup.clone(),
        reports: reports.clone(),
        rng: Rng::new(setup.seed ^ (task + 1) << 40),
        unique: (u64::from(setup.id) * 10 + task) * 1_000_000,
        revision: Revision(1),
        lease: LeaseId::NONE,
    };
    tokio::spawn(user(0).work());
    tokio::spawn(user(1).work());
    tokio::spawn(user(2).watch());
    tokio::spawn(user(3).contend());
    tokio::spawn(user(4).contend());
}

impl User {
    /// Sleeps for up to `times` times the usual think time, and then until operations are enabled.
    async fn think(&mut self, times: u32) {
        loop {
            sleep(self.rng.between(Duration::ZERO, self.setup.think_max * times)).await;
            if self.reports.goes_on.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    fn report(&self, invoked: Time, exchange: KeyExchange) {
        self.reports.push(Report::Keys(Box::new(KeyCall {
            invoked,
            returned: self.setup.now(),
            exchange,
        })));
    }

    async fn work(mut self) {
        for _ in 0..CALLS_MAX {
            self.think(2).await;
            let invoked = self.setup.now();
            if self.rng.below(3) == 0 {
                let is_linearizable = self.rng.below(4) > 0;
                let level = if is_linearizable { ReadLevel::ReadIndex } else { ReadLevel::Local };
                let range = Range { revision: self.old_revision(), ..self.range() };
                if let Ok(found) = self.space.with_level(level).range(range.clone()).await {
                    self.revision = found.header.revision;
                    self.report(invoked, KeyExchange::Read(range, is_linearizable, found));
                }
            } else if self.rng.below(150) == 0 {
                self.remove_and_import().await;
            } else {
                let change = self.change();
                let told = self.space.change(change.clone()).await;
                self.revision = told.as_ref().map_or(self.revision, |of| of.header.revision);
                self.report(invoked, KeyExchange::Change(change, told));
            }
        }
    }

    /// Removes the key space and imports a new one. The results are checked indirectly, through
    /// later reads, watches and checkpoints.
    async fn remove_and_import(&mut self) {
        drop(self.space.remove().await);
        let (key, at, mut import) = (self.key().into(), self.revision, self.space.import());
        let kv = KeyValue {
            key,
            create_revision: at,
            mod_revision: at,
            version: 1,
            ..Default::default()
        };
        drop(import.add_key(kv).await);
        drop(import.commit(Revision(at.0 + self.rng.below(10))).await);
    }

    fn key(&mut self) -> String {
        format!("k{}", self.rng.below(KEYS))
    }

    fn keys(&mut self) -> KeyRange {
        if self.rng.below(3) == 0 { KeyRange::prefix("k") } else { KeyRange::key(self.key()) }
    }

    /// Usually `Revision::NONE`, and otherwise a recent revision.
    fn old_revision(&mut self) -> Revision {
        let old = Revision(self.revision.0.saturating_sub(self.rng.below(5)));
        if self.rng.below(3) == 0 { old } else { Revision::NONE }
    }

    fn range(&mut self) -> Range {
        let sort_by = [SortBy::Key, SortBy::ModRevision][self.rng.below(2) as usize];
        Range { sort_by, limit: self.rng.below(3), ..Range::new(self.keys()) }
    }

    fn put(&mut self) -> Op {
        self.unique += 1;
        let lease = [None, Some(self.lease), Some(LeaseId::NONE), Some(LeaseId::NONE)];
        let (lease, returns_previous) = (lease[self.rng.below(4) as usize], self.rng.below(2) == 0);
        Put { lease, returns_previous, ..Put::new(self.key(), self.unique.to_string()) }.into()
    }

    fn txn(&mut self) -> Txn {
        let relation = [Relation::Less, Relation::Greater][self.rng.below(2) as usize];
        let field = Field::ModRevision(Revision(self.revision.0.saturating_sub(self.rng.below(3))));
        let compare = Compare { keys: self.keys(), relation, field };
        let delete = Delete { keys: self.keys(), returns_previous: true };
        match self.rng.below(4) {
            0 => Txn::of(self.put()),
            1 => Txn::when(compare, self.put()).or_else(self.range()),
            2 => Txn::when(compare, delete).or_else(self.put()),
            _ => {
                let nested = Op::Txn(Txn::when(compare, self.put()).or_else(delete));
                Txn { success: vec![self.put(), nested, self.range().into()], ..Txn::default() }
            }
        }
    }

    fn change(&mut self) -> Change {
        match self.rng.below(40) {
            0..3 => {
                self.unique += 1;
                self.lease = LeaseId(self.unique);
                Change::Grant(self.lease, TTL.as_secs())
            }
            3..6 => Change::KeepAlive(self.lease),
            6 => Change::Revoke(self.lease),
            7 | 8 => Change::Compact(self.revision),
            9 => Change::Configure(Settings {
                history_revisions: self.rng.below(3) * 10,
                ..Settings::default()
            }),
            _ => Change::Txn(self.txn()),
        }
    }

    async fn watch(mut self) {
        let (keys, mut through) = (self.keys(), Revision(1));
        let mut watch = self.space.watch(keys.clone(), through.next()).with_previous();
        for _ in 0..CALLS_MAX {
            // Occasionally sleep long enough to fall behind history compaction.
            let times = [1, 1, 1, 30][self.rng.below(4) as usize];
            self.think(times).await;
            // Sometimes restart the watch: unlike a running one, a new watch cannot get compacted
            // events.
            if self.rng.below(2) == 0 {
                watch = self.space.watch(keys.clone(), through.next()).with_previous();
            }
            let (invoked, from) = (self.setup.now(), through);
            let page = match watch.progress().await {
                Ok(page) => Ok(page),
                Err(KvError::Rejected(why)) => Err(why),
                Err(KvError::Client(_)) => continue,
            };
            match &page {
                Ok(page) => through = through.max(page.header.revision),
                Err(Rejection::Compacted(first)) => {
                    through = Revision(first.0 - 1);
                    watch = self.space.watch(keys.clone(), *first).with_previous();
                }
                Err(_) => {}
            }
            self.report(invoked, KeyExchange::Events(keys.clone(), from, page));
        }
    }

    /// Repeatedly takes the lock and writes its fencing token, sometimes long after the key lease
    /// has expired.
    async fn contend(mut self) {
        for _ in 0..CALLS_MAX / 10 {
            self.think(8).await;
            let (space, stalls) = (self.space.clone(), self.rng.below(4) == 0);
            let hold = async {
                let lease = Lease::grant(&space, TTL).await?;
                let lock = Lock::acquire(&space, LOCK, lease.id()).await?;
                if stalls {
                    drop(lease);
                    sleep(TTL * 2).await;
                }
                let put = Put::new(FENCED_KEY, lock.token().to_string());
                space.txn(Txn::when(lock.is_held(), put)).await?;
                lock.release().await
            };
            // Ignore the result: the model records the effects.
            drop(timeout(TTL * 4, hold).await);
        }
    }
}
