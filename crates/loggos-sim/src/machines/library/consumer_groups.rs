//! Runs Kafka's group coordinator and its storage, unchanged, on the hosts of the library clients.
//!
//! Each host is a gateway. Until the checklists begin, the right to coordinate keeps moving, and
//! gateways learn of that late, so rivals take the log from each other. A checklist is done once
//! every partition has had a new commit.

mod consumer;
mod heartbeats;
mod transactional;
mod world;

use std::sync::Arc;
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::Client;
use loggos_kafka::groups::{Settings, Shard};
use tokio::time::sleep;

use self::consumer::Consumer;
use self::heartbeats::HeartbeatingConsumer;
use self::transactional::TransactionalProducer;
pub(super) use self::world::GroupWorld;
use super::ClientSetup;
use crate::parts::record::OPAQUE_LOG;

/// The longest pause between two claims of one gateway to the shard.
const CLAIM_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How long the former coordinator may remain unaware of a claim.
const RIVALRY_MAX: Duration = Duration::from_millis(1500);

/// Runs a gateway, two consumers, and in some runs a transactional producer.
pub(super) async fn run(client: Client, setup: ClientSetup, world: GroupWorld) {
    let rng = &mut Rng::new(setup.seed ^ 1 << 51);
    let settings = Settings {
        session_timeouts: Duration::ZERO..=Duration::MAX,
        initial_delay: rng.between(Duration::ZERO, Duration::from_millis(200)),
        // Snapshots are frequent, and the records of a step are often split over several appends.
        slack_bytes: rng.below(2000) as usize,
        append_bytes: [1, 100, 1000][rng.below(3) as usize],
        ..Settings::default()
    };
    let (id, weak) = (setup.id, Arc::downgrade(&world.0));
    let is_owner = Arc::new(move || Some(GroupWorld(weak.upgrade()?).state().is_owner(id)));
    if setup.has_transactions {
        let link = Consumer::new(world.clone(), Rng::new(setup.seed ^ 1 << 55), false);
        tokio::spawn(TransactionalProducer::new(link, client.clone(), id.into()).run());
    }
    let shard = Shard::start(client, OPAQUE_LOG.into(), settings, is_owner, u128::from(id) << 64);
    world.state().gateways.insert(id, Arc::new(shard));
    let is_classic = *world.state().is_classic.get_or_insert(setup.seed >> 7 & 1 == 0);
    for is_mortal in [false, true] {
        let consumer = Consumer::new(world.clone(), Rng::new(rng.next_u64()), is_mortal);
        if is_classic {
            tokio::spawn(consumer.run());
        } else {
            tokio::spawn(HeartbeatingConsumer::run(consumer));
        }
    }
    loop {
        world.state().claim(id, rng.between(Duration::ZERO, RIVALRY_MAX));
        sleep(rng.between(Duration::ZERO, CLAIM_PAUSE_MAX)).await;
    }
}
