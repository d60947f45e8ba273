//! Programs that watch random ranges. They pause, cancel their calls, die, and resume from saved positions.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tinykv_client::simulation;
use tinykv_client::watch::{self, Batch, ChangeKind, Position, Watch, WatchError, Watcher};
use tinykv_command::journal::{Family, Span};
use tinykv_machine::probe;
use tinykv_transaction::record::INLINE_BYTES_MAX;

use super::applied::{Content, Effect};
use super::host::WatcherHost;
use super::transcript::{Change, Delivery, Scope, Transcript};
use super::{Feeds, State};

/// The time limit of one call of the client.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);

/// A process with an open watch.
struct Process {
    host: Arc<WatcherHost>,
    watcher: Watcher,
}

/// A stored position, and the number of batches before it.
struct Checkpoint {
    position: String,
    batches: usize,
}

impl Feeds {
    /// Runs one watch after another, without end.
    pub(super) async fn run_watcher(self: &Arc<Self>, number: usize) {
        self.pause(1_000).await;
        loop {
            Box::pin(self.run_watch(number)).await;
            let state = &mut *self.state();
            state.ended.extend(state.open.remove(&number));
        }
    }

    /// Runs a watch until its history is gone, or its program is not restarted.
    async fn run_watch(self: &Arc<Self>, number: usize) {
        let (scope, requested) = (self.scope(), self.net.now());
        let family = scope.family;
        let mut process = self.start(family, || watch_of(&scope)).await;
        let entries = self.state().applied.entries();
        self.state()
            .lines
            .push(format!("watcher {number} opens {scope:?}"));
        self.state().open.insert(
            number,
            Transcript {
                scope,
                requested,
                entries,
                batches: Vec::new(),
            },
        );
        let mut checkpoint = self.save(number, &process.watcher);
        loop {
            match self
                .follow(number, &mut process.watcher, &mut checkpoint)
                .await
            {
                Ok(()) if self.net.chance(5) => return,
                Ok(()) => drop(process),
                Err(WatchError::HistoryGone { .. }) if process.host.has_lost_history() => return,
                Err(error) => panic!("W4: watcher {number} ends with {error:?}"),
            }
            self.state().rewind(number, checkpoint.batches);
            self.pause(self.pick(&[1, 1, 100, 1_500])).await;
            let position: Position = checkpoint
                .position
                .parse()
                .expect("W3: a watcher printed it");
            probe::hit(if position.is_listing() {
                "watch_resumed_while_listing"
            } else {
                "watch_resumed"
            });
            process = self.start(family, || Watch::resume(position.clone())).await;
        }
    }

    /// Starts new processes until one has opened the watch.
    async fn start(self: &Arc<Self>, family: Family, watch: impl Fn() -> Watch) -> Process {
        loop {
            let host = Arc::new(WatcherHost::new(Arc::clone(self), family));
            let seed = self.net.random_below(u64::MAX);
            let opened = match family {
                Family::Raw => {
                    simulation::raw_client(host.clone(), seed, CALL_TIME_MAX)
                        .watch(watch())
                        .await
                }
                Family::Transactional => {
                    simulation::transaction_client(host.clone(), seed, CALL_TIME_MAX)
                        .watch(watch())
                        .await
                }
            };
            match opened {
                Ok(watcher) => return Process { host, watcher },
                Err(WatchError::Failed(_)) => self.pause(100).await,
                Err(error) => panic!("W1: a watch is refused with {error:?}"),
            }
        }
    }

    /// Receives batches until the process dies. After healing it neither pauses nor dies.
    async fn follow(
        &self,
        number: usize,
        watcher: &mut Watcher,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), WatchError> {
        let life_ms = self.net.random_below(self.pick(&[30, 500, 3_000]));
        let death = self.net.now() + Duration::from_millis(life_ms);
        let (saves_one_in, pause_ms_max) = (self.pick(&[1, 10]), self.pick(&[1, 50, 300]));
        let mut resolved = None;
        while self.net.is_closing() || self.net.now() < death {
            let batch = tokio::select! {
                biased;
                batch = watcher.next() => Some(batch?),
                () = self.pause(self.pick(&[5, 500])), if !self.net.is_closing() => None,
            };
            if let Some(batch) = batch {
                assert!(
                    batch.resolved.is_none() || batch.resolved > resolved,
                    "W5: {batch:?} follows {resolved:?}"
                );
                resolved = resolved.max(batch.resolved);
                self.record(number, &batch, watcher.is_listing());
            }
            if self.net.chance(saves_one_in) {
                *checkpoint = self.save(number, watcher);
            }
            if !self.net.is_closing() && self.net.chance(4) {
                self.pause(if self.net.chance(40) {
                    3_000
                } else {
                    pause_ms_max
                })
                .await;
            }
        }
        Ok(())
    }

    fn save(&self, number: usize, watcher: &Watcher) -> Checkpoint {
        Checkpoint {
            position: watcher.position().to_string(),
            batches: self.state().transcript(number).batches.len(),
        }
    }

    fn record(&self, number: usize, batch: &Batch, is_listing: bool) {
        let mut changes = Vec::from_iter(batch.changes.iter().map(change_of));
        for change in changes.iter_mut().rev().take(batch.listed) {
            probe::hit("feed_listed_a_value");
            change.is_listed = true;
        }
        let resolved = batch
            .resolved
            .map(|it| it.0)
            .inspect(|_| probe::hit("feed_resolved"));
        let current_at = batch
            .current_at
            .map(since_epoch)
            .inspect(|_| probe::hit("feed_confirmed"));
        let mut state = self.state();
        state.lines.push(format!(
            "watcher {number} gets {} changes, {resolved:?}, {current_at:?}",
            changes.len()
        ));
        let time_ms_max = state.journals.time_ms_max;
        state.transcript(number).batches.push(Delivery {
            changes,
            resolved,
            current_at,
            is_listing,
            time_ms_max,
        });
    }

    fn scope(&self) -> Scope {
        Scope {
            family: self.pick(self.families),
            span: match &self.only_prefix {
                Some(key) => Span {
                    start: key.clone().into(),
                    end: format!("{key}x").into(),
                },
                None if self.net.chance(4) => Span::default(),
                None => self.span(),
            },
            with_values: self.net.chance(2),
            keys_only: self.net.chance(8),
            confirm_every: self
                .net
                .chance(2)
                .then(|| Duration::from_millis(self.pick(&[30, 100, 300]))),
        }
    }

    /// Returns a random range with at least one of the keys.
    pub(super) fn span(&self) -> Span {
        let mut ends = [self.pick(&self.keys), self.pick(&self.keys)];
        ends.sort();
        let [first, last] = ends;
        let bound = |key: String| {
            if self.net.chance(6) {
                Bytes::new()
            } else {
                key.into()
            }
        };
        Span {
            start: bound(first),
            end: bound(last + self.pick(&["\0", "x"])),
        }
    }
}

impl State {
    fn transcript(&mut self, number: usize) -> &mut Transcript {
        self.open.get_mut(&number).expect("the watch is open")
    }

    /// Discards the batches that follow a saved position. They are checked as a transcript of their own.
    fn rewind(&mut self, number: usize, batches: usize) {
        self.lines.push(format!(
            "watcher {number} dies, and has saved {batches} batches"
        ));
        if batches < self.transcript(number).batches.len() {
            probe::hit("watch_rewound");
            self.ended.push(self.open[&number].clone());
            self.transcript(number).batches.truncate(batches);
        }
    }
}

fn watch_of(scope: &Scope) -> Watch {
    let mut watch = Watch::range(scope.span.start.clone(), scope.span.end.clone());
    if scope.with_values {
        watch = watch.with_values();
    }
    if scope.keys_only {
        watch = watch.keys_only();
    }
    match (scope.confirm_every, scope.family) {
        (None, _) => watch,
        (Some(interval), Family::Raw) => watch.confirmed_every(interval),
        (Some(interval), Family::Transactional) => watch.resolved_every(interval),
    }
}

fn change_of(change: &watch::Change) -> Change {
    let (content, expires_at, end) = match change.kind.clone() {
        ChangeKind::Put {
            value, expires_at, ..
        } => (Content::Value(value), expires_at, None),
        ChangeKind::Collection {
            type_name,
            expires_at,
            ..
        } => (Content::Collection(type_name), expires_at, None),
        ChangeKind::Delete => (Content::Deleted, None, None),
        ChangeKind::DeleteRange { end, .. } => (Content::RangeDeleted, None, Some(end)),
        other => panic!("no write causes {other:?}"),
    };
    probe::hit(match &content {
        _ if expires_at.is_some() => "feed_had_an_expiry",
        Content::Value(value) if value.len() > INLINE_BYTES_MAX => "feed_had_a_long_value",
        Content::Value(_) => "feed_had_a_put",
        Content::Collection(_) => "feed_had_a_collection",
        Content::Deleted => "feed_had_a_delete",
        Content::RangeDeleted => "feed_had_a_range_delete",
    });
    let effect = Effect {
        content,
        expires_at_ms: expires_at.map(|it| since_epoch(it).as_millis() as u64),
        commit: change.commit.map(|it| it.0),
    };
    Change {
        key: change.key.clone(),
        end,
        effect,
        is_listed: false,
    }
}

fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .unwrap_or_default()
}
