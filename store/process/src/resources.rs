//! The resources that a process can run out of, and the system's figures for them.
//!
//! Stores and placement members report them in the same way. Limits on a single call or connection are not
//! resources: they refuse that caller, and others are still served.

mod system;

use std::time::Duration;

pub use system::{FileSystem, open_files, threads};

/// A limited resource of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// The bytes of the data directory's file system.
    Disk,
    /// Its inodes.
    Inodes,
    /// The ability to write to it. The use is 1 of 1 while it is mounted read-only.
    Writability,
    /// Resident memory, in bytes.
    Memory,
    /// File descriptors.
    OpenFiles,
    /// The threads of the process's control group.
    Threads,
    /// Connections from other processes of the cluster.
    PeerConnections,
    /// Connections of gRPC and HTTP clients.
    ClientConnections,
    /// Connections of Redis clients.
    RedisConnections,
}

/// The use of a resource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The amount in use.
    pub used: u64,
    /// The amount at which the process refuses or delays work.
    pub limit: u64,
}

impl Resource {
    /// All resources.
    pub const ALL: [Resource; 9] = [
        Resource::Disk,
        Resource::Inodes,
        Resource::Writability,
        Resource::Memory,
        Resource::OpenFiles,
        Resource::Threads,
        Resource::PeerConnections,
        Resource::ClientConnections,
        Resource::RedisConnections,
    ];

    /// Returns the name in reports, and in the label `resource` of metrics.
    pub fn name(self) -> &'static str {
        match self {
            Resource::Disk => "disk",
            Resource::Inodes => "inodes",
            Resource::Writability => "writability",
            Resource::Memory => "memory",
            Resource::OpenFiles => "open_files",
            Resource::Threads => "threads",
            Resource::PeerConnections => "peer_connections",
            Resource::ClientConnections => "client_connections",
            Resource::RedisConnections => "redis_connections",
        }
    }

    /// Returns the resource with this name, unless only a later release knows it.
    pub fn from_name(name: &str) -> Option<Resource> {
        Resource::ALL.into_iter().find(|it| it.name() == name)
    }

    /// Returns the time for which a healthy process under load may stay at the limit.
    pub fn peak_time_max(self) -> Duration {
        Duration::from_secs(match self {
            Resource::Disk | Resource::Inodes | Resource::Writability => 2,
            Resource::OpenFiles
            | Resource::Threads
            | Resource::PeerConnections
            | Resource::ClientConnections
            | Resource::RedisConnections => 10,
            // Load that exceeds the budget is slowed down by design, and freed memory returns late.
            Resource::Memory => 60,
        })
    }

    /// Returns whether writes to files fail without this resource, although the disk has free bytes.
    pub fn blocks_files(self) -> bool {
        matches!(
            self,
            Resource::Inodes | Resource::Writability | Resource::OpenFiles
        )
    }
}

impl Usage {
    /// Creates the use of `used` slots out of `limit`.
    pub fn of_slots(used: usize, limit: usize) -> Usage {
        Usage {
            used: used as u64,
            limit: limit as u64,
        }
    }

    /// Returns whether nothing is left.
    pub fn is_at_limit(self) -> bool {
        self.used >= self.limit
    }
}
