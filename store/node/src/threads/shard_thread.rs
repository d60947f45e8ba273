//! The thread that owns a shard. It reads its sockets, drains the inbox, runs the shard and executes
//! the effects in order.
//!
//! It sleeps as soon as there is no input: spinning first gains nothing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tinykv_engine::Engine;
use tinykv_env::Env;
use tinykv_raft::{GroupId, StepError};
use tinykv_replica::{
    DropReason, Effect, Effects, Event, Handover, LsmReader, Refusal, RegionChange, Shard,
    StateMachine, WaiterId,
};
use tokio::sync::watch;

use super::inbox::{Inbox, Item};
use super::jobs::Jobs;
use super::shard_health::ShardHealth;
use super::shards::Shards;
use super::waiters::{Reply, Waiters, refuse};
use super::wal_queue::{MANY_SHARDS, WalQueue};
use crate::hooks::Hooks;
use crate::metrics::NodeMetrics;
use crate::pool::PoolWatchdog;
use crate::regions::directory::Directory;
use crate::storage::fatal_errors::{FatalErrors, wait_for_shortage};
use crate::threads::balancer::Balancer;
use crate::transport::{IncomingConnections, Transport};

/// The tick interval while all groups of the shard hibernate.
const IDLE_TICK: Duration = Duration::from_millis(200);

/// The state of a shard's thread.
pub(crate) struct ShardThread<S: StateMachine> {
    pub(crate) number: usize,

    pub(crate) shard: Shard<S>,
    pub(crate) balancer: Balancer,
    pub(crate) connections: IncomingConnections,
    /// All shards of the process, this one included.
    pub(crate) shards: Arc<Shards<S>>,
    pub(crate) waiters: Waiters<S::Reply>,
    pub(crate) engine: Engine,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) tick: Duration,
    pub(crate) directory: Arc<Directory>,
    pub(crate) hooks: Arc<dyn Hooks>,
    pub(crate) transport: Transport,
    pub(crate) wal: Arc<WalQueue>,
    pub(crate) jobs: Jobs<S>,
    pub(crate) pool_watchdog: PoolWatchdog,
    pub(crate) fatal_errors: FatalErrors,
    pub(crate) metrics: NodeMetrics,
    pub(crate) hibernating: HibernationCount,
    /// Replicas found damaged that have yet to be replaced.
    pub(crate) damaged: BTreeSet<GroupId>,
}

/// One shard's contribution to the process's count of hibernating groups.
pub(crate) struct HibernationCount {
    all: Arc<watch::Sender<usize>>,
    here: usize,
}

impl HibernationCount {
    pub(crate) fn new(all: &Arc<watch::Sender<usize>>) -> HibernationCount {
        let all = Arc::clone(all);
        HibernationCount { all, here: 0 }
    }

    fn set(&mut self, here: usize) {
        let before = std::mem::replace(&mut self.here, here);
        self.all.send_if_modified(|all| {
            *all = *all + here - before;
            here != before
        });
    }
}

/// A marker that the thread must stop. The fatal failure has already been reported.
struct Stopped;

impl<S: StateMachine> ShardThread<S> {
    /// Runs until [`Event::Shutdown`] has been processed, then answers all pending requests.
    pub(crate) fn run(mut self, recovered: Effects<S::Reply>) {
        if self.execute(recovered).is_ok() {
            self.run_loop();
        }
        for item in self.inbox().close() {
            match item {
                Item::Request(_, _, reply) => refuse(reply, Refusal::ShuttingDown),
                Item::Handover(handover, replies) => self.take_over(*handover, replies),
                Item::Send(messages) => self.transport.send(messages),
                Item::Event(_) | Item::Query(_) | Item::Connection(_) => {}
            }
        }
        self.waiters.abandon();
        for group in self.shard.groups() {
            self.directory.revoke_lease(group);
        }
    }

    fn run_loop(&mut self) {
        let (mut ticked, mut items, mut events) = (self.env.now(), Vec::new(), Vec::new());
        let mut stopping = false;
        while !stopping {
            let due = ticked + self.tick_interval();
            let mut must_run = false;
            self.receive(due, &mut items);
            for item in items.drain(..) {
                match item {
                    Item::Event(event) => {
                        stopping |= matches!(event, Event::Shutdown);
                        events.push(event);
                    }
                    Item::Request(event, waiter, reply) => {
                        self.waiters.insert(waiter, reply);
                        events.push(event);
                    }
                    Item::Send(messages) => self.transport.send(messages),
                    Item::Query(question) => question(&self.shard),
                    Item::Connection(incoming) => self.connections.add(*incoming),
                    Item::Handover(handover, replies) => {
                        self.take_over(*handover, replies);
                        must_run = true;
                    }
                }
            }
            let now = self.env.now();
            let is_tick = now >= due;
            if is_tick {
                // After a process pause, one tick replaces all missed ticks. Otherwise peers would
                // start elections before reading the messages that arrived meanwhile.
                ticked = now;
                self.tick(&mut events, now);
            }
            if (must_run || !events.is_empty()) && self.run_once(&mut events, now).is_err() {
                return;
            }
            if is_tick {
                let (shard, waiters) = (&mut self.shard, &mut self.waiters);
                self.balancer
                    .on_tick(&self.shards, self.number, shard, waiters, now);
            }
        }
    }

    /// Waits for input until `due`, reads the sockets and takes the inbox's items.
    fn receive(&mut self, due: Duration, items: &mut Vec<Item<S>>) {
        let inbox = &self.shards.inboxes()[self.number];
        let now = self.env.now();
        let patience = due.saturating_sub(now);
        self.health().on_sleep(now);
        inbox.sleep(self.shard.awaits_log(), |may_block| {
            self.connections
                .wait(if may_block { patience } else { Duration::ZERO });
        });
        self.health().running_since.set(Some(self.env.now()));
        self.connections.read(&self.transport);
        inbox.take(items);
    }

    fn tick_interval(&self) -> Duration {
        if self.shard.is_idle() && (self.number > 0 || self.transport.is_idle()) {
            self.tick.max(IDLE_TICK)
        } else {
            self.tick
        }
    }

    fn tick(&mut self, events: &mut Vec<Event>, now: Duration) {
        self.inbox().release_proposals();
        self.connections.close_silent(now);
        events.push(Event::Tick);
        if self.pool_watchdog.is_stuck(&self.jobs.pool, now) {
            events.push(Event::PoolStuck);
        }
        if self.number == 0 {
            self.transport.tick();
            self.directory.queue_refreshes(now);
            self.transport.send_questions(&self.directory);
        }
        let mut others = self
            .shards
            .health()
            .iter()
            .enumerate()
            .filter(|(number, _)| *number != self.number);
        self.shard
            .set_store_stalled(others.any(|(_, it)| it.stalled_since.age(now).is_some()));
    }

    fn run_once(&mut self, events: &mut Vec<Event>, now: Duration) -> Result<(), Stopped> {
        events
            .iter()
            .for_each(|event| self.directory.timeline().on_event(event, now));
        self.shard.set_observe_writes(self.hooks.wants_writes());

        let reader = LsmReader::new(self.engine.lsm(), &wait_for_shortage);
        let effects = self.shard.run_once(events, now, &reader);
        self.execute(effects)?;

        self.publish_stall(now);
        let taken = self.env.now().saturating_sub(now);
        self.metrics.shard_run_seconds.observe(taken.as_secs_f64());
        Ok(())
    }

    fn take_over(&mut self, handover: Handover<S>, replies: Vec<(WaiterId, Reply<S::Reply>)>) {
        for (waiter, reply) in replies {
            self.waiters.insert(waiter, reply);
        }
        self.shard.take_over(handover);
    }

    fn inbox(&self) -> &Inbox<S> {
        &self.shards.inboxes()[self.number]
    }

    fn health(&self) -> &ShardHealth {
        &self.shards.health()[self.number]
    }

    fn publish_stall(&self, now: Duration) {
        let (published, since) = (&self.health().stalled_since, self.shard.stalled_since());
        match (published.age(now), since) {
            (None, Some(_)) => tracing::warn!(
                shard = self.number,
                "the disk is stalled: leaderships move to other processes"
            ),
            (Some(lasted), None) => {
                tracing::info!(shard = self.number, ?lasted, "the disk has recovered");
            }
            _ => return,
        }
        published.set(since);
    }

    fn execute(&mut self, mut effects: Effects<S::Reply>) -> Result<(), Stopped> {
        effects.execute(|effect| self.execute_one(effect))?;
        self.waiters.flush();
        self.shard.recycle(effects);
        self.hibernating.set(self.shard.hibernating_count());
        Ok(())
    }

    /// Executes one effect. Work passed to other threads reports its result through the inbox.
    fn execute_one(&mut self, effect: Effect<'_, S::Reply>) -> Result<(), Stopped> {
        match effect {
            Effect::RevokeLease(group) => {
                self.directory.revoke_lease(group);
            }
            Effect::PublishCommit(progress) => self.directory.publish_commit(progress),
            Effect::PublishApplied(progress) => self.directory.publish_applied(progress),
            Effect::Route(group) => {
                if self.shards.shard_map().set(group, self.number) {
                    self.balancer.on_child(group);
                }
            }
            Effect::CountDropped(dropped) => {
                self.metrics
                    .unprocessed_counter(drop_reason_label(&dropped.reason))
                    .inc();
                if let DropReason::Refused(loss @ StepError::LogShortened { .. }) = &dropped.reason
                {
                    tracing::warn!(group = %dropped.group, "{loss}, and gets it again: check its disk");
                }
                tracing::debug!(?dropped, "a message was not processed");
            }
            Effect::Send(messages) => self.transport.send(messages),
            Effect::Write(batch) => {
                if let Err(error) = self.engine.write(batch) {
                    self.fatal_errors.stop(&error);
                    return Err(Stopped);
                }
            }
            Effect::ReportDamage(group, peer, error) => {
                tracing::error!(%group, %peer, "the replica is damaged: {error}");
                if self.damaged.insert(group) {
                    self.metrics.damaged_regions.inc();
                }
                self.directory.timeline().record(
                    group,
                    "damage",
                    error.to_string(),
                    self.env.now(),
                );
                self.hooks.on_damaged(group, peer);
            }
            Effect::Publish(change) => self.publish(&change),
            Effect::Reply(waiter, outcome) => self.waiters.answer(waiter, outcome),
            Effect::GrantLease(lease) => {
                if self.directory.grant_lease(&lease) {
                    self.inbox().push_notice(Event::ReadInLease(lease.group));
                }
            }
            Effect::Observe(observed) => self.hooks.on_observed(&observed),
            Effect::Persist(write) => {
                self.inbox().defer_proposals();
                let encodes = self.shards.inboxes().len() >= MANY_SHARDS;
                let encoding = encodes.then(|| self.engine.log_reader().encode(&write.batch));
                self.wal.push(self.number, write, encoding);
            }
            Effect::RetainLog(group, after) => self.engine.spill().retain(group, after),
            Effect::FetchEntries(fetch) => self.jobs.fetch_entries(fetch),
            Effect::FetchValues(fetch) => self.jobs.fetch_values(fetch),
            Effect::Prefetch(keys) => self.jobs.prefetch(keys),
            Effect::Check(check) => self.jobs.compute_checksum(check),
            Effect::SendSnapshot(send) => self.jobs.send_snapshot(*send),
            Effect::Install(install) => self.jobs.install(install),
            Effect::Discard(handle) => self.jobs.discard(handle),
            Effect::Destroy(destroy) => self.jobs.destroy(destroy),
            Effect::Flush => self.jobs.flush(),
            Effect::Post(message) => self.shards.post(Event::Local(message)),
            Effect::Watch(stores) => self.transport.set_watched(self.number, stores),
            Effect::WantSupport(stores) => self.transport.want_support(self.number, stores),
            Effect::ListCommits(commits) => self.transport.list_commits(commits),
            Effect::Withdraw(epoch) => self.transport.withdraw_support(epoch),
        }
        Ok(())
    }

    fn publish(&mut self, change: &RegionChange) {
        if let RegionChange::Gone { group, .. } = change
            && self.damaged.remove(group)
        {
            self.metrics.damaged_regions.dec();
        }
        self.directory.timeline().on_change(change, self.env.now());
        self.directory.apply(change);
        self.hooks.on_region_changed(change);
    }
}

/// Returns the metric label for the reason a message was not processed.
fn drop_reason_label(reason: &DropReason) -> &'static str {
    match reason {
        DropReason::Misaddressed => "misaddressed",
        DropReason::UnknownGroup => "unknown_group",
        DropReason::DeadPeer => "dead_peer",
        DropReason::YoungerPeer => "younger_peer",
        DropReason::NotMember => "not_member",
        DropReason::NotKnownNew => "not_known_new",
        DropReason::Backlog => "backlog",
        DropReason::OutOfService => "out_of_service",
        DropReason::Overlap(_) => "overlap",
        DropReason::BadEntry(_) => "bad_entry",
        DropReason::SnapshotNotWanted => "snapshot_not_wanted",
        DropReason::Refused(refused) => match refused {
            StepError::WrongReceiver { .. } => "wrong_receiver",
            StepError::Malformed(_) => "malformed",
            StepError::AbsurdTerm { .. } => "absurd_term",
            StepError::NeverSent { .. } => "never_sent",
            StepError::LogShortened { .. } => "log_shortened",
            StepError::TwoLeaders { .. } => "two_leaders",
            StepError::CommittedConflict { .. } => "committed_conflict",
        },
    }
}
