//! The memory layout and allocation of skip list entries. This module contains the list's unsafe
//! pointer code.
//!
//! An entry is one contiguous piece of memory. It holds a [`Node`], one next pointer per level, the
//! value's handle if the value is shared, the key, and the value's bytes if it is copied.

use std::alloc::{Layout, alloc, dealloc, handle_alloc_error};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicPtr, AtomicU32, Ordering};

use bytes::Bytes;
use tinykv_sync::may_switch;

use crate::prefetch::prefetch;

/// Values up to this length are copied. Longer ones share the caller's allocation.
pub(super) const COPIED_BYTES_MAX: usize = 512;
/// Size of the first chunk, in bytes. Each further chunk is twice as large, up to
/// `CHUNK_BYTES_MAX`.
const CHUNK_BYTES_MIN: usize = 4 << 10;
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// Bytes of an entry to prefetch, enough for its links and a short key.
const PREFETCH_BYTES: usize = 128;
/// Alignment of every entry.
const ALIGN: usize = align_of::<Node>();
/// The flag that marks an entry as found by a lookup.
const WAS_READ: u32 = 0x80;

const _: () = assert!(ALIGN >= align_of::<Bytes>() && size_of::<Node>().is_multiple_of(ALIGN));

/// The header of an entry.
#[repr(C)]
struct Node {
    /// An earlier entry, or null. It is the directly preceding one, unless writers raced here.
    previous: AtomicPtr<Node>,
    /// The entry previously added to the same bucket of the hash index.
    earlier_in_bucket: AtomicNodePtr,
    /// The key's length shifted left by 8 bits, the [`WAS_READ`] flag, and the entry's height.
    packed_header: AtomicU32,
    value_bytes: u32,
}

impl Node {
    fn packed_header(&self) -> u32 {
        self.packed_header.load(Ordering::Relaxed)
    }

    fn key_bytes(&self) -> usize {
        (self.packed_header() >> 8) as usize
    }

    fn height(&self) -> usize {
        (self.packed_header() % WAS_READ) as usize
    }

    /// Returns whether the value is stored in a separate, shared allocation.
    fn is_shared(&self) -> bool {
        self.value_bytes as usize > COPIED_BYTES_MAX
    }
}

/// A pointer to an entry. It may be dereferenced only while its [`Arena`] is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NodePtr(NonNull<Node>);

// SAFETY: a `NodePtr` is only an address, and the entry it points to is mutated only through atomics.
unsafe impl Send for NodePtr {}
// SAFETY: as above.
unsafe impl Sync for NodePtr {}

/// An optional `NodePtr` that writers update while readers load it.
#[derive(Default)]
#[repr(transparent)]
pub(super) struct AtomicNodePtr(AtomicPtr<Node>);

impl AtomicNodePtr {
    pub(super) fn load(&self) -> Option<NodePtr> {
        NonNull::new(self.0.load(Ordering::Acquire)).map(NodePtr)
    }

    pub(super) fn store(&self, place: Option<NodePtr>) {
        self.0.store(pointer(place), Ordering::Release);
    }

    /// Stores `new` if the value is still `current`. Returns whether it was.
    pub(super) fn try_replace(&self, current: Option<NodePtr>, new: NodePtr) -> bool {
        try_replace(&self.0, current, new)
    }
}

fn pointer(place: Option<NodePtr>) -> *mut Node {
    place.map_or(ptr::null_mut(), |place| place.0.as_ptr())
}

fn try_replace(link: &AtomicPtr<Node>, current: Option<NodePtr>, new: NodePtr) -> bool {
    let (current, new) = (pointer(current), new.0.as_ptr());
    may_switch();
    let replaced = link.compare_exchange(current, new, Ordering::AcqRel, Ordering::Relaxed);
    may_switch();
    replaced.is_ok()
}

impl NodePtr {
    fn node(&self) -> &Node {
        // SAFETY: places are created only for fully initialised entries, which are freed last.
        unsafe { self.0.as_ref() }
    }

    /// Returns the address `bytes` bytes after the node.
    fn address_after(self, bytes: usize) -> *mut u8 {
        // SAFETY: all callers stay within the entry, which is one contiguous piece of memory.
        unsafe { self.0.as_ptr().cast::<u8>().add(size_of::<Node>() + bytes) }
    }

    /// Returns the pointer to the next entry on a level.
    fn link(&self, level: usize) -> &AtomicPtr<Node> {
        debug_assert!(level < self.node().height());
        let link = self.address_after(level * size_of::<usize>());
        // SAFETY: the entry has one link there for each level of its height.
        unsafe { &*link.cast::<AtomicPtr<Node>>() }
    }

    /// Returns the number of levels that the entry is on.
    pub(super) fn height(self) -> usize {
        self.node().height()
    }

    pub(super) fn was_read(self) -> bool {
        self.node().packed_header() & WAS_READ != 0
    }

    pub(super) fn mark_read(self) {
        self.node()
            .packed_header
            .fetch_or(WAS_READ, Ordering::Relaxed);
    }

    fn links_bytes(self) -> usize {
        self.height() * size_of::<usize>()
    }

    /// Returns the next entry on a level.
    pub(super) fn next(self, level: usize) -> Option<NodePtr> {
        NonNull::new(self.link(level).load(Ordering::Acquire)).map(NodePtr)
    }

    /// Prefetches the next entry on a level.
    pub(super) fn prefetch_next(self, level: usize) {
        prefetch(self.link(level).load(Ordering::Relaxed), PREFETCH_BYTES);
    }

    /// Prefetches the previous entry.
    pub(super) fn prefetch_previous(self) {
        prefetch(self.node().previous.load(Ordering::Relaxed), PREFETCH_BYTES);
    }

    /// Returns an earlier entry, which is usually the previous one. `None` stands for the head.
    pub(super) fn earlier(self) -> Option<NodePtr> {
        NonNull::new(self.node().previous.load(Ordering::Acquire)).map(NodePtr)
    }

    pub(super) fn set_earlier(self, previous: NodePtr) {
        let previous = previous.0.as_ptr();
        self.node().previous.store(previous, Ordering::Release);
    }

    /// Returns the link to the entry previously added to the same bucket of the hash index.
    pub(super) fn earlier_in_bucket(&self) -> &AtomicNodePtr {
        &self.node().earlier_in_bucket
    }

    /// Links a new entry between this one and `next` on a level. Returns `false` if `next` no longer
    /// follows this entry. A reader that sees the link also sees the complete entry.
    pub(super) fn try_insert_after(
        self,
        level: usize,
        new: NodePtr,
        next: Option<NodePtr>,
    ) -> bool {
        new.link(level).store(pointer(next), Ordering::Release);
        try_replace(self.link(level), next, new)
    }

    /// Returns the internal key. The caller must choose a lifetime that does not outlive the entry.
    pub(super) fn key<'a>(self) -> &'a [u8] {
        let value = if self.node().is_shared() {
            size_of::<Bytes>()
        } else {
            0
        };
        let start = self.address_after(self.links_bytes() + value);
        // SAFETY: the key was written there before the entry was published, and never changes.
        unsafe { std::slice::from_raw_parts(start, self.node().key_bytes()) }
    }

    pub(super) fn value_bytes(self) -> usize {
        self.node().value_bytes as usize
    }

    pub(super) fn value(self) -> Bytes {
        let start = self.address_after(self.links_bytes());
        if self.node().is_shared() {
            // SAFETY: a fully initialised `Bytes` is stored there.
            return unsafe { &*start.cast::<Bytes>() }.clone();
        }
        // SAFETY: the value is stored after the key, and never changes.
        let value = unsafe {
            let start = start.add(self.node().key_bytes());
            std::slice::from_raw_parts(start, self.value_bytes())
        };
        Bytes::copy_from_slice(value)
    }
}

/// An arena for entries. It only grows, and is freed all at once.
#[derive(Debug)]
pub(super) struct Arena {
    chunks: Vec<(NonNull<u8>, Layout)>,
    /// The start of the unused part of the newest chunk.
    free: *mut u8,
    left: usize,
    /// Entries whose value has to be dropped.
    shared: Vec<NodePtr>,
}

// SAFETY: this value owns the memory, whichever thread it is on.
unsafe impl Send for Arena {}

impl Arena {
    pub(super) fn new() -> Arena {
        Arena {
            chunks: Vec::new(),
            free: ptr::null_mut(),
            left: 0,
            shared: Vec::new(),
        }
    }

    /// Allocates a complete but unlinked entry, whose key is the concatenation of the two parts.
    /// Returns the entry and its memory use in bytes.
    pub(super) fn add(
        &mut self,
        height: usize,
        key: [&[u8]; 2],
        value: &Bytes,
    ) -> (NodePtr, usize) {
        let is_shared = value.len() > COPIED_BYTES_MAX;
        let links = height * size_of::<usize>();
        let key_bytes = key[0].len() + key[1].len();
        let value_bytes = if is_shared {
            size_of::<Bytes>()
        } else {
            value.len()
        };
        let bytes = size_of::<Node>() + links + key_bytes + value_bytes;
        let start = self.allocate(bytes);
        let node = Node {
            previous: AtomicPtr::default(),
            earlier_in_bucket: AtomicNodePtr::default(),
            packed_header: AtomicU32::new(
                u32::try_from(key_bytes << 8 | height).expect("keys are limited"),
            ),
            value_bytes: u32::try_from(value.len()).expect("values are limited"),
        };
        // SAFETY: the memory is newly allocated, aligned, and large enough for all these writes in
        // this order.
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
        let place = NodePtr(NonNull::new(start.cast()).expect("memory is nowhere at null"));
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
            // SAFETY: the layout's size is not 0.
            let chunk = NonNull::new(unsafe { alloc(layout) });
            let chunk = chunk.unwrap_or_else(|| handle_alloc_error(layout));
            self.chunks.push((chunk, layout));
            (self.free, self.left) = (chunk.as_ptr(), layout.size());
        }
        let start = self.free;
        // SAFETY: at least `bytes` bytes remain in the chunk.
        self.free = unsafe { start.add(bytes) };
        self.left -= bytes;
        start
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        for place in &self.shared {
            let value = place.address_after(place.links_bytes()).cast::<Bytes>();
            // SAFETY: the value was written there once, and is never accessed after this.
            unsafe { ptr::drop_in_place(value) };
        }
        for (chunk, layout) in &self.chunks {
            // SAFETY: the chunk was allocated with this layout.
            unsafe { dealloc(chunk.as_ptr(), *layout) };
        }
    }
}
