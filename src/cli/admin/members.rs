//! Addresses and member lists as users write them: `HOST:PORT` and `1=HOST:PORT,2=HOST:PORT`.
//!
//! Used as clap value parsers; names are resolved later, when connecting.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;

use loggos_base::NodeId;
use loggos_base::limits::MEMBERS_MAX;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("`{0}` is not HOST:PORT (port 1 to 65535; an IPv6 address in brackets)")]
    Shape(String),
    #[error("`{0}` is not N=HOST:PORT with N from 1 to 65535")]
    Member(String),
    #[error("node {0} is listed twice; every member needs a unique number")]
    NodeTwice(NodeId),
    #[error("{0} is listed twice; every member needs a unique address")]
    AddressTwice(HostPort),
    /// A wildcard address such as `0.0.0.0`, which peers cannot connect to.
    #[error("{0} is no host's address: use an address that the other members can reach")]
    Unspecified(HostPort),
    #[error("{0} members; a cluster must have 1 to {MEMBERS_MAX}")]
    Count(usize),
    #[error("{0} cannot be resolved: {1}")]
    Unresolved(HostPort, String),
}

/// A host (name or address) and a port.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct HostPort {
    host: String,
    port: u16,
}

impl HostPort {
    /// The IP address, if the host is an address rather than a name.
    fn ip(&self) -> Option<IpAddr> {
        self.host().parse().ok()
    }

    /// A normal form for comparisons, ignoring case, brackets, zeros and IPv4-mapped notation.
    fn canonical(&self) -> (String, u16) {
        let host = match self.ip() {
            Some(ip) => ip.to_canonical().to_string(),
            None => self.host.trim_end_matches('.').to_ascii_lowercase(),
        };
        let host = if host == "localhost" { "127.0.0.1".to_owned() } else { host };
        (host, self.port)
    }

    /// Resolves the host to at least one address. Blocks with no timeout of its own.
    ///
    /// # Errors
    /// [`AddressError::Unresolved`], with the resolver's error message.
    pub(crate) fn resolve_all(&self) -> Result<Vec<SocketAddr>, AddressError> {
        let unresolved = |why: String| AddressError::Unresolved(self.clone(), why);
        let found = (self.host(), self.port).to_socket_addrs();
        let found: Vec<SocketAddr> =
            found.map_err(|error| unresolved(error.to_string()))?.collect();
        if found.is_empty() {
            Err(unresolved("the name has no address".to_owned()))
        } else {
            Ok(found)
        }
    }

    /// The address, where the host is given as one and needs no look-up.
    pub(crate) fn literal(&self) -> Option<SocketAddr> {
        self.to_string().parse().ok()
    }

    /// The host, without the brackets of an IPv6 address.
    pub(crate) fn host(&self) -> &str {
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Whether the host stands for all interfaces.
    pub(crate) fn is_unspecified(&self) -> bool {
        self.ip().is_some_and(|ip| ip.is_unspecified())
    }

    pub(crate) fn with_port(&self, port: u16) -> HostPort {
        HostPort { host: self.host.clone(), port }
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}

impl FromStr for HostPort {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<HostPort, AddressError> {
        let parts = loggos_protocol::split_address(text.trim());
        let (host, port) = parts.ok_or_else(|| AddressError::Shape(text.to_owned()))?;
        Ok(HostPort { host: host.to_owned(), port })
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// One member of a cluster as `--members` names it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    /// The member's number, from 1.
    pub node: NodeId,
    /// Where peers and clients reach it.
    pub address: HostPort,
}

/// The value of `--members`: sorted by number, numbers and addresses unique.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberList(pub Vec<Member>);

impl FromStr for MemberList {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<MemberList, AddressError> {
        let list = MemberList::of_any_size(text)?;
        if list.0.len() > MEMBERS_MAX { Err(AddressError::Count(list.0.len())) } else { Ok(list) }
    }
}

impl MemberList {
    /// With placement on, a cluster may have more nodes than a group can have members.
    pub(crate) fn of_any_size(text: &str) -> Result<MemberList, AddressError> {
        let mut members = Vec::new();
        let mut addresses = BTreeSet::new();
        for part in text.split(',') {
            let shape = || AddressError::Member(part.trim().to_owned());
            let (node, address) = part.trim().split_once('=').ok_or_else(shape)?;
            let node: u16 = node.trim().parse().map_err(|_| shape())?;
            if node == 0 {
                return Err(shape());
            }
            let address: HostPort = address.parse()?;
            if address.ip().is_some_and(|ip| ip.to_canonical().is_unspecified()) {
                return Err(AddressError::Unspecified(address));
            }
            if !addresses.insert(address.canonical()) {
                return Err(AddressError::AddressTwice(address));
            }
            members.push(Member { node: NodeId(node), address });
        }
        members.sort_by_key(|member| member.node);
        match members.array_windows().find(|[a, b]| a.node == b.node) {
            Some([twice, _]) => Err(AddressError::NodeTwice(twice.node)),
            None => Ok(MemberList(members)),
        }
    }
}

impl fmt::Display for MemberList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, member) in self.0.iter().enumerate() {
            let comma = if index == 0 { "" } else { "," };
            write!(f, "{comma}{}={}", member.node, member.address)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_or_refused() {
        for good in ["127.0.0.1:7400", "node-1.example:1", "[::1]:7400"] {
            assert_eq!(good.parse::<HostPort>().unwrap().to_string(), good);
        }
        for bad in ["", "host", ":7400", "host:0", "host:65536", "a:b:1", "::1:7400", "a b:1"] {
            assert_eq!(bad.parse::<HostPort>(), Err(AddressError::Shape(bad.to_owned())), "{bad}");
        }
        let address = "[::1]:7400".parse::<HostPort>().unwrap();
        assert_eq!(address.resolve_all(), Ok(vec!["[::1]:7400".parse().unwrap()]));
        assert_eq!(address.literal(), Some("[::1]:7400".parse().unwrap()));
        assert_eq!("node-1:7400".parse::<HostPort>().unwrap().literal(), None);
    }

    #[test]
    fn member_lists_are_sorted_and_without_doubles() {
        let list: MemberList = "2=b:7400, 1=a:7400,3=c:7400".parse().unwrap();
        assert_eq!(list.to_string(), "1=a:7400,2=b:7400,3=c:7400");
        assert_eq!(list.to_string().parse::<MemberList>(), Ok(list));

        let error = |text: &str| text.parse::<MemberList>().unwrap_err();
        assert_eq!(error("1=a:1,1=b:1"), AddressError::NodeTwice(NodeId(1)));
        for twice in [
            "1=a:1,2=a:1",
            "1=Node:1,2=node.:1",
            "1=[::1]:1,2=[0:0::1]:1",
            "1=127.0.0.1:1,2=[::ffff:127.0.0.1]:1",
            "1=localhost:1,2=127.0.0.1:1",
        ] {
            assert!(matches!(error(twice), AddressError::AddressTwice(_)), "{twice}");
        }
        for unspecified in ["1=0.0.0.0:1", "1=a:1,2=[::]:1", "1=[::ffff:0.0.0.0]:1"] {
            assert!(matches!(error(unspecified), AddressError::Unspecified(_)), "{unspecified}");
        }
        assert!(matches!(error(""), AddressError::Member(_)));
        assert!(matches!(error("0=a:1"), AddressError::Member(_)));
        assert!(matches!(error("x=a:1"), AddressError::Member(_)));
        assert!(matches!(error("1=a"), AddressError::Shape(_)));
        let many: Vec<_> = (1..=MEMBERS_MAX + 1).map(|n| format!("{n}=h{n}:1")).collect();
        assert_eq!(error(&many.join(",")), AddressError::Count(MEMBERS_MAX + 1));
    }
}
