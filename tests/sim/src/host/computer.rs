//! The computer under a process: its disk, its clocks, and what goes wrong with them.

use std::path::Path;
use std::time::Duration;

use tinykv_env::{CrashMode, Env, SimEnv};

use super::{Clock, Hurt, without_faults};

/// Where the engine keeps its log.
const LOG: &str = "data/wal";

/// What stays when the process ends.
pub(crate) struct Computer {
    pub(crate) env: SimEnv,
    pub(crate) clock: Clock,
    /// Until when the process does nothing.
    pub(crate) paused_until: Duration,
    /// How long a sync of the log takes.
    pub(crate) sync_time: Duration,
    /// One notice in so many that the log is durable comes late; 0: none.
    pub(super) late_notice_one_in: u64,
    /// What the disk will hold when the armed crash point is reached.
    pub(crate) crash_mode: CrashMode,
    /// A leader that enters or leaves a joint configuration may fail right then (M11).
    pub(super) fails_in_joint: bool,
    /// A process that starts, buries a peer or installs a snapshot may fail right then.
    pub(super) fails_in_jobs: bool,
    /// The number of the sync that is to fail.
    pub(super) failing_sync: Option<u64>,
    /// What was acknowledged here may be lost: the next start has to find out by itself.
    pub(crate) hurt: Option<Hurt>,
}

impl Computer {
    /// Arms a crash in the middle of an I/O some way ahead.
    pub(crate) fn crash_at_io(&mut self, ios: u64, mode: CrashMode) {
        self.crash_mode = mode;
        self.env.crash_at(self.env.io_count() + ios);
    }

    /// No more pauses, no armed crash, a good disk, a wall clock that is right.
    pub(crate) fn mend(&mut self) {
        self.paused_until = Duration::ZERO;
        self.sync_time = Duration::from_millis(1);
        self.env.crash_at(u64::MAX);
        self.fails_in_joint = false;
        self.fails_in_jobs = false;
        self.env.set_capacity(None);
        self.env.clear_faults();
        if !self.sync_has_failed() {
            self.failing_sync = None;
            self.env.break_promise_from(u64::MAX);
        }
        self.clock.set_wall_offset(0);
    }

    /// From now on only so many bytes more fit on the disk.
    pub(crate) fn fill_disk(&mut self, slack: u64) {
        const LARGE: u64 = 1 << 60;
        let available = without_faults(&self.env, || {
            self.env.set_capacity(Some(LARGE));
            self.env.available_space(Path::new("")).unwrap_or(LARGE)
        });
        self.env.set_capacity(Some(LARGE - available + slack));
    }

    /// One of the next syncs of acknowledged data will fail.
    pub(crate) fn fail_sync(&mut self, syncs: u64) {
        let number = self.env.sync_count() + syncs;
        self.failing_sync = Some(number);
        self.env.break_promise_from(number);
    }

    /// Whether a sync has failed in this life.
    pub(crate) fn sync_has_failed(&self) -> bool {
        self.failing_sync.is_some() && self.env.has_broken_promise()
    }

    /// The file of a segment, and the length of its first frame.
    pub(super) fn file_of(&self, segment: u64) -> Option<(String, u64)> {
        let files = self.env.list_dir(Path::new(LOG)).ok()?;
        files.into_iter().find_map(|entry| {
            let path = format!("{LOG}/{}", entry.name);
            let file = self.env.open(Path::new(&path)).ok()?;
            let mut header = [0; 64];
            file.read_exact_at(&mut header, 0).ok()?;
            let position = u64::from_le_bytes(header[16..24].try_into().ok()?);
            let payload = u32::from_le_bytes(header[12..16].try_into().ok()?);
            let is_it = position == segment << 32;
            is_it.then(|| (path, 64 + u64::from(payload)))
        })
    }
}
