//! Checks a script's text before Lua compiles it, and reads its `#!lua` line.

use std::ffi::CStr;

use tinykv_types::script::Invocation;

use crate::SCRIPT_BYTES_MAX;

/// Maximum number of [`JUMP_WORDS`]. Lua's compiler takes quadratic time for a chain of them.
const JUMPS_MAX: u64 = 20_000;

const JUMP_WORDS: [&[u8]; 5] = [b"and", b"or", b"else", b"elseif", b"break"];

/// The size of an ordinary script, which is compiled once and run often. Every run is charged the same,
/// so only the part above this size is charged in full.
const ORDINARY_BYTES_MAX: u64 = 64 << 10;

/// The number of [`JUMP_WORDS`] that are free for the same reason.
const ORDINARY_JUMPS_MAX: u64 = 1_000;

/// The purpose of a text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Form {
    /// Each run executes the whole text.
    Script,
    /// The text is executed once, and registers functions. Its first line is checked by `FUNCTION`.
    Library,
}

/// A text that may be compiled.
pub(crate) struct Source<'a> {
    /// The Lua code, with its original line numbers.
    pub(crate) code: &'a [u8],
    /// Whether the script has the flag `no-writes`.
    pub(crate) is_read_only: bool,
    /// The work that each run is charged for compilation.
    pub(crate) work: u64,
}

impl Form {
    pub(crate) fn of(invocation: Invocation<'_>) -> Form {
        invocation.function.map_or(Form::Script, |_| Form::Library)
    }

    /// Returns the text's name in errors.
    pub(crate) fn chunk_name(self) -> &'static CStr {
        match self {
            Form::Script => c"@user_script",
            Form::Library => c"@user_function",
        }
    }
}

impl Source<'_> {
    /// Returns the source, or an error with its code.
    pub(crate) fn parse(text: &[u8], form: Form) -> Result<Source<'_>, String> {
        if text.len() > SCRIPT_BYTES_MAX {
            return Err(format!(
                "ERR a script may have at most {SCRIPT_BYTES_MAX} bytes"
            ));
        }
        let (code, is_read_only) = if text.starts_with(b"#!") {
            let end = text.iter().position(|&byte| byte == b'\n');
            let (line, code) = text.split_at(end.ok_or("ERR Invalid script shebang")?);
            (
                code,
                form == Form::Script && forbids_writes(&String::from_utf8_lossy(line))?,
            )
        } else {
            (text, false)
        };
        let words = code.split(|byte| !byte.is_ascii_alphabetic());
        let jumps = words
            .filter(|word| word.len() > 1 && JUMP_WORDS.contains(word))
            .count() as u64;
        if jumps > JUMPS_MAX {
            return Err(format!(
                "ERR a script may have at most {JUMPS_MAX} of the words 'and', 'or', 'else', \
                 'elseif' and 'break'"
            ));
        }
        let bytes = code.len() as u64;
        let work = bytes / 4
            + 20 * bytes.saturating_sub(ORDINARY_BYTES_MAX)
            + jumps.saturating_sub(ORDINARY_JUMPS_MAX).pow(2);
        Ok(Source {
            code,
            is_read_only,
            work,
        })
    }
}

/// Checks a shebang line, and returns whether it has the flag `no-writes`.
fn forbids_writes(line: &str) -> Result<bool, String> {
    let mut parts = line.split_ascii_whitespace();
    let engine = parts.next().unwrap_or_default();
    if engine != "#!lua" {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut is_read_only = false;
    for part in parts {
        let Some(flags) = part.strip_prefix("flags=") else {
            return Err(format!("ERR Unknown lua shebang option: {part}"));
        };
        for flag in flags.split(',').filter(|_| !flags.is_empty()) {
            match flag {
                "no-writes" => is_read_only = true,
                "allow-oom" | "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => return Err(format!("ERR Unexpected flag in script shebang: {flag}")),
            }
        }
    }
    Ok(is_read_only)
}
