//! The first cluster version of each feature. `tinykv_process::version` describes how a version is
//! added and raised.

/// Placement distinguishes the individual starts of stores and members.
pub const STARTS_FROM: u32 = 2;

/// Log entries of several steps.
pub const STEPS_FROM: u32 = 3;

/// Prefixes that are never split.
pub const KEPT_PREFIXES_FROM: u32 = 3;

/// Transactions across regions, on MVCC keys and on raw keys.
pub const PERCOLATOR_FROM: u32 = 4;

/// The safe point and holds.
pub const HISTORY_FROM: u32 = 4;

/// Users and grants.
pub const POLICY_FROM: u32 = 4;

/// Backups in placement's state.
pub const BACKUPS_FROM: u32 = 4;

/// Log entries that carry tables.
pub const INGEST_FROM: u32 = 5;

/// Log entries with tables that replace no value.
pub const INGEST_NEW_FROM: u32 = 6;

/// The recorded lag of placement's time behind the wall clock.
pub const CLOCK_LAG_FROM: u32 = 6;

/// Stores support each other's leaders.
pub const SUPPORT_FROM: u32 = 6;

/// Redis's collections, and the effects and receipts of units.
pub const UNITS_FROM: u32 = 6;

/// Change feeds, with their journals and settings.
pub const FEEDS_FROM: u32 = 6;

/// A store may return at the last address of another.
pub const ADDRESS_REUSE_FROM: u32 = 7;

/// A new store replaces the one whose address it takes.
pub const STORE_REPLACEMENT_FROM: u32 = 7;

/// A leader reports to the sender of units that it is overloaded, or that a call is still running.
pub const PROGRESS_FROM: u32 = 7;

/// Stores exchange information about their Redis clients: subscribers, blocked ones and all connections.
pub const SHARED_CLIENTS_FROM: u32 = 7;

/// Collections that are built in drafts.
pub const DRAFTS_FROM: u32 = 7;

/// Redis's HyperLogLogs, geospatial indexes, functions, `DUMP` and `RESTORE`.
pub const ALL_DATA_COMMANDS_FROM: u32 = 7;

/// Units that apply Redis's replication stream.
pub const REPLAY_FROM: u32 = 7;

/// Copies of placement's state, on stores and in backups.
pub const STATE_COPIES_FROM: u32 = 7;

/// Transactions that lock no missing keys, and whose record has only the span of their keys.
pub const LARGE_TRANSACTIONS_FROM: u32 = 7;

/// The file in which a store keeps the progress of its searches for damage.
pub const VERIFICATION_FROM: u32 = 7;

/// Stores probe each other to choose a primary for Redis clients.
pub const DISCOVERY_FROM: u32 = 7;

/// The setting `move_kib_per_s`.
pub const BANDWIDTH_FROM: u32 = 7;

/// Placement rules.
pub const PLACEMENT_RULES_FROM: u32 = 7;

/// Large strings that are stored in pages.
pub const PAGED_STRINGS_FROM: u32 = 7;

/// Stores ask each other for commit indexes, to serve reads at followers.
pub const FOLLOWER_READS_FROM: u32 = 7;

/// Placement's record of its leaderships, by which it recognises an older copy of itself.
pub const LINEAGE_FROM: u32 = 8;

/// A membership entry that raises the epoch of a recovered region above that of its lost replicas.
pub const RAISED_EPOCHS_FROM: u32 = 8;

/// An administrator's drain of a replaced store outlasts that store's return.
pub const LASTING_DRAINS_FROM: u32 = 8;

/// Snapshots that carry the files of tables.
pub const COPIED_TABLES_FROM: u32 = 8;

/// Large values that the engine stores beside its tree.
pub const VALUE_FILES_FROM: u32 = 8;

/// Encrypted backups. An older store would write plain files.
pub const ENCRYPTION_FROM: u32 = 8;

/// Archives and standby clusters.
pub const ARCHIVES_FROM: u32 = 8;

/// An archive's fence and witnesses, the primary's users and settings on a standby, and the setting
/// `backup_cpu_percent`.
pub const FENCES_FROM: u32 = 9;

/// Steps that expect a value, whatever its expiry.
pub const ANY_EXPIRY_FROM: u32 = 9;

/// Schedules of backups that are per region, or leave out users or settings.
pub const SCHEDULE_OPTIONS_FROM: u32 = 10;

/// Restores that delay expiries.
pub const EXPIRY_DELAY_FROM: u32 = 10;

/// A policy records the users that were removed while authentication was disabled.
pub const REMOVED_USERS_FROM: u32 = 10;

/// Placement's commands see the default of the label `host`. An older member would accept or refuse
/// other rules and drains than the rest of its group.
pub const DEFAULT_HOST_FROM: u32 = 10;
