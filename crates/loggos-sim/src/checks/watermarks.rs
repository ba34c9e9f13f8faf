//! Watermarks: each replica's watermarks only rise, and stay in order.
//!
//! Property: within a process the promise, the chosen, applied and durable watermarks and the tail
//! never go down; applied never passes chosen; and after a restart a node's promise is never below
//! an earlier one.

use loggos_base::NodeId;
use loggos_node::node::Watermarks as NodeWatermarks;

use super::Violation;

const NAME: &str = "watermarks";

/// The last watermarks of every node.
pub(super) struct Watermarks {
    last: Vec<Option<NodeWatermarks>>,
}

impl Watermarks {
    pub(super) fn new(nodes: usize) -> Watermarks {
        Watermarks { last: vec![None; nodes] }
    }

    /// Resets a node's watermarks after a restart.
    pub(super) fn restarted(&mut self, node: NodeId) {
        self.last[usize::from(node.0) - 1] = None;
    }

    /// Checks the watermarks of a node after a turn.
    ///
    /// # Errors
    /// When something went down or out of order.
    pub(super) fn check(
        &mut self,
        node: NodeId,
        watermarks: NodeWatermarks,
    ) -> Result<(), Violation> {
        let last = &mut self.last[usize::from(node.0) - 1];
        let before = last.replace(watermarks).unwrap_or_default();
        let rules = [
            (watermarks.promised >= before.promised, "the promise went down"),
            (watermarks.chosen >= before.chosen, "the chosen watermark went down"),
            (watermarks.applied >= before.applied, "the applied watermark went down"),
            (watermarks.durable >= before.durable, "the durable watermark went down"),
            (watermarks.tail >= before.tail, "the tail went down"),
            (watermarks.applied <= watermarks.chosen, "more is applied than chosen"),
        ];
        match rules.into_iter().find(|(holds, _)| !holds) {
            None => Ok(()),
            Some((_, rule)) => {
                let text = format!("node {node}: {rule}: {before:?}, then {watermarks:?}");
                Err(Violation::new(NAME, text))
            }
        }
    }
}
