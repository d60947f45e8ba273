//! Compiles, creates and calls functions.

use std::ffi::{CStr, c_void};

use mlua_sys as ffi;
use tinykv_types::unit::{Limit, Stop};

use super::callbacks::{self, OWN_UPVALUE, Reader};
use super::frame::Frame;
use super::{Error, Function, Guard, Result};

/// The work of formatting, raising and catching an error.
const ERROR_WORK: usize = 500;

/// Maximum nesting of calls from Rust into Lua. With Lua's own limit of 200, an unoptimised build could
/// need more than 2 MiB of stack.
const CALL_DEPTH_MAX: u32 = 100;

/// The positions of values in Lua's registry.
#[derive(Clone, Copy)]
pub(super) enum RegistrySlot {
    LocateError = 1,
    LessThan,
    Index,
    RawSet,
    /// The message for a failed error handler. `lua_pcall` creates it after its protection has ended, so
    /// the string must already exist.
    HandlerFailed,
}

/// Opens Lua's base, table, string and math libraries, and fills the registry.
///
/// # Safety
///
/// The state must be new, and its allocations must not fail.
pub(super) unsafe fn open(state: *mut ffi::lua_State) {
    let functions: [(_, ffi::lua_CFunction); 4] = [
        (RegistrySlot::LocateError, callbacks::locate_error),
        (RegistrySlot::LessThan, callbacks::less_than),
        (RegistrySlot::Index, callbacks::index),
        (RegistrySlot::RawSet, callbacks::raw_set),
    ];
    // SAFETY: These calls can fail only for lack of memory.
    unsafe {
        for library in [
            ffi::luaopen_base,
            ffi::luaopen_table,
            ffi::luaopen_string,
            ffi::luaopen_math,
        ] {
            ffi::lua_pushcfunction(state, library);
            ffi::lua_call(state, 0, 0);
        }
        for (position, function) in functions {
            ffi::lua_pushcfunction(state, function);
            ffi::lua_rawseti_(state, ffi::LUA_REGISTRYINDEX, position as i32);
        }
        ffi::lua_pushliteral(state, c"error in error handling");
        ffi::lua_rawseti_(
            state,
            ffi::LUA_REGISTRYINDEX,
            RegistrySlot::HandlerFailed as i32,
        );
    }
}

/// Makes `__mode` an ordinary key. The collector reads that string once for each table that has it in its
/// metatable, so a long one could make a single collection take minutes.
///
/// # Safety
///
/// The state must be new, and its allocations must not fail.
pub(super) unsafe fn disable_weak_tables(state: *mut ffi::lua_State) {
    // Lua keeps its own interned copy of the name. Flipping the lowest bit of the text also flips that of
    // its hash, so the copy is now in the wrong bucket, and no string of a script can be equal to it.
    // SAFETY: The string lies in the state's heap, and no Rust reference points to it.
    unsafe {
        *ffi::lua_pushstring(state, c"__mode".as_ptr()).cast_mut() ^= 1;
        ffi::lua_pop(state, 1);
    }
}

impl Frame<'_> {
    /// Compiles source code and pushes its function. Errors refer to the code by `name`.
    pub(crate) fn load(&mut self, code: &[u8], name: &CStr) -> Result<()> {
        self.reserve()?;
        // Lua recognises bytecode by the first byte, so a leading space rules it out.
        let mut reader = Reader {
            piece: b" ",
            rest: code,
            meter: self.context.meter,
        };
        let (data, name) = ((&raw mut reader).cast(), name.as_ptr());
        self.context.may_fail.set(true);
        // SAFETY: The stack has room, the call is protected, and the reader outlives it.
        let status = unsafe { ffi::lua_load(self.state, callbacks::read, data, name) };
        self.on_return(status)
    }

    /// Pops arguments and the function below them, calls it, and pushes up to one result or all of them.
    pub(crate) fn call(&mut self, arguments: i32, results: Option<i32>) -> Result<()> {
        assert!(arguments >= 0 && matches!(results, None | Some(0 | 1)));
        let handler = self.unborrowed_position(-arguments - 1);
        let depth = self.context.call_depth.get();
        if depth == CALL_DEPTH_MAX {
            self.truncate(handler - 1);
            self.push_string(b"C stack overflow")?;
            return Err(Error::Thrown);
        }
        self.push_registered(RegistrySlot::LocateError)?;
        self.insert(handler);
        self.context.call_depth.set(depth + 1);
        self.context.may_fail.set(true);
        // SAFETY: The handler, the function and its arguments are on top, and the call is protected.
        let status = unsafe {
            let results = results.unwrap_or(ffi::LUA_MULTRET);
            let status = ffi::lua_pcall(self.state, arguments, results, handler);
            ffi::lua_remove(self.state, handler);
            status
        };
        self.context.call_depth.set(depth);
        self.on_return(status)
    }

    /// Replaces the key on top by its value in a table, which may come from `__index`.
    pub(crate) fn index(&mut self, table: i32) -> Result<()> {
        self.push_copy(table)?;
        self.insert(-2);
        self.push_registered(RegistrySlot::Index)?;
        self.insert(-3);
        self.call(2, Some(1))
    }

    pub(crate) fn push_function(&mut self, function: Function) -> Result<()> {
        self.push_nil()?;
        self.push_closure(function)
    }

    /// Pops a value, and pushes a function that has it as its [upvalue](Frame::push_upvalue).
    pub(crate) fn push_closure(&mut self, function: Function) -> Result<()> {
        self.unborrowed_position(-1);
        self.reserve()?;
        // SAFETY: The stack has room, and the upvalues are those that the callback expects.
        unsafe {
            ffi::lua_pushlightuserdata(self.state, function as *mut c_void);
            ffi::lua_pushcclosure(self.state, callbacks::function, 2);
        }
        Ok(())
    }

    /// Pushes the upvalue of the running [`Function`].
    pub(crate) fn push_upvalue(&self) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room, and every `Function` has this upvalue.
        unsafe { ffi::lua_pushvalue(self.state, OWN_UPVALUE) };
        Ok(())
    }

    /// Pushes a C function that compares two values with `<`.
    pub(crate) fn push_less_than(&self) -> Result<()> {
        self.push_registered(RegistrySlot::LessThan)
    }

    /// Replaces one of Lua's own functions on top by a function that calls `guard` first. The iterator that
    /// `pairs` or `ipairs` holds as its upvalue gets `guard` instead.
    pub(crate) fn guard(&mut self, guard: Guard) -> Result<()> {
        let function = self.unborrowed_position(-1);
        assert!(self.grow(3), "guards are made on a short stack");
        // SAFETY: The stack has room, and the upvalues are those that the callback expects.
        unsafe {
            assert!(ffi::lua_iscfunction(self.state, function) != 0);
            let guard: Guard = if ffi::lua_getupvalue(self.state, function, 1).is_null() {
                ffi::lua_pushnil(self.state);
                guard
            } else {
                self.guard(guard)?;
                |_| Ok(())
            };
            ffi::lua_pushlightuserdata(self.state, guard as *mut c_void);
            ffi::lua_pushvalue(self.state, function);
            ffi::lua_pushcclosure(self.state, callbacks::guarded, 3);
        }
        self.replace(function);
        Ok(())
    }

    pub(super) fn push_registered(&self, value: RegistrySlot) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_rawgeti_(self.state, ffi::LUA_REGISTRYINDEX, value as i32) };
        Ok(())
    }

    /// Takes control back from C code, and converts its status.
    fn on_return(&self, status: i32) -> Result<()> {
        self.context.may_fail.set(false);
        if status == ffi::LUA_OK {
            return self.spend(30);
        }
        if status == ffi::LUA_ERRMEM {
            self.meter().stop(Stop::Exceeded(Limit::Memory));
        }
        self.spend(ERROR_WORK)?;
        Err(Error::Thrown)
    }
}
