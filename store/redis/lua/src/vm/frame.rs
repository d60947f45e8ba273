//! The stack of a running Rust function.
//!
//! Positions count from 1 at the bottom or from -1 at the top. A wrong position is a bug, and panics.

use std::cell::Cell;
use std::ptr;

use mlua_sys as ffi;

use super::context::Context;
use super::{Error, Result, Session, heap};
use crate::meter::Meter;

/// The work of pushing a value and using it.
const PUSH_WORK: usize = 15;

/// The type of a Lua value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A position above the top.
    None,
    Nil,
    Boolean,
    Number,
    String,
    Table,
    Function,
    /// `cjson.null`, the only userdata.
    Null,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::None => "no value",
            Kind::Nil => "nil",
            Kind::Boolean => "boolean",
            Kind::Number => "number",
            Kind::String => "string",
            Kind::Table => "table",
            Kind::Function => "function",
            Kind::Null => "userdata",
        }
    }
}

/// A Rust function's access to its stack and its limits.
pub(crate) struct Frame<'a> {
    pub(super) state: *mut ffi::lua_State,
    pub(super) context: &'a Context<'a, 'a>,
    /// The number of arguments.
    count: i32,
    /// The values up to this position are borrowed, and may not be removed or replaced.
    pub(super) borrowed: Cell<i32>,
    /// The stack is known to have room up to this position.
    capacity: i32,
}

impl<'a> Frame<'a> {
    /// # Safety
    ///
    /// The state's attached context must outlive the frame, and the stack must have 16 free slots.
    pub(super) unsafe fn new(state: *mut ffi::lua_State) -> Self {
        // SAFETY: The caller guarantees it.
        let (context, count) = unsafe { (Context::from_state(state), ffi::lua_gettop(state)) };
        Frame {
            state,
            context,
            count,
            borrowed: Cell::new(0),
            capacity: count + 16,
        }
    }

    pub(crate) fn session(&self) -> &Session {
        &self.context.session
    }

    pub(crate) fn meter(&self) -> &Meter<'a> {
        self.context.meter
    }

    pub(crate) fn spend(&self, work: usize) -> Result<()> {
        self.context.spend(work)
    }

    /// Counts memory against the limit until the function returns, and charges for filling it.
    pub(crate) fn hold(&self, bytes: usize) -> Result<()> {
        self.context.make_room(bytes)?;
        self.context
            .held_bytes
            .set(self.context.held_bytes.get() + bytes);
        self.spend(10 + bytes / 4)
    }

    /// Appends to a buffer whose contents are [held](Frame::hold).
    pub(crate) fn append(&self, buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
        self.hold(bytes.len())?;
        buffer.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns the memory in use, including garbage.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.context.bytes()
    }

    /// Returns the number of arguments.
    pub(crate) fn argument_count(&self) -> i32 {
        self.count
    }

    pub(crate) fn top(&self) -> i32 {
        // SAFETY: The state is valid.
        unsafe { ffi::lua_gettop(self.state) }
    }

    pub(crate) fn kind(&self, index: i32) -> Kind {
        if index > self.top() {
            return Kind::None;
        }
        // SAFETY: The position is checked.
        match unsafe { ffi::lua_type(self.state, self.position(index)) } {
            ffi::LUA_TNIL => Kind::Nil,
            ffi::LUA_TBOOLEAN => Kind::Boolean,
            ffi::LUA_TNUMBER => Kind::Number,
            ffi::LUA_TSTRING => Kind::String,
            ffi::LUA_TTABLE => Kind::Table,
            ffi::LUA_TFUNCTION => Kind::Function,
            _ => Kind::Null,
        }
    }

    /// Returns whether a value is present and neither `nil` nor `false`.
    pub(crate) fn is_true(&self, index: i32) -> bool {
        // SAFETY: The position is checked.
        index <= self.top() && unsafe { ffi::lua_toboolean(self.state, self.position(index)) != 0 }
    }

    /// Returns a value if it is a string.
    pub(crate) fn string(&self, index: i32) -> Option<&[u8]> {
        if self.kind(index) != Kind::String {
            return None;
        }
        let mut length = 0;
        // SAFETY: A string does not move, and removing it from the stack takes `&mut self`.
        unsafe {
            let start = ffi::lua_tolstring(self.state, self.position(index), &raw mut length);
            Some(std::slice::from_raw_parts(start.cast(), length))
        }
    }

    /// Returns a number that identifies a table or a function without revealing its address.
    pub(crate) fn identity(&self, index: i32) -> u32 {
        assert!(matches!(self.kind(index), Kind::Table | Kind::Function));
        // SAFETY: The pointer of a table or a function is the start of its object.
        unsafe {
            heap::serial(
                ffi::lua_topointer(self.state, self.position(index))
                    .cast_mut()
                    .cast(),
            )
        }
    }

    pub(crate) fn push_nil(&self) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushnil(self.state) };
        Ok(())
    }

    pub(crate) fn push_null(&self) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushlightuserdata(self.state, ptr::null_mut()) };
        Ok(())
    }

    pub(crate) fn push_boolean(&self, value: bool) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushboolean(self.state, value.into()) };
        Ok(())
    }

    pub(crate) fn push_number(&self, value: f64) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushnumber(self.state, value) };
        Ok(())
    }

    pub(crate) fn push_string(&self, bytes: &[u8]) -> Result<()> {
        self.context.make_room(bytes.len())?;
        self.context.meter.add(20 + bytes.len() as u64 / 8);
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushlstring(self.state, bytes.as_ptr().cast(), bytes.len()) };
        Ok(())
    }

    /// Pushes a buffer whose contents are [held](Frame::hold), and releases them.
    pub(crate) fn push_buffer(&self, buffer: Vec<u8>) -> Result<()> {
        self.context
            .held_bytes
            .set(self.context.held_bytes.get() - buffer.len());
        self.push_string(&buffer)
    }

    pub(crate) fn push_copy(&self, index: i32) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room, and the position is checked.
        unsafe { ffi::lua_pushvalue(self.state, self.position(index)) };
        Ok(())
    }

    /// Removes the values above a position.
    pub(crate) fn truncate(&mut self, top: i32) {
        if top < self.top() {
            // SAFETY: The position is checked.
            unsafe { ffi::lua_settop(self.state, self.unborrowed_position(top + 1) - 1) };
        }
    }

    pub(crate) fn pop(&mut self) {
        self.truncate(self.top() - 1);
    }

    /// Moves the top value to a position, and shifts the values from there up.
    pub(crate) fn insert(&mut self, index: i32) {
        // SAFETY: The position is checked.
        unsafe { ffi::lua_insert(self.state, self.unborrowed_position(index)) };
    }

    /// Pops a value and stores it at a position.
    pub(crate) fn replace(&mut self, index: i32) {
        // SAFETY: The position is checked.
        unsafe { ffi::lua_replace(self.state, self.unborrowed_position(index)) };
    }

    /// Makes room for `count` more values. Returns `false` if the frame would have over 8,000.
    pub(crate) fn grow(&self, count: i32) -> bool {
        // SAFETY: The state is valid.
        unsafe { ffi::lua_checkstack(self.state, count) != 0 }
    }

    /// Charges for a push, and makes room for one value.
    pub(super) fn reserve(&self) -> Result<()> {
        if self.top() >= self.capacity && !self.grow(1) {
            return Err(Error::new("stack overflow"));
        }
        self.context.spend(PUSH_WORK)
    }

    /// Returns the position, counted from the bottom, of a value that must exist.
    pub(super) fn position(&self, index: i32) -> i32 {
        let top = self.top();
        let position = if index < 0 { top + 1 + index } else { index };
        assert!(0 < position && position <= top, "position {index} of {top}");
        position
    }

    /// Returns the position of a value that is about to be removed or replaced.
    pub(super) fn unborrowed_position(&self, index: i32) -> i32 {
        let position = self.position(index);
        assert!(
            position > self.borrowed.get(),
            "position {position} is borrowed"
        );
        position
    }
}
