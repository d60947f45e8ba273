//! The regions, peers and stores that errors and [`Location`](crate::Location) name.
//!
//! Bounds are plain bytes that compare directly with keys. They come from placement, and from
//! stores' epoch errors.
//!
//! Any entry may be stale. A store rejects a request that was sent on a stale route, and returns a
//! correction. Routes are therefore only hints: a wrong one costs a round trip and nothing else.

pub(crate) mod nearest;
mod route;
mod routes;

#[doc(hidden)]
pub use route::Point;
pub use route::{Epoch, Peer, PeerId, RegionId, Route, StoreId};
#[doc(hidden)]
pub use routes::{ROUTES_MAX, Routes};

#[cfg(test)]
mod tests;
