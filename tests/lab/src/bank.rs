//! The bug bank: enables one mutant at a time and measures how soon the simulator detects it.
//!
//! Each mutant runs in its own child process, which contains any damage. The child runs seeds in
//! order and reports each result. A seed that hangs or crashes the child counts as a detection. The
//! same seeds first run without a mutant and must pass, so that an unrelated bug is not mistaken
//! for a detection.

mod child;
mod mutant_run;
mod table;

pub(crate) use child::run as run_child;
pub(crate) use mutant_run::{Detection, MutantRun};
pub(crate) use table::{Summary, markdown};
