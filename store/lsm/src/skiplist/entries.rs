//! The entries of a skip list and the memory they stand in. All that is unsafe about the list is here.
//!
//! An entry is one piece of memory: [`Node`], a pointer to the next entry for each level that it is on, then
//! the value if it is a shared one, the key, and the value if it is not.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use bytes::Bytes;

use crate::prefetch::prefetch;

/// Values up to this length are copied; longer ones are shared with their writer.
pub(super) const COPIED_BYTES_MAX: usize = 512;
/// The first chunk of memory; each next one is twice as long, up to the last of these lengths.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Bytes of an entry that are loaded ahead: its links and a short key.
const PREFETCH_BYTES: usize = 128;
/// Everything begins at multiples of this.
const ALIGN: usize = align_of::<Node>();
/// The bit of an entry that a lookup has found.
const WAS_READ: u32 = 0x80;

const _: () = assert!(ALIGN >= align_of::<Bytes>() && size_of::<Node>().is_multiple_of(ALIGN));

/// How an entry begins.
#[repr(C)]
struct Node {
    /// The entry before this one; null: it is the first.
    previous: AtomicPtr<Node>,
    /// The entry that was added to its bucket of the hash index before it.
    earlier_in_bucket: AtomicPlace,
    /// The length of the key, shifted by a byte, [`WAS_READ`], and the levels that the entry is on.
    shape: AtomicU32,
    value_bytes: u32,
}

impl Node {
    fn shape(&self) -> u32 {
        self.shape.load(Ordering::Relaxed)
    }

    fn key_bytes(&self) -> usize {
        (self.shape() >> 8) as usize
    }

    fn height(&self) -> usize {
        (self.shape() % WAS_READ) as usize
    }

    /// Whether the value stands elsewhere and belongs to others, too.
    fn is_shared(&self) -> bool {
        self.value_bytes as usize > COPIED_BYTES_MAX
    }
}

/// Where an entry stands. To be followed only while its [`Entries`] live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place(NonNull<Node>);

// SAFETY: an address; what it leads to changes by atomics alone.
unsafe impl Send for Place {}
// SAFETY: as above.
unsafe impl Sync for Place {}

/// A place or none, which the writer changes while readers look.
#[derive(Default)]
#[repr(transparent)]
pub(super) struct AtomicPlace(AtomicPtr<Node>);

impl AtomicPlace {
    pub(super) fn load(&self) -> Option<Place> {
        NonNull::new(self.0.load(Ordering::Acquire)).map(Place)
    }

    pub(super) fn store(&self, place: Place) {
        self.0.store(place.0.as_ptr(), Ordering::Release);
    }
}

impl Place {
    fn node(&self) -> &Node {
        // SAFETY: places are made of complete entries, and those go last.
        unsafe { self.0.as_ref() }
    }

    /// What stands so many bytes behind the node.
    fn behind(self, bytes: usize) -> *mut u8 {
        // SAFETY: all callers stay within the entry, which is one piece of memory.
        unsafe { self.0.as_ptr().cast::<u8>().add(size_of::<Node>() + bytes) }
    }

    /// The pointer to the next entry of a level.
    fn link(&self, level: usize) -> &AtomicPtr<Node> {
        debug_assert!(level < self.node().height());
        let link = self.behind(level * size_of::<usize>());
        // SAFETY: as many links stand there as the entry is high.
        unsafe { &*link.cast::<AtomicPtr<Node>>() }
    }

    /// The levels that the entry is on.
    pub(super) fn height(self) -> usize {
        self.node().height()
    }

    pub(super) fn was_read(self) -> bool {
        self.node().shape() & WAS_READ != 0
    }

    pub(super) fn note_read(self) {
        self.node().shape.fetch_or(WAS_READ, Ordering::Relaxed);
    }

    fn links_bytes(self) -> usize {
        self.height() * size_of::<usize>()
    }

    /// The next entry of a level.
    pub(super) fn next(self, level: usize) -> Option<Place> {
        NonNull::new(self.link(level).load(Ordering::Acquire)).map(Place)
    }

    /// Begins to load the next entry of a level into the processor's cache.
    pub(super) fn prefetch_next(self, level: usize) {
        prefetch(self.link(level).load(Ordering::Relaxed), PREFETCH_BYTES);
    }

    /// The same for the entry before this one.
    pub(super) fn prefetch_previous(self) {
        prefetch(self.node().previous.load(Ordering::Relaxed), PREFETCH_BYTES);
    }

    /// The entry before this one.
    pub(super) fn previous(self) -> Option<Place> {
        NonNull::new(self.node().previous.load(Ordering::Acquire)).map(Place)
    }

    pub(super) fn set_previous(self, previous: Place) {
        let previous = previous.0.as_ptr();
        self.node().previous.store(previous, Ordering::Release);
    }

    /// The entry that was added to its bucket of the hash index before it.
    pub(super) fn earlier_in_bucket(&self) -> &AtomicPlace {
        &self.node().earlier_in_bucket
    }

    /// Puts a new entry behind this one on a level. Who sees it there sees all of it.
    pub(super) fn insert_behind(self, level: usize, new: Place) {
        let next = self.link(level).load(Ordering::Relaxed);
        new.link(level).store(next, Ordering::Relaxed);
        self.link(level).store(new.0.as_ptr(), Ordering::Release);
    }

    /// The internal key. The caller knows how long the entry lives.
    pub(super) fn key<'a>(self) -> &'a [u8] {
        let value = match self.node().is_shared() {
            true => size_of::<Bytes>(),
            false => 0,
        };
        let start = self.behind(self.links_bytes() + value);
        // SAFETY: it was written there before anybody knew of the entry, and does not change.
        unsafe { std::slice::from_raw_parts(start, self.node().key_bytes()) }
    }

    pub(super) fn value_bytes(self) -> usize {
        self.node().value_bytes as usize
    }

    pub(super) fn value(self) -> Bytes {
        let start = self.behind(self.links_bytes());
        if self.node().is_shared() {
            // SAFETY: a whole `Bytes` stands there.
            return unsafe { &*start.cast::<Bytes>() }.clone();
        }
        // SAFETY: it stands behind the key, and does not change.
        let value = unsafe {
            let start = start.add(self.node().key_bytes());
            std::slice::from_raw_parts(start, self.value_bytes())
        };
        Bytes::copy_from_slice(value)
    }
}

/// Memory for entries: it grows, and goes as a whole.
#[derive(Debug)]
pub(super) struct Entries {
    chunks: Vec<(NonNull<u8>, Layout)>,
    /// What is left of the newest chunk.
    free: *mut u8,
    left: usize,
    /// Entries whose value has to be dropped.
    shared: Vec<Place>,
}

// SAFETY: the memory belongs to this value, wherever that is.
unsafe impl Send for Entries {}

impl Entries {
    pub(super) fn new() -> Entries {
        Entries {
            chunks: Vec::new(),
            free: ptr::null_mut(),
            left: 0,
            shared: Vec::new(),
        }
    }

    /// A complete entry that nothing leads to yet, and the memory that it takes. Its key is made of two
    /// parts.
    pub(super) fn add(&mut self, height: usize, key: [&[u8]; 2], value: &Bytes) -> (Place, usize) {
        let is_shared = value.len() > COPIED_BYTES_MAX;
        let links = height * size_of::<usize>();
        let key_bytes = key[0].len() + key[1].len();
        let value_bytes = match is_shared {
            true => size_of::<Bytes>(),
            false => value.len(),
        };
        let bytes = size_of::<Node>() + links + key_bytes + value_bytes;
        let start = self.allocate(bytes);
        let node = Node {
            previous: AtomicPtr::default(),
            earlier_in_bucket: AtomicPlace::default(),
            shape: AtomicU32::new(
                u32::try_from(key_bytes << 8 | height).expect("keys are limited"),
            ),
            value_bytes: u32::try_from(value.len()).expect("values are limited"),
        };
        // SAFETY: the memory is new, aligned, and long enough for all of this in this order.
        unsafe {
            start.cast::<Node>().write(node);
            let mut at = start.add(size_of::<Node>());
            at.write_bytes(0, links);
            at = at.add(links);
            if is_shared {
                at.cast::<Bytes>().write(value.clone());
                at = at.add(size_of::<Bytes>());
            }
            for part in key {
                at.copy_from_nonoverlapping(part.as_ptr(), part.len());
                at = at.add(part.len());
            }
            if !is_shared {
                at.copy_from_nonoverlapping(value.as_ptr(), value.len());
            }
        }
        let place = Place(NonNull::new(start.cast()).expect("memory is nowhere at null"));
        if is_shared {
            self.shared.push(place);
            return (place, bytes + value.len());
        }
        (place, bytes)
    }

    fn allocate(&mut self, bytes: usize) -> *mut u8 {
        let bytes = bytes.next_multiple_of(ALIGN);
        if bytes > self.left {
            let last = self.chunks.last().map_or(0, |(_, layout)| layout.size());
            let wanted = (last * 2).clamp(CHUNK_BYTES_MIN, CHUNK_BYTES_MAX);
            let layout = Layout::from_size_align(wanted.max(bytes), ALIGN);
            let layout = layout.expect("keys and values are limited");
            // SAFETY: its length is not 0.
            let chunk = NonNull::new(unsafe { alloc(layout) });
            let chunk = chunk.unwrap_or_else(|| handle_alloc_error(layout));
            self.chunks.push((chunk, layout));
            (self.free, self.left) = (chunk.as_ptr(), layout.size());
        }
        let start = self.free;
        // SAFETY: as much is left of the chunk.
        self.free = unsafe { start.add(bytes) };
        self.left -= bytes;
        start
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        for place in &self.shared {
            let value = place.behind(place.links_bytes()).cast::<Bytes>();
            // SAFETY: it was written there once, and nobody comes after this.
            unsafe { ptr::drop_in_place(value) };
        }
        for (chunk, layout) in &self.chunks {
            // SAFETY: it was allocated with this layout.
            unsafe { dealloc(chunk.as_ptr(), *layout) };
        }
    }
}
