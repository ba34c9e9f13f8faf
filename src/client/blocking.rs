//! The blocking client under the names of version 0.1.

use std::ops::Deref;

use loggos_client::{GroupId, LogId, NodeId, blocking};

pub use loggos_client::blocking::Follower;

use super::{ClientError, ClientOptions, LogTerms};

/// The blocking client. It dereferences to [`blocking::Client`], which has the other methods.
#[derive(Clone, Debug)]
pub struct Client(blocking::Client);

impl Client {
    /// See [`blocking::Client::connect`], also for the errors.
    pub fn connect<T: Into<String>>(
        targets: impl IntoIterator<Item = T>,
        options: ClientOptions,
    ) -> Result<Client, ClientError> {
        blocking::Client::connect(targets, options.into()).map(Client)
    }

    /// A client of another log of the same cluster.
    pub fn of_log(&self, log: LogId) -> Client {
        Client(self.0.of_log(log))
    }

    /// A client of a group, for calls that are not about a log.
    pub fn of_group(&self, group: GroupId) -> Client {
        Client(self.0.of_group(group))
    }

    /// See [`blocking::Client::create_log`], also for the errors.
    pub fn create_log(&self, config: &LogTerms) -> Result<LogId, ClientError> {
        self.0.create_log(&config.to_config())
    }

    /// The former name of [`blocking::Client::transfer_leadership`].
    pub fn lead(&self, node: NodeId) -> Result<(), ClientError> {
        self.0.transfer_leadership(node)
    }
}

impl Deref for Client {
    type Target = blocking::Client;

    fn deref(&self) -> &blocking::Client {
        &self.0
    }
}
