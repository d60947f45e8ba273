//! The simulated hardware under a process: its disk, its clocks and their faults.

use std::path::Path;
use std::time::Duration;

use tinykv_env::{CrashMode, Env, SimEnv};
use tinykv_lsm::LsmError;

use super::{Clock, DataLossFault, without_faults};

/// The directory of the engine's log.
const LOG: &str = "data/wal";

/// The machine state that survives the end of a process.
pub(crate) struct Computer {
    /// The engine's disk.
    pub(crate) env: SimEnv,
    /// The clocks of the code above the engine, and the disk of the small files.
    pub(crate) system: SimEnv,
    pub(crate) clock: Clock,
    /// The time until which the process is paused.
    pub(crate) paused_until: Duration,
    /// The duration of a log sync.
    pub(crate) sync_time: Duration,
    /// One in this many notifications of a completed log sync is delayed; 0 disables the delay.
    pub(super) late_notice_one_in: u64,
    /// Determines which data the disk keeps when the armed crash point is reached.
    pub(crate) crash_mode: CrashMode,
    /// Whether a leader may crash just as it enters or leaves a joint configuration (M11).
    pub(crate) fails_in_joint: bool,
    /// Whether the process may crash while it starts, destroys a peer or installs a snapshot.
    pub(crate) fails_in_jobs: bool,
    /// Maximum number of I/Os from the start of a job to such a crash.
    pub(super) job_ios_max: u64,
    /// The sequence number of the sync that will fail.
    pub(super) failing_sync: Option<u64>,
    /// The disk fault that may have lost acknowledged data. The next start must detect it unaided.
    pub(crate) data_loss: Option<DataLossFault>,
    /// Whether the seed changes bytes of files while the process runs.
    pub(crate) may_rot: bool,
}

impl Computer {
    /// Returns whether rot can be the cause of an error.
    pub(crate) fn explains(&self, error: &LsmError) -> bool {
        self.may_rot && matches!(error, LsmError::Corruption { .. })
    }

    /// Arms a crash in the middle of the I/O that is `ios` operations ahead.
    pub(crate) fn crash_at_io(&mut self, ios: u64, mode: CrashMode) {
        self.crash_mode = mode;
        self.env.crash_at(self.env.io_count() + ios);
    }

    /// Clears pauses, armed crashes, disk faults and the wall clock's offset. A stop of the machine
    /// runs to its end.
    pub(crate) fn clear_faults(&mut self) {
        self.paused_until = self.clock.stopped_until();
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

    /// Limits the disk's free space to `slack` bytes.
    pub(crate) fn fill_disk(&mut self, slack: u64) {
        const LARGE: u64 = 1 << 60;
        let available = without_faults(&self.env, || {
            self.env.set_capacity(Some(LARGE));
            self.env.available_space(Path::new("")).unwrap_or(LARGE)
        });
        self.env.set_capacity(Some(LARGE - available + slack));
    }

    /// Arms a failure in one of the next syncs of acknowledged data.
    pub(crate) fn fail_sync(&mut self, syncs: u64) {
        let number = self.env.sync_count() + syncs;
        self.failing_sync = Some(number);
        self.env.break_promise_from(number);
    }

    /// Returns whether a sync has failed since the process started.
    pub(crate) fn sync_has_failed(&self) -> bool {
        self.failing_sync.is_some() && self.env.has_broken_promise()
    }

    /// Returns the path of a segment's file and the length of its first frame.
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
