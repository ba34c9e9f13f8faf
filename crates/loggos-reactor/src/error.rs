//! Why a node has not started, or has ended.

use loggos_base::GroupId;
use loggos_node::node::NodeFailure;

#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The host cannot provide a resource or feature that the node needs.
    #[error("{0}")]
    Setup(String),
    #[error("group {0}: {1}")]
    Group(GroupId, NodeFailure),
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
    #[error("the thread of group {0} panicked: see above")]
    Panicked(GroupId),
    #[error(
        "the node exited without waiting for I/O that hangs in the kernel ({0}); acknowledged \
         records are durable, but check the disk"
    )]
    Hung(String),
}

impl RunError {
    pub fn setup(why: impl ToString) -> RunError {
        RunError::Setup(why.to_string())
    }
}
