//! The core knows which peers are connected.
//!
//! Property: after each turn the core counts a member as connected exactly if the node has a
//! connection to it. Otherwise a connected member might never be chosen as the next leader, nor
//! asked for missing slots.

use loggos_base::NodeId;
use loggos_node::node::Node;

use super::Violation;

const NAME: &str = "connections";

/// Checks one group of a node after its turn.
///
/// # Errors
/// When the core and the connections disagree.
pub(crate) fn check(id: NodeId, node: &Node) -> Result<(), Violation> {
    match node.probe().mismatched_connection() {
        None => Ok(()),
        Some(peer) => {
            let text = format!("node {id} and its core differ on whether it reaches node {peer}");
            Err(Violation::new(NAME, text))
        }
    }
}
