//! The store's reports to placement, and the handling of placement's responses.
//!
//! A store registers at each start (`registration`). Then `store` sends the store's heartbeat every
//! second, and `regions` sends one for each region led here. A region is reported immediately when
//! its leader, epoch or peers change, frequently while it is busy or a change is in progress, and
//! otherwise at long intervals. Heartbeats include the traffic since the previous one ([`flows`]).
//! Orders arrive on the same stream and are executed by the region's leader (`order`); placement
//! sees their outcome in later heartbeats. Peers without a leader ask placement whether they still
//! belong to their region ([`orphans`]). Tombstones are reported, and removed when placement allows
//! it (`tombstones`).

pub mod flows;
mod order;
pub mod orphans;
pub mod rebuild;
mod recreation;
pub(crate) mod regions;
mod registration;
mod schedule;
pub(crate) mod store;
mod timer_delay;
mod tombstones;
mod version;
