//! Runs Kafka's leader epochs, unchanged, on gateways that are paused and replace each other.
//!
//! Each host of a library client is a gateway of the log `default`. While it is paused, it sends
//! nothing, and requests wait for it. Meanwhile their producers time out, and go on at the gateway
//! that has taken over. Disconnections never arrive, so only the epochs protect the order.

mod producers;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_client::{AppendOptions, Client};
use loggos_kafka::leadership::Leadership;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use self::producers::{Producer, Request, Route, is_running};
use super::ClientSetup;
use super::workload::Reports;
use crate::parts::coverage::Coverage;
use crate::parts::fault_class::Fault;

/// The longest time for which a gateway serves before it is paused or takes over.
const STEP_MAX: Duration = Duration::from_millis(900);
const PAUSE_MAX: Duration = Duration::from_millis(1500);
const TICK: Duration = Duration::from_millis(20);

/// What the gateways of a run share.
#[derive(Debug, Default)]
pub(super) struct Brokers {
    leader: Arc<Mutex<Route>>,
    pauses: AtomicU64,
    /// Whether the non-idempotent producer has started. There is only one, because the checks
    /// require all appends in a run to come from one client.
    has_plain_producer: AtomicBool,
}

impl Brokers {
    pub(super) fn report(&self, coverage: &mut Coverage) {
        coverage.add(Fault::GatewayPaused, self.pauses.swap(0, Ordering::Relaxed));
    }

    /// Runs a gateway and its producers until the checklists begin.
    pub(super) async fn run(
        self: Arc<Self>,
        client: Client,
        setup: ClientSetup,
        reports: Arc<Reports>,
    ) {
        let rng = &mut Rng::new(setup.seed ^ 1 << 53);
        let mut producer = || Producer {
            leader: self.leader.clone(),
            reports: reports.clone(),
            rng: Rng::new(rng.next_u64()),
        };
        if !self.has_plain_producer.swap(true, Ordering::Relaxed) {
            tokio::spawn(producer().write_in_turn(setup.id));
        }
        tokio::spawn(producer().begin_again_and_again(setup.id));
        let leadership =
            Arc::new(Leadership::new(client.clone(), setup.group_count, setup.id.into()));
        let (address, mut requests) = mpsc::unbounded_channel();
        while is_running(&reports) {
            if rng.below(2) == 0 && leadership.take_over(0).await.is_ok() {
                *self.leader.lock().expect("one thread") = Some(address.clone());
            }
            let until = Instant::now() + rng.between(TICK, STEP_MAX);
            while let Ok(Some(request)) = timeout_at(until, requests.recv()).await {
                serve(&leadership, &client, request).await;
            }
            if rng.below(2) == 0 {
                self.pause(&setup, &reports, rng.between(TICK, PAUSE_MAX)).await;
            }
        }
    }

    async fn pause(&self, setup: &ClientSetup, reports: &Reports, span: Duration) {
        self.pauses.fetch_add(1, Ordering::Relaxed);
        setup.net.set_paused(true);
        let until = Instant::now() + span;
        while Instant::now() < until && is_running(reports) {
            sleep(TICK).await;
        }
        setup.net.set_paused(false);
    }
}

async fn serve(leadership: &Arc<Leadership>, log: &Client, request: Request) {
    let Request { block, header, arrived_at, reply } = request;
    let Some(permit) = leadership.admit(header.is_none().then_some(arrived_at)) else { return };
    let outcome = permit
        .queue(log.clone(), (block.into(), 1), AppendOptions::default(), header.map(Into::into))
        .await;
    tokio::spawn(async move { _ = reply.send(outcome.await) });
}
