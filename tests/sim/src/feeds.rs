//! Watchers of change feeds, and the checks of what they receive (W1 to W5).
//!
//! The `watchers` run the shipped `Watcher` on the bank's machine, through `host`. They follow the other
//! clients' keys in some seeds, and those of their own `writers` in others.
//!
//! Each watch leaves a `transcript`, which must match the `applied` writes. Those are derived from the
//! writes to the keys themselves, never from a journal. `journals` compares the replicas' records, and
//! decides whether a store may have removed one.

mod applied;
mod host;
mod journals;
mod transcript;
mod watchers;
mod writers;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tinykv_backup::Location;
use tinykv_command::journal::Family;
use tinykv_command::value::PlacementTime;
use tinykv_env::Prng;
use tinykv_keys::KeyView;
use tinykv_machine::{journal, probe};
use tinykv_proto::pdpb::FeedSettings;
use tinykv_raft::Term;
use tinykv_replica::{ObservedEntry, Region};

use super::event::Context;
use super::transactions::Net;
use applied::AppliedWrites;
use journals::Journals;
use transcript::Transcript;

/// The default of `watch_keep_ms`. With it, a read that misses its wake-up outlasts the liveness phase.
const KEEP_MS_DEFAULT: u64 = 600_000;

/// The number of bursts of writes after healing. All watchers must receive each before the next begins.
const LAST_BURSTS: u32 = 4;

/// The time after healing from which the watchers of other clients stop once they have caught up. Their
/// renewals are writes, so with a short `watch_keep_ms` the replicas may never be equal all at once.
const WATCH_TIME_AFTER_HEALING: Duration = Duration::from_secs(9);

/// The clients whose writes a seed's watchers receive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// The raw clients and the tellers.
    Clients,
    /// The clients of Redis's commands.
    Units,
    /// The writers of this module, which replace all other clients.
    Writers,
}

/// The watchers of one seed.
pub(super) struct Feeds {
    net: Arc<Net>,
    /// The keys at which ranges start and end, in ascending order.
    keys: Vec<String>,
    /// The families that are watched.
    families: &'static [Family],
    /// The prefix of all watches in some seeds, so that watched regions merge with unwatched ones.
    only_prefix: Option<String>,
    watchers: usize,
    pub(super) source: Source,
    /// The settings of all stores. The size limit may be lower than placement allows.
    pub(super) settings: FeedSettings,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    applied: AppliedWrites,
    journals: Journals,
    /// The transcripts of the open watches, by watcher.
    open: BTreeMap<usize, Transcript>,
    /// The transcripts of the watches that have ended, or were resumed from an earlier position.
    ended: Vec<Transcript>,
    /// The timestamp that all watchers of resolved timestamps have to reach.
    resolved_min: u64,
    /// The number of values made so far.
    values: u64,
    /// The lines that the trace lacks.
    lines: Vec<String>,
    /// Whether the watchers have received the last writes, and have stopped.
    is_over: bool,
}

impl Feeds {
    pub(super) fn new(
        net: Arc<Net>,
        keys: Vec<String>,
        source: Source,
        random: &mut Prng,
    ) -> Feeds {
        let families: &[Family] = match (source, random.below(3)) {
            (Source::Units, _) | (Source::Writers, 0) => &[Family::Raw],
            (Source::Writers, 1) => &[Family::Transactional],
            _ => &Family::ALL,
        };
        let settings = FeedSettings {
            keep_ms: if random.chance(2) {
                KEEP_MS_DEFAULT
            } else {
                random.between(400, 2_000)
            },
            region_bytes_max: if random.chance(4) { 2 << 10 } else { 256 << 20 },
        };
        let watchers = random.between(1, if source == Source::Writers { 3 } else { 2 }) as usize;
        let only_prefix = random.pick(&keys).filter(|_| random.chance(5)).cloned();
        Feeds {
            net,
            keys,
            only_prefix,
            families,
            watchers,
            source,
            settings,
            state: Mutex::default(),
        }
    }

    /// Runs the watchers until the seed ends, or until they have received the last writes.
    pub(super) async fn run(self: Arc<Self>, place: Location) {
        let watchers = join_all((0..self.watchers).map(|number| self.run_watcher(number)));
        tokio::select! {
            biased;
            _ = watchers => unreachable!("a watcher replaces each watch that ends"),
            () = Box::pin(self.run_writers(&place)), if self.source == Source::Writers => {}
            () = self.outlast_clients(), if self.source != Source::Writers => {}
        }
        self.state().is_over = true;
    }

    async fn run_writers(&self, place: &Location) {
        self.write_until_healed(place).await;
        for _ in 0..LAST_BURSTS {
            self.write_burst().await;
            self.await_watchers().await;
        }
        // No client is left to resolve the locks of dead ones.
        let now = self.net.timestamp().await;
        self.state().resolved_min = now;
        self.await_watchers().await;
    }

    async fn outlast_clients(&self) {
        while !self.net.is_closing() {
            self.net.sleep(Duration::from_secs(1)).await;
        }
        self.net.sleep(WATCH_TIME_AFTER_HEALING).await;
        self.await_watchers().await;
    }

    async fn await_watchers(&self) {
        loop {
            self.net.sleep(Duration::from_millis(50)).await;
            if self.lag().is_none() {
                return;
            }
        }
    }

    /// Returns whether the stores' pools stall now. A trim can then overtake the tail of a journal, which
    /// needs a seed with low limits.
    pub(super) fn stalls_pools(&self) -> bool {
        self.source == Source::Writers
            && self.settings.keep_ms != KEEP_MS_DEFAULT
            && !self.net.is_closing()
    }

    /// Records an entry that a replica has applied. `led` is the replica's term if it is the leader.
    pub(super) fn on_applied(
        &self,
        now: Duration,
        observed: &ObservedEntry,
        led: Option<Term>,
    ) -> Result<(), String> {
        let mut state = self.state();
        state.applied.on_entry(now, observed, led);
        state.journals.on_entry(now, observed)
    }

    pub(super) fn on_region(&self, region: &Region) {
        self.state().journals.on_region(region);
    }

    /// Records a store's estimate of the placement time.
    pub(super) fn on_clock(&self, now: Duration, time: PlacementTime) {
        self.state().journals.on_clock(now, time);
    }

    /// Describes the work that remains after healing, if there is any.
    pub(super) fn pending_work(&self) -> Option<String> {
        if self.state().is_over {
            return None;
        }
        let is_writing = self.source == Source::Writers;
        self.lag()
            .or_else(|| is_writing.then(|| "a write has no end".to_owned()))
    }

    /// Describes a record among a region's pairs if its journal has to end within the run.
    pub(super) fn leftover_record(&self, pairs: &[(Bytes, Bytes)]) -> Option<String> {
        if self.source != Source::Writers || self.settings.keep_ms == KEEP_MS_DEFAULT {
            return None;
        }
        let (key, _) = pairs.iter().find(|(key, _)| journal::is_record(key))?;
        Some(format!(
            "a journal without readers still has the record {key:?}"
        ))
    }

    /// Describes something that a watcher has yet to receive. Violations are left to [`Feeds::check`].
    fn lag(&self) -> Option<String> {
        let state = self.state();
        (0..self.watchers).find_map(|number| {
            let Some(transcript) = state.open.get(&number) else {
                return Some(format!("watcher {number} cannot open a watch"));
            };
            let missing = transcript.check(&state.applied).ok()?;
            let missing = missing.or(transcript.unresolved(state.resolved_min))?;
            Some(format!("W1: watcher {number} lacks {missing}"))
        })
    }

    /// Checks all transcripts against the applied writes.
    pub(super) fn check(&self) -> Result<(), String> {
        let state = self.state();
        for transcript in state.ended.iter().chain(state.open.values()) {
            transcript.check(&state.applied)?;
        }
        if state.is_over
            && self.source == Source::Writers
            && self.settings.keep_ms != KEEP_MS_DEFAULT
        {
            probe::hit("journals_ended_without_readers");
        }
        Ok(())
    }

    /// Adds the latest batches to the trace.
    pub(super) fn report(&self, context: &mut Context) {
        let mut state = self.state();
        for line in state.lines.drain(..) {
            context.trace(format_args!("{line}"));
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn pause(&self, ms_max: u64) {
        self.net
            .sleep(Duration::from_micros(self.net.random_below(ms_max * 1_000)))
            .await;
    }

    fn pick<T: Clone>(&self, items: &[T]) -> T {
        items[self.net.random_below(items.len() as u64) as usize].clone()
    }
}

fn key_view(family: Family) -> KeyView {
    match family {
        Family::Raw => KeyView::Raw,
        Family::Transactional => KeyView::Encoded,
    }
}
