//! The loop of a group's thread, compiled for each real backend. `loggos serve` calls it.
//!
//! The server is generic over [`Io`], so its machine code is generated in the crate that names the
//! backend. Naming the backends here keeps the path of an append fully optimised, while the much
//! larger command line is compiled for size. A change to the command line does not rebuild it.
//!
//! This crate is internal to Loggos and may change in any release. Use `loggos` instead.

use loggos_io::Io;
use loggos_node::node::NodeFailure;
use loggos_node::server::{Server, run};
use loggos_security::Secured;
use loggos_sys::posix::Posix;
use loggos_sys::uring::Uring;

/// A backend that a server can run on.
pub trait Reactor: Io + Sized {
    /// Serves until the thread is asked to stop. There is no default implementation, because it
    /// would be compiled in the caller's crate.
    ///
    /// # Errors
    /// When the log or the backend has failed, or the node must stop.
    fn serve(io: &mut Secured<'_, Self>, server: &mut Server) -> Result<(), NodeFailure>;
}

impl Reactor for Uring {
    #[inline(never)]
    fn serve(io: &mut Secured<'_, Uring>, server: &mut Server) -> Result<(), NodeFailure> {
        run(io, server)
    }
}

impl Reactor for Posix {
    #[inline(never)]
    fn serve(io: &mut Secured<'_, Posix>, server: &mut Server) -> Result<(), NodeFailure> {
        run(io, server)
    }
}
