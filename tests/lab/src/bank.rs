//! The bug bank: enables one mutant at a time and searches for a seed that detects it.
//!
//! Each mutant runs in its own child process, which contains any damage. The child runs seeds in
//! the given order and reports each result. A seed that hangs or crashes the child counts as a
//! detection. That seed must then pass without a mutant, so that an unrelated bug is not mistaken
//! for a detection.

mod child;
mod mutant_run;
mod search;
mod table;

pub(crate) use child::run as run_child;
pub(crate) use mutant_run::Detection;
pub(crate) use search::search;
pub(crate) use table::{Summary, markdown, parse, renew};
