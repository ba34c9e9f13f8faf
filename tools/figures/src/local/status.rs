//! The parts of `loggos status --json` that scenarios use.

use serde::Deserialize;
use serde_json::Value;

use crate::error::Error;

#[derive(Debug, Deserialize)]
pub struct Status {
    #[cfg(feature = "keys")]
    leader: Option<u16>,
    nodes: Vec<Member>,
}

#[derive(Debug, Deserialize)]
struct Member {
    node: Option<u16>,
    /// Missing if the node did not answer.
    status: Option<NodeStatus>,
}

#[derive(Debug, Deserialize)]
pub struct NodeStatus {
    role: String,
    pub applied: u64,
    pub tail: u64,
    pub log_bytes: u64,
    /// Present while the node receives a snapshot.
    pub snapshot: Option<Value>,
    pub compaction: Value,
    pub security: Value,
    #[cfg(feature = "keys")]
    pub stages: Vec<Value>,
}

impl Status {
    #[cfg(feature = "keys")]
    pub fn leader(&self) -> Result<u16, Error> {
        self.leader.ok_or_else(|| Error::Failed("the cluster has no leader".to_owned()))
    }

    /// The nodes that answered.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|member| member.status.as_ref())
    }

    pub fn node(&self, id: u16) -> Option<&NodeStatus> {
        self.nodes.iter().find(|member| member.node == Some(id))?.status.as_ref()
    }

    /// The largest value of a figure among the nodes that answered.
    pub fn max(&self, figure: impl Fn(&NodeStatus) -> u64) -> u64 {
        self.nodes().map(figure).max().unwrap_or(0)
    }

    /// How many records the slowest node is behind the fastest.
    pub fn records_behind(&self) -> u64 {
        self.max(|node| node.tail) - self.nodes().map(|node| node.tail).min().unwrap_or(0)
    }

    /// The first `N` followers.
    pub fn followers<const N: usize>(&self) -> Result<[u16; N], Error> {
        let follows = |id: &u16| self.node(*id).is_some_and(|node| node.role == "follower");
        let ids: Vec<u16> = self.nodes.iter().filter_map(|of| of.node).filter(follows).collect();
        let too_few = || Error::Failed(format!("the cluster has fewer than {N} followers"));
        ids.first_chunk().copied().ok_or_else(too_few)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_that_does_not_answer_is_left_out() {
        let node = |id: u16, role: &str, tail: u64| {
            json!({ "node": id, "status": { "role": role, "applied": 1, "tail": tail,
                "log_bytes": 0, "snapshot": null, "compaction": {}, "security": {}, "stages": [] }})
        };
        let nodes =
            [node(1, "leader", 90), json!({ "node": 2, "status": null }), node(3, "follower", 70)];
        let status = Status::deserialize(json!({ "leader": 1, "nodes": nodes })).unwrap();
        assert_eq!(status.followers().unwrap(), [3]);
        assert!(status.followers::<2>().is_err() && status.node(2).is_none());
        assert_eq!((status.max(|node| node.tail), status.records_behind()), (90, 20));
    }
}
