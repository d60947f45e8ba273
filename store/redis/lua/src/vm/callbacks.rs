//! The functions that Lua's C code calls.
//!
//! Lua passes them a valid state with an attached context and 20 free stack slots. They own no value with
//! a destructor at any point where an error can be raised.

use std::ffi::{c_char, c_int, c_void};
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};

use mlua_sys::{self as ffi, lua_State};

use super::context::Context;
use super::frame::Frame;
use super::{Error, Function, Guard, Result};
use crate::meter::Meter;

/// The upvalue that a function may use for itself.
pub(super) const OWN_UPVALUE: c_int = ffi::lua_upvalueindex(1);

/// The upvalue that points to the [`Function`] or [`Guard`].
const RUST_UPVALUE: c_int = ffi::lua_upvalueindex(2);

/// The upvalue that holds the guarded C function.
const GUARDED_UPVALUE: c_int = ffi::lua_upvalueindex(3);

const CALL_WORK: usize = 40;

/// The text that is compiled between two checks of the meter.
const COMPILE_CHUNK_BYTES: usize = 1 << 10;

/// The input of the compiler.
pub(super) struct Reader<'a, 'host> {
    pub(super) piece: &'a [u8],
    pub(super) rest: &'a [u8],
    pub(super) meter: &'a Meter<'host>,
}

/// The way in which the value on top of the stack is raised.
#[derive(Clone, Copy)]
enum Raise {
    Value,
    Message,
    Argument(c_int),
}

pub(super) unsafe extern "C" fn allocate(
    data: *mut c_void,
    old: *mut c_void,
    old_size: usize,
    size: usize,
) -> *mut c_void {
    // SAFETY: The data is the attached context, and Lua passes one of its objects.
    unsafe {
        (*data.cast::<Context<'_, '_>>())
            .reallocate(old.cast(), old_size, size)
            .cast()
    }
}

pub(super) unsafe extern "C-unwind" fn hook(state: *mut lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: See the module's documentation.
    unsafe {
        let is_stopped = Context::from_state(state).on_hook().is_err();
        if is_stopped {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

pub(super) unsafe extern "C-unwind" fn read(
    _: *mut lua_State,
    data: *mut c_void,
    size: *mut usize,
) -> *const c_char {
    // SAFETY: The data is the reader that was given to `lua_load`, and `size` is valid for writing.
    let (reader, size) = unsafe { (&mut *data.cast::<Reader<'_, '_>>(), &mut *size) };
    let piece = reader.piece;
    (reader.piece, reader.rest) = reader
        .rest
        .split_at(reader.rest.len().min(COMPILE_CHUNK_BYTES));
    reader.meter.flush();
    *size = if reader.meter.is_stopped() {
        0
    } else {
        piece.len()
    };
    piece.as_ptr().cast()
}

/// Calls a [`Function`].
pub(super) unsafe extern "C-unwind" fn function(state: *mut lua_State) -> c_int {
    // SAFETY: `Frame::push_closure` has stored a `Function` in the upvalue.
    unsafe {
        let pointer = ffi::lua_touserdata(state, RUST_UPVALUE);
        let function = mem::transmute::<*mut c_void, Function>(pointer);
        match dispatch(state, &function) {
            Ok(count) => count,
            Err(how) => raise(state, how),
        }
    }
}

/// Calls a [`Guard`], and then the guarded function in the same Lua frame, so that its errors name the
/// script's line.
pub(super) unsafe extern "C-unwind" fn guarded(state: *mut lua_State) -> c_int {
    // SAFETY: `Frame::guard` has stored a `Guard`, a C function and that function's only upvalue.
    unsafe {
        let guard = mem::transmute::<*mut c_void, Guard>(ffi::lua_touserdata(state, RUST_UPVALUE));
        if let Err(how) = dispatch(state, &|frame| guard(frame).map(|()| 0)) {
            return raise(state, how);
        }
        match ffi::lua_tocfunction(state, GUARDED_UPVALUE) {
            Some(function) => function(state),
            None => 0,
        }
    }
}

/// Records the line that raised an error. It is the only error handler, because Lua runs a handler
/// without the hook if the hook raised the error.
pub(super) unsafe extern "C-unwind" fn locate_error(state: *mut lua_State) -> c_int {
    // SAFETY: See the module's documentation. Zeroes are a valid `lua_Debug`.
    unsafe {
        let line = &Context::from_state(state).session.error_line;
        let mut info: ffi::lua_Debug = mem::zeroed();
        let mut level = 1;
        while line.get().is_none()
            && level < 8
            && ffi::lua_getstack(state, level, &raw mut info) != 0
        {
            ffi::lua_getinfo(state, c"l".as_ptr(), &raw mut info);
            line.set((info.currentline > 0).then_some(info.currentline));
            level += 1;
        }
    }
    1
}

/// Compares two arguments with `<`.
pub(super) unsafe extern "C-unwind" fn less_than(state: *mut lua_State) -> c_int {
    // SAFETY: See the module's documentation.
    unsafe { ffi::lua_pushboolean(state, ffi::lua_lessthan(state, 1, 2)) };
    1
}

/// Indexes the first argument with the second.
pub(super) unsafe extern "C-unwind" fn index(state: *mut lua_State) -> c_int {
    // SAFETY: Only `Frame::index` calls this, with two arguments.
    unsafe { ffi::lua_gettable_(state, 1) };
    1
}

/// Sets an entry, given a table, a key and a value.
pub(super) unsafe extern "C-unwind" fn raw_set(state: *mut lua_State) -> c_int {
    // SAFETY: Only `Frame::set` calls this, and it has checked the table.
    unsafe { ffi::lua_rawset(state, 1) };
    0
}

/// Runs Rust code. If it fails, the error is left on top of the stack.
unsafe fn dispatch(
    state: *mut lua_State,
    action: &dyn Fn(&mut Frame<'_>) -> Result<usize>,
) -> Result<c_int, Raise> {
    // SAFETY: See the module's documentation.
    let mut frame = unsafe { Frame::new(state) };
    let context = frame.context;
    let held_bytes = context.held_bytes.get();
    context.may_fail.set(false);
    let result = catch_unwind(AssertUnwindSafe(|| {
        frame.spend(CALL_WORK + 2 * frame.argument_count() as usize)?;
        // A loop in C, such as that of `table.sort`, makes garbage without reaching the hook.
        context.make_room(0)?;
        let count = action(&mut frame)?;
        assert!(
            count <= frame.top() as usize,
            "{count} results are not on the stack"
        );
        Ok(count as c_int)
    }));
    let result = result.unwrap_or_else(|panic| {
        context.meter.on_panic(panic);
        Err(Error::Stopped)
    });
    let result = result.map_err(|error| {
        let (how, message) = match &error {
            Error::Thrown if frame.top() > 0 => return Raise::Value,
            Error::Thrown | Error::Stopped => (Raise::Value, ""),
            Error::Message(message) => (
                message.argument.map_or(Raise::Message, Raise::Argument),
                &*message.text,
            ),
        };
        // SAFETY: The emptied stack has room, and the allocation does not fail.
        unsafe {
            ffi::lua_settop(state, 0);
            ffi::lua_pushlstring(state, message.as_ptr().cast(), message.len());
        }
        how
    });
    context.held_bytes.set(held_bytes);
    context.may_fail.set(true);
    result
}

unsafe fn raise(state: *mut lua_State, how: Raise) -> c_int {
    // SAFETY: `dispatch` has left the value or message on the stack.
    unsafe {
        match how {
            Raise::Value => ffi::lua_error(state),
            Raise::Message => ffi::luaL_error(state, c"%s".as_ptr(), ffi::lua_tostring(state, -1)),
            Raise::Argument(index) => {
                ffi::luaL_argerror(state, index, ffi::lua_tostring(state, -1))
            }
        }
    }
}
