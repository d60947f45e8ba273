//! The cluster version, which determines the kinds of log entries, state, files and messages that
//! may be used.
//!
//! This program serves at two versions. At [`CLUSTER_VERSION_MIN`] it runs beside the last release, and
//! writes and sends only what that can read, so an operator may roll back. [`CLUSTER_VERSION_MAX`] adds
//! this release's formats. The active version is stored in placement's replicated state, and never
//! decreases. A new cluster starts at the newest. Data of every version still opens.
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
//! # The operator's raise
//!
//! `tinykv-ctl config set cluster_version N` needs every member and store. Once all support the new
//! version, each durably marks its data directory to reject programs that do not (`format` in the file
//! `IDENTITY`), and reports that it has done so. Only then is the version raised in the log. From
//! that point, no process that could misread later data can start.
//!
//! # The automatic raise
//!
//! Below [`CLUSTER_VERSION_MIN`] no store opens its engine, and placement's leader only raises the
//! version to the newest. It does so once all members run this program and no store runs an older one.
//! It skips silent stores, whose directories thus stay unmarked. If one returns with its old program,
//! placement and the other stores refuse it.
//!
//! # Adding a version
//!
//! 1. Set [`CLUSTER_VERSION_MIN`] to the last release's version, and delete the gates up to it. Checks
//!    at apply move to the state machine's module `replay`.
//! 2. Raise [`CLUSTER_VERSION_MAX`] by one, and add a row to the table above and a constant to
//!    `tinykv_keys::cluster_version`. Give the version a new wire version in `tinykv_node::transport`.
//! 3. Make decoders read the new kind regardless of the active version.
//! 4. Make encoders use it only at that version or above. A store calls `ClusterState::require` before
//!    it proposes, never at apply. Placement checks `State::cluster_version`, also at apply.
//!
//! Protobuf fields that the last release can safely skip need no new version.

/// The newest cluster version that this program supports.
pub const CLUSTER_VERSION_MAX: u32 = 10;

/// The oldest cluster version at which this program serves.
pub const CLUSTER_VERSION_MIN: u32 = 9;

/// The version of a cluster or data directory that has not recorded one.
pub const CLUSTER_VERSION_FIRST: u32 = 1;

/// The first cluster version whose logs may raise the epoch of a recovered region.
const RAISED_EPOCHS_FROM: u32 = 8;

/// The release whose newest version is [`CLUSTER_VERSION_MIN`].
const LAST_RELEASE: &str = "0.1.5";

/// The cluster versions recorded in a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The active version, as last reported to this process.
    pub in_force: u32,
    /// The version that a program must support to start on the directory. At least `in_force`.
    pub required: u32,
}

impl Versions {
    /// Returns whether an offline recovery may raise a region's epoch. It writes to directories before
    /// the automatic raise, whose old program may still have to run and rebuild a lost placement.
    pub fn allows_raised_epochs(self) -> bool {
        self.in_force >= RAISED_EPOCHS_FROM
    }
}

impl Default for Versions {
    fn default() -> Versions {
        Versions {
            in_force: CLUSTER_VERSION_FIRST,
            required: CLUSTER_VERSION_FIRST,
        }
    }
}

/// Returns the sentence for the operator of a cluster at a `version` below [`CLUSTER_VERSION_MIN`].
pub fn upgrade_advice(version: u32) -> String {
    format!(
        "the cluster is at version {version}, and this release serves from version \
         {CLUSTER_VERSION_MIN}: either stop all processes and start them with this release, or roll to \
         release {LAST_RELEASE}, run `tinykv-ctl config set cluster_version {CLUSTER_VERSION_MIN}`, and roll on"
    )
}
