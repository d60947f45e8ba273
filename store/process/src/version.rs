//! The cluster version, which determines the kinds of log entries, state, files and messages that
//! may be used.
//!
//! Processes of two releases run side by side during an upgrade, and an operator may roll back to
//! the old release. Data that only the new release can read is therefore not written until every
//! process can read it and none can roll back. The active version is stored in placement's
//! replicated state. A cluster created by processes of one release starts at the newest version
//! they support. An existing cluster keeps its version until an operator raises it
//! (`tinykv-ctl config set cluster_version N`).
//!
//! | version | first release | adds |
//! | --- | --- | --- |
//! | 1 | 8e0e971 | everything up to then |
//! | 2 | 963b46b | what placement keeps of each process start, and the version itself |
//! | 3 | 963b46b | log entries of several steps: transactions on the keys of one region; prefixes that are never split |
//! | 4 | 963b46b | log entries and records of transactions over all regions; locks on raw keys; users and grants |
//! | 5 | 963b46b | log entries that carry tables; a new format of tables needs a new version from here on |
//! | 6 | 9625d27 | log entries with tables that replace no value; the lag of placement's time; support between stores; Redis's collections, effects and receipts; journals and their settings |
//! | 7 | 0.1.3 | a store that returns at another store's address; the bandwidth of moves; paged strings |
//! | 8 | 0.1.4 | placement's record of its leaderships; the drain of a replaced store; the raised epoch of a recovered region |
//! | 9 | 0.1.5 | an archive's fence and witnesses; the primary's users and settings on a standby; the share of backups; expected values with any expiry |
//! | 10 | 0.2.0 | schedules of backups that read each region at its own time, or leave out users or settings; restores that delay expiries; the names of removed users; the default label `host` in rules |
//!
//! # Raising the version
//!
//! Each member and each store reports the versions that it supports. Once all support the new one,
//! each durably marks its data directory to reject programs that do not (`format` in the file
//! `IDENTITY`), and reports that it has done so. Only then is the version raised in the log. From
//! that point, no process that could misread later data can start.
//!
//! # Adding a version
//!
//! 1. Raise [`CLUSTER_VERSION_MAX`] by one, and add a row to the table above and a constant to
//!    `tinykv_keys::cluster_version`.
//! 2. Make decoders read the new kind regardless of the active version.
//! 3. Make encoders use it only at that version or above. A store checks `Operation::version_min`
//!    when it proposes, never at apply. Placement checks `State::cluster_version`, also at apply.
//! 4. The active version never decreases, so nothing has to be converted back to the old form.
//!
//! Protobuf fields that older processes can safely skip need no new version.

/// The newest cluster version that this program supports.
pub const CLUSTER_VERSION_MAX: u32 = 10;

/// The version of a cluster that has not recorded one.
pub const CLUSTER_VERSION_MIN: u32 = 1;

/// The cluster versions recorded in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The active version, as last reported to this process.
    pub in_force: u32,
    /// The version that a program must support to start on the directory. At least `in_force`.
    pub required: u32,
}

impl Default for Versions {
    fn default() -> Versions {
        Versions {
            in_force: CLUSTER_VERSION_MIN,
            required: CLUSTER_VERSION_MIN,
        }
    }
}
