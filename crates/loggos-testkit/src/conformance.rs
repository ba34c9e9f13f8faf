//! Conformance tests for the I/O traits, shared by all implementations ("backends").
//!
//! A backend has a [`Fixture`] beside its own tests and calls `conformance_tests!` with it. What
//! the documentation of the traits promises is tested here. The exceptions are promises that show
//! only when something fails below the traits (EINTR, short transfers, full disks): each backend
//! injects those itself.

pub mod disk;
pub mod net;
pub mod turn;

use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use loggos_io::{Event, Io, Net, Wait};

/// The threads of a [`Fixture`]. The first two belong to one process and serve its groups 0 and 1.
pub const NODE: usize = 0;
/// The thread of group 1, beside [`NODE`].
pub const SECOND: usize = 1;
/// A thread of another process: the far end of connections.
pub const PEER: usize = 2;
pub const THREADS: usize = 3;

/// How long a thread sleeps when nothing happens.
const STEP: Duration = Duration::from_millis(1);
/// The limit on rounds when waiting for an event. Idle rounds add up to at least 30 s.
const ROUNDS_MAX: usize = 30_000;
/// The number of eventless rounds that show that no further event is coming.
const QUIET_ROUNDS: usize = 30;

pub(crate) type EventOf<F> = Event<<<F as Fixture>::Io as Net>::Chunk>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessEnd {
    /// The process is killed with operations in flight, while its host keeps running.
    Killed,
    /// The host loses power. Backends that cannot simulate this treat it as [`ProcessEnd::Killed`].
    PowerLost,
}

/// What a backend needs to run the suite: three threads that reach each other ([`NODE`],
/// [`SECOND`], [`PEER`]), of which [`NODE`] has an empty data directory.
pub trait Fixture: Sized {
    type Io: Io;
    /// The number of configurations ("worlds") in which each test runs. They vary the buffer sizes
    /// or the seed.
    const WORLDS: u64;
    /// A send of this size cannot complete while the receiver is paused.
    const PATH_BYTES_MAX: usize;

    /// Whether the host supports this backend. Implementations print the reason if it does not.
    fn is_available() -> bool {
        true
    }
    fn new(world: u64) -> Self;
    fn io(&mut self, thread: usize) -> &mut Self::Io;
    /// [`Io::turn`] of a thread. Time passes while it waits.
    fn turn(&mut self, thread: usize, wait: Wait, events: &mut Vec<EventOf<Self>>);
    /// [`Net::listen`] at an address of the thread's host.
    fn listen(&mut self, thread: usize) -> SocketAddr;
    /// An address of a host that is up, where nobody listens.
    fn address_of_nobody(&mut self) -> SocketAddr;
    /// A host name that resolves successfully.
    fn known_name(&self) -> String;
    fn wake(&mut self, thread: usize);
    /// The process of [`NODE`] ends, and another one starts in its data directory.
    fn restart(&mut self, end: ProcessEnd);
}

/// Runs one test in every world of a backend, or skips it if the backend is unavailable.
pub fn run<F: Fixture>(test: fn(&mut F)) {
    if !F::is_available() {
        return;
    }
    for world in 0..F::WORLDS {
        println!("world {world}");
        test(&mut F::new(world));
    }
}

/// Defines the whole suite for a [`Fixture`], one `#[test]` for each part.
#[macro_export]
macro_rules! conformance_tests {
    ($fixture:ty) => {
        $crate::conformance_tests! { $fixture:
            disk::operations_complete_once,
            disk::tokens_return_in_any_order_with_their_results,
            disk::memory_is_kept_until_completion,
            disk::parts_are_written_in_order,
            disk::durable_writes_survive,
            disk::reads_end_with_the_file,
            disk::files_grow_with_zeros,
            disk::open_checks_what_is_there,
            disk::file_ids_are_never_reused,
            disk::rename_replaces,
            disk::removed_files_stay_open,
            disk::folders_list_their_names,
            disk::synced_names_survive,
            disk::names_stay_in_the_data_directory,
            disk::misuse_panics,
            net::bytes_arrive_in_order,
            net::parts_come_back,
            net::refused_connect_is_closed_once,
            net::closed_is_the_last_event,
            net::close_ends_all_events,
            net::close_delivers_what_was_sent,
            net::paused_connection_receives_nothing,
            net::full_path_holds_the_sender_up,
            net::held_chunks_lose_nothing,
            net::connection_ids_are_never_reused,
            net::gone_connections_take_no_harm,
            net::migrated_connection_keeps_its_bytes,
            net::names_are_looked_up_once,
            net::misuse_panics_too,
            turn::now_is_read_after_the_wait,
            turn::completion_ends_a_wait,
            turn::no_wait_returns_at_once,
            turn::events_are_appended,
            turn::wakes_are_one_event,
        }
    };
    ($fixture:ty: $($part:ident::$name:ident,)*) => {
        $(
            #[test]
            fn $name() {
                $crate::conformance::run::<$fixture>($crate::conformance::$part::$name);
            }
        )*
    };
}

/// Runs one turn of each thread, and appends its events to `events`. If there are none yet, one
/// thread sleeps briefly, chosen by `round`.
fn step<F: Fixture>(f: &mut F, round: usize, events: &mut Vec<(usize, EventOf<F>)>) {
    let (before, mut handed_out) = (events.len(), Vec::new());
    for thread in 0..THREADS {
        let sleeps = thread == round % THREADS && events.len() == before;
        let wait = if sleeps { Wait::AtMost(STEP) } else { Wait::No };
        f.turn(thread, wait, &mut handed_out);
        events.extend(handed_out.drain(..).map(|event| (thread, event)));
    }
}

/// Runs all threads until `done` returns true. `done` receives each event once, with its thread.
fn turn_until<F: Fixture>(
    f: &mut F,
    what: &str,
    mut done: impl FnMut(&mut F, usize, EventOf<F>) -> bool,
) {
    let mut events = Vec::new();
    for round in 0..ROUNDS_MAX {
        step(f, round, &mut events);
        let mut found = false;
        for (thread, event) in events.drain(..) {
            found |= done(f, thread, event);
        }
        if found {
            return;
        }
    }
    panic!("waited in vain: {what}");
}

/// Runs all threads for a while, and asserts that no event occurs.
fn expect_quiet<F: Fixture>(f: &mut F) {
    let mut events = Vec::new();
    for round in 0..QUIET_ROUNDS {
        step(f, round, &mut events);
        assert!(events.is_empty(), "nothing more happens: {events:?}");
    }
}

/// Whether a call panics. It must do so before it changes anything.
fn panics(call: impl FnOnce()) -> bool {
    catch_unwind(AssertUnwindSafe(call)).is_err()
}
