//! The flags that choose what a backup contains, for `backup create` and `backup schedule`.

use tinykv_proto::placement::BackupSchedule;

#[derive(Debug, clap::Args)]
pub(super) struct Contents {
    /// Capture the raw keys of all regions at one moment, by pausing writes for about a round trip (the default)
    #[arg(long, conflicts_with = "per_region")]
    one_moment: bool,
    /// Capture the raw keys of each region at its own time; a write to several regions may be saved in part
    #[arg(long)]
    per_region: bool,
    /// Include users with their password hashes, roles, and whether authentication is enabled (the default)
    #[arg(long, conflicts_with = "without_users")]
    with_users: bool,
    /// Leave the users out
    #[arg(long)]
    without_users: bool,
    /// Include the cluster's settings, placement rules and kept prefixes (the default)
    #[arg(long, conflicts_with = "without_settings")]
    with_settings: bool,
    /// Leave the settings out
    #[arg(long)]
    without_settings: bool,
}

/// The departures from a whole backup of one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Choices {
    pub(super) is_per_region: bool,
    pub(super) without_users: bool,
    pub(super) without_settings: bool,
}

impl Contents {
    /// The ids of the flags.
    pub(super) const FLAGS: [&str; 6] = [
        "one_moment",
        "per_region",
        "with_users",
        "without_users",
        "with_settings",
        "without_settings",
    ];

    /// Returns the choices, with those of `earlier` where no flag is given.
    pub(super) fn choices(&self, earlier: Choices) -> Choices {
        Choices {
            is_per_region: self.per_region || (earlier.is_per_region && !self.one_moment),
            without_users: self.without_users || (earlier.without_users && !self.with_users),
            without_settings: self.without_settings
                || (earlier.without_settings && !self.with_settings),
        }
    }

    /// Returns whether any flag is given.
    pub(super) fn is_given(&self) -> bool {
        self.one_moment
            || self.per_region
            || self.with_users
            || self.with_settings
            || self.without_users
            || self.without_settings
    }
}

impl From<&BackupSchedule> for Choices {
    fn from(schedule: &BackupSchedule) -> Choices {
        Choices {
            is_per_region: schedule.is_per_region,
            without_users: schedule.without_users,
            without_settings: schedule.without_settings,
        }
    }
}
