//! The types through which each of the other systems describes its servers and its client.

use super::drive::Target;
use loggos_bench::hosts::at;

use crate::os::shell::quoted;

/// Where one server listens.
#[derive(Clone, Debug)]
pub struct Server {
    pub host: String,
    /// For clients, for the other servers, and for ZooKeeper's elections.
    pub ports: [u16; 3],
}

impl Server {
    pub fn for_clients(&self) -> String {
        at(&self.host, self.ports[0])
    }

    pub fn for_members(&self) -> String {
        at(&self.host, self.ports[1])
    }
}

/// What a reader must know of a system.
#[derive(Clone, Debug)]
pub struct About {
    /// What an acknowledgement means, in a word or two for the tables.
    pub durability: &'static str,
    /// The settings, those of durability first.
    pub settings: String,
    /// The Debian package that has it, or how else to get it.
    pub package: &'static str,
    /// Shell that prints its version, and fails where it cannot run with these settings.
    pub probe: String,
}

/// Shell that writes a file.
pub fn write_script(file: &str, text: &str) -> String {
    format!("printf %s {} >{file}", quoted(text))
}

/// The client of a system.
pub trait Client: Target {
    /// The address of the leader, once all servers serve and have what the load writes to.
    async fn find_leader(addresses: &[String]) -> Result<String, String>;
    /// A connection of its own.
    async fn connect(address: &str) -> Result<Self, String>;
}
