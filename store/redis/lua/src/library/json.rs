//! The library `cjson` and its settings.
//!
//! The functions of an instance share an upvalue: an array of the settings that the script has changed.

mod decode;
mod encode;

use super::excerpt;
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Function, Result};

/// Maximum nesting, whatever the settings are.
const DEPTH_MAX: i32 = 1_000;

const FUNCTIONS: [(&str, Function); 10] = [
    ("decode", decode::decode),
    ("decode_invalid_numbers", |frame| {
        configure(frame, &[Setting::DecodeInvalid])
    }),
    ("decode_max_depth", |frame| {
        configure(frame, &[Setting::DecodeDepth])
    }),
    ("encode", encode::encode),
    ("encode_invalid_numbers", |frame| {
        configure(frame, &[Setting::EncodeInvalid])
    }),
    ("encode_keep_buffer", |frame| {
        configure(frame, &[Setting::KeepBuffer])
    }),
    ("encode_max_depth", |frame| {
        configure(frame, &[Setting::EncodeDepth])
    }),
    ("encode_number_precision", |frame| {
        configure(frame, &[Setting::Precision])
    }),
    ("encode_sparse_array", |frame| {
        configure(
            frame,
            &[
                Setting::SparseConvert,
                Setting::SparseRatio,
                Setting::SparseSafe,
            ],
        )
    }),
    ("new", new),
];

/// The position of a setting in the upvalue.
#[derive(Clone, Copy)]
enum Setting {
    /// Whether numbers outside JSON's grammar are decoded.
    DecodeInvalid = 1,
    DecodeDepth,
    /// Whether NaN and infinity are refused (0), written (1) or written as `null` (2).
    EncodeInvalid,
    EncodeDepth,
    /// Has no effect.
    KeepBuffer,
    Precision,
    /// Whether a sparse array becomes an object instead of an error.
    SparseConvert,
    /// The ratio of length to entries above which an array is sparse, or 0 for none.
    SparseRatio,
    /// The length up to which no array is sparse.
    SparseSafe,
}

/// The values that a setting can have.
enum Domain {
    /// The names of the values from 0 on. The first two can also be given as Booleans.
    Names(&'static [&'static str]),
    Between(i32, i32),
}

impl Setting {
    /// Returns the default and the possible values.
    fn definition(self) -> (i32, Domain) {
        match self {
            Setting::DecodeInvalid | Setting::KeepBuffer => (1, Domain::Names(&["off", "on"])),
            Setting::SparseConvert => (0, Domain::Names(&["off", "on"])),
            Setting::EncodeInvalid => (0, Domain::Names(&["off", "on", "null"])),
            Setting::DecodeDepth | Setting::EncodeDepth => {
                (DEPTH_MAX, Domain::Between(1, i32::MAX))
            }
            Setting::Precision => (14, Domain::Between(1, 14)),
            Setting::SparseRatio => (2, Domain::Between(0, i32::MAX)),
            Setting::SparseSafe => (10, Domain::Between(0, i32::MAX)),
        }
    }

    fn get(self, frame: &mut Frame<'_>) -> Result<i32> {
        frame.push_upvalue()?;
        frame.push_item(-1, self as i32)?;
        let value = frame.integer_or(-1, self.definition().0.into())?;
        frame.truncate(frame.top() - 2);
        Ok(value as i32)
    }

    /// Stores the value of an argument.
    fn set(self, frame: &mut Frame<'_>, index: i32) -> Result<()> {
        let value = match self.definition().1 {
            Domain::Names(_) if frame.kind(index) == Kind::Boolean => frame.is_true(index).into(),
            Domain::Names(names) => {
                let given = frame.text(index)?;
                let found = names.iter().position(|name| name.as_bytes() == &*given);
                found.ok_or_else(|| {
                    Error::argument(index, &format!("invalid option '{}'", excerpt(&given)))
                })? as i32
            }
            Domain::Between(min, max) => match frame.integer(index)? as i32 {
                value if (min..=max).contains(&value) => value,
                _ => {
                    return Err(Error::argument(
                        1,
                        &format!("expected integer between {min} and {max}"),
                    ));
                }
            },
        };
        frame.push_upvalue()?;
        frame.push_number(value.into())?;
        frame.set_item(-2, self as i32)?;
        frame.pop();
        Ok(())
    }
}

/// Pushes an instance of the library with default settings.
pub(super) fn new(frame: &mut Frame<'_>) -> Result<usize> {
    frame.push_table()?;
    frame.push_table()?;
    for (name, function) in FUNCTIONS {
        frame.push_copy(-1)?;
        frame.push_closure(function)?;
        frame.set_field(-3, name)?;
    }
    frame.pop();
    for (name, text) in [("_NAME", b"cjson"), ("_VERSION", b"2.1.0")] {
        frame.push_string(text)?;
        frame.set_field(-2, name)?;
    }
    frame.push_null()?;
    frame.set_field(-2, "null")?;
    Ok(1)
}

/// Changes the settings for which there is an argument, and returns all of them.
fn configure(frame: &mut Frame<'_>, settings: &[Setting]) -> Result<usize> {
    if frame.argument_count() as usize > settings.len() {
        return Err(Error::argument(
            settings.len() as i32 + 1,
            "found too many arguments",
        ));
    }
    for (index, setting) in (1..).zip(settings) {
        if index <= frame.argument_count() && !frame.is_absent(index) {
            setting.set(frame, index)?;
        }
        match (setting.get(frame)?, setting.definition().1) {
            (value @ (0 | 1), Domain::Names(_)) => frame.push_boolean(value == 1),
            (value, Domain::Names(names)) => frame.push_string(names[value as usize].as_bytes()),
            (value, Domain::Between(..)) => frame.push_number(value.into()),
        }?;
    }
    Ok(settings.len())
}

fn require_one_argument(frame: &Frame<'_>) -> Result<()> {
    if frame.argument_count() == 1 {
        Ok(())
    } else {
        Err(Error::argument(1, "expected 1 argument"))
    }
}
