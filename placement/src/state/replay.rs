//! The results that commands had below cluster version 9.
//!
//! A member replays its log from the last flush, and a follower may lag by any number of entries. Entries
//! from before a raise are therefore still applied, and must give the result that the release which
//! wrote them gave. Otherwise a command that was once refused would take effect on some members only.
//! These checks are part of the stored format: none may change or be removed.
//!
//! Only old logs hold [`Command::PutStore`](super::Command::PutStore) and
//! [`Command::RegisterMember`](super::Command::RegisterMember), which carry no starts.

use super::{Refusal, Settings, State, StoreRecord};

/// The settings of change feeds.
const FEEDS_FROM: u32 = 6;
/// A store may have the address of another. A new one then replaces the other.
const SHARED_ADDRESSES_FROM: u32 = 7;
/// Revisions of the state, for its copies on stores.
const REVISIONS_FROM: u32 = 7;
/// The setting `move_kib_per_s`.
const BANDWIDTH_FROM: u32 = 7;
/// Placement rules.
const PLACEMENT_RULES_FROM: u32 = 7;
/// The record of leaderships.
const LINEAGE_FROM: u32 = 8;
/// An administrator's drain of a replaced store outlasts that store's return.
const LASTING_DRAINS_FROM: u32 = 8;
/// The setting `backup_cpu_percent`.
const BACKUP_SHARE_FROM: u32 = 9;

impl State {
    /// Returns whether a change of the copied rows begins a revision.
    pub(super) fn counts_revisions(&self) -> bool {
        self.cluster_version >= REVISIONS_FROM
    }

    /// Returns whether the state has a row for its leaderships.
    pub(super) fn records_lineage(&self) -> bool {
        self.cluster_version >= LINEAGE_FROM
    }

    /// Returns whether a new store replaces the one whose address it takes.
    pub(super) fn replaces_stores(&self) -> bool {
        self.cluster_version >= SHARED_ADDRESSES_FROM
    }

    /// Returns whether a drain of a store that is being replaced outlasts its return.
    pub(super) fn has_lasting_drains(&self) -> bool {
        self.cluster_version >= LASTING_DRAINS_FROM
    }

    /// Refuses a store at the address of another, at the versions that did not allow that.
    pub(super) fn check_address_version(&self, store: &StoreRecord) -> Result<(), Refusal> {
        match self.others_at_address(store).next() {
            Some(holder) if self.cluster_version < SHARED_ADDRESSES_FROM => {
                Err(Refusal::AddressTaken {
                    address: store.address.clone(),
                    holder: holder.id,
                })
            }
            _ => Ok(()),
        }
    }

    /// Refuses a placement rule at the versions that had none.
    pub(super) fn check_rules_version(&self) -> Result<(), String> {
        match self.cluster_version {
            PLACEMENT_RULES_FROM.. => Ok(()),
            in_force => Err(format!(
                "placement rules need cluster version {PLACEMENT_RULES_FROM}, and {in_force} is in force: once \
                 all processes have the new release, run `tinykv-ctl config set cluster_version {PLACEMENT_RULES_FROM}`"
            )),
        }
    }
}

impl Settings {
    /// Refuses a change of the settings that the version `in_force` did not have.
    pub(super) fn check_version(&self, in_force: u32) -> Result<(), String> {
        let feeds = |it: &Settings| (it.watch_keep_ms, it.watch_region_mib_max);
        let defaults = Settings::default();
        for (topic, needed, is_changed) in [
            ("change feeds", FEEDS_FROM, feeds(self) != feeds(&defaults)),
            (
                "bandwidth",
                BANDWIDTH_FROM,
                self.move_kib_per_s != defaults.move_kib_per_s,
            ),
            (
                "backups",
                BACKUP_SHARE_FROM,
                self.backup_cpu_percent != defaults.backup_cpu_percent,
            ),
        ] {
            if is_changed && in_force < needed {
                return Err(format!(
                    "the settings of {topic} need cluster version {needed}, and {in_force} is in \
                     force: once all processes have the new release, run `tinykv-ctl config set \
                     cluster_version {needed}`"
                ));
            }
        }
        Ok(())
    }
}
