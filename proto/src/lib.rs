//! The messages and services on TinyKV's wire, compiled from the .proto files of this crate.
//!
//! The generated code is checked in under `src/generated`, so building TinyKV needs no protobuf
//! compiler or its dependencies. After changing a .proto file, run
//! `cargo test -p tinykv-proto-generator` to regenerate it.
//!
//! Seven packages are TiKV's, so that existing clients work: [`metapb`], [`errorpb`], [`eraftpb`],
//! [`pdpb`], [`keyspacepb`], [`kvrpcpb`] and [`tikvpb`]. Each has only the messages and fields that
//! TinyKV serves. [`etcdserverpb`] has the one etcd call that some of those clients make. TinyKV's
//! own packages cover what TiKV's protocol lacks: [`peer`] (Raft messages and snapshots between
//! processes), [`placement`] (administration of the placement driver), [`store`] (additional store
//! calls), [`security`] (users and certificates), [`check`] (replica consistency checks), `backup`
//! (backups and clones), [`export`] (exports of one moment), [`feed`] (change feeds), [`rebuild`]
//! (rebuilding placement) and `explain` (diagnostics).
//!
//! These rules keep old and new processes compatible:
//!
//! * A field number is never reused.
//! * TinyKV's own fields in TiKV's messages are numbered 1000 or higher.
//! * A method that a server does not implement returns `UNIMPLEMENTED`.
//!
//! Every `bytes` field is a [`bytes::Bytes`], which shares the buffer that the message was decoded
//! from, so copy any data that outlives the request. These types are confined to a crate's edge
//! modules; no core uses them.

pub mod batch;
pub mod footprint;
pub mod shape;
mod unary;

#[expect(
    clippy::allow_attributes,
    clippy::too_many_lines,
    missing_docs,
    unreachable_pub,
    reason = "generated code: it has its own attributes, and its modules carry no docs"
)]
mod generated {
    include!("generated/packages.rs");
}

/// The metadata key with which TinyKV's client declares its format of keys and bounds to placement:
/// [`KEY_VIEW_RAW`] or [`KEY_VIEW_ENCODED`]. Other clients do not send it.
pub const KEY_VIEW_METADATA: &str = "tinykv-asker";

/// Value of [`KEY_VIEW_METADATA`]: keys and bounds are plain, as for raw keys without keyspace.
pub const KEY_VIEW_RAW: &str = "raw";

/// Value of [`KEY_VIEW_METADATA`]: keys and bounds are memcomparable encodings.
pub const KEY_VIEW_ENCODED: &str = "encoded";

/// The message of the `UNAVAILABLE` status with which a process rejects a request without reading
/// it, because it has reached its limit of client connections.
pub const TOO_MANY_CONNECTIONS: &str = "too many connections";

pub use generated::tinykv::{
    archive, backup, check, explain, export, feed, peer, placement, rebuild, security, store,
};
pub use generated::{eraftpb, errorpb, etcdserverpb, keyspacepb, kvrpcpb, metapb, pdpb, tikvpb};
