//! Read-only tables. Each is an empty proxy whose contents are in a hidden table.
//!
//! They give scripts Redis's errors. The isolation of runs does not depend on them.

use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

const READ_ONLY_ERROR: &str = "Attempt to modify a readonly table";

/// Replaces the table on top by a proxy.
pub(super) fn protect(frame: &mut Frame<'_>) -> Result<()> {
    let contents = frame.top();
    frame.push_table()?;
    frame.push_table()?;
    frame.push_copy(contents)?;
    frame.set_field(-2, "__index")?;
    frame.push_function(|_| Err(Error::new(READ_ONLY_ERROR)))?;
    frame.set_field(-2, "__newindex")?;
    frame.set_metatable(-2);
    frame.insert(contents);
    frame.set_hidden(contents)
}

/// Pops a value and makes it `__index` in a read-only metatable of the value below.
pub(super) fn set_fallback(frame: &mut Frame<'_>) -> Result<()> {
    frame.push_table()?;
    frame.insert(-2);
    frame.set_field(-2, "__index")?;
    frame.push_copy(-1)?;
    protect(frame)?;
    frame.set_field(-2, "__metatable")?;
    frame.set_metatable(-2);
    Ok(())
}

/// Guards a function that reads its first argument without metamethods, and does not return it.
pub(super) fn guard_read(frame: &mut Frame<'_>) -> Result<()> {
    if frame.push_hidden(1)? {
        frame.replace(1);
    }
    Ok(())
}

/// Guards a function that changes its first argument without metamethods.
pub(super) fn guard_write(frame: &mut Frame<'_>) -> Result<()> {
    if frame.push_hidden(1)? {
        frame.push_string(READ_ONLY_ERROR.as_bytes())?;
        return Err(Error::Thrown);
    }
    Ok(())
}
