//! The transaction that a connection has joined last, with the groups that it has added.

use std::sync::{Mutex, PoisonError};

use loggos_protocol::transaction::{GroupSet, Standing, Transactor};

type Joined = Option<(Standing, GroupSet)>;

#[derive(Debug, Default)]
pub(crate) struct LastJoin(Mutex<Joined>);

impl LastJoin {
    pub(crate) fn of(&self, user: Transactor) -> Joined {
        let joined = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        joined.filter(|(standing, _)| standing.transactor == user)
    }

    pub(crate) fn set(&self, joined: Joined) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = joined;
    }
}
