//! The memory of a Lua state, which can be saved once and restored after each run.
//!
//! Blocks that exist when the heap is saved are never moved or freed. Restoring copies their contents
//! back and frees all later blocks. Before the save, small objects share chunks, so that there are few
//! blocks to copy.

use std::alloc::{self, Layout};
use std::mem::MaybeUninit;
use std::ptr;

const CHUNK_BYTES: usize = 8 << 10;

/// The largest object that is placed in a chunk.
const SMALL_BYTES_MAX: usize = 256;

/// The memory that a block needs in addition to its object.
const OVERHEAD_BYTES: usize = size_of::<Header>() + size_of::<Block>();

/// The smallest hash part for which [`Heap::rehash_work`] looks for collisions.
const LARGE_NODES_MIN: usize = 1 << 13;

/// The blocks of one state.
#[derive(Default)]
pub(super) struct Heap {
    /// The saved blocks, followed by the others.
    blocks: Vec<Block>,
    /// The memory of all blocks.
    bytes: usize,
    /// The number of objects allocated so far.
    serial: u32,
    /// The start and length of the unused part of the latest chunk.
    chunk: (*mut u8, usize),
    image: Option<Image>,
}

#[derive(Clone, Copy)]
struct Block {
    object: *mut u8,
    size: u32,
    /// Whether the block may be a large hash part. If so, all of its bytes are initialised.
    may_hold_nodes: bool,
}

/// The bytes before each object.
#[repr(C, align(8))]
struct Header {
    /// The index in [`Heap::blocks`], or `u32::MAX` for an object in a chunk.
    slot: u32,
    serial: u32,
}

/// A saved heap.
struct Image {
    /// The objects of the saved blocks, in order.
    contents: Vec<MaybeUninit<u8>>,
    blocks: usize,
    serial: u32,
}

/// An entry in the hash part of a table, as Lua 5.1 lays it out.
#[repr(C)]
struct Node {
    value: Value,
    key: Value,
    next: usize,
}

#[repr(C)]
struct Value {
    bits: u64,
    kind: i32,
}

impl Heap {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn blocks(&self) -> usize {
        self.blocks.len()
    }

    /// Returns a new object of less than 4 GiB.
    pub(super) fn allocate(&mut self, size: usize) -> *mut u8 {
        self.serial = self.serial.wrapping_add(1);
        if self.image.is_some() || size > SMALL_BYTES_MAX {
            return self.allocate_block(size);
        }
        let needed = layout(size).pad_to_align().size();
        if self.chunk.1 < needed {
            self.chunk = (self.allocate_block(CHUNK_BYTES), CHUNK_BYTES);
        }
        let (start, length) = self.chunk;
        // SAFETY: The chunk has `needed` unused and aligned bytes at `start`.
        unsafe {
            self.chunk = (start.add(needed), length - needed);
            start.cast::<Header>().write(Header {
                slot: u32::MAX,
                serial: self.serial,
            });
            start.add(size_of::<Header>())
        }
    }

    fn allocate_block(&mut self, size: usize) -> *mut u8 {
        let may_hold_nodes = large_hash_node_count(size).is_some();
        let layout = layout(size);
        let header = Header {
            slot: self.blocks.len() as u32,
            serial: self.serial,
        };
        // SAFETY: The layout starts with a header.
        let object = unsafe {
            let start = if may_hold_nodes {
                alloc::alloc_zeroed(layout)
            } else {
                alloc::alloc(layout)
            };
            if start.is_null() {
                alloc::handle_alloc_error(layout);
            }
            start.cast::<Header>().write(header);
            start.add(size_of::<Header>())
        };
        self.bytes += size + OVERHEAD_BYTES;
        let size = u32::try_from(size).expect("the memory limit is below 4 GiB");
        self.blocks.push(Block {
            object,
            size,
            may_hold_nodes,
        });
        object
    }

    /// Frees an object, unless it is saved or lies in a chunk.
    ///
    /// # Safety
    ///
    /// The object must be a live one of this heap.
    pub(super) unsafe fn free(&mut self, object: *mut u8) {
        // SAFETY: Every live object has a header.
        unsafe {
            let slot = (*header(object)).slot;
            let saved = self.image.as_ref().map_or(0, |image| image.blocks);
            if slot == u32::MAX || (slot as usize) < saved {
                return;
            }
            let last = self.blocks.len() - 1;
            (*header(self.blocks[last].object)).slot = slot;
            self.blocks.swap(slot as usize, last);
            self.truncate(last);
        }
    }

    pub(super) fn save(&mut self) {
        let mut contents = Vec::with_capacity(self.bytes);
        for block in &self.blocks {
            // SAFETY: The block is live and has this size.
            let bytes =
                unsafe { std::slice::from_raw_parts(block.object.cast(), block.size as usize) };
            contents.extend_from_slice(bytes);
        }
        self.image = Some(Image {
            contents,
            blocks: self.blocks.len(),
            serial: self.serial,
        });
    }

    pub(super) fn restore(&mut self) {
        let image = self
            .image
            .take()
            .expect("the heap is saved before the first run");
        self.truncate(image.blocks);
        self.blocks.shrink_to(image.blocks + 256);
        self.serial = image.serial;
        let mut rest = &image.contents[..];
        for block in &self.blocks {
            let bytes;
            (bytes, rest) = rest.split_at(block.size as usize);
            // SAFETY: The block is live and has this size.
            unsafe { ptr::copy_nonoverlapping(bytes.as_ptr(), block.object.cast(), bytes.len()) };
        }
        self.image = Some(image);
    }

    /// Returns the work of moving any table's numeric keys into a hash part of `size` bytes.
    ///
    /// Numbers that do not collide at one size may all collide at the next. Moving them then takes
    /// quadratic time within one instruction, which no hook can interrupt. The table that grows is not
    /// known here, so every block that may be a large hash part is examined.
    pub(super) fn rehash_work(&self, size: usize) -> u64 {
        let Some(count) = large_hash_node_count(size).filter(|&count| count > LARGE_NODES_MIN)
        else {
            return 0;
        };
        let (mut work, mut collisions_max) = (self.blocks.len() as u64, 0);
        for block in self.blocks.iter().filter(|block| block.may_hold_nodes) {
            let length = block.size as usize / size_of::<Node>();
            // SAFETY: The block is aligned and initialised, and any bytes are a valid `Node`.
            let nodes: &[Node] = unsafe { std::slice::from_raw_parts(block.object.cast(), length) };
            let mut chains = vec![0_u32; count - 1];
            let mut collisions = 0;
            for Node { key, value, .. } in nodes {
                if key.kind == mlua_sys::LUA_TNUMBER && value.kind != mlua_sys::LUA_TNIL {
                    let hash = (key.bits as u32).wrapping_add((key.bits >> 32) as u32);
                    let chain = &mut chains[hash as usize % (count - 1)];
                    collisions += u64::from(*chain);
                    *chain += 1;
                }
            }
            work += (2 * length + count / 4) as u64;
            collisions_max = collisions.max(collisions_max);
        }
        work + 4 * collisions_max
    }

    /// Frees all blocks but the first `count`.
    fn truncate(&mut self, count: usize) {
        while self.blocks.len() > count
            && let Some(block) = self.blocks.pop()
        {
            self.bytes -= block.size as usize + OVERHEAD_BYTES;
            // SAFETY: The block was allocated with this layout, and was listed once.
            unsafe { alloc::dealloc(header(block.object).cast(), layout(block.size as usize)) };
        }
    }
}

impl Drop for Heap {
    fn drop(&mut self) {
        self.truncate(0);
    }
}

/// Returns a number that identifies an object. Unlike its address, it is the same in every run.
///
/// # Safety
///
/// The object must be a live one of some heap.
pub(super) unsafe fn serial(object: *mut u8) -> u32 {
    // SAFETY: Every live object has a header.
    unsafe { (*header(object)).serial }
}

fn header(object: *mut u8) -> *mut Header {
    object.cast::<Header>().wrapping_sub(1)
}

fn layout(size: usize) -> Layout {
    Layout::from_size_align(size_of::<Header>() + size, align_of::<Header>())
        .expect("the memory limit is below 4 GiB")
}

/// Returns the number of nodes if `size` is that of a large hash part.
fn large_hash_node_count(size: usize) -> Option<usize> {
    let count = size / size_of::<Node>();
    (count >= LARGE_NODES_MIN && count.is_power_of_two() && count * size_of::<Node>() == size)
        .then_some(count)
}
