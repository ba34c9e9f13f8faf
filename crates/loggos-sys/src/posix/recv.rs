//! Receive buffers that all connections of a thread share.
//!
//! Used by [`super::sockets`]. Guarantee: there are never more than a fixed number of them, and
//! each belongs either to the pool or to one [`Chunk`], which gives it back when dropped.

use std::cell::RefCell;
use std::fmt;
use std::ops::Deref;
use std::rc::Rc;

/// Debug builds fill returned buffers with this byte, to expose any use after return.
#[cfg(debug_assertions)]
const POISON: u8 = 0xdb;

/// The receive buffers that are not in use.
pub(super) struct RecvPool {
    free: RefCell<Vec<Box<[u8]>>>,
}

impl RecvPool {
    pub(crate) fn new(count: usize, buffer_bytes: usize) -> Rc<RecvPool> {
        assert!(count > 0 && buffer_bytes > 0, "{count} receive buffers of {buffer_bytes} bytes");
        let free = (0..count).map(|_| vec![0; buffer_bytes].into()).collect();
        Rc::new(RecvPool { free: RefCell::new(free) })
    }

    /// Whether no buffer is left.
    pub(crate) fn is_empty(&self) -> bool {
        self.free.borrow().is_empty()
    }

    /// Takes a buffer to receive into. The caller must pass it to `give_back` or `chunk`, or the
    /// pool shrinks permanently.
    pub(crate) fn take(&self) -> Option<Box<[u8]>> {
        self.free.borrow_mut().pop()
    }

    pub(crate) fn give_back(&self, buffer: Box<[u8]>) {
        self.free.borrow_mut().push(buffer);
    }

    /// Wraps a buffer whose first `length` bytes were received.
    pub(crate) fn chunk(self: &Rc<Self>, buffer: Box<[u8]>, length: usize) -> Chunk {
        assert!(length <= buffer.len(), "the kernel keeps to the buffer");
        Chunk { pool: Rc::clone(self), buffer, length }
    }
}

/// Bytes received on one connection, in a buffer of the pool. Dropping it gives the buffer back.
pub struct Chunk {
    pool: Rc<RecvPool>,
    buffer: Box<[u8]>,
    length: usize,
}

impl Deref for Chunk {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.buffer[..self.length]
    }
}

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} bytes)", self.length)
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        self.buffer[..self.length].fill(POISON);
        self.pool.give_back(std::mem::take(&mut self.buffer));
    }
}
