//! Connects the gateways of a process to its own node without sockets.

mod served;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use loggos_base::{ClusterId, GroupId};
use loggos_client::pipe::{ClientEnd, NodeEnd, pipe};
use loggos_client::{Dialing, RootTokens, Transport};
use loggos_io::ConnId;
use loggos_sys::shared::Waker;

pub(crate) use self::served::{Piped, ServedPipes};

/// The first connection id for pipes. Sockets never have ids this high.
const FIRST_CONN: u64 = u64::MAX << 40;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The pipes that were opened or changed since a group's last turn.
#[derive(Default)]
struct PendingEvents {
    opened: Vec<(ConnId, NodeEnd)>,
    changed: Vec<ConnId>,
    opened_count: u64,
}

/// The endpoint at which pipes to one group are opened. It exists while the group is serving.
struct Port {
    news: Mutex<PendingEvents>,
    has_news: AtomicBool,
    waker: Waker,
}

impl Port {
    fn open(self: &Arc<Port>) -> ClientEnd {
        let mut news = lock(&self.news);
        news.opened_count += 1;
        let (conn, port) = (ConnId(FIRST_CONN + news.opened_count), Arc::downgrade(self));
        let (client, node) = pipe(move || port.upgrade().iter().for_each(|port| port.signal(conn)));
        news.opened.push((conn, node));
        client
    }

    fn signal(&self, conn: ConnId) {
        lock(&self.news).changed.push(conn);
        self.has_news.store(true, Ordering::SeqCst);
        self.waker.nudge();
    }
}

/// The registry of a node's serving groups, through which gateways open pipes.
#[derive(Clone, Debug, Default)]
pub struct Pipes(Arc<Mutex<BTreeMap<GroupId, Weak<Port>>>>);

impl Pipes {
    /// A transport that uses pipes for the node's `own` addresses, and `sockets` for all others.
    /// Its clients use only the node's `cluster`, if that is founded.
    pub fn transport(
        &self,
        own: Vec<String>,
        cluster: Option<ClusterId>,
        sockets: Arc<dyn Transport>,
    ) -> Arc<dyn Transport> {
        Arc::new(PipeTransport { pipes: self.clone(), own, cluster, sockets })
    }
}

#[derive(Debug)]
struct PipeTransport {
    pipes: Pipes,
    own: Vec<String>,
    cluster: Option<ClusterId>,
    sockets: Arc<dyn Transport>,
}

impl Transport for PipeTransport {
    fn dial(&self, target: String) -> Dialing {
        self.sockets.dial(target)
    }

    fn dial_group(&self, target: String, group: GroupId) -> Dialing {
        self.sockets.dial_group(target, group)
    }

    fn root_tokens(&self) -> Option<&RootTokens> {
        self.sockets.root_tokens()
    }

    fn own_cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    fn open_pipe(&self, target: &str, group: GroupId) -> Option<ClientEnd> {
        self.own.iter().find(|own| *own == target)?;
        Some(lock(&self.pipes.0).get(&group)?.upgrade()?.open())
    }
}
