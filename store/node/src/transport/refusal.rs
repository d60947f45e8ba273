//! The reasons for rejecting input from other processes.
//!
//! None of these indicates a bug in this process, so none may terminate it. Each rejection is
//! counted by reason. A rejected stream is closed with an error for the sender. A rejected message
//! is dropped, and its stream continues.

use thiserror::Error;
use tinykv_raft::GroupId;
use tinykv_replica::{FormatError, StoreId};
use tonic::{Code, Status};

use super::{GRPC_BYTES_MAX, WIRE_VERSION};

/// The reason a stream, frame or message was rejected.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Rejection {
    /// A hello with a protocol version that this program does not support.
    #[error(
        "store {from} speaks version {version} of the peer protocol, this store version \
         {WIRE_VERSION}; both have to run the same release"
    )]
    Version {
        /// The sending store.
        from: StoreId,
        /// The sender's protocol version.
        version: u32,
    },
    /// A hello from a program that does not support the cluster version in force.
    #[error(
        "store {from} runs a release that is too old for this cluster, which is at version \
         {in_force}: start it with a newer release"
    )]
    OldRelease {
        /// The sending store.
        from: StoreId,
        /// The cluster version in force.
        in_force: u32,
    },
    /// A hello from another cluster.
    #[error("store {from} belongs to cluster {cluster}, this one to cluster {here}")]
    OtherCluster {
        /// The sending store.
        from: StoreId,
        /// The sender's cluster id.
        cluster: u64,
        /// This process's cluster id.
        here: u64,
    },
    /// A hello addressed to another store or incarnation.
    #[error(
        "store {from} tried to reach store {to} (incarnation {to_incarnation:x}), this is store \
         {here} (incarnation {incarnation:x})"
    )]
    OtherStore {
        /// The sending store.
        from: StoreId,
        /// The store that the sender addressed.
        to: StoreId,
        /// The incarnation that the sender addressed.
        to_incarnation: u64,
        /// This store's id.
        here: StoreId,
        /// The incarnation of this store's data directory.
        incarnation: u64,
    },
    /// A hello whose sender claims this store's id.
    #[error("another process claims to be store {here}, which is this one")]
    Impostor {
        /// This store's id.
        here: StoreId,
    },
    /// A hello from a wiped, swapped or copied directory (D9).
    #[error(
        "store {from} runs with an outdated or foreign data directory (incarnation \
         {incarnation:x}, start {start_number})"
    )]
    Outdated {
        /// The sending store.
        from: StoreId,
        /// The incarnation of the sender's data directory.
        incarnation: u64,
        /// The start number of the sender's process.
        start_number: u64,
    },
    /// A hello from a store that has left the cluster (D9).
    #[error("store {from} was removed from the cluster: join with an empty data directory")]
    Departed {
        /// The sending store.
        from: StoreId,
    },
    /// A hello from a directory that lacks a start which placement has admitted (D9).
    #[error(
        "store {from} has run on a newer copy of this data directory (start {start_number}): use \
         that copy, or join with an empty directory"
    )]
    OldCopy {
        /// The sending store.
        from: StoreId,
        /// The number of the admitted start.
        start_number: u64,
    },
    /// A frame from a store that has restarted since the stream's hello.
    #[error("store {from} has restarted")]
    Superseded {
        /// The sending store.
        from: StoreId,
    },
    /// A stream with a missing or repeated hello, or with any other element out of order.
    #[error("{expected} was expected")]
    OutOfOrder {
        /// A description of the expected element.
        expected: &'static str,
    },
    /// A frame that was corrupted in transit (D7).
    #[error("wrong checksum of a frame of {bytes} bytes")]
    Checksum {
        /// The length of the frame's payload.
        bytes: usize,
    },
    /// A frame that has a valid checksum but cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] FormatError),
    /// A stream element larger than any that a valid sender produces.
    #[error("an element of a stream is larger than the {GRPC_BYTES_MAX} bytes that are allowed")]
    TooLarge,
    /// A message whose source peer is on a store other than the one that sent it.
    #[error("store {guest} sent a message on behalf of a peer of group {group} on store {from}")]
    ForeignPeer {
        /// The store that opened the stream.
        guest: StoreId,
        /// The message's Raft group.
        group: GroupId,
        /// The source store named in the message.
        from: StoreId,
    },
    /// A message addressed to a peer on another store.
    #[error("a message of group {group} for a peer on store {to} came to store {here}")]
    Misaddressed {
        /// The message's Raft group.
        group: GroupId,
        /// The destination store named in the message.
        to: StoreId,
        /// This store's id.
        here: StoreId,
    },
    /// A snapshot message on the message stream. Snapshots must arrive with their data, on a
    /// separate stream.
    #[error("a snapshot of group {group} came without its data")]
    SnapshotWithoutData {
        /// The message's Raft group.
        group: GroupId,
    },
}

impl Rejection {
    /// Returns whether the sender's data directory can never take part again, so that it should exit.
    pub fn is_final(&self) -> bool {
        matches!(self, Rejection::Departed { .. } | Rejection::OldCopy { .. })
    }

    /// Returns the reason as a metric label.
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Rejection::Version { .. } | Rejection::OldRelease { .. } => "version",
            Rejection::OtherCluster { .. } => "other_cluster",
            Rejection::OtherStore { .. } => "other_store",
            Rejection::Impostor { .. } => "impostor",
            Rejection::Outdated { .. } | Rejection::OldCopy { .. } => "outdated",
            Rejection::Departed { .. } => "departed",
            Rejection::Superseded { .. } => "superseded",
            Rejection::OutOfOrder { .. } => "out_of_order",
            Rejection::Checksum { .. } => "checksum",
            Rejection::Malformed(_) => "malformed",
            Rejection::TooLarge => "too_large",
            Rejection::ForeignPeer { .. } => "foreign_peer",
            Rejection::Misaddressed { .. } => "misaddressed",
            Rejection::SnapshotWithoutData { .. } => "snapshot_without_data",
        }
    }

    /// Returns the gRPC status for the sender.
    pub(super) fn status(&self) -> Status {
        let code = match self {
            Rejection::Checksum { .. } => Code::DataLoss,
            Rejection::TooLarge => Code::OutOfRange,
            Rejection::OutOfOrder { .. }
            | Rejection::Malformed(_)
            | Rejection::ForeignPeer { .. }
            | Rejection::Misaddressed { .. }
            | Rejection::SnapshotWithoutData { .. } => Code::InvalidArgument,
            Rejection::Version { .. }
            | Rejection::OldRelease { .. }
            | Rejection::OtherCluster { .. }
            | Rejection::OtherStore { .. }
            | Rejection::Impostor { .. }
            | Rejection::Outdated { .. }
            | Rejection::Departed { .. }
            | Rejection::OldCopy { .. }
            | Rejection::Superseded { .. } => Code::FailedPrecondition,
        };
        Status::new(code, self.to_string())
    }
}
