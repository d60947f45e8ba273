//! The cluster version: which kinds of log entries, state, files and messages may be used.
//!
//! Processes of two releases work side by side while a cluster is upgraded, and an operator may go
//! back to the old release. So what only the new release can read is not written before every
//! process can read it and none goes back. The version in force stands in the replicated state of
//! placement; a cluster that is founded by processes of one release begins at the newest version they
//! know, an older one stays where it is until an operator raises it
//! (`tinykv-ctl config set cluster_version N`).
//!
//! | version | first release | adds |
//! | --- | --- | --- |
//! | 1 | 8e0e971 | everything up to then |
//! | 2 | 963b46b | what placement keeps of each process start, and the version itself |
//! | 3 | 963b46b | log entries of several steps: transactions on the keys of one region; prefixes that are never split |
//! | 4 | 963b46b | log entries and records of transactions over all regions; locks on raw keys; users and grants |
//! | 5 | 963b46b | log entries that carry tables; a new format of tables needs a new version from here on |
//! | 6 | the next one | log entries with tables that replace no value; the lag of placement's time |
//!
//! # How the version is raised
//!
//! Each member and each store says which versions it knows. Once all know the new one, each makes
//! its data directory refuse programs that do not (`format` in the file `IDENTITY`), durably, and says
//! so. Only then is the version raised in the log: no process that could misread what follows can be
//! started any more.
//!
//! # How to add the next version
//!
//! 1. Raise [`CLUSTER_VERSION_MAX`] by one and add a row to the table above.
//! 2. Decoders read the new kind at once, whatever the version in force.
//! 3. Encoders use it only at that version or above. A store asks `Told::cluster_version`, at
//!    propose, never at apply; placement asks `State::cluster_version`, at apply, too.
//! 4. What is in force never falls, so nothing has to be written back in the old form.
//!
//! Fields of protobuf messages that older processes may skip need no version.

/// The newest cluster version this program can work with.
pub const CLUSTER_VERSION_MAX: u32 = 6;

/// The version of clusters that say nothing of one.
pub const CLUSTER_VERSION_MIN: u32 = 1;

/// What a data directory says of cluster versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The version that was in force when this process last heard of it.
    pub in_force: u32,
    /// A program must know this one to be started on the directory. At least `in_force`.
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
