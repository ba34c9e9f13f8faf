//! Keeps `identity.toml` up to date with the two facts that startup needs before reading the log:
//! the listen address, and whether peers can repair damage.
//!
//! Only the node of group 0 writes the file. The write blocks, so other membership changes skip it.

use loggos_base::{Configuration, Epoch, GroupId, Instant};
use loggos_io::Io;
use loggos_log::{DataDir, IdentityError, RESOURCE_RETRY_INTERVAL, Reachability};
use tracing::{info, warn};

use super::identity::NodeIdentity;
use crate::node::options::NodeOptions;

#[derive(Debug)]
pub(crate) struct MemberFile {
    written: Reachability,
    due_at: Option<Instant>,
    /// Whether the operator has given new addresses, and the confirmation has not been logged yet.
    awaits_addresses: bool,
    /// With placement on, the file belongs to the [`Keeper`](crate::placement::Keeper).
    pub is_placed: bool,
}

fn reachability(identity: &NodeIdentity) -> Reachability {
    let own = identity.members.iter().find(|(id, _)| *id == identity.node);
    let address = own.map(|(_, address)| address.clone()).unwrap_or_default();
    let has_peers = identity.has_had_peers();
    let votes_alone = |known: &Configuration| known.voters().all(|of| of.node == identity.node);
    let has_only_learners = has_peers && identity.configuration.as_ref().is_some_and(votes_alone);
    Reachability { address, has_peers, has_only_learners }
}

impl MemberFile {
    /// `options` must still hold the values read from the data directory.
    pub(crate) fn new(options: &NodeOptions) -> MemberFile {
        let written =
            options.reachability.clone().unwrap_or_else(|| reachability(&options.identity));
        let awaits_addresses = !options.new_addresses.is_empty();
        MemberFile { written, due_at: None, awaits_addresses, is_placed: false }
    }

    pub(crate) fn on_members_changed(&mut self, identity: &NodeIdentity) {
        self.due_at = (reachability(identity) != self.written).then_some(Instant(0));
    }

    /// Rewrites the file if necessary, and logs once that startup no longer needs `--addresses`.
    /// Both wait until the log holds the newest configuration durably. Otherwise, after a crash,
    /// the file could claim that a node has no peers while its log still lists some.
    ///
    /// # Errors
    /// When the disk fails. If the disk is only full, a later call retries.
    pub(crate) fn update<I: Io>(
        &mut self,
        io: &mut I,
        options: &NodeOptions,
        durable_epoch: Epoch,
    ) -> Result<(), IdentityError> {
        let (identity, group) = (&options.identity, options.group);
        if durable_epoch < identity.epoch() || identity.is_blank() {
            return Ok(());
        }
        let writes = group == GroupId(0) && !self.is_placed;
        if writes {
            self.write_if_due(io, identity)?;
        }
        let is_written = !writes || self.due_at.is_none();
        if self.awaits_addresses && is_written && options.addresses() == identity.members {
            self.awaits_addresses = false;
            info!(%group, "the new addresses are recorded");
        }
        Ok(())
    }

    fn write_if_due<I: Io>(
        &mut self,
        io: &mut I,
        identity: &NodeIdentity,
    ) -> Result<(), IdentityError> {
        if self.due_at.is_none_or(|at| at > io.now()) {
            return Ok(());
        }
        match DataDir::set_reachability(io, reachability(identity)) {
            Ok(()) => (self.written, self.due_at) = (reachability(identity), None),
            Err(error) if error.is_shortage() => {
                if self.due_at.replace(io.now() + RESOURCE_RETRY_INTERVAL) == Some(Instant(0)) {
                    warn!(%error, "failed to store the member list; retrying");
                }
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }
}
