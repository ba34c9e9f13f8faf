//! `loggos inspect` without the output: reads the directory of a stopped node, verifies everything
//! in it, and reports what it contains and what is damaged.
//!
//! `cli/` calls it, and the simulator, which compares the report with what the node reports at
//! startup. Guarantees: nothing is changed, and no file is even opened for writing; damage is
//! reported whenever [`super::Log::open`] would refuse the log as damaged; permission errors are
//! reported as such; and one file is open at a time, however many there are. Unlike startup, it
//! continues past damage in order to list all of it.

mod footers;
mod group;
mod report;
mod slots;

#[cfg(test)]
pub(crate) use report::FooterReport;
pub use report::LogReport;
pub use report::{
    BallotReport, GroupReport, IdentityReport, InspectReport, NotRead, SegmentReport,
};

use loggos_base::memory::BUFFER_BYTES_MAX;
use loggos_base::{Ballot, BlockPool, GroupId, Slot, SlotLayout};
use loggos_io::Storage;

use super::error::Damage;
use super::identity::inventory::MAP_FILES;
use super::identity::{DataDir, Identity, IdentityError};
use group::{Expected, GroupInspection, Inspected};

/// The file of the identity, for messages.
const IDENTITY_FILE: &str = "identity.toml";
/// Memory kept for reuse from segment to segment.
const POOL_IDLE_BYTES: usize = 2 * BUFFER_BYTES_MAX;
const GROUP_PREFIX: &str = "group-";

/// The value of a slot, for the visitor: the chosen slots in order, then those that are accepted
/// and not known to be chosen.
#[derive(Clone, Copy, Debug)]
pub struct InspectedSlot<'a> {
    pub group: GroupId,
    pub slot: Slot,
    pub ballot: Ballot,
    /// Whether it is known to be chosen.
    pub chosen: bool,
    pub segment: u64,
    /// The offset of the entry's header in the segment's file.
    pub offset: u64,
    /// The verified value; empty for a no-op.
    pub value: &'a [u8],
    /// The slot's layout, if an index footer contains it.
    pub layout: Option<&'a SlotLayout>,
}

/// Called for each slot.
pub(crate) type InspectVisitor<'a> = dyn FnMut(&InspectedSlot<'_>) + 'a;

/// Inspects the directory behind `storage`, which no process may be using.
///
/// # Errors
/// The directory is not a data directory (never formatted, or of another version), or cannot be
/// listed. Damage and unreadable files are in the report.
pub fn inspect(
    storage: &mut dyn Storage,
    visitor: &mut InspectVisitor<'_>,
) -> Result<InspectReport, IdentityError> {
    let folders = group_folders(storage)?;
    let mut report = InspectReport::default();
    let identity = match DataDir::read(storage) {
        Ok((identity, mut bad_copies)) => {
            match DataDir::read_map_copies(storage, &identity) {
                Ok(found) => bad_copies.extend(found.and_then(|(_, bad_copy)| bad_copy)),
                Err(IdentityError::Io { what, source }) => {
                    let what = format!("reading {what}");
                    report.not_read.push(NotRead { what, why: source.to_string() });
                }
                Err(error) => {
                    report.damage.push(Damage::new(MAP_FILES[0], 0, None, error.to_string()));
                }
            }
            for copy in bad_copies {
                match copy.why {
                    IdentityError::Io { what, source } => {
                        let what = format!("reading {what}");
                        report.not_read.push(NotRead { what, why: source.to_string() });
                    }
                    _ => {
                        let damage = Damage::new(copy.name, 0, None, copy.reason());
                        report.mended_at_start.push(damage);
                    }
                }
            }
            Some(identity)
        }
        Err(IdentityError::Unformatted) if !folders.is_empty() => {
            let why = "it is missing, but the directory contains logs".to_owned();
            report.damage.push(Damage::new(IDENTITY_FILE, 0, None, why));
            None
        }
        Err(
            error @ (IdentityError::Unformatted
            | IdentityError::OlderVersion { .. }
            | IdentityError::OtherVersion { .. }),
        ) => {
            return Err(error);
        }
        Err(IdentityError::Io { what, source }) => {
            let what = format!("reading {IDENTITY_FILE}: {what}");
            report.not_read.push(NotRead { what, why: source.to_string() });
            None
        }
        Err(error) => {
            report.damage.push(Damage::new(IDENTITY_FILE, 0, None, error.to_string()));
            None
        }
    };
    report.identity = identity.as_ref().map(IdentityReport::from);
    let pool = BlockPool::new(POOL_IDLE_BYTES);
    for (group, replica) in wanted_groups(&folders, identity.as_ref()) {
        let folder = DataDir::group_folder(group);
        let expected = Expected::of(replica.as_ref(), group);
        let mut inspection = GroupInspection::new(storage, &pool, &folder, expected, visitor);
        inspection.run();
        let Inspected { group, damage, not_read, mended } = inspection.finish();
        report.groups.push(group);
        report.damage.extend(damage);
        report.not_read.extend(not_read);
        report.mended_at_start.extend(mended);
    }
    Ok(report)
}

/// The groups' folders that exist, by number.
fn group_folders(storage: &mut dyn Storage) -> Result<Vec<GroupId>, IdentityError> {
    let listing = |source| IdentityError::Io { what: "listing the directory".into(), source };
    let names = storage.list("").map_err(listing)?;
    let number = |name: &String| name.strip_prefix(GROUP_PREFIX)?.parse().ok().map(GroupId);
    let folders = names.iter().filter_map(number);
    Ok(folders.filter(|group| names.contains(&DataDir::group_folder(*group))).collect())
}

/// The groups to inspect: the live replicas with their identities, or the existing folders when the
/// directory has no identity. A folder that is being filled or emptied holds no complete log.
fn wanted_groups(
    existing: &[GroupId],
    identity: Option<&Identity>,
) -> Vec<(GroupId, Option<Identity>)> {
    let Some(identity) = identity else {
        return existing.iter().map(|group| (*group, None)).collect();
    };
    let all = (0..loggos_base::limits::GROUPS_MAX as u16).map(GroupId);
    all.map(|group| (group, identity.of_replica(group))).filter(|(_, of)| of.is_some()).collect()
}
