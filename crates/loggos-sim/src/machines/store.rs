//! The simulated object store: decides when a request takes effect, and how it is answered.
//!
//! The cluster owns it and carries the requests and responses. Apart from indexes, the store never
//! loses or damages an object that has been read back intact, since no protocol could survive that.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use bytes::Bytes;
use loggos_base::rng::Rng;

use crate::parts::bucket::{Bucket, StoreRequest, StoreResponse};
use crate::parts::fault_class::{Fault, FaultSet};
use crate::parts::time::Time;
use crate::plan::{Plan, Stream, TierPlan};

/// The longest outage, and the longest delay of a response during one.
const OUTAGE_MAX: Duration = Duration::from_millis(1500);
/// Alternative bounds on the delay before a failed or duplicated request takes effect.
const LATE_MS_MAX: [u64; 3] = [1, 300, 5000];
/// Most requests are reads, so faults hit other requests more often by this factor.
const RARE_REQUEST_WEIGHT: u64 = 4;
const OUTAGES: [Fault; 3] = [Fault::StoreSlow, Fault::StoreDown, Fault::StoreDenies];

/// How the store deals with a request that has arrived.
pub(crate) struct Handling {
    pub injected: Option<Fault>,
    /// Changes to the bucket, each with its delay.
    pub changes: Vec<(Duration, StoreRequest)>,
    pub response: StoreResponse,
    pub response_after: Duration,
}

#[derive(Clone, Copy)]
struct Outage {
    class: Fault,
    /// The only node that it affects, or `None` for all.
    node: Option<usize>,
    until: Time,
}

pub(crate) struct SimStore {
    bucket: Bucket,
    /// Every object that was ever stored.
    archive: Bucket,
    plan: TierPlan,
    faults: FaultSet,
    rng: Rng,
    outage: Option<Outage>,
    /// When the last delayed response arrives.
    slow_until: Option<Time>,
    /// By node: when a read last returned wrong bytes, or missed its object.
    misread_at: Vec<Option<Time>>,
    /// Changes that were decided, and have not taken effect yet.
    pending_changes: usize,
    /// Objects whose write was reported as failed, but still takes effect.
    late_puts: BTreeSet<String>,
}

impl SimStore {
    pub(crate) fn new(plan: &Plan) -> SimStore {
        SimStore {
            bucket: Bucket::default(),
            archive: Bucket::default(),
            plan: plan.tier,
            faults: plan.faults,
            rng: Rng::new(Stream::Tier.seed(plan.seed, 2)),
            outage: None,
            slow_until: None,
            misread_at: vec![None; plan.nodes],
            pending_changes: 0,
            late_puts: BTreeSet::new(),
        }
    }

    pub(crate) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    /// The bucket as it would be if nothing were ever deleted.
    pub(crate) fn archive(&self) -> &Bucket {
        &self.archive
    }

    /// Whether a delayed response was under way within the last `span`.
    pub(crate) fn was_slow_within(&self, span: Duration, now: Time) -> bool {
        self.slow_until.is_some_and(|until| now <= until + span)
    }

    pub(crate) fn misread_at(&self, node: usize) -> Option<Time> {
        self.misread_at[node]
    }

    pub(crate) fn has_pending_changes(&self) -> bool {
        self.pending_changes > 0
    }

    /// Ends all faults. Late changes still take effect.
    pub(crate) fn heal(&mut self) {
        (self.faults, self.outage) = (FaultSet::NONE, None);
    }

    /// Refuses every request until the store is healed.
    pub(crate) fn shut_down(&mut self) {
        let (class, until) = (Fault::StoreLeftDown, Time(u64::MAX));
        self.outage = Some(Outage { class, node: None, until });
    }

    /// Stores an object at once and without faults.
    pub(crate) fn insert(&mut self, name: &str, bytes: Bytes) {
        self.pending_changes += 1;
        self.apply(&StoreRequest::Put(name.to_owned(), bytes));
    }

    /// One of the [`Handling::changes`] takes effect.
    pub(crate) fn apply(&mut self, change: &StoreRequest) {
        self.pending_changes -= 1;
        _ = self.bucket.execute(change);
        if let StoreRequest::Put(..) | StoreRequest::Create(..) = change {
            _ = self.archive.execute(change);
        }
    }

    pub(crate) fn draw_latency(&mut self) -> Duration {
        self.rng.between(self.plan.latency_max / 10, self.plan.latency_max)
    }

    /// A request of this node has arrived.
    pub(crate) fn handle(&mut self, now: Time, node: usize, request: StoreRequest) -> Handling {
        let fault = self.draw_fault(now, node, &request);
        let mut response_after = self.draw_latency();
        let hangs = fault == Some(Fault::StoreDown) && self.rng.below(2) == 0;
        if hangs || fault == Some(Fault::StoreSlow) {
            response_after = self.rng.between(response_after, OUTAGE_MAX);
            self.slow_until = self.slow_until.max(Some(now + response_after));
        }
        let (changes, response) = match fault {
            Some(Fault::StoreDenies) => (Vec::new(), Err(ErrorKind::PermissionDenied)),
            Some(Fault::StoreDown | Fault::StoreLeftDown) => {
                (Vec::new(), Err(ErrorKind::ConnectionRefused))
            }
            _ if request.is_change() => self.change(request, fault),
            _ => {
                let right = self.bucket.execute(&request);
                let wrong = fault.and_then(|fault| self.falsify(&request, fault));
                let is_of_records =
                    matches!(&request, StoreRequest::Get(name, _) if name.starts_with("group-"));
                if is_of_records && (right.is_err() || wrong.is_some()) {
                    self.misread_at[node] = Some(now);
                }
                (Vec::new(), wrong.unwrap_or(right))
            }
        };
        self.pending_changes += changes.len();
        Handling { injected: fault, changes, response, response_after }
    }

    fn draw_fault(&mut self, now: Time, node: usize, request: &StoreRequest) -> Option<Fault> {
        use Fault::*;
        let applies = |of: &Outage| now < of.until && of.node.is_none_or(|only| only == node);
        if let Some(outage) = self.outage.filter(applies) {
            return Some(outage.class);
        }
        let weight = if let StoreRequest::Get(..) = request { 1 } else { RARE_REQUEST_WEIGHT };
        if self.rng.below(self.plan.fault_one_in) >= weight {
            return None;
        }
        let classes: &[Fault] = match request {
            _ if self.rng.below(4) == 0 => &OUTAGES,
            // Never damage this retry: next to the late write, it would look like an overwrite with
            // other bytes.
            StoreRequest::Put(name, _) if self.late_puts.contains(name) => {
                &[StoreFailsWithEffect, StoreRepeats]
            }
            StoreRequest::Put(..) | StoreRequest::Create(..) => {
                &[StoreFailsWithEffect, StoreRepeats, StoreDamagesWrite]
            }
            StoreRequest::Delete(_) => &[StoreFailsWithEffect, StoreRepeats],
            StoreRequest::List(_) => &[StoreListsStale],
            StoreRequest::Get(name, _) if name.ends_with(".index") && self.rng.below(8) == 0 => {
                &[StoreLosesIndex]
            }
            StoreRequest::Get(..) => {
                &[StoreFlipsBit, StoreTruncates, StoreHidesObject, StoreMixesObjects]
            }
        };
        let class = classes[self.draw_index(classes.len())?];
        if !self.faults.has(class) {
            return None;
        }
        // Start an outage only if the last one ended a while ago. Otherwise fail just this request.
        if OUTAGES.contains(&class) && self.outage.is_none_or(|of| of.until + OUTAGE_MAX < now) {
            let until = now + self.rng.between(Duration::ZERO, OUTAGE_MAX);
            let node = (self.rng.below(2) == 0).then_some(node);
            self.outage = Some(Outage { class, node, until });
        }
        Some(class)
    }

    fn draw_index(&mut self, count: usize) -> Option<usize> {
        (count > 0).then(|| self.rng.below(count as u64) as usize)
    }

    fn change(
        &mut self,
        request: StoreRequest,
        fault: Option<Fault>,
    ) -> (Vec<(Duration, StoreRequest)>, StoreResponse) {
        let late_ms_max = LATE_MS_MAX[self.rng.below(LATE_MS_MAX.len() as u64) as usize];
        let late = self.rng.between(Duration::ZERO, Duration::from_millis(late_ms_max));
        let changes = match (fault, request) {
            (Some(Fault::StoreFailsWithEffect), request) => {
                if let StoreRequest::Put(name, _) = &request {
                    self.late_puts.insert(name.clone());
                }
                return (vec![(late, request)], Err(ErrorKind::TimedOut));
            }
            (_, StoreRequest::Delete(name)) if self.bucket.object(&name).is_none() => {
                return (Vec::new(), Err(ErrorKind::NotFound));
            }
            (_, StoreRequest::Create(name, _)) if self.bucket.object(&name).is_some() => {
                return (Vec::new(), Err(ErrorKind::AlreadyExists));
            }
            (Some(Fault::StoreRepeats), request) => {
                vec![(Duration::ZERO, request.clone()), (late, request)]
            }
            (Some(Fault::StoreDamagesWrite), mut request) => {
                if let StoreRequest::Put(_, bytes) | StoreRequest::Create(_, bytes) = &mut request {
                    bytes.truncate(self.draw_index(bytes.len()).unwrap_or(0));
                }
                vec![(Duration::ZERO, request)]
            }
            (_, request) => vec![(Duration::ZERO, request)],
        };
        (changes, Ok(Bytes::new()))
    }

    /// The wrong response that this fault gives to a read or a listing, if any.
    fn falsify(&mut self, request: &StoreRequest, fault: Fault) -> Option<StoreResponse> {
        let body = self.bucket.execute(request).ok()?;
        Some(match (fault, request) {
            (Fault::StoreLosesIndex, StoreRequest::Get(name, _)) => {
                self.bucket.lose(name);
                Err(ErrorKind::NotFound)
            }
            (Fault::StoreHidesObject, _) => Err(ErrorKind::NotFound),
            (Fault::StoreTruncates, _) => Ok(body.slice(..self.draw_index(body.len())?)),
            (Fault::StoreFlipsBit, _) => {
                let (bit, mut bytes) = (self.draw_index(body.len() * 8)?, body.to_vec());
                bytes[bit / 8] ^= 1 << (bit % 8);
                Ok(bytes.into())
            }
            (Fault::StoreMixesObjects, StoreRequest::Get(name, range)) => {
                let (folder, _) = name.split_once('/')?;
                let index = self.draw_index(self.bucket.names(folder).count())?;
                let other = self.bucket.names(folder).nth(index)?;
                self.bucket.get(&format!("{folder}/{other}"), range.as_ref())
            }
            // A stale listing omits some objects, and includes some deleted ones.
            (Fault::StoreListsStale, StoreRequest::List(folder)) => {
                Ok(self.archive.listing(folder, || self.rng.below(2) == 0))
            }
            _ => return None,
        })
    }
}
