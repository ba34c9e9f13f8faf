//! Starts a node, up to the point where it can step its core: opens the log, restores the newest
//! checkpoint, replays the slots chosen after it, and works out whether the cluster is founded.
//!
//! Called by [`super::Node::open`]. Blocks: nothing is served meanwhile.

use loggos_base::{Founding, GroupId, Slot};
use loggos_io::Storage;
use loggos_log::{Log, LogError, LogOptions, LogRecovered, TruncationKind, TruncationRecord};
use loggos_paxos::{Config, Membership, Recovered, Truncation, Unreplayed, membership_of};
use tracing::{info, warn};

use super::apply::applier::Applier;
use super::catch_up::gaps::Gaps;
use super::membership::founding::{check_founding, founding_of};
use super::{NodeFailure, NodeIdentity, NodeOptions};

/// The state that startup has read from the disk.
pub(super) struct Opened {
    pub(super) log: Log,
    pub(super) applier: Applier,
    pub(super) recovered: LogRecovered,
    /// The chosen slots that damage has kept from being replayed.
    pub(super) unreplayed: Option<Unreplayed>,
    /// The slot of the checkpoint that was restored; 0 without one.
    pub(super) checkpoint: Slot,
    /// The cluster's founding, if the log was replayed from its first slot on.
    pub(super) founding: Option<Founding>,
}

/// Opens the group's log and brings the state machine up to date.
///
/// # Errors
/// When the log is damaged, or a chosen slot needs a newer version.
pub(super) fn open_log<I: Storage>(
    io: &mut I,
    options: &NodeOptions,
) -> Result<Opened, NodeFailure> {
    let mut applier = Applier::new(options);
    let mut restore = |slot: Slot, state: &[u8]| applier.restore(slot, state);
    let decision = &options.paxos.abandonment;
    let has_abandoned = decision.concerns(&options.identity.member_ids());
    let discards = has_abandoned && (decision.survivors.len() == 1 || options.discards_damaged);
    let log_options = LogOptions { peers_have_chosen_slots: !discards, ..options.log.clone() };
    let (mut log, mut recovered) =
        Log::open_from(io, &options.folder(), log_options, &mut restore)?;
    log.set_record_parser(loggos_state::visit_blocks);
    let chosen = |slot| applier.layouts().get(slot).map(|of| (of.ballot, of.layout.clone()));
    let located = log.locate_missing(chosen);
    if located > 0 {
        info!(slots = located, "found the slots that were fetched after the last checkpoint");
    }
    applier.audit_checkpoint();
    let checkpoint = applier.machine().applied();
    if let Some(first) = recovered.truncation.as_ref().and_then(TruncationRecord::first_discarded) {
        recovered.chosen = recovered.chosen.min(Slot(first.0 - 1).max(checkpoint));
        log.limit_replay(recovered.chosen);
    }
    let (mut founding, mut newer) = (None, None);
    let replayed = log.replay(io, &mut |slot, ballot, batch| {
        if slot == Slot(1) && options.group == GroupId(0) {
            founding = founding_of(batch.value());
        }
        applier.replay(slot, ballot, batch).map_err(|error| {
            newer = Some((slot, error));
            error.to_string()
        })
    });
    if let Some((slot, error)) = newer {
        return Err(NodeFailure::NewerVersion { group: options.group, slot, error });
    }
    let (applied, mut unreplayed) = (applier.machine().applied(), None);
    match replayed {
        Err(LogError::Corrupt(damage))
            if options.log.has_peers
                && !options.log.has_only_learners
                && damage.slot == Some(applied.next().0) =>
        {
            if discards {
                recovered.truncation = Some(log.end_replay_at(io, (applied.next(), &damage))?);
            } else {
                warn!(%damage, "a chosen slot is damaged: no vote until a peer has sent it");
                if has_abandoned {
                    warn!(
                        "if that slot does not arrive although all survivors run and have disk \
                         space, --discard-damaged discards this node's records from there on"
                    );
                }
                let damaged = (applied.next(), log.identify_value(io, applied.next()));
                unreplayed = Some(Unreplayed { through: recovered.chosen, damaged });
            }
            recovered.chosen = applied;
        }
        replayed => replayed?,
    }
    report(&recovered, &applier);
    applier.audit_mut().on_recovered(&recovered, unreplayed.is_none());
    Ok(Opened { log, applier, recovered, unreplayed, checkpoint, founding })
}

/// Works out which records the log lacks, if the members that had them may be gone: after `loggos
/// recover`, or where this node is the only member.
pub(super) fn find_gaps<I: Storage>(
    io: &mut I,
    options: &NodeOptions,
    Opened { log, applier, .. }: &mut Opened,
) -> Option<Gaps> {
    let (machine, abandonment) = (applier.machine(), &options.paxos.abandonment);
    let may_be_lost = !abandonment.abandoned.is_empty() || options.identity.members.len() == 1;
    // The log may have been removing segments for a slot that the disk does not show as chosen. An
    // only survivor must complete that slot, and lacks the records if it was never written.
    let mut members = options.identity.members.iter();
    if !abandonment.abandoned.is_empty()
        && members.all(|(id, _)| *id == options.identity.node || abandonment.abandoned.contains(id))
    {
        log.count_removed_as_missing(machine.first_needed_slot());
    }
    may_be_lost.then(|| Gaps::find_if_any(io, log, machine)).flatten()
}

fn report(recovered: &LogRecovered, applier: &Applier) {
    info!(
        chosen = %recovered.chosen,
        checkpoint = %recovered.checkpoint,
        promised = %recovered.promised,
        accepted = recovered.accepted.len(),
        tail = %applier.machine().tail(),
        torn_bytes = recovered.torn_bytes,
        "recovered the log",
    );
    match &recovered.truncation {
        Some(TruncationRecord { kind: TruncationKind::Damaged, what }) => warn!(
            damage = %what,
            "the end of the log was damaged and has been cut: this replica has no vote until it \
             has fetched from its peers what it may have lost"
        ),
        Some(TruncationRecord { kind: TruncationKind::Torn, what }) => {
            info!(%what, "a torn write at the end of the log has been cut");
        }
        None => {}
    }
}

/// Compares the founding in the log with the one in the data directory. On a blank node, also
/// recovers any pending founding, and decides whether the node may campaign.
///
/// # Errors
/// When the two foundings contradict each other.
pub(super) fn identify(options: &mut NodeOptions, opened: &Opened) -> Result<(), NodeFailure> {
    let (identity, recovered) = (&mut options.identity, &opened.recovered);
    check_founding(identity, recovered.chosen, opened.founding.as_ref())
        .map_err(NodeFailure::Founding)?;
    if identity.founding.is_some() {
        return Ok(());
    }
    let first = recovered.accepted.first().filter(|(slot, ..)| *slot == Slot(1));
    identity.pending = first.and_then(|(_, _, value)| founding_of(value.value()));
    identity.is_used = recovered.accepted.iter().any(|(slot, ..)| *slot > Slot(1));
    options.paxos.may_campaign = identity.pending.is_some();
    if options.group == GroupId(0) && opened.founding.is_none() {
        info!("blank: waits for the cluster to be founded, with `{}`", init_command(identity));
    }
    Ok(())
}

fn init_command(identity: &NodeIdentity) -> String {
    let targets = identity.members.iter().map(|(_, address)| address.as_str());
    format!("loggos init --target {}", targets.collect::<Vec<_>>().join(","))
}

/// Updates the options with the membership that results from the replayed slots.
pub(super) fn configure(options: &mut NodeOptions, applier: &Applier) {
    let NodeOptions { identity, paxos, .. } = options;
    paxos.membership = match applier.machine().configuration() {
        Some(configuration) => {
            identity.adopt(configuration);
            Some(membership_of(configuration))
        }
        None => identity.founding.as_ref().map(|founding| {
            Membership::of_founders(founding.members.iter().map(|(id, _)| *id).collect())
        }),
    };
    paxos.members = identity.member_ids();
}

/// Builds the core's initial state from the recovered log.
pub(super) fn core_state(
    recovered: LogRecovered,
    unreplayed: Option<Unreplayed>,
    config: &Config,
) -> Recovered<loggos_base::Batch> {
    let LogRecovered { promised, chosen, accepted, truncation, .. } = recovered;
    // The newest known members count, because damage may have cut off the end of a recovery.
    let members = &config.members;
    let truncation = truncation.map(|truncation| match truncation.kind {
        TruncationKind::Torn => Truncation::Torn,
        // After `loggos recover`, treat damage like a torn write, so that the replica keeps its
        // vote. The operator has accepted data loss, and no other quorum could repair it.
        TruncationKind::Damaged if config.abandonment.concerns(members) => Truncation::Torn,
        TruncationKind::Damaged => Truncation::Damaged,
    });
    Recovered { promised, chosen, accepted, truncation, unreplayed }
}
