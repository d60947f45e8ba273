//! Named settings that administrators can change while the cluster runs.

use std::ops::RangeInclusive;
use std::time::Duration;

use tinykv_replica::{Decoder, Encoder};

use super::levels::{self, Level, Levels};
use super::rows::DecodeError;

/// The interval between store heartbeats in milliseconds. Every heartbeat response includes it.
pub const STORE_HEARTBEAT_INTERVAL_MS: u32 = 1_000;

/// The settings that administrators can change while the cluster runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Number of voters per region, once enough stores have joined. An odd number from 1 to 7.
    pub replica_count: u32,
    /// Time without a heartbeat after which a store gets no new peers or leaders and is not
    /// reported to clients as a leader, in milliseconds.
    pub disconnected_after_ms: u64,
    /// Time without a heartbeat after which a store's peers are replaced on other stores, in
    /// milliseconds.
    pub down_after_ms: u64,
    /// Time for which a store must have sent heartbeats without a gap, and a leader must have led,
    /// before leader balancing includes them, in milliseconds.
    pub leader_settle_ms: u64,
    /// The tolerated difference between the leader counts of two stores. At least 1.
    pub leader_difference_max: u32,
    /// Maximum number of concurrent leader transfers per 16 stores.
    pub transfers_max: u32,
    /// Maximum number of peers being added to one store at once.
    pub additions_per_store_max: u32,
    /// Whether a moved peer replaces the old one in a single joint membership change. Otherwise the
    /// region briefly has an extra voter and needs a larger majority.
    pub joint_changes: bool,
    /// The label keys that describe a store's location, widest level first. A region's replicas are
    /// kept as far apart as these labels allow.
    pub location_labels: Levels,
    /// The level on which a region's replicas must be in different domains. A store without a label
    /// for it gets no replica either. The region stays short of a replica instead.
    pub isolation_level: Option<Level>,
    /// Maximum number of concurrent merges of small regions per 16 stores. 0 allows only manual
    /// merges. That of a region below 1 MiB counts an eighth.
    pub merge_limit: u32,
    /// Maximum number of those merges that involve one store.
    pub merges_per_store_max: u32,
    /// Maximum size in MiB of a region that is merged automatically. It applies to both regions.
    pub merge_mib_max: u32,
    /// Maximum number of keys in a region that is merged automatically.
    pub merge_keys_max: u32,
    /// Maximum combined size of two merged regions in MiB. The size is also limited to two thirds
    /// of the stores' `--region-split-size`, so that the result is not split again.
    pub merged_mib_max: u32,
    /// Maximum number of concurrent moves and transfers of hot regions per 16 stores. With 0, hot
    /// regions are treated like all others.
    pub hot_limit: u32,
    /// Time after a split, or after a change of the placement leader, during which a region is not
    /// merged automatically, in milliseconds.
    pub split_merge_interval_ms: u64,
    /// Time for which old versions of transactional keys stay readable, in milliseconds.
    pub gc_life_ms: u64,
    /// Time for which a watch can resume from a position, in milliseconds. 0 forbids change feeds.
    pub watch_keep_ms: u64,
    /// Maximum size of a region's journal in MiB. Beyond it, the oldest changes are removed early.
    pub watch_region_mib_max: u32,
    /// The bandwidth with which each store sends snapshots, and with which it receives them.
    pub move_kib_per_s: u32,
    /// The share of every two processors that a backup or a base may use on a busy store.
    pub backup_cpu_percent: u32,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            replica_count: 3,
            disconnected_after_ms: 5_000,
            down_after_ms: 10 * 60 * 1_000,
            leader_settle_ms: 3_000,
            leader_difference_max: 1,
            transfers_max: 4,
            additions_per_store_max: 8,
            joint_changes: true,
            location_labels: Levels::standard(),
            isolation_level: None,
            merge_limit: 8,
            merges_per_store_max: 4,
            merge_mib_max: 20,
            merge_keys_max: 200_000,
            merged_mib_max: 64,
            hot_limit: 4,
            split_merge_interval_ms: 60 * 60 * 1_000,
            gc_life_ms: 10 * 60 * 1_000,
            watch_keep_ms: 10 * 60 * 1_000,
            watch_region_mib_max: 256,
            move_kib_per_s: 400 << 10,
            backup_cpu_percent: 25,
        }
    }
}

/// Maximum value of a time setting in milliseconds: one day.
const MILLIS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// Maximum value of a concurrency setting.
const COUNT_MAX: u32 = 10_000;

/// Maximum value of a size setting in MiB: one TiB.
const MIB_MAX: u32 = 1 << 20;

/// Minimum of `watch_keep_ms` other than 0. A journal is renewed several times in that period.
const WATCH_KEEP_MS_MIN: u64 = 100;

/// A mutable reference to one setting, with its valid range.
enum SettingMut<'a> {
    /// A count.
    Count(&'a mut u32, RangeInclusive<u32>),
    /// A time in milliseconds.
    Millis(&'a mut u64, RangeInclusive<u64>),
    /// A boolean.
    Switch(&'a mut bool),
    /// A list of location levels.
    Levels(&'a mut Levels),
    /// One location level, or none.
    Level(&'a mut Option<Level>),
}

impl SettingMut<'_> {
    /// Describes the valid values.
    fn valid_values(&self) -> String {
        match self {
            SettingMut::Count(_, range) => {
                format!("a whole number from {} to {}", range.start(), range.end())
            }
            SettingMut::Millis(_, range) => format!(
                "a whole number of milliseconds from {} to {}",
                range.start(),
                range.end()
            ),
            SettingMut::Switch(_) => "true or false".into(),
            SettingMut::Levels(_) => Levels::VALID_VALUES.into(),
            SettingMut::Level(_) => "none or one of the location_labels".into(),
        }
    }

    /// Sets the value from its displayed form. Returns false if it cannot be parsed.
    fn parse(&mut self, value: &str) -> bool {
        match self {
            SettingMut::Count(count, _) => value.parse().map(|value| **count = value).is_ok(),
            SettingMut::Millis(millis, _) => value.parse().map(|value| **millis = value).is_ok(),
            SettingMut::Switch(on) => value.parse().map(|value| **on = value).is_ok(),
            SettingMut::Levels(levels) => {
                Levels::parse(value).map(|value| **levels = value).is_some()
            }
            SettingMut::Level(level) => {
                **level = Level::parse(value);
                level.is_some() || value == levels::NONE
            }
        }
    }

    fn show(&self) -> String {
        match self {
            SettingMut::Count(count, _) => count.to_string(),
            SettingMut::Millis(millis, _) => millis.to_string(),
            SettingMut::Switch(on) => on.to_string(),
            SettingMut::Levels(levels) => levels.to_string(),
            SettingMut::Level(None) => levels::NONE.into(),
            SettingMut::Level(Some(level)) => level.to_string(),
        }
    }

    fn is_in_range(&self) -> bool {
        match self {
            SettingMut::Count(count, range) => range.contains(&**count),
            SettingMut::Millis(millis, range) => range.contains(&**millis),
            SettingMut::Switch(_) | SettingMut::Levels(_) | SettingMut::Level(_) => true,
        }
    }
}

impl Settings {
    /// The names of all settings, in display order.
    pub const NAMES: [&str; 22] = [
        "replica_count",
        "disconnected_after_ms",
        "down_after_ms",
        "leader_settle_ms",
        "leader_difference_max",
        "transfers_max",
        "additions_per_store_max",
        "joint_changes",
        "location_labels",
        "isolation_level",
        "merge_limit",
        "merges_per_store_max",
        "merge_mib_max",
        "merge_keys_max",
        "merged_mib_max",
        "split_merge_interval_ms",
        "hot_limit",
        "gc_life_ms",
        "watch_keep_ms",
        "watch_region_mib_max",
        "move_kib_per_s",
        "backup_cpu_percent",
    ];

    /// Number of settings with fixed positions in the encoding. The rest are encoded by name, so
    /// that a release can name a setting that it does not support.
    const FIXED_COUNT: usize = 7;

    /// The settings that are encoded only if they differ from their defaults, so that releases
    /// without them can still read the others.
    const OPTIONAL: [&str; 5] = [
        "gc_life_ms",
        "watch_keep_ms",
        "watch_region_mib_max",
        "move_kib_per_s",
        "backup_cpu_percent",
    ];

    fn setting_mut(&mut self, name: &str) -> Option<SettingMut<'_>> {
        let silence = 2 * u64::from(STORE_HEARTBEAT_INTERVAL_MS)..=MILLIS_MAX;
        Some(match name {
            "replica_count" => SettingMut::Count(&mut self.replica_count, 1..=7),
            "disconnected_after_ms" => SettingMut::Millis(&mut self.disconnected_after_ms, silence),
            "down_after_ms" => SettingMut::Millis(&mut self.down_after_ms, silence),
            "leader_settle_ms" => SettingMut::Millis(&mut self.leader_settle_ms, 0..=MILLIS_MAX),
            "leader_difference_max" => {
                SettingMut::Count(&mut self.leader_difference_max, 1..=COUNT_MAX)
            }
            "transfers_max" => SettingMut::Count(&mut self.transfers_max, 1..=COUNT_MAX),
            "additions_per_store_max" => {
                SettingMut::Count(&mut self.additions_per_store_max, 1..=COUNT_MAX)
            }
            "joint_changes" => SettingMut::Switch(&mut self.joint_changes),
            "location_labels" => SettingMut::Levels(&mut self.location_labels),
            "isolation_level" => SettingMut::Level(&mut self.isolation_level),
            "merge_limit" => SettingMut::Count(&mut self.merge_limit, 0..=COUNT_MAX),
            "merges_per_store_max" => {
                SettingMut::Count(&mut self.merges_per_store_max, 1..=COUNT_MAX)
            }
            "merge_mib_max" => SettingMut::Count(&mut self.merge_mib_max, 1..=MIB_MAX),
            "merge_keys_max" => SettingMut::Count(&mut self.merge_keys_max, 1..=u32::MAX),
            "merged_mib_max" => SettingMut::Count(&mut self.merged_mib_max, 1..=MIB_MAX),
            "hot_limit" => SettingMut::Count(&mut self.hot_limit, 0..=COUNT_MAX),
            "gc_life_ms" => SettingMut::Millis(&mut self.gc_life_ms, 1_000..=MILLIS_MAX),
            "watch_keep_ms" => SettingMut::Millis(&mut self.watch_keep_ms, 0..=MILLIS_MAX),
            "watch_region_mib_max" => {
                SettingMut::Count(&mut self.watch_region_mib_max, 1..=MIB_MAX)
            }
            "move_kib_per_s" => SettingMut::Count(&mut self.move_kib_per_s, 256..=u32::MAX),
            "backup_cpu_percent" => SettingMut::Count(&mut self.backup_cpu_percent, 1..=100),
            "split_merge_interval_ms" => {
                SettingMut::Millis(&mut self.split_merge_interval_ms, 0..=MILLIS_MAX)
            }
            _ => return None,
        })
    }

    /// Calls `look` on each setting in display order, and collects the results.
    fn map_settings<T>(&self, mut look: impl FnMut(&'static str, SettingMut<'_>) -> T) -> Vec<T> {
        let mut copy = *self;
        let mut look = |name| look(name, copy.setting_mut(name).expect("each name has a place"));
        Settings::NAMES.into_iter().map(&mut look).collect()
    }

    /// Returns the names and displayed values of all settings.
    pub fn list(&self) -> Vec<(&'static str, String)> {
        self.map_settings(|name, place| (name, place.show()))
    }

    /// Returns a copy with one setting changed, or an error message that describes the valid
    /// values.
    pub fn with_setting(&self, name: &str, value: &str) -> Result<Settings, String> {
        let mut changed = *self;
        changed.set(name, value)?;
        changed.validate()?;
        Ok(changed)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let Some(mut place) = self.setting_mut(name) else {
            let names = Settings::NAMES.join(", ");
            return Err(format!(
                "there is no setting `{name}`: the settings are {names}"
            ));
        };
        if !place.parse(value) {
            return Err(format!(
                "{name} must be {}, not `{value}`",
                place.valid_values()
            ));
        }
        Ok(())
    }

    /// Checks that the values are in range and consistent. The error is one sentence that names the
    /// invalid value.
    pub fn validate(&self) -> Result<(), String> {
        let wrong = self.map_settings(|name, place| {
            let sentence = || {
                format!(
                    "{name} must be {}, not {}",
                    place.valid_values(),
                    place.show()
                )
            };
            (!place.is_in_range()).then(sentence)
        });
        if let Some(sentence) = wrong.into_iter().flatten().next() {
            return Err(sentence);
        }
        if self.replica_count.is_multiple_of(2) {
            return Err(format!(
                "replica_count must be 1, 3, 5 or 7, not {}",
                self.replica_count
            ));
        }
        if self.down_after_ms < self.disconnected_after_ms {
            return Err(format!(
                "down_after_ms ({}) must not be below disconnected_after_ms ({})",
                self.down_after_ms, self.disconnected_after_ms
            ));
        }
        if self.merged_mib_max < self.merge_mib_max {
            return Err(format!(
                "merged_mib_max ({}) must not be below merge_mib_max ({})",
                self.merged_mib_max, self.merge_mib_max
            ));
        }
        if (1..WATCH_KEEP_MS_MIN).contains(&self.watch_keep_ms) {
            return Err(format!(
                "watch_keep_ms must be at least {WATCH_KEEP_MS_MIN}, or 0 to forbid change feeds, not {}",
                self.watch_keep_ms
            ));
        }
        if let Some(level) = self.isolation_level
            && !self.location_labels.contains(level.name())
        {
            return Err(format!(
                "isolation_level must be none or one of the location_labels ({}), not `{level}`",
                self.location_labels
            ));
        }
        Ok(())
    }

    /// See [`Settings::disconnected_after_ms`].
    pub fn disconnected_after(&self) -> Duration {
        Duration::from_millis(self.disconnected_after_ms)
    }

    /// See [`Settings::down_after_ms`].
    pub fn down_after(&self) -> Duration {
        Duration::from_millis(self.down_after_ms)
    }

    /// See [`Settings::leader_settle_ms`].
    pub fn leader_settle(&self) -> Duration {
        Duration::from_millis(self.leader_settle_ms)
    }

    /// Returns [`Settings::merge_mib_max`] in bytes.
    pub fn merge_size_max(&self) -> u64 {
        u64::from(self.merge_mib_max) << 20
    }

    /// Returns [`Settings::merged_mib_max`] in bytes.
    pub fn merged_size_max(&self) -> u64 {
        u64::from(self.merged_mib_max) << 20
    }

    /// See [`Settings::split_merge_interval_ms`].
    pub fn split_merge_interval(&self) -> Duration {
        Duration::from_millis(self.split_merge_interval_ms)
    }

    pub(crate) fn encode(&self, out: &mut Encoder) {
        out.u32(self.replica_count);
        out.u64(self.disconnected_after_ms);
        out.u64(self.down_after_ms);
        out.u64(self.leader_settle_ms);
        out.u32(self.leader_difference_max);
        out.u32(self.transfers_max);
        out.u32(self.additions_per_store_max);
        let mut later = self.list().split_off(Settings::FIXED_COUNT);
        let defaults = Settings::default().list();
        later.retain(|it| !(Settings::OPTIONAL.contains(&it.0) && defaults.contains(it)));
        out.list(later, |out, (name, value)| {
            out.bytes(name);
            out.bytes(value);
        });
    }

    pub(crate) fn decode(from: &mut Decoder<'_>) -> Result<Settings, DecodeError> {
        let mut settings = Settings {
            replica_count: from.u32()?,
            disconnected_after_ms: from.u64()?,
            down_after_ms: from.u64()?,
            leader_settle_ms: from.u64()?,
            leader_difference_max: from.u32()?,
            transfers_max: from.u32()?,
            additions_per_store_max: from.u32()?,
            ..Settings::default()
        };
        for _ in 0..from.u32()? {
            let (name, value) = (from.text()?, from.text()?);
            let set = settings.set(&name, &value);
            set.map_err(|what| DecodeError::Setting { what })?;
        }
        Ok(settings)
    }
}
