//! The store's copy of placement's state, from which placement can be rebuilt.
//!
//! The copy arrives with heartbeat responses, and its rows are opaque here. The file `PLACEMENT`
//! holds it as a hexadecimal `SavedState`. A damaged file counts as missing, and placement sends
//! the copy again.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_process::identity::{MetadataFiles, STATE_COPY_FILE};
use tinykv_proto::pdpb::{StateMark, StoreHeartbeatResponse};
use tinykv_proto::rebuild::{Report, SavedState};

/// The file is rewritten when the timestamp bound that it predicts is this far off. The bound rises
/// in smaller steps, so an idle store writes nothing.
const DRIFT_MS_MAX: u64 = 3_000;

/// The copy in memory, and its file.
#[derive(Debug)]
pub(crate) struct StateCopyFile {
    files: Arc<MetadataFiles>,
    contents: Mutex<Contents>,
    /// Held while the file is written.
    write_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct Contents {
    state: SavedState,
    /// The last timestamp bound that this process received, and the monotonic time of that.
    last_bound: Option<(u64, Duration)>,
    /// Whether `state` has changed since the last successful write began.
    is_dirty: bool,
    /// Whether a call of [`StateCopyFile::save`] was requested and has not ended.
    is_saving: bool,
}

impl StateCopyFile {
    pub(crate) fn open(files: &Arc<MetadataFiles>) -> StateCopyFile {
        let state = files
            .read_message(STATE_COPY_FILE)
            .unwrap_or_else(|failure| {
                tracing::warn!("cannot read the copy of placement's state: {failure}");
                SavedState::default()
            });
        StateCopyFile {
            files: Arc::clone(files),
            contents: Mutex::new(Contents {
                state,
                ..Contents::default()
            }),
            write_lock: Mutex::default(),
        }
    }

    /// Returns the proof of the newest state that the store has seen.
    pub(crate) fn mark(&self) -> StateMark {
        let contents = self.contents.lock();
        let (state, copy) = (&contents.state, contents.state.copy.as_ref());
        StateMark {
            generation: state.generation,
            revision: copy.map_or(0, |it| it.revision),
            leadership: copy.map_or(0, |it| it.leadership),
            timestamp_bound_ms: contents
                .last_bound
                .map_or(state.timestamp_bound_ms, |it| it.0),
        }
    }

    /// Returns the number of replicas that remain on the stores which this one replaces. After a restart
    /// it may be too high, until placement responds.
    pub(crate) fn replicas_to_replace(&self) -> u64 {
        self.contents.lock().state.replicas_to_replace
    }

    /// Takes the copy and the timestamp bound from a response. Returns true if the caller must call
    /// [`StateCopyFile::save`].
    pub(crate) fn on_response(&self, response: &StoreHeartbeatResponse) -> bool {
        let (now, wall_clock_ms) = self.clocks();
        let contents = &mut *self.contents.lock();
        let (state, bound_ms) = (&mut contents.state, response.timestamp_bound_ms);
        contents.last_bound = Some((bound_ms, now));
        if let Some(copy) = &response.state_copy
            && copy.generation >= state.generation
            && state
                .copy
                .as_ref()
                .is_none_or(|own| own.revision < copy.revision)
        {
            (state.generation, state.copy) = (copy.generation, Some(copy.clone()));
            contents.is_dirty = true;
        }
        let left = std::mem::replace(&mut state.replicas_to_replace, response.replicas_to_replace);
        contents.is_dirty |= (left == 0) != (response.replicas_to_replace == 0);
        let drift_ms = predicted_bound_ms(state, wall_clock_ms).abs_diff(bound_ms);
        contents.is_dirty |= state.copy.is_some() && drift_ms > DRIFT_MS_MAX;
        if !contents.is_dirty {
            return false;
        }
        (state.timestamp_bound_ms, state.wall_clock_ms) = (bound_ms, wall_clock_ms);
        !std::mem::replace(&mut contents.is_saving, true)
    }

    /// Raises the generation in memory. Returns false unless it is higher than the current one.
    pub(crate) fn raise_generation(&self, generation: u64) -> bool {
        let state = &mut self.contents.lock().state;
        let is_higher = generation > state.generation;
        state.generation = state.generation.max(generation);
        is_higher
    }

    /// Writes the file. Blocks on disk I/O. After an error, the next response requests another write.
    pub(crate) fn save(&self) -> io::Result<()> {
        let _one_at_a_time = self.write_lock.lock();
        let state = {
            let mut contents = self.contents.lock();
            contents.is_dirty = false;
            contents.state.clone()
        };
        let written = self.files.write_message(STATE_COPY_FILE, &state);
        let mut contents = self.contents.lock();
        contents.is_dirty |= written.is_err();
        contents.is_saving = false;
        written
    }

    /// Returns a report with the generation, the copy and the timestamp bound.
    pub(crate) fn report(&self) -> Report {
        let (now, wall_clock_ms) = self.clocks();
        let contents = self.contents.lock();
        Report {
            generation: contents.state.generation,
            copy: contents.state.copy.clone(),
            timestamp_bound_ms: match contents.last_bound {
                Some((bound_ms, at)) => bound_ms + to_millis(now.saturating_sub(at)),
                None if contents.state.copy.is_none() => 0,
                None => predicted_bound_ms(&contents.state, wall_clock_ms) + DRIFT_MS_MAX,
            },
            uses_wall_clock: contents.last_bound.is_none(),
            ..Report::default()
        }
    }

    /// Returns the monotonic time, and the wall clock in milliseconds.
    fn clocks(&self) -> (Duration, u64) {
        let env = self.files.env();
        (env.now(), to_millis(env.wall_clock()))
    }
}

fn predicted_bound_ms(state: &SavedState, wall_clock_ms: u64) -> u64 {
    state.timestamp_bound_ms + wall_clock_ms.saturating_sub(state.wall_clock_ms)
}

fn to_millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests;
