//! Chooses the broker from which the consumers in a rack read a Paxos group's partitions.

use loggos_client::GroupId;

use super::cluster::{choose, stable_hash};
use super::{Broker, GroupView};

/// A broker in the consumer's rack, as one gateway sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// This broker is in the rack. Unless it leads the partitions, it needs a current replica.
    Own { leads: bool },
    /// This broker leads the partitions, and the broker with this id is closer to the consumer.
    Other(i32),
}

/// Returns `None` if the broker `own` is in another rack, and has no better one to offer.
pub(super) fn source(
    own: i32,
    brokers: &[Broker],
    rack: &str,
    group: GroupId,
    view: &GroupView,
) -> Option<Source> {
    let in_rack = brokers.iter().filter(|broker| broker.rack.as_deref() == Some(rack));
    let in_rack = in_rack.map(|broker| broker.id);
    let is_in_rack = in_rack.clone().any(|id| id == own);
    let leads = choose(brokers, group, view).is_some_and(|leader| leader.id == own);
    let is_current = |id: &i32| {
        view.replicas.contains(id) && !view.down.contains(id) && !view.lagging.contains(id)
    };
    if leads && !(is_in_rack && is_current(&own)) {
        let rank = |id: &i32| stable_hash(&format!("{group} {id}"));
        if let Some(other) = in_rack.filter(is_current).max_by_key(rank) {
            return Some(Source::Other(other));
        }
    }
    is_in_rack.then_some(Source::Own { leads })
}

#[cfg(test)]
mod tests {
    use loggos_client::NodeId;

    use super::*;

    #[test]
    fn only_the_leader_redirects_and_only_to_a_current_replica() {
        let brokers = Vec::from_iter((1..).zip("aabcde".chars()).map(|(id, rack)| Broker {
            rack: Some(rack.to_string()),
            ..Broker::new(Some(NodeId(id)), (String::new(), id))
        }));
        // Node 6 is a witness.
        let view = GroupView {
            leader: Some(1),
            replicas: vec![1, 2, 3, 4, 5],
            down: vec![4],
            lagging: vec![5],
            ..GroupView::default()
        };
        let at = |own, rack| source(own, &brokers, rack, GroupId(0), &view);
        assert_eq!(at(1, "a"), Some(Source::Own { leads: true }));
        assert_eq!(at(1, "b"), Some(Source::Other(3)));
        assert_eq!(["c", "d", "e", "unknown"].map(|rack| at(1, rack)), [None; 4]);
        assert_eq!((at(2, "a"), at(2, "b")), (Some(Source::Own { leads: false }), None));
    }
}
