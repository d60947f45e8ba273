//! The first cluster version of each feature that the last release lacks. `tinykv_process::version`
//! describes how a version is added and raised.

/// Schedules of backups that are per region, or leave out users or settings.
pub const SCHEDULE_OPTIONS_FROM: u32 = 10;

/// Restores that delay expiries.
pub const EXPIRY_DELAY_FROM: u32 = 10;

/// A policy records the users that were removed while authentication was disabled.
pub const REMOVED_USERS_FROM: u32 = 10;

/// Placement's commands see the default of the label `host`. An older member would accept or refuse
/// other rules and drains than the rest of its group.
pub const DEFAULT_HOST_FROM: u32 = 10;

/// Pins, which keep manual splits, moves and leader transfers in place.
pub const PINS_FROM: u32 = 10;
