//! Chooses the address that `serve` listens on: `--listen`, or the node's member address.
//!
//! The member address may be a host name whose lookup fails, hangs or is wrong for a while, and
//! that must not block startup. If the name resolves to a network address of this host, the node
//! listens there. Otherwise it listens on the same port on all interfaces, and logs that it does.

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use loggos_log::Identity;
use loggos_reactor::Bind;
use tracing::warn;

use crate::cli::admin::members::HostPort;
use crate::cli::error::CliError;
use crate::cli::exposure::is_loopback;
use crate::cli::options::ServeOptions;

/// How long to retry binding an address that is in use.
const IN_USE_MAX: Duration = Duration::from_secs(5);
/// How long to retry before logging a warning.
const IN_USE_WARN_AFTER: Duration = Duration::from_millis(300);
/// The pause between two attempts.
const IN_USE_RETRY: Duration = Duration::from_millis(10);
/// The timeout for resolving the node's own host name.
const LOOK_UP_MAX: Duration = Duration::from_secs(2);

/// Where a node listens for connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ListenAddress {
    /// Listen on one of these addresses, or fail.
    Fixed(HostPort, Vec<SocketAddr>),
    /// Listen on the address that this name resolves to, or else on all interfaces.
    Named(HostPort),
}

impl ListenAddress {
    /// Listens at exactly this `HOST:PORT`.
    pub(crate) fn fixed(text: &str) -> Result<ListenAddress, CliError> {
        let told: HostPort = text.parse().map_err(CliError::usage)?;
        let addresses = resolve(&told)?;
        Ok(ListenAddress::Fixed(told, addresses))
    }

    /// Returns the `--listen` address, or else the node's address in the member list.
    ///
    /// # Errors
    /// When `--listen` does not resolve, or the member address is invalid.
    pub(crate) fn of(
        options: &ServeOptions,
        identity: &Identity,
    ) -> Result<ListenAddress, CliError> {
        let moved = options.address_of(identity.node).map(ToString::to_string);
        ListenAddress::of_address(options, moved.as_deref().unwrap_or(identity.address()))
    }

    /// Like [`ListenAddress::of`], for a node that the others reach at `own`.
    pub(crate) fn of_address(options: &ServeOptions, own: &str) -> Result<ListenAddress, CliError> {
        if let Some(told) = &options.listen {
            return Ok(ListenAddress::Fixed(told.clone(), resolve(told)?));
        }
        let address: HostPort = own.parse().map_err(CliError::usage)?;
        Ok(match address.literal() {
            Some(literal) => ListenAddress::Fixed(address, vec![literal]),
            // This name must never fall back to all interfaces.
            None if address.host() == "localhost" => ListenAddress::fixed(own)?,
            None => ListenAddress::Named(address),
        })
    }

    /// The address, unless the node is certain to listen only on loopback.
    pub(crate) fn exposed(&self) -> Option<String> {
        let is_local = matches!(self, ListenAddress::Fixed(_, all) if all.iter().all(is_loopback));
        (!is_local).then(|| self.to_string())
    }

    /// The address at which clients in this process reach the node.
    pub(crate) fn reached_at(&self) -> String {
        match self {
            ListenAddress::Fixed(_, addresses) => match addresses.first() {
                Some(address) if address.ip().is_unspecified() => {
                    let own: IpAddr = match address {
                        SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
                        SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
                    };
                    SocketAddr::new(own, address.port()).to_string()
                }
                Some(address) => address.to_string(),
                None => self.to_string(),
            },
            ListenAddress::Named(name) => name.to_string(),
        }
    }

    /// Starts listening.
    ///
    /// # Errors
    /// When no address can be bound.
    pub(crate) fn start(&self, bind: &mut Bind<'_>) -> Result<SocketAddr, CliError> {
        match self {
            ListenAddress::Fixed(_, addresses) => first_free(bind, addresses),
            ListenAddress::Named(name) => match look_up(name).map(reachable) {
                Ok(addresses) if is_own_loopback_name(name, &addresses) => {
                    everywhere(bind, name, "resolves only to loopback on this host")
                }
                Ok(addresses) => match first_bindable(bind, &addresses) {
                    Some(listening) => listening,
                    None => everywhere(bind, name, "does not resolve to an address of this host"),
                },
                Err(why) => everywhere(bind, name, &format!("cannot be resolved ({why})")),
            },
        }
    }
}

/// The address that Debian's and Ubuntu's `/etc/hosts` give to the host's own name.
const DEBIAN_OWN_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);

/// Whether `/etc/hosts` maps the host's name to loopback, as Debian, cloud-init and Vagrant do.
/// Other hosts then know it by another address. Any other name for loopback is meant to be local.
fn is_own_loopback_name(name: &HostPort, addresses: &[SocketAddr]) -> bool {
    let label = |name: &str| name.split('.').next().map(str::to_ascii_lowercase);
    let own = label(&rustix::system::uname().nodename().to_string_lossy());
    let is_own = name.host() != "localhost" && label(name.host()) == own;
    addresses.iter().all(|at| is_loopback(at) && (is_own || at.ip() == DEBIAN_OWN_ADDRESS))
}

/// Leaves out the loopback addresses, if there are others.
fn reachable(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    if !addresses.iter().all(is_loopback) {
        addresses.retain(|at| !is_loopback(at));
    }
    addresses
}

/// The addresses to try for a flag such as `--listen`.
///
/// # Errors
/// When the name does not resolve.
pub(super) fn resolve(told: &HostPort) -> Result<Vec<SocketAddr>, CliError> {
    let addresses = reachable(told.resolve_all().map_err(CliError::usage)?);
    if told.literal().is_none() && is_own_loopback_name(told, &addresses) {
        warn!(
            "{told} resolves only to loopback on this host, so no other host can connect: give \
             an IP address, or 0.0.0.0 for all"
        );
    }
    Ok(addresses)
}

impl fmt::Display for ListenAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ListenAddress::Fixed(address, _) | ListenAddress::Named(address) => {
                fmt::Display::fmt(address, f)
            }
        }
    }
}

/// Resolves a name with a timeout, on a separate thread because the resolver may hang.
fn look_up(name: &HostPort) -> Result<Vec<SocketAddr>, String> {
    let (answer, answers) = mpsc::channel();
    let owned = name.clone();
    let asks = move || {
        // The receiver is gone if the lookup timed out.
        drop(answer.send(owned.resolve_all().map_err(|error| error.to_string())));
    };
    let thread = std::thread::Builder::new().name("loggos-own-name".to_owned()).spawn(asks);
    thread.map_err(|error| format!("cannot start a thread: {error}"))?;
    answers.recv_timeout(LOOK_UP_MAX).unwrap_or_else(|_| Err("no answer in time".to_owned()))
}

/// Listens on the first address that belongs to this host. Returns `None` if none does.
fn first_bindable(
    bind: &mut Bind<'_>,
    addresses: &[SocketAddr],
) -> Option<Result<SocketAddr, CliError>> {
    let attempts = addresses.iter().map(|address| listen(bind, *address));
    attempts.into_iter().find_map(|attempt| match attempt {
        Err((_, error)) if error.kind() == ErrorKind::AddrNotAvailable => None,
        Err((address, error)) => Some(Err(refused(address, &error))),
        Ok(listening) => Some(Ok(listening)),
    })
}

fn first_free(bind: &mut Bind<'_>, addresses: &[SocketAddr]) -> Result<SocketAddr, CliError> {
    let mut last = Err(CliError::usage("there is no address to listen on"));
    for address in addresses {
        match listen(bind, *address) {
            Ok(listening) => return Ok(listening),
            Err((address, error)) => last = Err(refused(address, &error)),
        }
    }
    last
}

fn everywhere(bind: &mut Bind<'_>, name: &HostPort, why: &str) -> Result<SocketAddr, CliError> {
    let port = name.port();
    warn!(
        "this node's own name {name} {why}: listening on port {port} of all addresses; use \
         --listen to choose one"
    );
    let addresses: [SocketAddr; 2] =
        [(Ipv6Addr::UNSPECIFIED, port).into(), (Ipv4Addr::UNSPECIFIED, port).into()];
    first_free(bind, &addresses)
}

fn refused(address: SocketAddr, error: &std::io::Error) -> CliError {
    CliError::usage(format!(
        "cannot listen on {address}: {error}; is another node running, or --listen wrong?"
    ))
}

/// Listens on `address`, retrying for a while if it is in use. The kernel releases a killed
/// process's io_uring, and with it the listening socket, some time after the process exits.
fn listen(
    bind: &mut Bind<'_>,
    address: SocketAddr,
) -> Result<SocketAddr, (SocketAddr, std::io::Error)> {
    let started = Instant::now();
    let mut told = false;
    loop {
        match bind(address) {
            Err(error)
                if error.kind() == ErrorKind::AddrInUse && started.elapsed() < IN_USE_MAX =>
            {
                if !told && started.elapsed() >= IN_USE_WARN_AFTER {
                    told = true;
                    warn!(
                        "{address} is in use: trying for {IN_USE_MAX:?}, in case a process that \
                         has just ended still holds it"
                    );
                }
                // There is no notification when an address becomes free, so poll.
                std::thread::sleep(IN_USE_RETRY);
            }
            result => return result.map_err(|error| (address, error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use loggos_sys::posix::{Posix, PosixOptions};

    use super::*;

    fn net() -> impl FnMut(SocketAddr) -> std::io::Result<SocketAddr> {
        let mut net = Posix::new(None, PosixOptions::default()).expect("it works everywhere");
        move |address| loggos_io::Net::listen(&mut net, address)
    }

    /// Returns a distinct free port below the ephemeral range. An ephemeral one could be taken by
    /// another test's connection during a slow lookup.
    fn free_port() -> u16 {
        static GIVEN: AtomicU16 = AtomicU16::new(0);
        let first = 20_000 + (std::process::id() % 10_000) as u16;
        let mut tried = (0..1_000).map(|_| first + GIVEN.fetch_add(1, Ordering::Relaxed));
        let is_free = |port: &u16| std::net::TcpListener::bind(("127.0.0.1", *port)).is_ok();
        tried.find(is_free).expect("a port is free")
    }

    #[test]
    fn unknown_own_name_listens_everywhere() {
        let port = free_port();
        let place = ListenAddress::Named(format!("no-such-host.invalid:{port}").parse().unwrap());
        let listening = place.start(&mut net()).expect("it listens all the same");
        assert!(listening.ip().is_unspecified(), "{listening}");
        assert_eq!(listening.port(), port);
    }

    #[test]
    fn known_own_name_listens_there() {
        let place = ListenAddress::Named(format!("localhost:{}", free_port()).parse().unwrap());
        let listening = place.start(&mut net()).expect("it listens");
        assert!(listening.ip().is_loopback(), "{listening}");
    }

    #[test]
    fn foreign_address_is_refused_unless_it_is_a_name() {
        // This range is reserved for documentation, so no host has the address.
        let foreign: SocketAddr = format!("192.0.2.1:{}", free_port()).parse().unwrap();
        let told = ListenAddress::Fixed(foreign.to_string().parse().unwrap(), vec![foreign]);
        assert!(told.start(&mut net()).is_err());
        assert!(first_bindable(&mut net(), &[foreign]).is_none());
    }
}
