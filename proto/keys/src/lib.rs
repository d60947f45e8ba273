//! TinyKV's keys: the space that regions partition, the key encoding, and the layout of the LSM
//! tree.
//!
//! There are three kinds of keys. No other crate encodes or compares their bounds.
//!
//! * A *user key* is the key in a client's request: a plain raw key, a key with its keyspace prefix
//!   ([`prefixed_key`]), or a transactional key.
//! * A *routing key* ([`RoutingKey`]) is a point in the space that regions partition. A raw key
//!   without a keyspace is its own routing key; all other keys are routed by their memcomparable
//!   encoding ([`memcomparable`]). Both share one space, so a boundary may be plain or encoded, and
//!   [`Bounds`] converts it into the view that each kind of client needs.
//! * An *engine key* is a key in a store's LSM tree ([`engine`]). Its first byte identifies the
//!   kind of record.
//!
//! # The three views of a boundary
//!
//! A boundary `x` is stored exactly as the split chose it. Clients that decode bounds see *up(x)*,
//! the nearest valid encoding at or above it ([`memcomparable::ceiling`]). This moves no encoded
//! key to another region, and the bound can always be decoded. Raw clients without a keyspace see
//! *raw(x)* ([`RoutingKey::cut_before_raw`]), which is `x` with a zero byte appended if `x` happens
//! to be a valid encoding. The key from which such a client resumes is then never mistaken for an
//! encoding. Empty bounds stay empty.
//!
//! The region from `a` to `b` contains a raw key `k` if and only if raw(a) ≤ k < raw(b), and an
//! encoded key `e` if and only if up(a) ≤ e < up(b). A region that is empty in one view is omitted
//! from the lists for clients with that view.
//!
//! The crate has no dependencies and allocates only what it returns.

pub mod cluster_version;
pub mod memcomparable;

mod routing;

mod bounds;
mod database;
mod edges;
pub mod engine;
mod key_set;
mod limits;
mod text;

pub use bounds::{Bounds, KeyView, OwnedBounds, prefix_end};
pub use database::Database;
pub use edges::{bootstrap_edges, bootstrap_regions, is_bootstrap_edge};
pub use key_set::KeySet;
pub use limits::{
    KEY_BYTES_MAX, LimitError, SPLIT_KEYS_MAX, VALUE_BYTES_MAX, check_key, check_value,
};
pub use routing::{INTERNAL_KEYSPACE, KeyspaceMode, RoutingKey, keyspace_prefix, prefixed_key};
pub use text::escaped;
