//! Block-aligned memory for O_DIRECT: unique buffers, shared sealed batches, and their pool.
//!
//! Life of a batch: a [`BlockBuf`] is filled by one owner, frozen into a [`Batch`] (from then on
//! its value never changes), gets the node's own entry header once, and is then read by the
//! disk and by every peer's socket at the same time. The memory goes back to its pool when the
//! last clone is dropped; an operation in flight has a clone of its own.
//!
//! Everything here belongs to one thread (it is neither `Send` nor `Sync`).

#![allow(unsafe_code)]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::rc::{Rc, Weak};

use loggos_protocol::PayloadBuffer;

use super::checksum::Checksum;
use super::limits::{BLOCK_SIZE, ENTRY_HEADER_SIZE, HUGE_VALUE_BYTES_MAX, MIB, VALUE_BYTES_MAX};
use super::sectors::{self, entry_size};

/// The number of buffer size classes per power of two. The largest class fits a huge value.
const STEPS: usize = 4;
const CLASS_COUNT: usize = 13 * STEPS + 1;
const HUGE_BUFFER_BYTES_MAX: usize = size_of_class(CLASS_COUNT - 1);

/// The largest buffer in bytes, except for those of huge values.
pub const BUFFER_BYTES_MAX: usize = 2 * MIB;

const _: () = {
    assert!(entry_size(HUGE_VALUE_BYTES_MAX) <= HUGE_BUFFER_BYTES_MAX);
    assert!(entry_size(VALUE_BYTES_MAX) <= BUFFER_BYTES_MAX);
};

/// Debug builds fill freed buffers with this byte, so that a use after free causes a checksum
/// error.
#[cfg(debug_assertions)]
const POISON: u8 = 0xdb;

struct PoolInner {
    free: [RefCell<Vec<NonNull<u8>>>; CLASS_COUNT],
    /// The total size of the buffers in `free`.
    idle_bytes: Cell<usize>,
    idle_bytes_max: Cell<usize>,
    /// Bytes handed out and not yet returned.
    live_bytes: Cell<usize>,
}

impl PoolInner {
    /// Frees idle buffers down to the limit, from the sizes that take the most memory. Otherwise
    /// the buffers of an earlier load could fill the pool, and the current load would reuse none.
    fn trim(&self) {
        while self.idle_bytes.get() > self.idle_bytes_max.get() {
            let fullest = (0..CLASS_COUNT)
                .max_by_key(|class| self.free[*class].borrow().len() * size_of_class(*class));
            let class = fullest.expect("there are classes");
            let pointer = self.free[class].borrow_mut().pop().expect("some bytes are idle");
            self.idle_bytes.update(|bytes| bytes - size_of_class(class));
            // SAFETY: it was allocated with this class's layout, and `free` was its only owner.
            unsafe { dealloc(pointer.as_ptr(), layout(class)) }
        }
    }
}

impl Drop for PoolInner {
    fn drop(&mut self) {
        for (class, free) in self.free.iter().enumerate() {
            for pointer in free.borrow_mut().drain(..) {
                // SAFETY: every pointer in `free` was allocated with this class's layout by
                // `BlockPool::take`, and being in `free` means that nobody else owns it.
                unsafe { dealloc(pointer.as_ptr(), layout(class)) }
            }
        }
    }
}

/// A pool of block-aligned buffers. Cloning it gives another handle on the same pool.
#[derive(Clone)]
pub struct BlockPool {
    inner: Rc<PoolInner>,
}

fn layout(class: usize) -> Layout {
    Layout::from_size_align(size_of_class(class), BLOCK_SIZE).expect("classes have valid layouts")
}

fn class_of(length: usize) -> usize {
    let blocks = length.div_ceil(BLOCK_SIZE).max(1).next_power_of_two();
    blocks.trailing_zeros() as usize * STEPS
}

const fn size_of_class(class: usize) -> usize {
    (BLOCK_SIZE / STEPS * (STEPS + class % STEPS)) << (class / STEPS)
}

impl BlockPool {
    /// A pool that keeps at most `idle_bytes_max` bytes of returned memory for reuse, and frees the
    /// rest.
    pub fn new(idle_bytes_max: usize) -> BlockPool {
        let inner = PoolInner {
            free: std::array::from_fn(|_| RefCell::default()),
            idle_bytes: Cell::new(0),
            idle_bytes_max: Cell::new(idle_bytes_max),
            live_bytes: Cell::new(0),
        };
        BlockPool { inner: Rc::new(inner) }
    }

    /// A buffer of at least `length` bytes. Its content is unspecified (but initialised).
    ///
    /// # Panics
    /// When `length` is over 32 MiB, which callers check against their own limits.
    pub fn take(&self, length: usize) -> BlockBuf {
        self.take_class(class_of(length))
    }

    /// Like [`BlockPool::take`], but wastes at most a fifth of a large buffer. It suits buffers
    /// that may be cached.
    pub fn take_fitting(&self, length: usize) -> BlockBuf {
        let class = class_of(length);
        let fits = |class: &usize| {
            size_of_class(*class) >= length && size_of_class(*class).is_multiple_of(BLOCK_SIZE)
        };
        self.take_class((class.saturating_sub(STEPS)..class).find(fits).unwrap_or(class))
    }

    #[inline(always)]
    fn take_class(&self, class: usize) -> BlockBuf {
        assert!(class < CLASS_COUNT, "the length is over the largest buffer");
        let capacity = size_of_class(class);
        let reused = self.inner.free[class].borrow_mut().pop();
        let pointer = match reused {
            Some(pointer) => {
                self.inner.idle_bytes.set(self.inner.idle_bytes.get() - capacity);
                pointer
            }
            None => {
                let layout = layout(class);
                // SAFETY: the layout has a non-zero size.
                let raw = unsafe { alloc_zeroed(layout) };
                NonNull::new(raw).unwrap_or_else(|| handle_alloc_error(layout))
            }
        };
        self.inner.live_bytes.set(self.inner.live_bytes.get() + capacity);
        BlockBuf {
            pointer,
            class: class as u32,
            capacity: capacity as u32,
            pool: Rc::downgrade(&self.inner),
        }
    }

    /// Bytes handed out and not yet returned.
    pub fn live_bytes(&self) -> usize {
        self.inner.live_bytes.get()
    }

    /// Changes the limit of [`BlockPool::new`], and frees any excess.
    pub fn set_idle_bytes_max(&self, bytes: usize) {
        self.inner.idle_bytes_max.set(bytes);
        self.inner.trim();
    }

    /// Bytes kept for reuse.
    pub fn idle_bytes(&self) -> usize {
        self.inner.idle_bytes.get()
    }
}

impl fmt::Debug for BlockPool {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BlockPool")
            .field("live_bytes", &self.live_bytes())
            .field("idle_bytes", &self.idle_bytes())
            .finish()
    }
}

/// Block-aligned memory with one owner. Its address is stable until it is dropped.
pub struct BlockBuf {
    pointer: NonNull<u8>,
    class: u32,
    capacity: u32,
    pool: Weak<PoolInner>,
}

impl BlockBuf {
    /// How many bytes the buffer holds.
    pub fn capacity(&self) -> usize {
        self.capacity as usize
    }

    /// A pointer to the first byte, for passing to the kernel. The caller must keep the buffer
    /// alive until the operation completes.
    pub fn as_mut_ptr(&mut self) -> *mut u8 {
        self.pointer.as_ptr()
    }
}

impl Deref for BlockBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: the allocation is `capacity` bytes, initialised (zeroed or written before),
        // and owned by `self`.
        unsafe { std::slice::from_raw_parts(self.pointer.as_ptr(), self.capacity()) }
    }
}

impl DerefMut for BlockBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `deref`, and `&mut self` excludes every other access.
        unsafe { std::slice::from_raw_parts_mut(self.pointer.as_ptr(), self.capacity()) }
    }
}

impl Drop for BlockBuf {
    fn drop(&mut self) {
        #[cfg(debug_assertions)]
        self.fill(POISON);
        let capacity = self.capacity();
        if let Some(pool) = self.pool.upgrade() {
            pool.live_bytes.set(pool.live_bytes.get() - capacity);
            if capacity <= pool.idle_bytes_max.get() {
                pool.idle_bytes.set(pool.idle_bytes.get() + capacity);
                pool.free[self.class as usize].borrow_mut().push(self.pointer);
                return pool.trim();
            }
        }
        // SAFETY: allocated with this class's layout in `take`; `self` is the only owner and
        // is being dropped, and the pointer was not put back into the pool above.
        unsafe { dealloc(self.pointer.as_ptr(), layout(self.class as usize)) }
    }
}

impl fmt::Debug for BlockBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BlockBuf({} bytes)", self.capacity())
    }
}

struct BatchInner {
    /// Holds the entry in its on-disk layout (see `sectors`). `write_header` fills in the header's
    /// fields once. The bytes from `ENTRY_HEADER_SIZE` on never change.
    buffer: BlockBuf,
    value_size: u32,
    checksum: Checksum,
    has_header: Cell<bool>,
}

/// A sealed batch: the value of one slot, immutable and shared. A clone is another reference to
/// the same bytes.
///
/// The value starts [`ENTRY_HEADER_SIZE`] bytes into block-aligned memory, so that the node's
/// own header can be written before it and both go to disk in one aligned write.
#[derive(Clone)]
pub struct Batch {
    inner: Option<Rc<BatchInner>>,
}

impl Batch {
    /// The no-op: the empty value, which fills a hole. It holds no memory.
    pub fn noop() -> Batch {
        Batch { inner: None }
    }

    /// Seals the `value_size` bytes that follow the space for the entry header in `buffer`.
    /// Computes the checksums of each sector and of the whole value in one pass, and zeroes the
    /// padding. The buffer must have room for the whole entry; see [`entry_size`].
    ///
    /// # Panics
    /// When the entry does not fit the buffer or the value is empty (that is [`Batch::noop`]).
    pub fn seal(mut buffer: BlockBuf, value_size: usize) -> Batch {
        assert!(
            value_size > 0 && value_size <= HUGE_VALUE_BYTES_MAX,
            "a value of {value_size} bytes"
        );
        let size = entry_size(value_size);
        assert!(size <= buffer.capacity(), "the entry fits its buffer");
        let checksum = sectors::seal(&mut buffer[..size], value_size);
        Batch::of_entry(buffer, value_size, checksum)
    }

    /// Wraps an already verified entry without reading it again. `buffer` must hold the sector
    /// checksums that [`Batch::seal`] computes, and `checksum` must be the value's.
    ///
    /// # Panics
    /// Under the same conditions as [`Batch::seal`].
    pub fn of_entry(buffer: BlockBuf, value_size: usize, checksum: Checksum) -> Batch {
        assert!(
            value_size > 0 && value_size <= HUGE_VALUE_BYTES_MAX,
            "a value of {value_size} bytes"
        );
        assert!(entry_size(value_size) <= buffer.capacity(), "the entry fits its buffer");
        let value_size = value_size as u32;
        let inner = BatchInner { buffer, value_size, checksum, has_header: Cell::new(false) };
        Batch { inner: Some(Rc::new(inner)) }
    }

    /// A batch whose value is a copy of `value`; the no-op when `value` is empty.
    pub fn copy_of(pool: &BlockPool, value: &[u8]) -> Batch {
        if value.is_empty() {
            return Batch::noop();
        }
        let mut buffer = pool.take(entry_size(value.len()));
        buffer[ENTRY_HEADER_SIZE..][..value.len()].copy_from_slice(value);
        Batch::seal(buffer, value.len())
    }

    /// The value's bytes; empty for the no-op.
    pub fn value(&self) -> &[u8] {
        match &self.inner {
            None => &[],
            Some(inner) => {
                let offset = ENTRY_HEADER_SIZE;
                // SAFETY: in bounds by `seal`. These bytes are never written after `seal`;
                // `write_header` writes only below `offset`, so no alias of them is mutated.
                unsafe {
                    std::slice::from_raw_parts(
                        inner.buffer.pointer.as_ptr().add(offset),
                        inner.value_size as usize,
                    )
                }
            }
        }
    }

    /// The value's size in bytes.
    pub fn value_size(&self) -> usize {
        self.inner.as_ref().map_or(0, |inner| inner.value_size as usize)
    }

    /// The checksum over the value alone.
    pub fn checksum(&self) -> Checksum {
        self.inner.as_ref().map_or(Checksum(0), |inner| inner.checksum)
    }

    /// Bytes of the entry on disk: header, value, table and padding.
    pub fn entry_size(&self) -> usize {
        entry_size(self.value_size())
    }

    /// Bytes of memory this batch keeps alive.
    pub fn memory_size(&self) -> usize {
        self.inner.as_ref().map_or(0, |inner| inner.buffer.capacity())
    }

    /// Whether the entry header has been written (always false for the no-op).
    pub fn has_header(&self) -> bool {
        self.inner.as_ref().is_some_and(|inner| inner.has_header.get())
    }

    /// Whether both batches share the same buffer.
    pub fn is_same(&self, other: &Batch) -> bool {
        match (&self.inner, &other.inner) {
            (None, None) => true,
            (Some(a), Some(b)) => Rc::ptr_eq(a, b),
            _ => false,
        }
    }

    /// Fills in the entry header and returns the batch to write. `fill` receives the header with
    /// the sector checksums already in place. If the batch already has a header, as when its value
    /// is accepted again at a higher ballot, it is copied, because the first write may still be in
    /// flight. The no-op also gets a new buffer.
    pub fn write_header(
        &self,
        pool: &BlockPool,
        fill: impl FnOnce(&mut [u8; ENTRY_HEADER_SIZE]),
    ) -> Batch {
        let inner = match &self.inner {
            Some(inner) if !inner.has_header.get() => inner,
            _ => return self.copy_with_header(pool, fill),
        };
        inner.has_header.set(true);
        // SAFETY: the header is the first `ENTRY_HEADER_SIZE` bytes of a larger, block-aligned
        // allocation. This reference to it is unique: the flag above lets this run only once,
        // `entry` exposes the header only after the flag is set, and all references handed out
        // earlier start after the header.
        fill(unsafe { &mut *inner.buffer.pointer.as_ptr().cast::<[u8; ENTRY_HEADER_SIZE]>() });
        self.clone()
    }

    fn copy_with_header(
        &self,
        pool: &BlockPool,
        fill: impl FnOnce(&mut [u8; ENTRY_HEADER_SIZE]),
    ) -> Batch {
        let size = self.entry_size();
        let mut buffer = pool.take(size);
        match &self.inner {
            Some(inner) => buffer[..size].copy_from_slice(&inner.buffer[..size]),
            None => _ = sectors::seal(&mut buffer[..size], 0),
        }
        fill(buffer.first_chunk_mut().expect("a block holds a header"));
        let inner = BatchInner {
            buffer,
            value_size: self.value_size() as u32,
            checksum: self.checksum(),
            has_header: Cell::new(true),
        };
        Batch { inner: Some(Rc::new(inner)) }
    }

    /// The whole entry as it goes to disk: block-aligned address and length.
    ///
    /// # Panics
    /// When the batch has no header.
    pub fn entry(&self) -> &[u8] {
        let inner = self.inner.as_ref().expect("only a batch with a header goes to disk");
        assert!(inner.has_header.get(), "only a batch with a header goes to disk");
        &inner.buffer[..entry_size(inner.value_size as usize)]
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Batch({} bytes, {})", self.value_size(), self.checksum())
    }
}

/// Places a payload after the space for the entry header, so that it can become a [`Batch`] without
/// a copy.
impl PayloadBuffer for BlockBuf {
    type Source = BlockPool;
    fn take(source: &BlockPool, size: usize) -> BlockBuf {
        source.take(entry_size(size))
    }
    fn payload(&self, size: usize) -> &[u8] {
        &self[ENTRY_HEADER_SIZE..][..size]
    }
    fn payload_mut(&mut self, size: usize) -> &mut [u8] {
        &mut self[ENTRY_HEADER_SIZE..][..size]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_pool_makes_room_for_another_size() {
        let pool = BlockPool::new(8 * BLOCK_SIZE);
        drop([(); 8].map(|()| pool.take(BLOCK_SIZE)));
        drop(pool.take(2 * BLOCK_SIZE));
        assert_eq!(pool.idle_bytes(), 8 * BLOCK_SIZE);
        let _reused = pool.take(2 * BLOCK_SIZE);
        assert_eq!(pool.idle_bytes(), 6 * BLOCK_SIZE);
    }

    #[test]
    fn buffers_are_aligned_and_come_back() {
        let pool = BlockPool::new(64 * 1024);
        let buffer = pool.take(5000);
        assert_eq!(buffer.capacity(), 8192);
        assert_eq!(buffer.as_ptr() as usize % BLOCK_SIZE, 0);
        assert_eq!(pool.live_bytes(), 8192);
        let address = buffer.as_ptr();
        drop(buffer);
        assert_eq!((pool.live_bytes(), pool.idle_bytes()), (0, 8192));
        assert_eq!(pool.take(8192).as_ptr(), address, "the freed buffer is used again");
        drop(pool.take(1 << 20));
        assert_eq!(pool.idle_bytes(), 8192, "a buffer over the idle limit is not kept");
    }

    #[test]
    fn a_buffer_outlives_its_pool() {
        let pool = BlockPool::new(1 << 20);
        let mut buffer = pool.take(1);
        drop(pool);
        buffer[0] = 7;
        assert_eq!(buffer[0], 7);
    }

    #[test]
    fn second_header_makes_a_copy() {
        let pool = BlockPool::new(1 << 20);
        let batch = Batch::copy_of(&pool, b"value");
        let value = batch.value();
        let first = batch.write_header(&pool, |header| header.fill(1));
        assert!(first.is_same(&batch));
        assert_eq!(value, b"value");
        assert_eq!(first.entry().len(), BLOCK_SIZE);
        assert_eq!(first.entry()[..ENTRY_HEADER_SIZE], [1; ENTRY_HEADER_SIZE]);
        assert!(first.entry()[ENTRY_HEADER_SIZE + 5..].iter().all(|byte| *byte == 0));

        let second = batch.write_header(&pool, |header| header.fill(2));
        assert!(!second.is_same(&batch));
        assert_eq!(second.value(), b"value");
        assert_eq!(second.checksum(), batch.checksum());
        assert_eq!(first.entry()[0], 1, "the first entry is as it was written");
        assert_eq!(second.entry()[0], 2);
    }

    #[test]
    fn noop_entry_is_one_block() {
        let pool = BlockPool::new(1 << 20);
        let entry = Batch::noop().write_header(&pool, |header| header.fill(3));
        assert_eq!(entry.value(), b"");
        assert_eq!(entry.entry().len(), BLOCK_SIZE);
        assert!(entry.entry()[ENTRY_HEADER_SIZE..].iter().all(|byte| *byte == 0));
    }

    #[test]
    #[cfg(debug_assertions)]
    fn freed_memory_is_poisoned() {
        let pool = BlockPool::new(1 << 20);
        drop(Batch::copy_of(&pool, b"secret"));
        assert!(pool.take(1).iter().all(|byte| *byte == POISON));
    }
}
