//! Cluster founding: the procedure that `loggos init` starts, and how a node learns its result.
//!
//! [`crate::node::Node`] owns a [`ClusterFounding`] and hands it requests, values and, at the end
//! of each turn, its connections. The founding is the value of slot 1 of group 0, chosen by
//! ordinary Paxos. The other groups copy it ([`crate::node::Node::adopt_founding`]).
//!
//! Guarantee: a blank node never starts a founding by itself. It campaigns only after a request to
//! found the cluster, once every member has answered, blank, with the same member list; or after it
//! has accepted a founding, which it then only finishes. Otherwise a majority of wiped nodes would
//! found the cluster again and assign position 0 a second time, while the node that holds the
//! records is down.
//!
//! A promise or an acceptance counts only if it comes from a directory that the founding lists: see
//! [`may_accept`].

use loggos_base::{Batch, BlockPool, ClusterId, Founding, Instant, LogId, NodeId, Slot};
use loggos_io::Io;
use loggos_log::{DataDir, IdentityError, RESOURCE_RETRY_INTERVAL};
use loggos_paxos::Message;
use loggos_state::{BatchBuilder, BatchView, Command, CommandKind};
use tracing::{error, info, warn};

use super::identity::NodeIdentity;
use crate::node::peers::links::Peers;
use crate::node::peers::peer_events::{PeerOrigin, PeerState};
use crate::node::{InitFailure, Reply, RequestHandle};

/// The slot whose value founds the cluster.
pub(crate) const FOUNDING_SLOT: Slot = Slot(1);
/// The maximum number of pending `loggos init` requests.
const WAITING_MAX: usize = 64;

/// One node's state in the founding of its cluster.
#[derive(Debug)]
pub(crate) struct ClusterFounding {
    /// The id that the cluster gets if this node founds it.
    fresh: ClusterId,
    /// Whether a founding request is waiting for every member's handshake.
    is_asking: bool,
    /// The members' earlier handshakes may be outdated, so all members must be dialled again.
    must_redial: bool,
    /// The identity has changed: connections that it no longer permits must be closed.
    must_enforce: bool,
    waiting: Vec<(RequestHandle, Instant)>,
    /// A founding that is chosen but not yet written to the data directory.
    chosen: Option<Founding>,
    /// When to retry writing `chosen`, after running out of disk space or file descriptors.
    retry_at: Option<Instant>,
}

impl ClusterFounding {
    /// `chosen` is a founding that startup found in the log but not in the data directory.
    pub(crate) fn new(fresh: ClusterId, chosen: Option<Founding>) -> ClusterFounding {
        ClusterFounding {
            fresh,
            is_asking: false,
            must_redial: false,
            must_enforce: false,
            waiting: Vec::new(),
            chosen,
            retry_at: None,
        }
    }

    /// The deadline of the first request, or of the next attempt to write the founding.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let requests = self.waiting.iter().map(|(_, deadline)| *deadline);
        requests.chain(self.retry_at).min()
    }

    /// Handles a `loggos init` request. It is answered with [`Reply::Founded`] by the deadline.
    pub(crate) fn request(
        &mut self,
        identity: &NodeIdentity,
        (handle, deadline): (RequestHandle, Instant),
        replies: &mut Vec<Reply>,
    ) {
        if let Some(founding) = &identity.founding {
            return replies.push(Reply::Founded { handle, result: Ok(founding.cluster) });
        }
        if self.waiting.len() >= WAITING_MAX {
            let text = "too many requests to found the cluster are waiting".to_owned();
            let result = Err(InitFailure { is_under_way: false, text });
            return replies.push(Reply::Founded { handle, result });
        }
        self.waiting.push((handle, deadline));
        if identity.pending.is_none() && !self.is_asking {
            info!("received a request to found the cluster; checking that every member is blank");
            self.is_asking = true;
            self.must_redial = true;
        }
    }

    /// Called when a blank node writes a value to its log. If the value is a founding, this node
    /// helps to finish it, no matter which node began it. Returns whether the node may now
    /// campaign.
    pub(crate) fn on_entry(
        &mut self,
        identity: &mut NodeIdentity,
        slot: Slot,
        value: &Batch,
    ) -> bool {
        if slot != FOUNDING_SLOT {
            self.must_enforce |= !std::mem::replace(&mut identity.is_used, true);
            return false;
        }
        let Some(founding) = founding_of(value.value()) else { return false };
        identity.pending = Some(founding);
        self.must_enforce = true;
        true
    }

    /// Records the founding in the chosen value of [`FOUNDING_SLOT`], so that it gets stored.
    pub(crate) fn on_chosen(&mut self, value: &Batch) {
        self.chosen = founding_of(value.value());
        if self.chosen.is_none() {
            error!("the first value of the log does not found a cluster");
        }
    }

    /// Learns the founding from a member. This is needed if this node was away, and the founding
    /// slot has since been removed.
    pub(crate) fn learn(&mut self, identity: &NodeIdentity, founding: &Batch) {
        let founding = Founding::decode(founding.value());
        let lists_this_node =
            |f: &Founding| identity.is_listed(f, identity.node, identity.incarnation);
        self.chosen = self.chosen.take().or(founding.filter(lists_this_node));
    }

    /// Writes the chosen founding to the data directory, and returns it once it is durable. If the
    /// disk is full, the node stays blank and a later call retries.
    pub(crate) fn store_chosen<I: Io>(
        &mut self,
        io: &mut I,
        now: Instant,
        identity: &NodeIdentity,
    ) -> Result<Option<Founding>, IdentityError> {
        let is_due = self.retry_at.is_none_or(|at| at <= now);
        let Some(founding) = self.chosen.take_if(|_| is_due) else { return Ok(None) };
        if !identity.is_listed(&founding, identity.node, identity.incarnation) {
            let why = "the cluster was founded without this directory".to_owned();
            return Err(IdentityError::FoundingDamaged(why));
        }
        let error = match DataDir::adopt(io, &founding) {
            Ok(()) => return Ok(Some(founding)),
            Err(error) if error.is_shortage() => error,
            Err(error) => return Err(error),
        };
        self.chosen = Some(founding);
        if self.retry_at.replace(now + RESOURCE_RETRY_INTERVAL).is_none() {
            warn!(
                %error,
                "failed to store the founding record; this node stays blank and will retry"
            );
        }
        Ok(None)
    }

    /// Whether storing the chosen founding has failed for lack of resources, and awaits a retry.
    pub(crate) fn lacks_room(&self) -> bool {
        self.retry_at.is_some()
    }

    /// Whether a chosen founding has yet to be stored. Until then its only copy is in the log's
    /// first slot, so no checkpoint may replace that slot.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.chosen.is_some()
    }

    /// Whether all members must be dialled again.
    pub(crate) fn take_redial(&mut self) -> bool {
        std::mem::take(&mut self.must_redial)
    }

    /// Whether connections that the identity no longer permits must be closed.
    pub(crate) fn take_enforce(&mut self) -> bool {
        std::mem::take(&mut self.must_enforce)
    }

    /// Answers all waiting requests with success. Call this once the founding is durable.
    pub(crate) fn on_founded(&mut self, cluster: ClusterId, replies: &mut Vec<Reply>) {
        (self.is_asking, self.retry_at) = (false, None);
        let waiting = self.waiting.drain(..);
        replies.extend(waiting.map(|(handle, _)| Reply::Founded { handle, result: Ok(cluster) }));
    }

    /// Begins the founding if every member has answered and agrees. Returns `true` if there is now
    /// a founding to propose, so that the node may campaign at once.
    pub(crate) fn try_begin(
        &mut self,
        identity: &mut NodeIdentity,
        peers: &Peers,
        replies: &mut Vec<Reply>,
    ) -> bool {
        if !self.is_asking {
            return false;
        }
        let founding = match self.agree(identity, peers) {
            Ok(Some(founding)) => founding,
            Ok(None) => return false,
            Err(text) => {
                self.fail_waiting(&text, replies);
                return false;
            }
        };
        info!(cluster = %founding.cluster, "every member is blank: founding the cluster");
        self.is_asking = false;
        self.must_enforce = true;
        identity.pending = Some(founding);
        true
    }

    /// The founding that all members agree on; `None` while some have not answered.
    fn agree(&self, identity: &NodeIdentity, peers: &Peers) -> Result<Option<Founding>, String> {
        if identity.is_used {
            let text = "this node holds entries of a cluster whose founding it has not seen: \
                start that cluster's other members, so that it can catch up";
            return Err(text.to_owned());
        }
        let mut members = vec![(identity.node, identity.incarnation)];
        let mut pending: Option<Founding> = None;
        let mut is_complete = true;
        for (id, address) in identity.members.iter().filter(|(id, _)| *id != identity.node) {
            let member = format!("member {id} at {address}");
            match peers.state(*id) {
                // Keep checking, so that another member's rejection is reported at once.
                PeerState::Waiting(_) => is_complete = false,
                PeerState::Refused(why) => return Err(format!("{member}: {why}")),
                // The peer knows of an existing founding, which this node will learn from it.
                PeerState::Open(standing, _) if standing.cluster.is_some() => return Ok(None),
                PeerState::Open(standing, _) if standing.is_used => {
                    return Err(format!(
                        "{member} holds entries of a cluster whose founding it has not seen"
                    ));
                }
                PeerState::Open(standing, accepted) => {
                    members.push((*id, standing.incarnation));
                    pending = pending.or_else(|| accepted.cloned());
                }
            }
        }
        if !is_complete {
            return Ok(None);
        }
        members.sort_unstable();
        let fresh = Founding { cluster: self.fresh, members };
        if let Some(accepted) = &pending
            && accepted.members != fresh.members
        {
            let text = "a founding was begun, and members were formatted again since: format all \
                        of them again";
            return Err(text.to_owned());
        }
        Ok(Some(pending.unwrap_or(fresh)))
    }

    /// Ends the requests whose deadline has passed.
    pub(crate) fn expire(
        &mut self,
        now: Instant,
        identity: &NodeIdentity,
        peers: &Peers,
        replies: &mut Vec<Reply>,
    ) {
        if !self.waiting.iter().any(|(_, deadline)| *deadline <= now) {
            return;
        }
        let is_under_way = identity.pending.is_some();
        let text = if is_under_way {
            "the founding has begun, and no quorum has finished it yet: repeat `loggos init`"
                .to_owned()
        } else {
            missing_members(identity, peers)
        };
        let (expired, left): (Vec<_>, Vec<_>) =
            self.waiting.drain(..).partition(|(_, deadline)| *deadline <= now);
        self.waiting = left;
        for (handle, _) in expired {
            let result = Err(InitFailure { is_under_way, text: text.clone() });
            replies.push(Reply::Founded { handle, result });
        }
        self.is_asking &= !self.waiting.is_empty();
    }

    /// Fails all waiting requests with `text`, before any founding has been proposed.
    fn fail_waiting(&mut self, text: &str, replies: &mut Vec<Reply>) {
        warn!("the cluster is not founded: {text}");
        self.is_asking = false;
        for (handle, _) in self.waiting.drain(..) {
            let result = Err(InitFailure { is_under_way: false, text: text.to_owned() });
            replies.push(Reply::Founded { handle, result });
        }
    }
}

/// Builds the error message that names the members blocking the founding.
fn missing_members(identity: &NodeIdentity, peers: &Peers) -> String {
    let others = identity.members.iter().filter(|(id, _)| *id != identity.node);
    let missing = others.filter_map(|(id, address)| match peers.state(*id) {
        PeerState::Waiting(why) => {
            Some(format!("member {id} at {address} does not answer ({why})"))
        }
        PeerState::Refused(why) => Some(format!("member {id} at {address}: {why}")),
        PeerState::Open(standing, _) => standing.cluster.map(|cluster| {
            format!(
                "member {id} at {address} belongs to cluster {cluster} already, which this node \
                 has not learnt yet"
            )
        }),
    });
    let missing: Vec<String> = missing.collect();
    if missing.is_empty() {
        "not every member has answered in time".to_owned()
    } else {
        missing.join("; ")
    }
}

/// Decodes the founding in a slot's value. Returns `None` if the value contains none.
pub(crate) fn founding_of(value: &[u8]) -> Option<Founding> {
    let batch = BatchView::parse(value).ok()?;
    let found = batch.commands().find(|command| command.kind == CommandKind::Found)?;
    Founding::decode(found.block)
}

/// Builds a value whose only command is an encoded founding or configuration.
pub(crate) fn value_of(kind: CommandKind, block: &[u8], pool: &BlockPool) -> Batch {
    let mut builder = BatchBuilder::new(pool.clone());
    builder.push(&Command { kind, ..Command::append(LogId(0), 0, block) });
    builder.seal(0)
}

/// Compares the founding in the data directory with the one in the log.
///
/// # Errors
/// When they differ, or the log is that of a founded cluster and the data directory has no
/// founding.
pub(crate) fn check_founding(
    identity: &NodeIdentity,
    chosen: Slot,
    replayed: Option<&Founding>,
) -> Result<(), IdentityError> {
    let why = match (&identity.founding, replayed) {
        // Compare the members rather than the cluster ids, which `loggos recover` changes.
        (Some(known), Some(replayed)) if known.members != replayed.members => {
            "it is not the one in the log"
        }
        (None, None) if chosen >= FOUNDING_SLOT => "it is missing, and the log is not blank",
        _ => return Ok(()),
    };
    Err(IdentityError::FoundingDamaged(why.to_owned()))
}

/// Whether to pass a peer's message to the core. Promises and acceptances count only if the peer
/// runs from the data directory that the founding or a later configuration lists for it.
///
/// # Panics
/// When the cluster is founded and a connection from another directory is open: the handshake, or
/// the closing of connections at the founding, has failed.
pub(crate) fn may_accept(
    identity: &NodeIdentity,
    from: NodeId,
    origin: &PeerOrigin,
    message: &Message<Batch>,
) -> bool {
    if !identity.is_member(from) {
        // The sender was removed from the cluster by a message that arrived just before this one.
        return false;
    }
    if identity.founding.is_some() {
        let listed = identity.incarnation_of(from) == Some(origin.incarnation);
        assert!(listed, "node {from} runs on {}, which is not its own", origin.incarnation);
        return true;
    }
    if let Some(pending) = &identity.pending
        && !origin.is_founded
        && !identity.is_listed(pending, from, origin.incarnation)
    {
        return false;
    }
    let value = match message {
        Message::Accept { slot: FOUNDING_SLOT, value, .. }
        | Message::Learn { slot: FOUNDING_SLOT, value, .. }
        | Message::AcceptedValue { slot: FOUNDING_SLOT, value, .. } => Some(value),
        _ => None,
    };
    let lists_this_node = value.is_none_or(|value| {
        founding_of(value.value())
            .is_some_and(|f| identity.is_listed(&f, identity.node, identity.incarnation))
    });
    if !lists_this_node {
        error!(%from, "rejecting a founding that does not list this directory");
    }
    lists_this_node
}
