//! Tests of a single core, with the test acting as its peers and its disk.

mod abandonment;
mod acceptance;
mod disk_room;
mod own_disk;
mod replication;
mod transfer;

use loggos_base::{Instant, NodeId};

use crate::testkit::Text;
use crate::{Config, Core, Effects, Input};

/// The configuration of member `id` of three, without leader leases.
fn config_of(id: u16) -> Config {
    let config = Config::new(NodeId(id), (1..=3).map(NodeId).collect());
    Config { lease: std::time::Duration::ZERO, ..config }
}

fn effects_of(core: &mut Core<Text>, now: Instant, input: Input<Text>) -> Effects<Text> {
    let mut effects = Vec::new();
    core.step(now, input, &mut effects);
    effects
}
