//! Keeps `identity.toml` up to date with the two facts that startup needs before reading the log:
//! the listen address, and whether peers can repair damage.
//!
//! Only the node of group 0 writes the file. The write blocks, so other membership changes skip it.

use loggos_base::{Configuration, GroupId, Instant};
use loggos_io::Io;
use loggos_log::{DataDir, IdentityError, RESOURCE_RETRY_INTERVAL, Reachability};
use tracing::{info, warn};

use super::identity::NodeIdentity;
use crate::node::options::NodeOptions;

/// The file's current contents, and when it must be rewritten.
#[derive(Debug)]
pub(crate) struct MemberFile {
    written: Reachability,
    due_at: Option<Instant>,
    /// The operator has given new addresses, and the confirmation has not been logged yet.
    awaits_addresses: bool,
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
        MemberFile { written, due_at: None, awaits_addresses }
    }

    pub(crate) fn on_members_changed(&mut self, identity: &NodeIdentity) {
        self.due_at = (reachability(identity) != self.written).then_some(Instant(0));
    }

    /// Logs once that a start no longer needs `--addresses`. To be called only when the log holds
    /// these members durably.
    pub(crate) fn report_addresses(&mut self, options: &NodeOptions) {
        let group = options.group;
        let is_written = group != GroupId(0) || self.due_at.is_none();
        if self.awaits_addresses && is_written && options.addresses() == options.identity.members {
            self.awaits_addresses = false;
            info!(%group, "the new addresses are recorded");
        }
    }

    /// Writes the file if that is due. To be called only when the log holds these members durably:
    /// else a crash could leave a voter of three that knows no peer.
    ///
    /// # Errors
    /// When the disk fails. Without room it is tried again later.
    pub(crate) fn write_if_due<I: Io>(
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
