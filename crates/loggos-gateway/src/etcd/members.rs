//! Which member a gateway belongs to, and where each member serves the etcd API.
//!
//! Every node reports its own URL in its status. The gateway collects the URLs in the background
//! and remembers them, so that it can list a member that is down, even without a quorum.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use loggos_client::{NodeId, NodeStatus};
use loggos_protocol::MemberStatus;
use tokio::time::{Instant, sleep, timeout};

use crate::common::app::App;

/// How long a call waits for the status of a member.
const STATUS_TIME_MAX: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// How often to check whether a member that has never answered is connected.
const DISCOVERY_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct Members {
    app: Arc<App>,
    /// The members that have answered. `None` for one that does not serve the etcd API.
    urls: Mutex<BTreeMap<u16, Option<String>>>,
}

/// Replaces an unspecified host in `url` with the host of a member's address.
fn with_host(url: &str, address: &str) -> String {
    let host = format!("//{}:", address.rsplit_once(':').map_or(address, |(host, _)| host));
    url.replace("//0.0.0.0:", &host).replace("//[::]:", &host)
}

impl Members {
    pub(super) fn new(app: Arc<App>) -> Members {
        Members { app, urls: Mutex::default() }
    }

    fn urls(&self) -> MutexGuard<'_, BTreeMap<u16, Option<String>>> {
        self.urls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fetches the status of a member, and caches its URL.
    async fn status_of(&self, id: u16) -> Option<NodeStatus> {
        let ask = async { self.app.observer().await.ok()?.status_of_node(NodeId(id)).await.ok() };
        let status = timeout(STATUS_TIME_MAX, Box::pin(ask)).await.ok()??;
        self.urls().insert(status.node, status.etcd_url.clone());
        Some(status)
    }

    /// The id of the gateway's node, if it has one. It is 0 until that node has started.
    pub(super) async fn own_id(&self) -> Option<u16> {
        self.app.options.own_node.as_ref()?;
        match timeout(STATUS_TIME_MAX, self.app.own_id()).await {
            Ok(Ok(Some(NodeId(id)))) => Some(id),
            _ => Some(0),
        }
    }

    /// Asks the connected members whose URLs are not known yet.
    pub(super) async fn discover(&self, members: &[MemberStatus]) {
        let is_new = |of: &&MemberStatus| of.connected && !self.urls().contains_key(&of.id);
        join_all(members.iter().filter(is_new).map(|member| self.status_of(member.id))).await;
    }

    /// The URL of a member. `None` if it is known to have none, so that a gateway must stand in.
    pub(super) fn client_url(&self, member: &MemberStatus, scheme: &str) -> Option<String> {
        match self.urls().get(&member.id) {
            Some(url) => url.as_ref().map(|url| with_host(url, &member.address)),
            None if member.connected => None,
            // Health checks fail at this address, and so name the member that is down.
            None => Some(format!("{scheme}://{}", member.address)),
        }
    }

    /// Keeps the URLs up to date until the gateway's runtime ends.
    pub(super) async fn keep_refreshing(&self) {
        let mut refresh_at = Instant::now();
        loop {
            let listed = async { self.app.observer().await.ok()?.status().await.ok() };
            let members = listed.await.map(|status| status.members).unwrap_or_default();
            if Instant::now() < refresh_at {
                self.discover(&members).await;
            } else {
                refresh_at = Instant::now() + REFRESH_INTERVAL;
                let mut ids = BTreeSet::from_iter(members.iter().map(|member| member.id));
                // With placement on, a key space's members need not be those of group 0.
                if let Ok(client) = self.app.observer().await
                    && let Some(map) = client.recent_map().await
                {
                    ids.extend(map.nodes.iter().map(|node| node.id.0));
                }
                join_all(ids.into_iter().map(|id| self.status_of(id))).await;
            }
            let knows_all = !members.is_empty()
                && members.iter().all(|member| self.urls().contains_key(&member.id));
            sleep(if knows_all { REFRESH_INTERVAL } else { DISCOVERY_INTERVAL }).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::with_host;

    #[test]
    fn only_an_unspecified_host_is_replaced() {
        assert_eq!(with_host("http://0.0.0.0:2379", "db-1:7400"), "http://db-1:2379");
        assert_eq!(with_host("https://[::]:2379", "[fd00::1]:7400"), "https://[fd00::1]:2379");
        assert_eq!(with_host("http://10.0.0.0:2379", "db-1:7400"), "http://10.0.0.0:2379");
    }
}
