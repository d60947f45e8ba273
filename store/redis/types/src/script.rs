//! The interface between commands and the interpreter of scripts.

use bytes::Bytes;

use crate::reply::{Protocol, Reply};
use crate::unit::Stop;

/// The SHA-1 digest of a script's text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScriptId(pub [u8; 20]);

impl ScriptId {
    /// Parses 40 hexadecimal digits of either case.
    pub fn parse(text: &[u8]) -> Option<ScriptId> {
        let mut id = [0; 20];
        hex::decode_to_slice(text, &mut id).ok()?;
        Some(ScriptId(id))
    }
}

impl std::fmt::Display for ScriptId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut digits = [0; 40];
        hex::encode_to_slice(self.0, &mut digits).expect("each byte has two digits");
        f.write_str(str::from_utf8(&digits).expect("the digits are ASCII"))
    }
}

/// One run of a script.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// The script, or the library of `function`.
    pub id: ScriptId,
    /// The name of the function to call, which gets the keys and the arguments as its parameters.
    pub function: Option<&'a [u8]>,
    /// The contents of `KEYS`.
    pub keys: &'a [Bytes],
    /// The contents of `ARGV`.
    pub arguments: &'a [Bytes],
    /// The seed of `math.random`.
    pub seed: u64,
    /// Maximum memory that the run may use, in bytes.
    pub memory_bytes_max: usize,
}

/// Runs scripts.
pub trait Interpreter {
    /// Runs a script. An ordinary error is a reply, and the script's earlier writes stay. A [`Stop`] of
    /// the host is returned as it is; the script cannot catch it.
    fn run(&self, invocation: Invocation<'_>, host: &mut dyn Host) -> Result<Reply, Stop>;
}

/// The services that a running script uses.
pub trait Host {
    /// Executes a command. With RESP2 the reply contains only types of RESP2.
    fn call(&mut self, words: &[Bytes], protocol: Protocol) -> Result<Reply, Stop>;

    /// Charges [work](crate::unit::Budget::work) to the unit's budget.
    fn spend(&mut self, work: u64) -> Result<(), Stop>;

    /// Reserves memory for a heap that grows to `bytes`, garbage included.
    fn reserve_heap(&mut self, _bytes: usize) -> Result<(), Stop> {
        Ok(())
    }

    /// Makes later calls refuse commands that write, for the flag `no-writes`.
    fn forbid_writes(&mut self);

    /// Returns whether the caller's grants allow a command, or `None` if the command is unknown.
    fn allows(&self, words: &[Bytes]) -> Option<bool>;
}
