//! A client's connections to one group, and the drivers of its appends. Each starts on first use.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use loggos_protocol::{ClusterDigest, GroupId, SessionConfig};
use tokio::task::JoinHandle;

use super::Inner;
use crate::appending::callers::Job;
use crate::appending::driver::Driver;
use crate::appending::inbox::{self, Entered, SendError};
use crate::appending::lanes::{LaneChoice, SecondConnection, Settled};
use crate::appending::sessionless::SessionlessDriver;
use crate::network::link::Link;
use crate::network::transport::Destination;

/// The capacity of a driver's inbox. Callers wait while it is full.
const JOBS_MAX: usize = 1024;

#[derive(Debug)]
pub(super) struct GroupConnections {
    /// Carries the appends of the first lane, and all calls other than appends.
    pub(super) link: Arc<Link>,
    second: Arc<SecondConnection>,
    drivers: [OnceLock<(inbox::Sender<Job>, JoinHandle<()>)>; 2],
    settled: [Settled; 2],
    lanes: Mutex<LaneChoice>,
    sessionless: Mutex<Option<Arc<inbox::Sender<Job>>>>,
}

impl GroupConnections {
    pub(super) fn new(client: &Inner, group: GroupId) -> GroupConnections {
        let (second, drivers, settled, lanes, sessionless) = Default::default();
        let link = new_link(client, group);
        GroupConnections { link, second, drivers, settled, lanes, sessionless }
    }

    /// Tells the drivers to close their sessions, and returns their tasks.
    pub(super) fn into_tasks(self) -> impl Iterator<Item = JoinHandle<()>> {
        self.drivers.into_iter().filter_map(OnceLock::into_inner).map(|(_, task)| task)
    }

    /// Fixes the append's order during the first poll, then waits until its driver has room.
    pub(super) async fn send(
        &self,
        client: &Inner,
        job: Job,
        has_session: bool,
    ) -> Result<(), SendError> {
        let deadline = job.deadline;
        if has_session {
            self.enter_lane(client, job)?.admitted(deadline).await
        } else {
            self.sessionless_driver(client).send(job, deadline).await
        }
    }

    fn enter_lane(&self, client: &Inner, job: Job) -> Result<Entered<'_, Job>, SendError> {
        if !client.orders_by_log.load(Ordering::Relaxed) {
            return self.driver(client, 0).enter(job);
        }
        // Jobs must enter a lane in the order of their marks, so the lock covers both steps.
        let mut lanes = self.lanes.lock().unwrap_or_else(PoisonError::into_inner);
        let has_second = || self.second.prepare(&self.link);
        let (lane, mark) =
            lanes.choose(job.ask.log, job.ask.block.len(), &self.settled, has_second);
        self.driver(client, lane).enter(Job { mark, ..job })
    }

    fn driver(&self, client: &Inner, lane: usize) -> &inbox::Sender<Job> {
        let start = || {
            let (second, nonce) = match lane {
                0 => (None, client.nonce),
                _ => (Some(self.second.clone()), (!client.nonce).max(1)),
            };
            let (jobs, receiver) = inbox::channel(JOBS_MAX);
            let config = SessionConfig { nonce, ..self.link.options.session_config() };
            let (withdraws, settled) =
                (client.withdraws_cancelled.clone(), self.settled[lane].clone());
            let driver = Driver::new(
                self.link.clone(),
                second,
                receiver,
                config,
                client.seed(),
                withdraws,
                settled,
            );
            (jobs, tokio::spawn(driver.run()))
        };
        &self.drivers[lane].get_or_init(start).0
    }

    /// Returns the driver for appends without a session. It keeps no session state, so it can be
    /// restarted if its runtime has shut down.
    fn sessionless_driver(&self, client: &Inner) -> Arc<inbox::Sender<Job>> {
        let mut driver = self.sessionless.lock().unwrap_or_else(PoisonError::into_inner);
        driver.take_if(|jobs| jobs.is_closed());
        let start = || {
            let (jobs, receiver) = inbox::channel(JOBS_MAX);
            tokio::spawn(SessionlessDriver::new(self.link.clone(), receiver, client.seed()).run());
            Arc::new(jobs)
        };
        driver.get_or_insert_with(start).clone()
    }
}

fn new_link(client: &Inner, group: GroupId) -> Arc<Link> {
    let (addresses, options) = (client.addresses.clone(), client.options.clone());
    let cluster = options.cluster.as_deref().map(ClusterDigest::of_name);
    let (transport, token) = (options.transport.clone(), options.token.clone());
    let compression = client.compression.subscribe();
    let reads_uncommitted = client.reads_uncommitted;
    let destination =
        Destination { transport, cluster, group, token, compression, reads_uncommitted };
    Arc::new(Link::new(addresses, options, destination, client.seed()))
}
