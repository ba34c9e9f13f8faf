//! Shared helpers for tests with a single-node cluster.

use std::time::Duration;

use loggos_base::{AppendConditions, LogId};
use loggos_node::server::Server;
use loggos_node::wire::ErrorCode;

use crate::machines::lone_node::LoneNode;
use crate::machines::sim_io::SimIo;

impl LoneNode {
    /// The node, once it leads.
    pub(super) fn leading((mut servers, io): (Vec<Server>, SimIo)) -> LoneNode {
        let mut lone = LoneNode::new(servers.remove(0), io);
        lone.run(3);
        assert!(lone.node().leads());
        lone
    }

    pub(super) fn run(&mut self, seconds: u64) {
        self.run_until(Duration::from_secs(seconds), |_| false);
    }

    pub(super) fn append(&mut self, record: &[u8]) -> Result<(), ErrorCode> {
        self.ask(|client| client.append((), LogId(0), AppendConditions::default(), &[record]))
            .map(drop)
    }
}
