//! The value of `--resp-multi`.

use std::fmt;

use clap::ValueEnum;

/// The execution mode for a Redis transaction whose keys span several regions. From cluster version 6
/// on, every transaction is atomic as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum MultiMode {
    /// The whole transaction is atomic.
    #[default]
    Whole,
    /// Each region's part is atomic on its own; with watched keys, the whole transaction is atomic.
    ByRegion,
}

/// Formats the mode as its command-line value.
impl fmt::Display for MultiMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MultiMode::Whole => "whole",
            MultiMode::ByRegion => "by-region",
        })
    }
}
