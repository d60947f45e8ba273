//! A life of a log, generated from a seed, with what it may remember after it.

use std::path::Path;
use std::sync::Arc;

use tinykv_env::{CrashMode, Env, Prng, SimEnv};
use tinykv_wal::{Batch, Recovered, Wal, WalError, WalOptions};

use crate::model::Model;

pub(crate) const DIR: &str = "data/wal";

/// A log under test, and every state it went through.
#[derive(Debug)]
pub(crate) struct Life {
    pub(crate) env: SimEnv,
    pub(crate) random: Prng,
    pub(crate) options: WalOptions,
    pub(crate) wal: Option<Wal>,
    /// The state after each batch that was handed to the log, the empty one first.
    pub(crate) history: Vec<Model>,
    /// The state known durable, as a place in `history`.
    pub(crate) synced: usize,
    /// The number of segments recycled.
    pub(crate) recycled: u32,
    /// Void frames that the last opening found.
    pub(crate) torn_frames: u64,
    /// The I/O operation at which the machine stops.
    crash_at: Option<u64>,
    payload_max: u64,
    /// Whether each sync is followed by [`Wal::record_watermark`], as in a store.
    pub(crate) records_watermarks: bool,
    /// The number of calls still to be rejected before the resource shortage ends.
    pub(crate) refusals_left: u32,
    /// Calls of the log that were refused because of that.
    pub(crate) refused: u32,
}

/// The outcome of a call to the log.
enum Fate<T> {
    Done(T),
    /// For lack of something; nothing was promised.
    Refused,
    /// The machine has stopped.
    Stopped,
}

pub(crate) fn small_options() -> WalOptions {
    WalOptions {
        segment_bytes: 16 << 10,
        segments_target: 3,
        segments_max: 10,
        segments_spare: 1,
    }
}

impl Life {
    pub(crate) fn new(seed: u64) -> Life {
        let env = SimEnv::new(seed);
        env.create_dir_all(Path::new("data")).expect("create");
        env.sync_dir(Path::new("")).expect("sync");
        Life {
            env,
            random: Prng::new(seed),
            options: small_options(),
            wal: None,
            history: vec![Model::default()],
            synced: 0,
            recycled: 0,
            torn_frames: 0,
            crash_at: None,
            payload_max: 700,
            records_watermarks: false,
            refusals_left: 0,
            refused: 0,
        }
    }

    /// Lets the machine stop at the `n`-th I/O.
    pub(crate) fn crash_at(&mut self, n: u64) {
        self.crash_at = Some(n);
        self.env.crash_at(n);
    }

    /// The same life on another machine.
    pub(crate) fn fork(&self, env: SimEnv) -> Life {
        Life {
            env,
            random: self.random.clone(),
            options: self.options.clone(),
            wal: None,
            history: self.history.clone(),
            synced: self.synced,
            recycled: 0,
            torn_frames: 0,
            crash_at: None,
            payload_max: self.payload_max,
            records_watermarks: self.records_watermarks,
            refusals_left: 0,
            refused: 0,
        }
    }

    /// Steps of a seeded life, until they are done or the machine stops. Errors while the
    /// machine runs are failures of the test.
    pub(crate) fn live(&mut self, steps: u32) {
        if self.wal.is_none() && !self.open() {
            return;
        }
        for _ in 0..steps {
            if !self.step() {
                return;
            }
        }
    }

    /// Recovers and checks what was found; false when the machine stopped meanwhile.
    pub(crate) fn open(&mut self) -> bool {
        let (wal, recovered) = loop {
            let env: Arc<dyn Env> = self.env.shared();
            let opened = Wal::open(env, Path::new(DIR), self.options.clone());
            match self.fate(opened) {
                Fate::Done(opened) => break opened,
                Fate::Refused => {}
                Fate::Stopped => return false,
            }
        };
        let faults = self.env.clear_faults();
        self.check(&wal, &recovered);
        for fault in faults {
            self.env.inject(fault);
        }
        self.torn_frames = recovered.torn_frames;
        self.wal = Some(wal);
        true
    }

    /// The prefix rule: a state the log went through, and none older than the last synced one.
    fn check(&mut self, wal: &Wal, recovered: &Recovered) {
        assert_eq!(recovered.damaged, vec![], "a torn tail is no damage");
        let found = Model::of(recovered, &wal.reader());
        let possible = &self.history[self.synced..];
        let Some(at) = possible.iter().rposition(|state| *state == found) else {
            panic!(
                "recovered what the log never was\nfound: {found:#?}\nlast synced: {:#?}\nlast: {:#?}",
                possible.first(),
                possible.last()
            );
        };
        // Recovered data is durable, so the next crash must not lose it.
        self.synced += at;
        self.history.truncate(self.synced + 1);
    }

    fn step(&mut self) -> bool {
        match self.random.below(20) {
            0..=10 => self.append(),
            11..=13 => self.sync(),
            14..=15 => self.sync_detached(),
            16..=18 => self.maintain(),
            _ => self.restart(),
        }
    }

    pub(crate) fn append(&mut self) -> bool {
        let state = self.history.last().expect("never empty");
        let batch = state.random_batch(&mut self.random, self.payload_max);
        self.append_batch(&batch)
    }

    pub(crate) fn append_batch(&mut self, batch: &Batch) -> bool {
        let mut after = self.history.last().expect("never empty").clone();
        after.apply(batch);
        self.history.push(after);
        let wal = self.wal.as_mut().expect("open");
        match wal.append(batch) {
            Err(WalError::Full { .. }) => {
                self.history.pop();
                self.make_room()
            }
            other => match self.fate(other) {
                Fate::Done(_) => true,
                Fate::Refused => {
                    self.history.pop();
                    true
                }
                Fate::Stopped => false,
            },
        }
    }

    pub(crate) fn sync(&mut self) -> bool {
        let wal = self.wal.as_mut().expect("open");
        let result = wal.sync();
        if self.records_watermarks {
            wal.record_watermark();
        }
        let fate = self.fate(result);
        if let Fate::Done(_) = fate {
            self.synced = self.history.len() - 1;
        }
        !matches!(fate, Fate::Stopped)
    }

    /// Syncs in three steps, with other calls between them.
    fn sync_detached(&mut self) -> bool {
        let begun = self.wal.as_mut().expect("open").begin_sync();
        let mut sync = match self.fate(begun) {
            Fate::Done(sync) => sync,
            Fate::Refused => return true,
            Fate::Stopped => return false,
        };
        let covered = self.history.len() - 1;
        if !self.interrupt() {
            return false;
        }
        sync.run();
        let ran_during_error = self.refusals_left > 0;
        if !self.interrupt() {
            return false;
        }
        let ended = self.wal.as_mut().expect("open").end_sync(sync);
        // The sync reports its error only now, even if that has passed meanwhile.
        if ran_during_error && ended.is_err() {
            self.refusals_left = self.refusals_left.max(1);
        }
        let fate = self.fate(ended);
        if let Fate::Done(_) = fate {
            self.synced = self.synced.max(covered);
        }
        !matches!(fate, Fate::Stopped)
    }

    fn interrupt(&mut self) -> bool {
        match self.random.below(8) {
            0..=2 => self.append(),
            3 => self.sync(),
            4 => self.maintain(),
            5 => self.sync_detached(),
            _ => true,
        }
    }

    pub(crate) fn maintain(&mut self) -> bool {
        let result = self.wal.as_mut().expect("open").maintain();
        let maintenance = match self.fate(result) {
            Fate::Done(maintenance) => maintenance,
            Fate::Refused => return true,
            Fate::Stopped => return false,
        };
        assert_eq!(maintenance.unreadable, vec![]);
        self.recycled += maintenance.recycled;
        // A log that holds too much is truncated, as a flush would allow.
        maintenance.pinned.is_empty() || self.make_room()
    }

    fn make_room(&mut self) -> bool {
        let batch = self.history.last().expect("never empty").truncate_all();
        let mut after = self.history.last().expect("never empty").clone();
        after.apply(&batch);
        self.history.push(after);
        let wal = self.wal.as_mut().expect("open");
        let appended = wal.append(&batch);
        match self.fate(appended) {
            Fate::Done(_) => {}
            Fate::Refused => {
                self.history.pop();
                return true;
            }
            Fate::Stopped => return false,
        }
        let maintained = self.wal.as_mut().expect("open").maintain();
        !matches!(self.fate(maintained), Fate::Stopped)
    }

    /// A crash in the middle of the trace; the recovery is part of the trace.
    fn restart(&mut self) -> bool {
        self.wal = None;
        let mode = *self.random.pick(&CrashMode::ALL).expect("some modes");
        self.env.crash(mode);
        if let Some(n) = self.crash_at {
            self.env.crash_at(n);
        }
        self.open()
    }

    fn fate<T>(&mut self, result: Result<T, WalError>) -> Fate<T> {
        match result {
            Ok(value) => Fate::Done(value),
            Err(_) if self.env.is_stopped() => Fate::Stopped,
            Err(error) if error.is_passing() && self.refusals_left > 0 => {
                self.refused += 1;
                self.refusals_left -= 1;
                if self.refusals_left == 0 {
                    self.env.clear_faults();
                }
                Fate::Refused
            }
            Err(error) => panic!("the machine runs, but: {error}"),
        }
    }
}
