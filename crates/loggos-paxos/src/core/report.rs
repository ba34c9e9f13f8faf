//! Computes a core's state hash, for the model checker, and its status. Neither affects behaviour.

use std::hash::{Hash, Hasher};

use super::{Core, RoleState};
use crate::Value;
use crate::fingerprint::StateFingerprint;
use crate::interface::status::{CoreStatus, PeerStatus};
use crate::roles::replica::Replica;

/// Hashes the state that determines the core's behaviour; see `paxos/fingerprint.rs`.
pub(super) fn hash<V: Value + Hash, H: Hasher>(core: &Core<V>, hasher: &mut H) {
    let Core { role, replica, reported_role: _ } = core;
    let Replica {
        view,
        rng: _,
        acceptor,
        election,
        catch_up,
        heartbeat_sequence: _,
        lease_grantor: _,
        read_index: _,
        transfer_backoff: _,
        is_retiring: _,
        is_disk_hung: _,
        lacks_records: _,
        own_truncation,
        relearning: _,
        counters: _,
    } = replica;
    if let Some(truncation) = own_truncation {
        truncation.hash_state(hasher);
    }
    (view.own(), view.membership().epoch).hash(hasher);
    acceptor.hash_state(hasher);
    election.fingerprint(acceptor.promised()).hash(hasher);
    role.hash_state(hasher);
    for member in 0..view.member_count() {
        let peer = view.peer(member);
        if let Some(truncation) = peer.truncation() {
            truncation.hash_state(hasher);
        }
        peer.chosen().max(core.chosen()).hash(hasher);
        // For a lagging peer, hash only whether it must fetch slots before the leader's proposals
        // are of use to it. Its exact watermark makes no difference.
        let joins = match role {
            RoleState::Leading(leading) => leading.replication.joins_stream(member, view),
            _ => peer.chosen() >= core.chosen(),
        };
        joins.hash(hasher);
    }
    catch_up.hash_state(hasher);
}

pub(super) fn status<V: Value>(core: &Core<V>) -> CoreStatus {
    let peers = core.replica.view.peer_indices().map(|peer| peer_status(core, peer)).collect();
    CoreStatus {
        role: core.role(),
        leader: core.leader(),
        promised: core.promised(),
        chosen: core.chosen(),
        proposed: core.proposed(),
        truncation: core.truncation(),
        persists_inflight_count: core.replica.acceptor.persists().count(),
        peers,
    }
}

fn peer_status<V: Value>(core: &Core<V>, index: usize) -> PeerStatus {
    let peer = core.replica.view.peer(index);
    let acked = core.role.leading().map(|leading| leading.replication.acked(index));
    PeerStatus {
        id: core.replica.view.id_of(index),
        last_contact: peer.last_contact(),
        connected: peer.is_connected(),
        chosen: peer.chosen(),
        priority: peer.priority(),
        votes: peer.has_vote(),
        acked,
    }
}
