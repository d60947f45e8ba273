//! The libraries of Lua functions that all clients of a cluster share.
//!
//! The connection's store reads the [`Libraries`], and [executes](Libraries::execute) `FUNCTION` on them.
//! It [resolves](Libraries::resolve) each `FCALL` to the digest of a library's code, which a leader then
//! obtains and caches like a script.

mod codec;
mod command;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::commands::arguments::{excerpt, parse_integer_or};
use crate::commands::scripting::split_keys;
use crate::failure::{Failure, Outcome, ensure, error};
use crate::reply::Reply;
use crate::script::ScriptId;

pub use codec::checksum;
pub use command::{Usage, describe_change, usage};

/// The flags of functions. Only the first has an effect.
pub const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

const TOO_LARGE: &str = "all libraries together may take at most 8 MiB";

/// Runs a library's code. Returns its digest and its functions, or an error with its code.
pub type Loader = fn(&[u8]) -> Result<(ScriptId, Vec<Function>), String>;

/// A set of libraries, in which each function's name is unique if case is ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Libraries {
    by_name: BTreeMap<Bytes, Arc<Library>>,
    /// The library of each function and its index there, by its lowercase name.
    by_function: BTreeMap<Vec<u8>, (Arc<Library>, usize)>,
    /// An upper bound for the encoded size of the libraries.
    bytes: usize,
}

/// Lua code that registers functions.
#[derive(Debug, PartialEq, Eq)]
pub struct Library {
    /// The name in the code's first line.
    pub name: Bytes,
    /// The code, with its `#!lua` line.
    pub code: Bytes,
    /// The digest of the code.
    pub id: ScriptId,
    functions: Vec<Function>,
}

/// The properties with which a function was registered.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Function {
    /// The name, which passes [`check_name`].
    pub name: Bytes,
    /// The text for `FUNCTION LIST`.
    pub description: Option<Bytes>,
    /// A bit for each of the [`FLAGS`], from the lowest.
    pub flags: u8,
}

impl Libraries {
    /// Returns the libraries in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &Library> {
        self.by_name.values().map(Arc::as_ref)
    }

    /// Rewrites an `FCALL` or `FCALL_RO` of valid arity for a leader, and returns the library that it needs.
    /// The library's digest is put before the function's name, and the flag `no-writes` selects the command.
    ///
    /// # Errors
    /// Returns the reply to a call that cannot run.
    pub fn resolve(&self, words: &mut [Bytes]) -> Result<&Library, Reply> {
        let found = self.by_function.get(&words[1].to_ascii_lowercase());
        let (library, index) = found.ok_or_else(|| Reply::error("Function not found"))?;
        let function = &library.functions[*index];
        parse_integer_or(&words[2], "Bad number of keys provided")
            .and_then(|_| split_keys(words))
            .map_err(|failure| error_reply(*failure))?;
        if function.flags & 1 == 1 {
            words[0] = "fcall_ro".into();
        } else if words[0].eq_ignore_ascii_case(b"fcall_ro") {
            return Err(Reply::error(
                "Can not execute a script with write flag using *_ro command.",
            ));
        }
        words[1] = [library.id.to_string().as_bytes(), &function.name]
            .concat()
            .into();
        Ok(library)
    }

    /// Adds a library. After an error, the set must be discarded.
    fn insert(&mut self, library: Library) -> Outcome<()> {
        self.bytes += library.encoded_len_max();
        ensure(self.bytes <= codec::BYTES_MAX, TOO_LARGE)?;
        let library = Arc::new(library);
        let exists = |kind: &str, name: &[u8]| {
            Err(error(&format!("{kind} {} already exists", excerpt(name))))
        };
        if self
            .by_name
            .insert(library.name.clone(), Arc::clone(&library))
            .is_some()
        {
            return exists("Library", &library.name);
        }
        for (index, Function { name, .. }) in library.functions.iter().enumerate() {
            let place = (Arc::clone(&library), index);
            if self
                .by_function
                .insert(name.to_ascii_lowercase(), place)
                .is_some()
            {
                return exists("Function", name);
            }
        }
        Ok(())
    }

    /// Removes a library. Returns whether it existed.
    fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.by_name.remove(name) else {
            return false;
        };
        self.bytes -= library.encoded_len_max();
        for function in &library.functions {
            self.by_function.remove(&function.name.to_ascii_lowercase());
        }
        true
    }
}

/// Checks the name of a library or a function.
///
/// # Errors
/// Returns Redis's message, which is the same for both.
pub fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    if !name.is_empty() && name.iter().all(is_allowed) {
        Ok(())
    } else {
        Err(
            "Library names can only contain letters, numbers, or underscores(_) and must be at \
             least one character long",
        )
    }
}

fn error_reply(failure: Failure) -> Reply {
    match failure {
        Failure::Error(text) => Reply::Error(text),
        Failure::Stop(stop) => unreachable!("only units stop: {stop:?}"),
    }
}
