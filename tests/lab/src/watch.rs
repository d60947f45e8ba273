//! The measurements of `lab watch`. Each starts its own clusters.

pub(crate) mod instructions;
pub(crate) mod memory;
mod setup;
pub(crate) mod space;
pub(crate) mod speed;
mod system;

/// The reason that a measurement could not be completed.
pub(crate) type Failure = Box<dyn std::error::Error + Send + Sync>;
