//! Client histories: operations on single keys, with their start and end times.
//!
//! A key is a register, a list or a counter, depending on the operations applied to it; reads are
//! the same for all three. On disk, a history has one JSON operation per line:
//!
//! ```text
//! {"client":1,"key":"r1","action":{"put":"a"},"outcome":"done","begin":10,"end":20}
//! {"client":1,"key":"r1","action":"get","outcome":{"found":"a"},"begin":30,"end":40}
//! {"client":2,"key":"l1","action":{"append":"x;"},"outcome":{"appended":2},"begin":10,"end":20}
//! {"client":2,"key":"c1","action":{"increment":3},"outcome":{"sum":3},"begin":10,"end":20}
//! {"client":3,"key":"r1","action":"delete","outcome":"unknown","begin":50,"end":60}
//! ```

use serde::{Deserialize, Serialize};

/// A value in a history. Writers use each value only once, so a read identifies its write.
pub type Value = String;

/// The requested operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Reads the key.
    Get,
    /// Writes the register.
    Put(Value),
    /// Empties the register.
    Delete,
    /// Writes `new` if the register holds `expected`.
    CompareAndSwap {
        /// The expected value; `None` expects an empty register.
        expected: Option<Value>,
        /// The value to write.
        new: Value,
    },
    /// Appends an element to a list. The element ends with its only `;` and is unique in the
    /// history, so a read shows which appends it observed.
    Append(Value),
    /// Adds to a counter; a missing one counts as 0.
    Increment(i64),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// A put or delete took effect.
    Done,
    /// The value returned by a read, or found by a compare-and-swap.
    Found(Option<Value>),
    /// The result of a compare-and-swap.
    Swapped {
        /// Whether `new` was written.
        swapped: bool,
        /// The register's previous value.
        previous: Option<Value>,
    },
    /// The list's length in bytes after an append.
    Appended(u64),
    /// The counter's value after an increment.
    Sum(i64),
    /// The operation had no effect and never will.
    DefinitelyNot,
    /// The outcome is unknown: the operation may take effect at any time after its start, or never.
    Unknown,
}

/// One operation of one client on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// The client; for messages only.
    pub client: u64,
    /// The register, list or counter.
    pub key: String,
    /// The requested operation.
    pub action: Action,
    /// The operation's result.
    pub outcome: Outcome,
    /// The start time, in nanoseconds on one clock shared by the whole history.
    pub begin: u64,
    /// The time at which the response arrived. Meaningless for [`Outcome::Unknown`].
    pub end: u64,
    /// Operations of one client with the same number took effect at one instant: the reads of one
    /// region by a scan, the puts of a batch within a region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at_once: Option<u64>,
}

impl Operation {
    /// Returns whether the client received a successful response.
    pub fn succeeded(&self) -> bool {
        !matches!(self.outcome, Outcome::DefinitelyNot | Outcome::Unknown)
    }
}

/// Reads a history of JSON lines, one operation each.
///
/// # Errors
/// Reports the number of the first line that is not a valid operation.
pub fn parse(text: &str) -> Result<Vec<Operation>, String> {
    let line = |(number, line): (usize, &str)| {
        serde_json::from_str(line).map_err(|error| format!("line {}: {error}", number + 1))
    };
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim().is_empty())
        .map(line)
        .collect()
}

/// Formats a history in the form that [`parse`] reads.
pub fn print(history: &[Operation]) -> String {
    let mut text = String::new();
    for operation in history {
        text += &serde_json::to_string(operation).expect("an operation is plain data");
        text.push('\n');
    }
    text
}
