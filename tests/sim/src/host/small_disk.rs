//! A disk that the store's own data fills, with the real reserve and with flushes that lag.

use std::cell::Cell;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_engine::{EngineOptions, LsmOptions, WalOptions};
use tinykv_env::Env;
use tinykv_node::storage::reserve::{DiskState, Reserve, WAITING_PORTIONS_MAX};
use tinykv_raft::{Entry, MessageBody};
use tinykv_replica::{PeerBody, PeerMessage, StateMachine};

use super::{Host, HostError};
use crate::event::Context;

/// The size of a memtable and of a table. The other sizes have about the ratios of a real store.
const TABLE_BYTES: u64 = 128 << 10;
/// The most that a step writes. Each of its two tables may exceed its size by the writes of one turn.
const STEP_BYTES_MAX: u64 = 3 * TABLE_BYTES;
const RESERVE_BYTES_MIN: u64 = 2 * TABLE_BYTES;
const LARGE_VALUE_BYTES: usize = 2_000;
/// The bytes of entries that arrive between two checks of the disk. For a real store, this is 320 MiB/s.
const RECEIVED_BYTES_MAX: usize = TABLE_BYTES as usize / 2;
/// One round of maintenance in this many begins a pause of flushes and compactions.
const PAUSE_ONE_IN: u64 = 12;
const PAUSE_MS_MAX: u64 = 1_500;

/// The state of a small disk. Its store never restarts.
pub(super) struct SmallDisk {
    reserve: Reserve,
    state: DiskState,
    paused_until: Duration,
    /// The bytes of entries since the last check.
    received_bytes: usize,
    /// Whether a write has ever failed for lack of space.
    pub(super) has_run_out: Cell<bool>,
    /// Whether a snapshot larger than a table has ever arrived.
    has_large_snapshot: Cell<bool>,
    /// Whether a snapshot has not fitted since the last check.
    hit_no_space: Cell<bool>,
}

impl<S: StateMachine> Host<S> {
    /// Gives a host that has not started yet a disk of `capacity` bytes.
    pub(crate) fn limit_disk(&mut self, capacity: u64) {
        self.options = EngineOptions {
            wal: WalOptions {
                segment_bytes: TABLE_BYTES as u32 / 4,
                ..WalOptions::default()
            },
            lsm: LsmOptions {
                memtable_bytes_max: TABLE_BYTES,
                table_bytes_max: TABLE_BYTES,
                level_base_bytes: 4 * TABLE_BYTES,
                manifest_bytes_max: TABLE_BYTES / 4,
                cache_bytes_max: TABLE_BYTES,
                ..LsmOptions::default()
            },
        };
        self.config.log_bytes_max = 4 * TABLE_BYTES;
        self.config.append_bytes_max = RECEIVED_BYTES_MAX / 4;
        let (env, log) = (self.computer.env.shared(), self.options.wal.clone());
        self.computer.env.set_capacity(Some(capacity));
        self.small_disk = Some(SmallDisk {
            reserve: Reserve::new(env, Path::new("data"), RESERVE_BYTES_MIN, log),
            state: DiskState::default(),
            paused_until: Duration::ZERO,
            received_bytes: 0,
            has_run_out: Cell::new(false),
            has_large_snapshot: Cell::new(false),
            hit_no_space: Cell::new(false),
        });
    }

    /// Returns the result of the latest check of a small disk.
    pub(crate) fn disk_state(&self) -> Option<DiskState> {
        Some(self.small_disk.as_ref()?.state)
    }

    /// Returns whether a write to a small disk has ever failed for lack of space.
    pub(crate) fn has_run_out(&self) -> bool {
        let disk = self.small_disk.as_ref();
        disk.is_some_and(|it| it.has_run_out.get())
    }

    /// Checks a small disk, as the maintenance of a real process does.
    pub(crate) fn check_reserve(&mut self, now: Duration) {
        if let (Some(disk), Some(running)) = (&mut self.small_disk, &mut self.running) {
            // The engine's search for garbage runs on the disk's clock.
            let env = &self.computer.env;
            env.advance(now.saturating_sub(env.now()));
            disk.received_bytes = 0;
            disk.state = disk
                .reserve
                .check(&running.engine, disk.hit_no_space.take());
            running.engine.lsm().separate_values(LARGE_VALUE_BYTES);
            running.wal.set_short_of_space(disk.state.is_short);
        }
    }

    /// Returns whether a small disk takes the entries of a message, and counts them if so.
    pub(super) fn admit_entries(&mut self, message: &PeerMessage) -> bool {
        let (Some(disk), Some(running)) = (&mut self.small_disk, &self.running) else {
            return true;
        };
        if running.engine.lsm().waiting_portions() >= WAITING_PORTIONS_MAX
            || disk.received_bytes >= RECEIVED_BYTES_MAX
        {
            return false;
        }
        if let PeerBody::Raft(raft) = &message.body
            && let MessageBody::Append(append) = &raft.body
        {
            disk.received_bytes += append.entries.iter().map(Entry::size).sum::<usize>();
        }
        true
    }

    /// Returns whether a small disk can take a snapshot. A real store finds that out while it receives one.
    pub(super) fn has_room_for(&self, pairs: &[(Bytes, Bytes)]) -> bool {
        let (Some(disk), Some(running)) = (&self.small_disk, &self.running) else {
            return true;
        };
        let sizes = pairs.iter().map(|(key, value)| key.len() + value.len());
        let bytes = sizes.sum::<usize>() as u64;
        if bytes > TABLE_BYTES {
            disk.has_large_snapshot.set(true);
        }
        let fits = bytes <= running.engine.lsm().spare_bytes();
        disk.hit_no_space.set(disk.hit_no_space.get() || !fits);
        fits
    }

    /// Checks L12 after the engine has found no job to run.
    pub(super) fn check_steps(&self) -> Result<(), HostError> {
        let (Some(disk), Some(running)) = (&self.small_disk, &self.running) else {
            return Ok(());
        };

        // The simulator does not cut a snapshot into tables, and a failed compaction causes a pause.
        if disk.has_large_snapshot.get() || disk.has_run_out.get() {
            return Ok(());
        }
        let lsm = running.engine.lsm();
        let violation = if lsm.largest_table_bytes() > STEP_BYTES_MAX {
            "has a table that is too large for a step"
        } else if lsm.waits_for_space() && lsm.spare_bytes() >= STEP_BYTES_MAX {
            "waits for space although a step fits"
        } else {
            return Ok(());
        };
        let levels = lsm.statistics().levels;
        let text = format!("L12: store {} {violation}: {levels:?}", self.id);
        Err(HostError::Violation(text))
    }

    /// Returns whether this round of maintenance runs no job.
    pub(super) fn do_jobs_lag(&mut self, context: &mut Context) -> bool {
        let Some(disk) = &mut self.small_disk else {
            return false;
        };
        let now = context.now();
        if now >= disk.paused_until && context.random.chance(PAUSE_ONE_IN) {
            disk.paused_until = now + Duration::from_millis(context.random.below(PAUSE_MS_MAX));
        }
        now < disk.paused_until
    }
}
