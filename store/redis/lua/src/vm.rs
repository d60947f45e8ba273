//! A safe interface to a Lua state. All calls of Lua's C API are in this module.
//!
//! Lua raises errors with `longjmp`, which must not skip a Rust destructor. Three rules ensure that:
//!
//! * The allocator never fails while Rust code is in control. That code checks the limit itself.
//! * A [`Frame`] uses only operations that raise no other error, and calls functions in protected mode.
//! * A Rust function returns its [`Error`]. A [callback](callbacks) raises it after the function's values
//!   are dropped.
//!
//! Lua's incremental collector is off. Full collections run between instructions and in Rust functions,
//! and never in the compiler (CVE-2025-49844).

mod arguments;
mod callbacks;
mod context;
pub(crate) mod frame;
mod functions;
mod heap;
mod tables;

use std::cell::{Cell, RefCell};

use mlua_sys as ffi;
use tinykv_types::reply::Protocol;

use self::context::Context;
use self::frame::Frame;
use self::heap::Heap;
use crate::meter::Meter;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

/// A function that scripts can call. It returns the number of results on top of the stack.
pub(crate) type Function = fn(&mut Frame<'_>) -> Result<usize>;

/// Checks the arguments of one of Lua's own functions and charges its work, before it runs.
pub(crate) type Guard = fn(&mut Frame<'_>) -> Result<()>;

/// The reason a function did not return.
#[derive(Debug)]
pub(crate) enum Error {
    /// The meter is stopped. Scripts cannot catch this.
    Stopped,
    /// The error is the value on top of the stack.
    Thrown,
    /// The box keeps the stack frames of recursive functions small.
    Message(Box<Message>),
}

/// An error's text, to which Lua adds the caller's line.
#[derive(Debug)]
pub(crate) struct Message {
    text: String,
    /// The position of the argument that is at fault.
    argument: Option<i32>,
}

impl Error {
    pub(crate) fn new(message: &str) -> Error {
        Error::Message(Box::new(Message {
            text: message.to_owned(),
            argument: None,
        }))
    }

    pub(crate) fn argument(index: i32, message: &str) -> Error {
        Error::Message(Box::new(Message {
            text: message.to_owned(),
            argument: Some(index),
        }))
    }
}

/// The variables of a run that are not Lua values.
#[derive(Default)]
pub(crate) struct Session {
    /// The version selected by `redis.setresp`.
    pub(crate) protocol: Cell<Protocol>,
    /// The state of `math.random`.
    pub(crate) random: Cell<u64>,
    /// The line that raised the current error. Catching the error clears it.
    pub(crate) error_line: Cell<Option<i32>>,
    /// The functions that a library has registered so far.
    pub(crate) registered: RefCell<Vec<tinykv_types::functions::Function>>,
    /// The bytes that further functions may take, or `None` unless a library is being loaded.
    pub(crate) registration_room: Cell<Option<usize>>,
}

/// A Lua state that starts every run with the same memory. It owns nothing outside its heap, so it is
/// dropped without `lua_close`.
pub(crate) struct Vm {
    state: *mut ffi::lua_State,
    heap: Heap,
}

// SAFETY: The pointers lead into the heap, which the `Vm` owns. Lua has no data per thread.
unsafe impl Send for Vm {}

impl Vm {
    /// Creates a state, lets `build` fill it, and saves its memory. Returns `None` if `build` fails.
    pub(crate) fn build(
        meter: &Meter<'_>,
        bytes_max: usize,
        build: &mut dyn FnMut(&mut Frame<'_>) -> Result<()>,
    ) -> Option<Vm> {
        let mut heap = Heap::default();
        let context = Context::new(&mut heap, meter, bytes_max);
        // SAFETY: The context outlives the frame. Allocations do not fail, so nothing raises an error.
        let state = unsafe {
            let state = ffi::lua_newstate(callbacks::allocate, context.as_user_data());
            ffi::lua_gc(state, ffi::LUA_GCSTOP, 0);
            context.attach(state);
            functions::open(state);
            functions::disable_weak_tables(state);
            build(&mut Frame::new(state)).ok()?;
            state
        };
        heap.save();
        Some(Vm { state, heap })
    }

    /// Lets `action` use the state, whose stack is as `build` left it. Then restores the state.
    pub(crate) fn run<T>(
        &mut self,
        meter: &Meter<'_>,
        bytes_max: usize,
        action: impl FnOnce(&mut Frame<'_>) -> T,
    ) -> T {
        let context = Context::new(&mut self.heap, meter, bytes_max);
        // SAFETY: The state lives in the context's heap, and the context outlives the frame.
        let mut frame = unsafe {
            context.attach(self.state);
            Frame::new(self.state)
        };
        let result = action(&mut frame);
        self.heap.restore();
        result
    }

    /// Returns the memory of the idle state and of its saved copy.
    pub(crate) fn bytes(&self) -> usize {
        2 * self.heap.bytes()
    }
}
