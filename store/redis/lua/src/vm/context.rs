//! Enforces the memory limit, and schedules collections and the instruction hook.
//!
//! The limit applies to the memory that is left after a collection. Lua cannot collect inside an
//! allocation, so one instruction may take the heap to twice the limit.

use std::cell::{Cell, RefCell};
use std::ffi::c_void;
use std::ptr;

use mlua_sys as ffi;
use tinykv_types::unit::{Limit, Stop};

use super::heap::Heap;
use super::{Error, Result, Session, callbacks};
use crate::meter::Meter;

/// The highest memory limit. Below it no table reaches a size at which Lua raises an error.
const BYTES_MAX: usize = 512 << 20;

/// The garbage that never causes a collection below the limit.
const GARBAGE_BYTES_MIN: usize = 1 << 20;

/// Maximum number of registers of a Lua function.
const REGISTERS_MAX: i32 = 250;

const INSTRUCTION_WORK: u64 = 5;

/// The work of allocating and freeing a block, apart from its size.
const BLOCK_WORK: u64 = 50;

/// Maximum number of instructions between two hooks.
const INTERVAL_MAX: usize = 1_000;

/// The bytes that the instructions between two hooks may read, if each reads the largest object.
const INTERVAL_BYTES_MAX: usize = 128 << 20;

/// The data that Lua's callbacks share while a state is in use.
pub(super) struct Context<'a, 'host> {
    state: Cell<*mut ffi::lua_State>,
    heap: RefCell<&'a mut Heap>,
    pub(super) meter: &'a Meter<'host>,
    pub(super) session: Session,
    /// Whether C code is in control, so that an allocation may fail.
    pub(super) may_fail: Cell<bool>,
    /// The memory that running Rust functions hold outside the heap.
    pub(super) held_bytes: Cell<usize>,
    /// The number of unfinished calls from Rust into Lua.
    pub(super) call_depth: Cell<u32>,
    /// A copy of the heap's size.
    heap_bytes: Cell<usize>,
    bytes_max: usize,
    /// The memory above which the next collection is due. At most `bytes_max`.
    collect_at: Cell<usize>,
    /// The instructions between two hooks. It falls as objects grow.
    interval: Cell<usize>,
}

impl<'a, 'host> Context<'a, 'host> {
    pub(super) fn new(heap: &'a mut Heap, meter: &'a Meter<'host>, bytes_max: usize) -> Self {
        let bytes_max = bytes_max.min(BYTES_MAX);
        Context {
            state: Cell::new(ptr::null_mut()),
            heap_bytes: Cell::new(heap.bytes()),
            collect_at: Cell::new(bytes_max.min(2 * heap.bytes() + GARBAGE_BYTES_MIN)),
            interval: Cell::new(interval_for(heap.bytes() / 4)),
            heap: RefCell::new(heap),
            meter,
            session: Session::default(),
            may_fail: Cell::new(false),
            held_bytes: Cell::new(0),
            call_depth: Cell::new(0),
            bytes_max,
        }
    }

    /// Returns the context of a state.
    ///
    /// # Safety
    ///
    /// The state's [attached](Context::attach) context must be alive while the result is used.
    pub(super) unsafe fn from_state(state: *mut ffi::lua_State) -> &'a Self {
        let mut data = ptr::null_mut();
        // SAFETY: `attach` has stored the context as the allocator's data.
        unsafe {
            ffi::lua_getallocf(state, &raw mut data);
            &*data.cast()
        }
    }

    pub(super) fn as_user_data(&self) -> *mut c_void {
        ptr::from_ref(self).cast_mut().cast()
    }

    /// Directs the state's callbacks to this context.
    ///
    /// # Safety
    ///
    /// The state must live in this context's heap. The context must not move while the state uses it.
    pub(super) unsafe fn attach(&self, state: *mut ffi::lua_State) {
        self.state.set(state);
        // SAFETY: The caller guarantees that the state is valid.
        unsafe { ffi::lua_setallocf(state, callbacks::allocate, self.as_user_data()) };
        self.hook_after(self.interval.get());
    }

    /// Allocates, resizes or frees an object as `lua_Alloc` specifies.
    ///
    /// # Safety
    ///
    /// `old` must be null, or a live object of the heap with `old_size` bytes.
    pub(super) unsafe fn reallocate(&self, old: *mut u8, old_size: usize, size: usize) -> *mut u8 {
        let mut heap = self.heap.borrow_mut();
        if size > old_size {
            let bytes = self.bytes().saturating_add(size - old_size);
            if bytes > 2 * self.bytes_max {
                self.meter.stop(Stop::Exceeded(Limit::Memory));
            } else {
                self.meter.reserve_heap(bytes);
                self.meter
                    .add(BLOCK_WORK + size as u64 / 4 + heap.rehash_work(size));
            }
            if self.meter.is_stopped() && self.may_fail.get() {
                return ptr::null_mut();
            }
            // Strings are slowest to read, and are never resized.
            let interval = interval_for(if old.is_null() {
                size.max(bytes / 32)
            } else {
                bytes / 32
            });
            if interval <= self.interval.get() / 2 {
                self.interval.set(interval);
                self.hook_after(1);
            } else if bytes > self.collect_at.get() {
                self.hook_after(1);
            }
        }
        let new = if size == 0 {
            ptr::null_mut()
        } else {
            heap.allocate(size)
        };
        if !old.is_null() {
            // SAFETY: The objects are distinct, and both have at least the copied size.
            unsafe {
                ptr::copy_nonoverlapping(old, new, size.min(old_size));
                heap.free(old);
            }
        }
        self.heap_bytes.set(heap.bytes());
        new
    }

    /// Charges the instructions since the last hook, and collects garbage if that is due.
    pub(super) fn on_hook(&self) -> Result<()> {
        self.meter
            .add(INSTRUCTION_WORK * (self.interval.get() as u64 + 4));
        self.meter.flush();
        self.spend(0)?;
        self.make_room(0)?;
        self.hook_after(self.interval.get());
        Ok(())
    }

    pub(super) fn spend(&self, work: usize) -> Result<()> {
        self.meter.add(work as u64);
        if self.meter.is_stopped() {
            Err(Error::Stopped)
        } else {
            Ok(())
        }
    }

    /// Stops the run unless `extra` more bytes fit, after a collection if necessary.
    pub(super) fn make_room(&self, extra: usize) -> Result<()> {
        if self.bytes().saturating_add(extra) <= self.collect_at.get() {
            return Ok(());
        }
        loop {
            let before = self.bytes();
            self.collect()?;
            let needed = self.bytes().saturating_add(extra);
            if needed <= self.bytes_max {
                self.collect_at
                    .set(self.bytes_max.min(2 * needed + GARBAGE_BYTES_MIN));
                return Ok(());
            }
            // A collection only halves Lua's buffer for concatenation, so another may free more.
            if self.bytes() + self.bytes_max / 64 >= before {
                break;
            }
        }
        self.meter.stop(Stop::Exceeded(Limit::Memory));
        Err(Error::Stopped)
    }

    fn collect(&self) -> Result<()> {
        let blocks = self.heap.borrow().blocks();
        self.spend(20 * blocks + self.heap_bytes.get() / 16)?;
        let may_fail = self.may_fail.replace(false);
        // SAFETY: The state is attached. Allocations do not fail, and no object has a finalizer.
        unsafe {
            // During a hook Lua may understate the interrupted function's frame, and the collector would
            // shrink the stack below its registers. This fails only if the top is already above them.
            ffi::lua_checkstack(self.state.get(), REGISTERS_MAX);
            ffi::lua_gc(self.state.get(), ffi::LUA_GCCOLLECT, 0);
            ffi::lua_gc(self.state.get(), ffi::LUA_GCSTOP, 0);
        }
        self.may_fail.set(may_fail);
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.heap_bytes.get() + self.held_bytes.get()
    }

    fn hook_after(&self, instructions: usize) {
        self.meter.set_batch(16 * self.interval.get() as u64);
        let (state, count) = (self.state.get(), instructions as i32);
        if !state.is_null() {
            // SAFETY: The state is attached, and `lua_sethook` may be called at any moment.
            unsafe { ffi::lua_sethook(state, Some(callbacks::hook), ffi::LUA_MASKCOUNT, count) };
        }
    }
}

fn interval_for(object_bytes: usize) -> usize {
    (INTERVAL_BYTES_MAX / object_bytes.max(1)).clamp(1, INTERVAL_MAX)
}
