//! Into how many parts a node's budgets are divided while placement is on. That follows the
//! replicas that the node holds, however many groups the cluster has.

use loggos_base::GroupId;
use loggos_node::placement::Board;

/// The control group stores little. It gets at most this fraction of each budget, as an extra.
const CONTROL_PARTS_MIN: u16 = 16;
/// This many forwarders count as one replica when files are divided.
pub(crate) const FORWARDERS_PER_PART: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Division {
    /// The number of groups in the map.
    pub groups: usize,
    control: GroupId,
    /// The number of replicas here, without the control group's.
    replicas: u16,
}

impl Division {
    /// `None` if placement is off.
    pub(crate) fn of(board: &Board) -> Option<Division> {
        let map = board.map()?;
        let control = map.control_group();
        let replicas = board.replicas().iter().filter(|of| of.group != control).count() as u16;
        Some(Division { groups: map.groups.len(), control, replicas })
    }

    /// The divisor for the memory and the disk space of the group's replica.
    pub(crate) fn parts(self, group: GroupId) -> u16 {
        self.replicas.max(if group == self.control { CONTROL_PARTS_MIN } else { 1 })
    }

    /// The divisor for open files. The control group, and group 0, which accepts all connections,
    /// may each need a whole part besides those of the replicas.
    pub(crate) fn file_parts(self) -> usize {
        let whole = (usize::from(self.replicas) + 2).min(self.groups);
        whole + (self.groups - whole).div_ceil(FORWARDERS_PER_PART)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_follow_the_replicas_rather_than_the_homes() {
        let parts = |homes, replicas| {
            let division = Division { groups: 64, control: GroupId(homes), replicas };
            (division.parts(GroupId(0)), division.file_parts())
        };
        assert_eq!([parts(1, 63), parts(63, 6), parts(63, 0)], [(63, 64), (6, 36), (1, 33)]);
    }
}
