//! Access to tables. It ignores metamethods, so no script runs during it.

use mlua_sys as ffi;

use super::Result;
use super::frame::{Frame, Kind};
use super::functions::RegistrySlot;

impl Frame<'_> {
    pub(crate) fn push_table(&self) -> Result<()> {
        self.context.make_room(0)?;
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_newtable(self.state) };
        Ok(())
    }

    pub(crate) fn push_globals(&self) -> Result<()> {
        self.reserve()?;
        // SAFETY: The stack has room.
        unsafe { ffi::lua_pushvalue(self.state, ffi::LUA_GLOBALSINDEX) };
        Ok(())
    }

    /// Pops a table and makes it the globals of the code that is compiled next.
    pub(crate) fn set_globals(&mut self) {
        self.unborrowed_position(self.table(-1));
        // SAFETY: The top value is a table.
        unsafe { ffi::lua_replace(self.state, ffi::LUA_GLOBALSINDEX) };
    }

    /// Returns the result of `#`. For a table with holes it can far exceed the number of entries.
    pub(crate) fn length(&self, table: i32) -> i32 {
        // SAFETY: The table is checked.
        unsafe { ffi::lua_objlen(self.state, self.table(table)) as i32 }
    }

    pub(crate) fn push_item(&self, table: i32, position: i32) -> Result<Kind> {
        let table = self.table(table);
        // Lua's look-up of an integer overflows at `i32::MIN` (CVE-2025-46817).
        if position == i32::MIN {
            self.push_nil()?;
        } else {
            self.reserve()?;
            // SAFETY: The table is checked, and the stack has room.
            unsafe { ffi::lua_rawgeti_(self.state, table, position) };
        }
        Ok(self.kind(-1))
    }

    pub(crate) fn push_field(&self, table: i32, name: &str) -> Result<Kind> {
        let table = self.table(table);
        self.push_string(name.as_bytes())?;
        // SAFETY: The table is checked, and the key is on top.
        unsafe { ffi::lua_rawget_(self.state, table) };
        Ok(self.kind(-1))
    }

    /// Pops a value and stores it in an array that Rust code has created.
    pub(crate) fn set_item(&mut self, table: i32, position: i32) -> Result<()> {
        self.unborrowed_position(-1);
        // SAFETY: The table and the value are checked.
        unsafe { ffi::lua_rawseti_(self.state, self.table(table), position) };
        self.context.make_room(0)
    }

    /// Pops a value and stores it under a name.
    pub(crate) fn set_field(&mut self, table: i32, name: &str) -> Result<()> {
        let table = self.table(table);
        self.push_string(name.as_bytes())?;
        self.insert(-2);
        // SAFETY: The table and the value are checked, and a string is a valid key.
        unsafe { ffi::lua_rawset(self.state, table) };
        Ok(())
    }

    /// Pops a value and the key below it, and stores them. The call is protected, since the key may be
    /// invalid and the allocator may refuse a slow rehash.
    pub(crate) fn set(&mut self, table: i32) -> Result<()> {
        self.push_copy(self.table(table))?;
        self.insert(-3);
        self.push_registered(RegistrySlot::RawSet)?;
        self.insert(-4);
        self.call(3, Some(0))?;
        self.context.make_room(0)
    }

    /// Calls `visit` with each key and value on top of the stack. It must leave the key in place, and must
    /// not add keys to the table.
    pub(crate) fn for_each(
        &mut self,
        table: i32,
        visit: &mut dyn FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let table = self.table(table);
        self.push_nil()?;
        let key = self.top();
        loop {
            self.reserve()?;
            self.unborrowed_position(key);
            // SAFETY: The stack has room, and the key is `nil` or the one that `lua_next` returned.
            if unsafe { ffi::lua_next(self.state, table) } == 0 {
                return Ok(());
            }
            visit(self)?;
            self.truncate(key);
        }
    }

    /// Pushes a field of a value's metatable, if both exist.
    pub(crate) fn push_metafield(&mut self, index: i32, name: &str) -> Result<bool> {
        self.reserve()?;
        // SAFETY: The stack has room, and the position is checked.
        if unsafe { ffi::lua_getmetatable(self.state, self.position(index)) } == 0 {
            return Ok(false);
        }
        let exists = self.push_field(-1, name)? != Kind::Nil;
        self.replace(-2);
        if !exists {
            self.pop();
        }
        Ok(exists)
    }

    /// Pops a table and makes it a value's metatable.
    pub(crate) fn set_metatable(&mut self, index: i32) {
        self.unborrowed_position(self.table(-1));
        // SAFETY: Both positions are checked.
        unsafe { ffi::lua_setmetatable(self.state, self.position(index)) };
    }

    /// Pops a value and associates it with a table, out of the reach of scripts.
    pub(crate) fn set_hidden(&mut self, table: i32) -> Result<()> {
        self.push_copy(self.table(table))?;
        self.insert(-2);
        // SAFETY: The key and the value are on top, and a table is a valid key.
        unsafe { ffi::lua_rawset(self.state, ffi::LUA_REGISTRYINDEX) };
        Ok(())
    }

    /// Pushes the value that [`Frame::set_hidden`] has associated with a value, if there is one.
    pub(crate) fn push_hidden(&mut self, index: i32) -> Result<bool> {
        if self.kind(index) != Kind::Table {
            return Ok(false);
        }
        self.push_copy(index)?;
        // SAFETY: The key is on top.
        let exists =
            unsafe { ffi::lua_rawget(self.state, ffi::LUA_REGISTRYINDEX) } != ffi::LUA_TNIL;
        if !exists {
            self.pop();
        }
        Ok(exists)
    }

    fn table(&self, index: i32) -> i32 {
        assert_eq!(self.kind(index), Kind::Table, "position {index}");
        self.position(index)
    }
}
