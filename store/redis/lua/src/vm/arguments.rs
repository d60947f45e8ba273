//! Reads arguments with Lua's conversions and error messages.

use std::borrow::Cow;
use std::ptr;

use mlua_sys as ffi;

use super::frame::{Frame, Kind};
use super::{Error, Result};
use crate::number;

impl<'a> Frame<'a> {
    /// Returns whether an optional argument is left out.
    pub(crate) fn is_absent(&self, index: i32) -> bool {
        matches!(self.kind(index), Kind::None | Kind::Nil)
    }

    pub(crate) fn require(&self, index: i32, kind: Kind) -> Result<()> {
        if self.kind(index) == kind {
            Ok(())
        } else {
            Err(self.wrong_type(index, kind))
        }
    }

    pub(crate) fn require_any(&self, index: i32) -> Result<()> {
        if index <= self.argument_count() {
            Ok(())
        } else {
            Err(Error::argument(index, "value expected"))
        }
    }

    /// Returns a number, or the value of a numeric string.
    pub(crate) fn number(&self, index: i32) -> Result<f64> {
        match self.kind(index) {
            Kind::Number => {}
            Kind::String => {
                self.spend(100 + 4 * self.string(index).map_or(0, <[u8]>::len))?;
                // SAFETY: The position is checked.
                if unsafe { ffi::lua_isnumber(self.state, self.position(index)) } == 0 {
                    return Err(self.wrong_type(index, Kind::Number));
                }
            }
            _ => return Err(self.wrong_type(index, Kind::Number)),
        }
        // SAFETY: The position is checked.
        Ok(unsafe { ffi::lua_tonumber(self.state, self.position(index)) })
    }

    /// Returns a number, truncated exactly as Lua's own functions do it.
    pub(crate) fn integer(&self, index: i32) -> Result<i64> {
        self.number(index)?;
        // SAFETY: The position is checked.
        Ok(unsafe { ffi::lua_tointeger_(self.state, self.position(index)) })
    }

    pub(crate) fn integer_or(&self, index: i32, default: i64) -> Result<i64> {
        if self.is_absent(index) {
            Ok(default)
        } else {
            self.integer(index)
        }
    }

    /// Returns a string, or the text of a number.
    pub(crate) fn coerce(&self, index: i32) -> Result<Option<Cow<'_, [u8]>>> {
        if self.kind(index) == Kind::Number {
            return Ok(Some(self.format_number(index, number::LUA_DIGITS)?.into()));
        }
        Ok(self.string(index).map(Cow::Borrowed))
    }

    /// Formats a number with up to `count` significant digits.
    pub(crate) fn format_number(&self, index: i32, count: u32) -> Result<Vec<u8>> {
        self.spend(150)?;
        Ok(number::format_general(self.number(index)?, count))
    }

    /// Like [`Frame::coerce`], but requires the value and borrows it until the function returns.
    pub(crate) fn text(&self, index: i32) -> Result<Cow<'a, [u8]>> {
        match self.coerce(index)? {
            None => Err(self.wrong_type(index, Kind::String)),
            Some(Cow::Owned(digits)) => Ok(digits.into()),
            Some(Cow::Borrowed(bytes)) => {
                self.borrowed
                    .set(self.borrowed.get().max(self.position(index)));
                // SAFETY: A borrowed value stays on the stack, so it is not collected.
                Ok(Cow::Borrowed(unsafe { &*ptr::from_ref(bytes) }))
            }
        }
    }

    fn wrong_type(&self, index: i32, expected: Kind) -> Error {
        let (expected, found) = (expected.name(), self.kind(index).name());
        Error::argument(index, &format!("{expected} expected, got {found}"))
    }
}
