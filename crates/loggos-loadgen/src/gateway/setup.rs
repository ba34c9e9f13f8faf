//! Creates the logs of a run, and opens its connections and subscriptions.
//!
//! Every step is retried, because a gateway knows no leader for a moment after its cluster is
//! founded or raises its feature level. The first Kafka producer can cause the latter.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::api::{Endpoint, Events, GatewayError};
use crate::worker::DRAIN_TIMEOUT;
use crate::workload::Workload;

const RETRIES_MAX: usize = 30;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Returns each connection with its log, and the subscriptions.
pub(super) async fn set_up<'a, E: Endpoint>(
    logs: &'a [E],
    workload: &Workload,
) -> Result<(Vec<(&'a E, E::Link)>, Vec<Events>), GatewayError> {
    let in_turn = |count| logs.iter().cycle().take(count);
    let (mut links, mut events) = (Vec::new(), Vec::new());
    for log in logs {
        retry(async || log.create().await).await?;
    }
    for log in in_turn(workload.connections) {
        links.push((log, retry(async || log.open(workload).await).await?));
    }
    for log in in_turn(workload.follow) {
        events.push(retry(async || log.follow().await).await?);
    }
    Ok((links, events))
}

async fn retry<T>(step: impl AsyncFn() -> Result<T, GatewayError>) -> Result<T, GatewayError> {
    let attempts = async {
        for _ in 0..RETRIES_MAX {
            match step().await {
                Err(error) if error.is_unavailable() => sleep(RETRY_PAUSE).await,
                result => return result,
            }
        }
        step().await
    };
    timeout(DRAIN_TIMEOUT, attempts).await?
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures_util::{StreamExt, stream};
    use loggos_kafka::Code;

    use super::*;
    use crate::clock::Nanos;
    use crate::gateway::api::{Link, Reply};

    /// Fails every other request with this code, beginning with the first.
    #[derive(Clone)]
    struct Flaky(Code, Arc<AtomicBool>);

    impl Flaky {
        fn answer<T>(&self, value: T) -> Result<T, GatewayError> {
            let succeeds = self.1.fetch_not(Ordering::Relaxed);
            succeeds.then_some(value).ok_or(GatewayError::Kafka(self.0.into(), String::new()))
        }
    }

    impl Endpoint for Flaky {
        type Link = Idle;

        async fn create(&self) -> Result<(), GatewayError> {
            self.answer(())
        }

        async fn open(&self, _: &Workload) -> Result<Idle, GatewayError> {
            self.answer(Idle)
        }

        async fn follow(&self) -> Result<Events, GatewayError> {
            self.answer(stream::empty().boxed())
        }
    }

    struct Idle;

    impl Link for Idle {
        fn in_flight(&self) -> usize {
            0
        }

        fn send(&mut self, _: &[Nanos]) {}

        async fn next(&mut self) -> Option<Reply> {
            None
        }
    }

    #[tokio::test]
    async fn every_step_outlasts_an_election_but_a_refusal_is_final() {
        let workload = Workload { connections: 1, follow: 1, ..Workload::default() };
        for (code, expected) in [
            (Code::LeaderNotAvailable, Some((1, 1))),
            (Code::NotLeaderOrFollower, Some((1, 1))),
            (Code::CoordinatorLoadInProgress, Some((1, 1))),
            (Code::TopicAuthorizationFailed, None),
        ] {
            let logs = [Flaky(code, Arc::default())];
            let opened = set_up(&logs, &workload).await.ok();
            assert_eq!(
                opened.map(|(links, events)| (links.len(), events.len())),
                expected,
                "{code:?}"
            );
        }
    }
}
