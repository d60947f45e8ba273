//! The routing table: the regions and stores that this client knows.
//!
//! Bounds here use the raw view (see `tinykv-keys`): plain bytes that are compared directly with
//! keys. They come from placement, and from stores' epoch errors.
//!
//! Any entry may be stale. A store rejects a request that was sent on a stale route, and returns a
//! correction. Routes are therefore only hints: a wrong one costs a round trip and nothing else
//! (K6).

mod route;
mod routes;

pub use route::{Epoch, Peer, PeerId, Point, RegionId, Route, StoreId};
pub use routes::{ROUTES_MAX, Routes};

#[cfg(test)]
mod tests;
