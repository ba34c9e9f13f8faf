//! Shared helpers for tests with a single-node cluster.

use std::time::Duration;

use loggos_base::{AppendConditions, ClusterId, LogId};
use loggos_node::server::Server;
use loggos_node::wire::ErrorCode;
use loggos_protocol::tier::TierSettings;
use loggos_state::{Command, TierChange};

use crate::driver::tier_operator::NOBODY;
use crate::machines::lone_node::LoneNode;
use crate::machines::sim_io::SimIo;
use crate::parts::bucket::StoreRequest;

impl LoneNode {
    /// Starts the node, and runs it until it leads.
    pub(super) fn leading((mut servers, io): (Vec<Server>, SimIo)) -> LoneNode {
        let mut lone = LoneNode::new(servers.remove(0), io);
        lone.run(3);
        assert!(lone.node().leads());
        lone
    }

    pub(super) fn run(&mut self, seconds: u64) {
        self.run_until(Duration::from_secs(seconds), |_| false);
    }

    /// Proposes a tier with this local retention.
    pub(super) fn set_local_bytes(&mut self, bytes: Option<u64>) {
        let mut settings = TierSettings::new("file:///tier");
        (settings.local.bytes, settings.flush_ms) = (bytes, 1000);
        let (now, block) = (self.now(), TierChange::Configure(settings).encode());
        let command = Command::new(TierChange::KIND, LogId(0), &block);
        self.server.node_mut().submit(now, NOBODY, &command).unwrap();
    }

    /// Marks the store as this cluster's.
    pub(super) fn mark_store(&mut self) {
        let mark = StoreRequest::Put("owner".to_owned(), ClusterId(1).to_string().into());
        self.bucket.execute(&mark).unwrap();
    }

    pub(super) fn append(&mut self, record: &[u8]) -> Result<(), ErrorCode> {
        self.ask(|client| client.append((), LogId(0), AppendConditions::default(), &[record]))
            .map(drop)
    }
}
