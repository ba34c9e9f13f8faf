//! The optional connection of the second lane.
//!
//! A connection quota may prevent it from opening. It is therefore opened in the background, only
//! to the node of the first connection, and closed when idle. Without it, the second lane shares
//! the first connection.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::network::handshake::OpenError;
use crate::network::link::Link;
use crate::network::session::Session;

/// The time between two attempts to connect, and between two checks for idleness.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct SecondConnection(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    session: Option<Arc<Session>>,
    has_task: bool,
    was_used: bool,
}

impl SecondConnection {
    /// Returns whether the connection is open. If not, starts opening it in the background.
    pub(crate) fn prepare(self: &Arc<Self>, link: &Link) -> bool {
        let Some(first) = link.live_session() else { return false };
        if !std::mem::replace(&mut self.state().has_task, true) {
            let deadline = Instant::now() + link.options.connect_timeout;
            let opening = link.opening(first.route.clone(), deadline);
            tokio::spawn(keep_while_used(Arc::downgrade(self), opening));
        }
        self.beside(&first).is_some()
    }

    /// The connection, if it leads to the same node as `first`.
    pub(crate) fn beside(&self, first: &Session) -> Option<Arc<Session>> {
        let peer = |session: &Session| (session.welcome.standing.cluster, session.welcome.node);
        let mut state = self.state();
        state.session.take_if(|session| !session.is_alive() || peer(session) != peer(first));
        state.was_used = true;
        state.session.clone()
    }

    pub(crate) fn close(&self) {
        self.state().session = None;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn keep_while_used(
    connection: Weak<SecondConnection>,
    opening: impl Future<Output = Result<Session, OpenError>>,
) {
    if let (Ok(session), Some(connection)) = (opening.await, connection.upgrade()) {
        connection.state().session = Some(Arc::new(session));
    }
    loop {
        sleep(INTERVAL).await;
        let Some(connection) = connection.upgrade() else { return };
        let mut state = connection.state();
        let was_used = std::mem::take(&mut state.was_used);
        // The driver holds the session for as long as it has appends.
        if !state.session.as_ref().is_some_and(|open| was_used || Arc::strong_count(open) > 1) {
            *state = State::default();
            return;
        }
    }
}
