//! The kinds of problems.

use serde::Serializer;

/// The kind of a problem. In lower case, its name is the first word of the problem's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemKind {
    /// Placement has no leader.
    Leader,
    /// No store has joined.
    Stores,
    /// The cluster has no region yet.
    Bootstrap,
    /// A member of placement is silent or not ready.
    Member,
    /// A store is silent.
    Silent,
    /// A store runs, but does not reach placement.
    Unheard,
    /// A store is not ready.
    Unready,
    /// Other stores cannot reach a store.
    Unreachable,
    /// The disk of a store or member is full, lacks inodes, or is read-only.
    Full,
    /// A store or member has run out of memory, descriptors, threads or connections.
    Exhausted,
    /// A store's drain cannot finish.
    Drain,
    /// A store's disk has stalled.
    Stalled,
    /// A store lacks processor time.
    Starved,
    /// A store cannot flush or compact.
    Maintenance,
    /// A store's background task keeps failing.
    Task,
    /// A store has damaged files.
    Damage,
    /// Regions lack a leader or replicas.
    Replicas,
    /// No store has space or memory for replicas that regions lack.
    Repair,
    /// A store's regions have used up their share of its memory.
    Crowded,
    /// There are fewer stores than `replica_count`.
    Copies,
    /// One of several hosts has the majority of a region.
    Host,
    /// Regions have no majority.
    Majority,
    /// Regions have no good replica.
    Lost,
    /// Keys have no region.
    Gaps,
    /// Every replica of a region is damaged.
    Irreparable,
    /// The replicas of a region differ.
    Different,
    /// An operator makes no progress.
    Operator,
    /// A placement rule cannot be met.
    Rule,
    /// A scheduled backup has failed.
    Backup,
    /// An archive is not written, or a standby does not follow it.
    Archive,
}

impl ProblemKind {
    /// Returns the anchor of the kind's section in `docs/troubleshooting.md`.
    pub fn section(self) -> &'static str {
        match self {
            Self::Leader => "placement-has-no-leader",
            Self::Stores | Self::Bootstrap | Self::Member | Self::Unready => {
                "a-process-is-down-or-not-ready"
            }
            Self::Silent | Self::Replicas | Self::Repair | Self::Drain | Self::Rule => {
                "regions-are-degraded"
            }
            Self::Crowded => "a-store-has-too-many-regions",
            Self::Copies | Self::Host => "one-host-must-not-fail",
            Self::Unheard | Self::Unreachable => "a-peer-is-unreachable",
            Self::Full => "a-disk-is-full",
            Self::Exhausted => "a-process-runs-out-of-a-resource",
            Self::Stalled => "a-disk-hangs-or-crawls",
            Self::Starved => "a-store-lacks-processor-time",
            Self::Maintenance | Self::Task => "space-is-not-freed",
            Self::Damage | Self::Irreparable | Self::Different => "damaged-files",
            Self::Majority | Self::Lost | Self::Gaps => "regions-are-unavailable",
            Self::Operator => "an-operator-is-stuck",
            Self::Backup | Self::Archive => "backups-fail-or-are-not-verified",
        }
    }
}

pub(super) fn serialize_section<S: Serializer>(
    kind: &ProblemKind,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(kind.section())
}
