//! One store: a shard with a shell that executes its effects.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{GroupId, LogIndex, PeerId};
use tinykv_replica::{
    BirthRecord, ChecksumRequest, DestroyRequest, Effect, Effects, Event, Heartbeat, KeyRange,
    LeaseCell, LivenessConfig, LocalBody, Outcome, PeerMessage, PersistToken, ReceivedSnapshot,
    RecoveredReplica, RegionChange, RegionState, Shard, ShardConfig, SnapshotHandle,
    SnapshotInstall, StateMachine, StoreId, StoreLiveness, ValueFetch, WaiterId,
};

use crate::disk::{Lsm, Pending, View, Wal, recover};
use crate::lists::Lists;
use crate::random::Random;

/// Keys with values.
pub(crate) type Pairs = Vec<(Bytes, Bytes)>;

/// A store's output in one step.
#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) messages: Vec<PeerMessage>,
    /// Snapshots with their data.
    pub(crate) snapshots: Vec<(PeerMessage, RegionState, Pairs)>,
    pub(crate) replies: Vec<(WaiterId, Outcome<Vec<u32>>)>,
    pub(crate) heartbeats: Vec<(StoreId, Heartbeat)>,
}

/// The behaviour of a store's machine under this seed.
#[derive(Clone, Debug)]
pub(crate) struct Habits {
    pub(crate) sync_ms_max: u64,
    pub(crate) job_ms_max: u64,
    /// Maximum delay between a sync and its report to the shard.
    pub(crate) notice_ms_max: u64,
    pub(crate) miss_one_in: u64,
    pub(crate) tail_max: usize,
    pub(crate) flush_one_in: u64,
    pub(crate) log_bytes_max: u64,
    /// Local microseconds per simulated millisecond: 800 to 1200 is within the drift allowed.
    pub(crate) clock_rate: u64,
    /// Ticks until an idle group sleeps.
    pub(crate) hibernate_after: Option<u32>,
}

/// A background job. Its changes take effect when it ends.
enum Job {
    Answer(Box<Event>),
    Install(SnapshotInstall),
    Destroy(DestroyRequest),
}

pub(crate) struct Store {
    pub(crate) id: StoreId,
    pub(crate) habits: Habits,
    random: Random,
    pub(crate) shard: Option<Shard<Lists>>,
    pub(crate) wal: Wal,
    pub(crate) lsm: Lsm,
    files: BTreeMap<u64, Vec<(Bytes, Bytes)>>,
    next_file: u64,
    /// The chance that the log drops all flushed entries by itself.
    pub(crate) cut_one_in: u64,
    pub(crate) inbox: Vec<Event>,
    /// Background jobs, by the time they end.
    jobs: Vec<(u64, Job)>,
    /// Peers whose tombstones are durable: they never come back (M7).
    pub(crate) dead: BTreeSet<(GroupId, PeerId)>,
    pub(crate) leases: BTreeMap<GroupId, LeaseCell>,
    /// The last request of each group to retain its log.
    pub(crate) retained: BTreeMap<GroupId, Option<LogIndex>>,
    pub(crate) regions: BTreeMap<GroupId, (PeerId, Arc<RegionState>)>,
    /// The process is paused (SIGSTOP) until this time, while clocks keep running.
    pub(crate) paused_until: u64,
    pub(crate) next_tick: u64,
    starts: u64,
    flush_wanted: bool,
    /// Durable batches not yet reported to the shard, with the time of the report.
    notices: VecDeque<(u64, PersistToken)>,
    liveness: StoreLiveness,
    /// Whether leaders rely on the support of other stores.
    uses_support: bool,
    /// The number of groups that began to hibernate here, and the number currently hibernating.
    pub(crate) slept: usize,
    hibernating: usize,
    /// Children that a restart found before their parent had applied the split again.
    pub(crate) children_waited: usize,
    /// Peers destroyed by the installation of a snapshot.
    pub(crate) overtaken: usize,
    /// The result of each check.
    pub(crate) checks: Vec<Checked>,
}

/// A replica's state when it applied a check.
pub(crate) struct Checked {
    pub(crate) check: ChecksumRequest,
    pub(crate) data: Vec<(Bytes, Bytes)>,
}

impl Store {
    pub(crate) fn new(id: StoreId, habits: Habits, seed: u64) -> Store {
        let mut store = Store {
            id,
            habits,
            random: Random::new(seed ^ (id.0 << 40)),
            shard: None,
            wal: Wal::default(),
            lsm: Lsm::default(),
            files: BTreeMap::new(),
            next_file: 0,
            cut_one_in: 4,
            inbox: Vec::new(),
            jobs: Vec::new(),
            dead: BTreeSet::new(),
            leases: BTreeMap::new(),
            retained: BTreeMap::new(),
            regions: BTreeMap::new(),
            paused_until: 0,
            next_tick: 0,
            starts: 0,
            flush_wanted: false,
            notices: VecDeque::new(),
            liveness: StoreLiveness::new(0, LivenessConfig::default()),
            uses_support: false,
            slept: 0,
            hibernating: 0,
            children_waited: 0,
            overtaken: 0,
            checks: Vec::new(),
        };
        store.start(0, &mut Outbox::default());
        store
    }

    /// Restarts a store that has no peers yet, with support between stores.
    pub(crate) fn use_support(&mut self) {
        self.uses_support = true;
        self.start(0, &mut Outbox::default());
    }

    /// Returns the local monotonic time. Each store's clock has its own offset and rate.
    pub(crate) fn clock(&self, now: u64) -> Duration {
        Duration::from_millis(1_000 * self.id.0)
            + Duration::from_micros(now * self.habits.clock_rate)
    }

    pub(crate) fn is_up(&self) -> bool {
        self.shard.is_some()
    }

    pub(crate) fn start(&mut self, now: u64, out: &mut Outbox) {
        self.starts += 1;
        let mut config = ShardConfig::new(self.id, self.random.next());
        config.checks_short_path = true;
        config.observe = true;
        config.uses_support = self.uses_support;
        config.hibernate_after_ticks = self.habits.hibernate_after;
        self.liveness = StoreLiveness::new(self.starts, LivenessConfig::default());
        config.log_bytes_max = self.habits.log_bytes_max;
        config.log_bytes_silent_max = self.habits.log_bytes_max / 4;
        config.memory_bytes_max = 4 << 10;
        config.append_bytes_max = 1 << 10;
        let found = recover(
            &mut self.wal,
            &mut self.lsm,
            &self.files,
            self.habits.tail_max,
        );
        let waits = |found: &&RecoveredReplica| {
            let birth = BirthRecord::decode(&found.log.birth).expect("written by the shard");
            birth.parent.is_some() && found.applied == LogIndex(0)
        };
        self.children_waited += found.0.iter().filter(waits).count();
        let view = View {
            image: &self.lsm.current,
            random: RefCell::new(Random::new(1)),
            miss_one_in: 0,
        };
        let factory = Box::new(|_| Lists::default());
        let clock = self.clock(now);
        let (shard, effects) = Shard::recover(config, factory, found.0, found.1, &view, clock)
            .expect("what was written can be read");
        self.shard = Some(shard);
        self.next_tick = now + 50;
        self.execute(effects, now, out, &mut |_, _| {});
    }

    pub(crate) fn crash(&mut self) {
        self.shard = None;
        self.wal.crash(&mut self.random);
        self.lsm.crash();
        self.inbox.clear();
        self.jobs.clear();
        self.flush_wanted = false;
        self.notices.clear();
        self.leases.clear();
        self.regions.clear();
    }

    /// Runs one turn of all the store's threads. `probe` inspects the store between any two
    /// effects, as concurrent readers do.
    pub(crate) fn turn(
        &mut self,
        now: u64,
        out: &mut Outbox,
        probe: &mut dyn FnMut(&Store, Duration),
    ) {
        if !self.is_up() || self.paused_until > now {
            return;
        }
        while let Some(pending) = self.wal.synced(now) {
            out.messages.extend(pending.write.messages);
            // Replies from other stores may arrive before this notice.
            let earliest = self.notices.back().map_or(now, |(at, _)| *at);
            let delay = self.random.between(0, self.habits.notice_ms_max);
            self.notices
                .push_back((earliest.max(now + delay), pending.write.token));
        }
        while let Some((_, token)) = self.notices.pop_front_if(|(at, _)| *at <= now) {
            self.inbox.push(Event::Persisted(token));
        }
        let (due, later) = std::mem::take(&mut self.jobs)
            .into_iter()
            .partition(|job| job.0 <= now);
        self.jobs = later;
        let due: Vec<(u64, Job)> = due;
        for (_, job) in due {
            self.finish_job(job);
        }
        if std::mem::take(&mut self.flush_wanted) || self.random.chance(self.habits.flush_one_in) {
            let flushed = self.lsm.flush(&self.wal);
            if self.random.chance(self.cut_one_in) {
                let cuts = flushed.iter().filter_map(|(group, index)| {
                    self.wal.cut(*group, *index).map(|upto| (*group, upto))
                });
                let cuts = Event::LogCut(cuts.collect());
                self.answer_later(now, cuts);
            }
            self.answer_later(now, Event::Flushed(flushed));
        }
        if self.next_tick <= now {
            self.next_tick = now + 50;
            self.inbox.push(Event::Tick);
        }
        self.poll_liveness(now, out);
        if self.inbox.is_empty() {
            return;
        }
        let mut inbox = std::mem::take(&mut self.inbox);
        let view = View {
            image: &self.lsm.current,
            random: RefCell::new(Random::new(self.random.next())),
            miss_one_in: self.habits.miss_one_in,
        };
        let clock = self.clock(now);
        let shard = self.shard.as_mut().expect("it is up");
        let effects = shard.run_once(&mut inbox, clock, &view);
        assert!(inbox.is_empty(), "all events are taken");
        self.slept += shard.hibernating_count().saturating_sub(self.hibernating);
        self.hibernating = shard.hibernating_count();
        self.execute(effects, now, out, probe);
    }

    fn poll_liveness(&mut self, now: u64, out: &mut Outbox) {
        let news = self.liveness.poll(self.clock(now));
        out.heartbeats.extend(news.heartbeats);
        self.inbox
            .extend(news.lost.into_iter().map(Event::StoreLost));
        let fresh = news.fresh.into_iter().map(Event::StoreFresh);
        self.inbox.extend(fresh);
        for (store, change) in news.support {
            self.inbox.push(Event::Support(store, change));
        }
        if !news.commits.is_empty() {
            self.inbox.push(Event::Committed(news.commits));
        }
    }

    pub(crate) fn hear(&mut self, from: StoreId, heartbeat: Heartbeat, now: u64) {
        let clock = self.clock(now);
        self.liveness.on_heartbeat(from, heartbeat, clock);
    }

    /// The transport lost its connection.
    pub(crate) fn lose_connection(&mut self, to: StoreId, now: u64) {
        let clock = self.clock(now);
        self.liveness.on_unreachable(to, clock);
    }

    /// Receives a snapshot. Its files are durable before the shard is notified.
    pub(crate) fn receive_snapshot(
        &mut self,
        message: PeerMessage,
        state: RegionState,
        data: Vec<(Bytes, Bytes)>,
    ) {
        self.next_file += 1;
        self.files.insert(self.next_file, data);
        let handle = SnapshotHandle(self.next_file);
        let received = ReceivedSnapshot {
            message,
            state,
            handle,
        };
        let event = Event::SnapshotReceived(Box::new(received));
        self.inbox.push(event);
    }

    fn execute(
        &mut self,
        mut effects: Effects<Vec<u32>>,
        now: u64,
        out: &mut Outbox,
        probe: &mut dyn FnMut(&Store, Duration),
    ) {
        let clock = self.clock(now);
        let Ok(()) = effects.execute(|effect| {
            // This store keeps no progress, so a probe would see nothing new.
            let is_progress =
                matches!(effect, Effect::PublishCommit(_) | Effect::PublishApplied(_));
            self.execute_one(effect, now, out);
            if !is_progress {
                probe(self, clock);
            }
            Ok::<(), !>(())
        });
    }

    fn execute_one(&mut self, effect: Effect<'_, Vec<u32>>, now: u64, out: &mut Outbox) {
        match effect {
            Effect::RevokeLease(group) => drop(self.leases.remove(&group)),
            Effect::WantSupport(stores) => self.liveness.want_support(0, stores),
            Effect::ListCommits(commits) => self.liveness.list_commits(commits),
            Effect::Withdraw(epoch) => self.liveness.withdraw_support(epoch, self.clock(now)),
            Effect::PublishApplied(progress) if progress.leads => {
                let (peer, state) = &self.regions[&progress.group];
                let epoch = state.region.epoch;
                assert_eq!(
                    (progress.peer, progress.version, progress.conf_ver),
                    (*peer, Some(epoch.version), epoch.conf_ver),
                    "a leader answers for its published region"
                );
                assert_eq!(progress.commit.term, progress.term, "{progress:?}");
                assert!(
                    state.merges.freeze().is_none(),
                    "a frozen region confirms reads: {progress:?}"
                );
            }
            Effect::PublishCommit(_)
            | Effect::PublishApplied(_)
            | Effect::Route(_)
            | Effect::CountDropped(_)
            | Effect::Observe(_) => {}
            Effect::Send(messages) => out.messages.extend(messages),
            Effect::Write(batch) => self.lsm.write(batch),
            Effect::ReportDamage(group, peer, error) => {
                panic!("store {}: {peer} of {group}: {error}", self.id)
            }
            Effect::Publish(RegionChange::Region { peer, state }) => {
                self.regions.insert(state.region.id, (peer, state));
            }
            Effect::Publish(RegionChange::Machine(_) | RegionChange::Leader { .. }) => {}
            Effect::Publish(RegionChange::Gone { group, .. }) => {
                self.regions.remove(&group);
            }
            Effect::Reply(waiter, outcome) => out.replies.push((waiter, outcome)),
            Effect::GrantLease(cell) => {
                let epoch = self.regions[&cell.group].1.region.epoch;
                assert_eq!(cell.epoch, epoch, "published before");
                self.leases.insert(cell.group, cell);
            }
            Effect::Persist(write) => {
                let sync = self.random.between(1, self.habits.sync_ms_max);
                let earliest = self.wal.pending.back().map_or(0, |it| it.durable_at);
                let durable_at = earliest.max(now + sync);
                self.wal.append(Pending { write, durable_at });
            }
            Effect::FetchEntries(request) => {
                let fetch = request.fetch;
                let entries = self
                    .wal
                    .read(request.group, fetch.from, fetch.upto, fetch.bytes_max);
                let entries = Ok(entries);
                self.answer_later(now, Event::EntriesFetched { request, entries });
            }
            Effect::FetchValues(ValueFetch {
                group, entry, keys, ..
            }) => {
                let value = |key: Bytes| {
                    let value = self.lsm.current.data.get(&key).cloned();
                    (key, value)
                };
                let fetched = Event::ValuesFetched {
                    group,
                    entry,
                    values: Ok(keys.into_iter().map(value).collect()),
                };
                self.answer_later(now, fetched);
            }
            Effect::Prefetch(_) => {}
            Effect::Check(check) => {
                let applied = self.lsm.current.applied[&check.group];
                let entry = check.entry.index;
                assert_eq!(applied, entry, "nothing after it is applied yet");
                let data = self.lsm.current.copy(&check.ranges);
                self.checks.push(Checked { check, data });
            }
            Effect::SendSnapshot(send) => {
                let group = send.message.group;
                assert_eq!(self.lsm.current.applied[&group], send.metadata.last.index);
                let data = self.lsm.current.copy(&send.ranges);
                out.snapshots
                    .push((send.message, RegionState::clone(&send.state), data));
            }
            Effect::Install(install) => self.later(now, Job::Install(install)),
            Effect::Discard(handle) => drop(self.files.remove(&handle.0)),
            Effect::Destroy(destroy) => {
                self.dead.insert((destroy.group, destroy.peer));
                self.later(now, Job::Destroy(destroy));
            }
            Effect::RetainLog(group, after) => drop(self.retained.insert(group, after)),
            Effect::Flush => self.flush_wanted = true,
            Effect::Post(message) => {
                let dies = matches!(message.body, LocalBody::DestroySource { recorded: Some(_) });
                self.overtaken += usize::from(dies);
                self.inbox.push(Event::Local(message));
            }
            Effect::Watch(stores) => self.liveness.set_watched(0, stores, self.clock(now)),
        }
    }

    fn answer_later(&mut self, now: u64, event: Event) {
        self.later(now, Job::Answer(Box::new(event)));
    }

    fn later(&mut self, now: u64, job: Job) {
        let at = now + self.random.between(0, self.habits.job_ms_max);
        self.jobs.push((at, job));
    }

    /// Makes all background jobs end in the next turn.
    pub(crate) fn hurry_jobs(&mut self) {
        for job in &mut self.jobs {
            job.0 = 0;
        }
    }

    fn finish_job(&mut self, job: Job) {
        let event = match job {
            Job::Answer(event) => *event,
            Job::Install(install) => {
                let mut pairs = self.files[&install.handle.0].clone();
                pairs.push((Lists::state_key(install.group), install.state.encode()));
                let applied = Some(install.snapshot.index);
                self.lsm
                    .ingest(&self.wal, &install.drop, &pairs, install.group, applied);
                Event::SnapshotInstalled {
                    group: install.group,
                    peer: install.peer.id,
                    snapshot: install.snapshot,
                    result: Ok(()),
                }
            }
            Job::Destroy(destroy) => {
                let start = Lists::state_key(destroy.group);
                let mut end = start.to_vec();
                end.push(0);
                let mut drop = destroy.drop;
                drop.push(KeyRange {
                    start,
                    end: end.into(),
                });
                self.lsm.ingest(&self.wal, &drop, &[], destroy.group, None);
                Event::Destroyed {
                    group: destroy.group,
                    peer: destroy.peer,
                }
            }
        };
        self.inbox.push(event);
    }

    /// The list under a key as of the engine now.
    pub(crate) fn list(&self, key: &[u8]) -> Vec<u32> {
        let value = self.lsm.current.data.get(&crate::lists::data_key(key));
        value
            .map(|value| crate::lists::decode_list(value))
            .unwrap_or_default()
    }

    pub(crate) fn applied(&self, group: GroupId) -> LogIndex {
        self.lsm
            .current
            .applied
            .get(&group)
            .copied()
            .unwrap_or_default()
    }
}
