//! The backup schedule and the latest backup results. Times are in milliseconds since the Unix
//! epoch, and 0 means never.

use tinykv_replica::{Decoder, Encoder, FormatError};

use super::{Reply, RowChange, State};

/// The backup schedule and the latest backup results.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backups {
    /// The destination of scheduled backups. Empty if there is no schedule.
    pub url: String,
    /// The interval between scheduled backups.
    pub every_ms: u64,
    /// Number of most recent backups to keep. 0 keeps all.
    pub keep: u32,
    /// Whether scheduled backups read each region at its own time. Needs cluster version 10.
    pub is_per_region: bool,
    /// Whether they leave out users and roles. Needs cluster version 10.
    pub without_users: bool,
    /// Whether they leave out settings and kept prefixes. Needs cluster version 10.
    pub without_settings: bool,
    /// Whether they are of one moment, have users, and have settings. Only releases before 0.2.0
    /// read these flags, which are kept for a rollback.
    pub former_flags: [bool; 3],
    /// The time at which the next backup is due.
    pub due_ms: u64,
    /// The time of the newest complete backup.
    pub completed_ms: u64,
    /// The time of the newest verified backup.
    pub verified_ms: u64,
    /// The error message of the last backup, if it failed.
    pub error: String,
}

impl Backups {
    pub(super) fn encode(&self, out: &mut Encoder) {
        out.bytes(&self.url);
        out.u64(self.every_ms);
        out.u32(self.keep);
        let options = [
            self.is_per_region,
            self.without_users,
            self.without_settings,
        ];
        let flags = self.former_flags.into_iter().chain(options);
        out.u8(flags.zip(0..).map(|(it, bit)| u8::from(it) << bit).sum());
        out.u64(self.due_ms);
        out.u64(self.completed_ms);
        out.u64(self.verified_ms);
        out.bytes(&self.error);
    }

    pub(super) fn decode(from: &mut Decoder<'_>) -> Result<Backups, FormatError> {
        let (url, every_ms, keep, flags) = (from.text()?, from.u64()?, from.u32()?, from.u8()?);
        let flag = |bit: u8| flags >> bit & 1 != 0;
        Ok(Backups {
            url,
            every_ms,
            keep,
            is_per_region: flag(3),
            without_users: flag(4),
            without_settings: flag(5),
            former_flags: [0, 1, 2].map(flag),
            due_ms: from.u64()?,
            completed_ms: from.u64()?,
            verified_ms: from.u64()?,
            error: from.text()?,
        })
    }
}

impl State {
    /// Returns the backup schedule and the latest backup results.
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub(super) fn set_backups(&mut self, backups: Backups, changes: &mut Vec<RowChange>) -> Reply {
        changes.push(RowChange::put_backups(&backups));
        self.backups = backups;
        Reply::Done
    }

    /// Returns the initial rows of a cloned cluster. They omit the backup schedule, placement rules,
    /// and also stores and regions, which register themselves.
    pub(crate) fn rows_of_clone(&self, cluster_id: u64) -> [RowChange; 6] {
        let mut clone = State {
            cluster_id,
            ..self.clone()
        };
        clone.settings.replica_count = 1;
        [
            clone.cluster_row(),
            RowChange::put_version(clone.cluster_version),
            RowChange::put_settings(&clone.settings),
            RowChange::put_kept_prefixes(&clone.kept_prefixes),
            RowChange::put_history(&clone.history),
            RowChange::put_policy(&clone.policy),
        ]
    }
}
