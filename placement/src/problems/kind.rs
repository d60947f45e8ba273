//! The kinds of problems.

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
    /// A store's disk is full.
    Full,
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
