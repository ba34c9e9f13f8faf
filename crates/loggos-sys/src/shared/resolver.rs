//! Resolves names on dedicated threads, because a look-up may hang indefinitely.
//!
//! All rings of a process share one [`Resolver`]. Each name has a thread of its own while it is
//! looked up, so a look-up that hangs delays no other. A second request for the same name gets the
//! same result. Guarantee: there are at most [`NAMES_MAX`] threads and, for each name,
//! [`WAITING_MAX`] requests; more are answered with an error at once. Every request is answered
//! once, unless the system's resolver never returns.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fmt, io};

use loggos_io::{Event, LookupId};

use super::Waker;

/// The maximum number of names being resolved at once. It covers all members of the largest
/// cluster.
const NAMES_MAX: usize = 16;
/// The maximum number of pending requests for one name. It allows one per group, with room for
/// abandoned requests.
const WAITING_MAX: usize = 256;

pub type Found = Result<Vec<SocketAddr>, String>;

/// The results waiting for one event loop. There is at most one for each of its requests.
pub struct Mailbox {
    answers: Mutex<Vec<(LookupId, Found)>>,
    waker: Waker,
}

impl Mailbox {
    pub fn new(waker: Waker) -> Arc<Mailbox> {
        Arc::new(Mailbox { answers: Mutex::default(), waker })
    }

    fn put(&self, lookup: LookupId, found: Found) {
        lock(&self.answers).push((lookup, found));
        // Wake the loop only after storing the result, so that the loop finds it.
        self.waker.nudge();
    }

    /// Takes the results that have arrived.
    pub fn take(&self) -> Vec<(LookupId, Found)> {
        std::mem::take(&mut *lock(&self.answers))
    }
}

/// The look-ups of one event loop.
pub(crate) struct Lookups {
    resolver: Resolver,
    mailbox: Arc<Mailbox>,
    inflight: usize,
    started: u64,
}

impl Lookups {
    /// `waker` wakes the loop when a result has arrived.
    pub(crate) fn new(resolver: Resolver, waker: Waker) -> Lookups {
        Lookups { resolver, mailbox: Mailbox::new(waker), inflight: 0, started: 0 }
    }

    pub(crate) fn start(&mut self, name: &str) -> LookupId {
        self.started += 1;
        self.inflight += 1;
        let lookup = LookupId(self.started);
        self.resolver.ask(name, lookup, &self.mailbox);
        lookup
    }

    /// Adds an event for each result that has arrived. Returns whether there was any.
    pub(crate) fn take_results<C>(&mut self, events: &mut Vec<Event<C>>) -> bool {
        if self.inflight == 0 {
            return false;
        }
        let before = self.inflight;
        for (lookup, found) in self.mailbox.take() {
            self.inflight -= 1;
            events.push(Event::LookedUp { lookup, addresses: found.map_err(io::Error::other) });
        }
        self.inflight < before
    }
}

/// A request for a name.
struct Waiting {
    lookup: LookupId,
    mailbox: Arc<Mailbox>,
}

type LookUp = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

struct Inner {
    look_up: Box<LookUp>,
    /// The names that are being looked up, with the requests for each.
    names: Mutex<BTreeMap<String, Vec<Waiting>>>,
}

/// Resolves names to addresses. Clones share their threads.
#[derive(Clone)]
pub struct Resolver {
    inner: Arc<Inner>,
}

impl Resolver {
    /// Creates a resolver that calls `look_up`, which may block. Tests use this instead of the
    /// system resolver.
    pub fn with(
        look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static,
    ) -> Resolver {
        let names = Mutex::default();
        Resolver { inner: Arc::new(Inner { look_up: Box::new(look_up), names }) }
    }

    /// Looks `name` (`host:port`) up; the result arrives in the mailbox.
    pub fn ask(&self, name: &str, lookup: LookupId, mailbox: &Arc<Mailbox>) {
        let mut names = lock(&self.inner.names);
        let waiting = Waiting { lookup, mailbox: mailbox.clone() };
        if let Some(others) = names.get_mut(name) {
            if others.len() < WAITING_MAX {
                others.push(waiting);
            } else {
                mailbox.put(
                    lookup,
                    Err("too many connections are waiting for this name to be resolved".to_owned()),
                );
            }
            return;
        }
        if names.len() >= NAMES_MAX {
            let why = format!("{NAMES_MAX} names are being looked up already");
            return mailbox.put(lookup, Err(why));
        }
        let (inner, owned) = (self.inner.clone(), name.to_owned());
        let thread = std::thread::Builder::new().name("loggos-resolver".to_owned());
        match thread.spawn(move || inner.run(&owned)) {
            // The new thread cannot remove the name before this insert, because the lock is still
            // held.
            Ok(_) => drop(names.insert(name.to_owned(), vec![waiting])),
            Err(error) => mailbox.put(lookup, Err(format!("cannot start a thread: {error}"))),
        }
    }
}

impl Default for Resolver {
    fn default() -> Resolver {
        Resolver::with(|name| Ok(name.to_socket_addrs()?.collect()))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").field("names", &lock(&self.inner.names).len()).finish()
    }
}

impl Inner {
    fn run(&self, name: &str) {
        let found = match (self.look_up)(name) {
            Ok(addresses) if addresses.is_empty() => Err("it has no address".to_owned()),
            Ok(addresses) => Ok(addresses),
            Err(error) => Err(error.to_string()),
        };
        let waiting = lock(&self.names).remove(name).unwrap_or_default();
        for Waiting { lookup, mailbox } in waiting {
            mailbox.put(lookup, found.clone());
        }
    }
}

/// Locks `mutex` and ignores poisoning, because no update leaves the state inconsistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use loggos_io::{Event, Io, Net, Wait};

    use super::*;
    use crate::uring::tests::support::ring_or_skip;
    use crate::uring::{Uring, UringOptions};

    fn ring(resolver: &Resolver) -> Uring {
        let options = UringOptions { resolver: resolver.clone(), ..UringOptions::default() };
        Uring::new(None, options).expect("io_uring works here")
    }

    type Resolved = (LookupId, io::Result<Vec<SocketAddr>>);

    /// Runs the event loop until `count` look-ups have completed.
    fn answers(uring: &mut Uring, count: usize) -> Vec<Resolved> {
        let (mut events, mut answers) = (Vec::new(), Vec::new());
        for _ in 0..1_000 {
            if answers.len() >= count {
                break;
            }
            uring.turn(Wait::AtMost(Duration::from_millis(100)), &mut events).expect("it turns");
            answers.extend(events.drain(..).filter_map(|event| match event {
                Event::LookedUp { lookup, addresses } => Some((lookup, addresses)),
                _ => None,
            }));
        }
        assert_eq!(answers.len(), count, "each question is answered once");
        answers
    }

    fn next_answer(uring: &mut Uring) -> Resolved {
        answers(uring, 1).remove(0)
    }

    #[test]
    fn hanging_look_up_delays_no_other() {
        let Some(()) = ring_or_skip() else { return };
        let (go_on, gate) = mpsc::channel::<()>();
        let gate = Mutex::new(gate);
        let address: SocketAddr = "10.1.2.3:7".parse().unwrap();
        let resolver = Resolver::with(move |name| match name {
            "hangs:7" => {
                lock(&gate).recv().expect("the test lets it go on");
                Ok(vec![address])
            }
            "good:7" => Ok(vec![address, address]),
            "empty:7" => Ok(Vec::new()),
            _ => Err(io::Error::other("no such name")),
        });
        let mut uring = ring(&resolver);
        let hangs = uring.look_up("hangs:7");
        let good = uring.look_up("good:7");
        let (lookup, addresses) = next_answer(&mut uring);
        assert_eq!((lookup, addresses.unwrap().len()), (good, 2));
        for name in ["empty:7", "bad:7"] {
            let asked = uring.look_up(name);
            let (lookup, addresses) = next_answer(&mut uring);
            assert_eq!(lookup, asked);
            assert!(addresses.is_err(), "{name}");
        }
        // A second request for a pending name shares its look-up, and both get a result.
        let again = uring.look_up("hangs:7");
        go_on.send(()).unwrap();
        let mut answered: Vec<_> = answers(&mut uring, 2).into_iter().map(|(id, _)| id).collect();
        answered.sort();
        assert_eq!(answered, [hangs, again]);
    }

    #[test]
    fn names_in_flight_are_bounded() {
        let Some(()) = ring_or_skip() else { return };
        let (go_on, gate) = mpsc::channel::<()>();
        let gate = Mutex::new(gate);
        let resolver = Resolver::with(move |_| {
            // Ends when the sender is dropped.
            let ended = lock(&gate).recv();
            ended.map(|()| Vec::new()).map_err(io::Error::other)
        });
        let mut uring = ring(&resolver);
        for name in 0..NAMES_MAX {
            uring.look_up(&format!("name-{name}:1"));
        }
        let refused = uring.look_up("one-more:1");
        let (lookup, addresses) = next_answer(&mut uring);
        assert_eq!(lookup, refused);
        assert!(addresses.unwrap_err().to_string().contains("looked up already"));
        drop(go_on);
        for (lookup, addresses) in answers(&mut uring, NAMES_MAX) {
            assert!(lookup < refused && addresses.is_err());
        }
    }
}
