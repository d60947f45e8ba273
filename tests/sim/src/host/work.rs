//! Simulates the shard's thread, which runs the shard and executes its effects in order.

use std::time::Duration;

use bytes::Bytes;
use tinykv_engine::EngineError;
use tinykv_env::is_shortage;
use tinykv_lsm::LsmError;
use tinykv_raft::{GroupId, PeerId, StepError};
use tinykv_replica::{
    Answer, DropReason, Effect, Effects, EntryFetch, Event, Outcome, PeerMessage, PersistToken,
    ReadError, StateMachine, ValueFetch, WaiterId, read_pairs,
};

use super::super::event::Context;
use super::super::placement::GROUP;
use super::{
    Content, FETCH_DELAY, Host, HostError, Job, MAINTENANCE_INTERVAL, ProcessState, RUN_DELAY,
    Work, with_reader,
};

/// Delay before a pool job retries after a resource shortage.
pub(super) const SPACE_WAIT: Duration = Duration::from_millis(200);
/// One in this many log reads fails for lack of memory.
const READ_REFUSED_ONE_IN: u64 = 50;

/// With several shards, one in this many runs is delayed, and one in this many ends with a move.
const LAG_ONE_IN: u64 = 50;
const MOVE_ONE_IN: u64 = 40;

impl<S: StateMachine> Host<S> {
    /// Adds an event to the inboxes of the shards that it concerns, and schedules their runs.
    pub(crate) fn post(&mut self, context: &mut Context, event: Event) {
        let Some(running) = &mut self.running else {
            return;
        };
        if let Event::Read(request) = &event {
            let state = running.regions.get(&request.group);
            let configuration = state.map(|state| state.region.configuration());
            let now = context.now();
            let asked = context
                .invariants
                .read_start(now, request.group, configuration);
            running.reads.insert(request.waiter, (request.group, asked));
        }
        let (shards, mut routed) = (&running.shards, Vec::new());
        event.route(
            shards.threads.len(),
            |group| shards.number(group),
            |number, event| routed.push((number, event)),
        );
        for (number, event) in routed {
            self.push(context, number, event);
        }
    }

    /// Notifies a shard of a sync. As in a store, the notice may wait for the shard's next event.
    pub(super) fn on_persisted(
        &mut self,
        context: &mut Context,
        number: usize,
        token: PersistToken,
    ) {
        let Some(running) = &mut self.running else {
            return;
        };
        let thread = &mut running.shards.threads[number];
        if thread.shard.awaits_log() {
            self.push(context, number, Event::Persisted(token))
        } else {
            thread.inbox.push(Event::Persisted(token))
        }
    }

    fn push(&mut self, context: &mut Context, number: usize, event: Event) {
        if let Some(running) = &mut self.running {
            running.shards.threads[number].inbox.push(event);
        }
        self.schedule_run(context, number);
    }

    /// Schedules a shard's next run. Where there are several, one sometimes lags behind the others.
    fn schedule_run(&mut self, context: &mut Context, number: usize) {
        let Some(running) = &mut self.running else {
            return;
        };
        if !std::mem::replace(&mut running.shards.threads[number].run_scheduled, true) {
            let lag = if self.shard_count > 1 && context.random.chance(LAG_ONE_IN) {
                Duration::from_micros(context.random.below(20_000))
            } else {
                Duration::ZERO
            };
            context.after(RUN_DELAY + lag, self.id, self.life, Work::Run(number));
        }
    }

    /// Sometimes moves one of a shard's groups to another shard, at any point of its work.
    fn maybe_move(&mut self, context: &mut Context, from: usize) {
        let Some(running) = self.running.as_mut().filter(|_| self.shard_count > 1) else {
            return;
        };
        if !context.random.chance(MOVE_ONE_IN) {
            return;
        }
        let groups: Vec<GroupId> = running.shards.threads[from].shard.groups().collect();
        let to = context.random.below(self.shard_count as u64) as usize;
        if let Some(group) = context.random.pick(&groups).copied()
            && running.shards.hand_over(group, to)
        {
            context.report.probe("group_moved_to_another_shard");
            context.detail(format_args!(
                "store {} moves group {group} to shard {to}",
                self.id
            ));
            self.schedule_run(context, to);
        }
    }

    /// Sends messages, dropping those whose destination is unknown.
    pub(super) fn send(
        &self,
        context: &mut Context,
        messages: &[PeerMessage],
    ) -> Result<(), HostError> {
        for message in messages {
            if self.destination(message.to.store).is_none() {
                context.report.probe("message_to_an_unknown_member");
                continue;
            }
            let sent = context.send_message(message);
            sent.map_err(HostError::Violation)?;
        }
        Ok(())
    }

    pub(super) fn poll_liveness(&mut self, context: &mut Context) {
        let now = self.local_time(context);
        let Some(running) = &mut self.running else {
            return;
        };
        let news = running.liveness.poll(now);
        for renewal in news.renewals {
            self.on_renewal(context, renewal)
                .unwrap_or_else(|violation| panic!("{violation}"));
        }
        for (store, change) in news.support {
            self.post(context, Event::Support(store, change));
        }
        for (to, heartbeat) in news.heartbeats {
            if let Some(promise) = heartbeat.promise {
                let (now, clock) = (context.now(), self.computer.clock);
                let checked = context
                    .invariants
                    .support
                    .on_promise(now, self.id, clock, promise);
                checked.unwrap_or_else(|violation| panic!("{violation}"));
            }
            context.send_heartbeat(self.id, to, heartbeat);
        }
        if !news.commits.is_empty() {
            context.report.probe("commit_listed_in_a_heartbeat");
            self.post(context, Event::Committed(news.commits));
        }
        for lost in news.lost {
            self.post(context, Event::StoreLost(lost));
        }
        for fresh in news.fresh {
            self.post(context, Event::StoreFresh(fresh));
        }
    }

    /// Performs the work common to all processes. Stores and placement members handle their
    /// specific work themselves.
    pub(crate) fn work(&mut self, context: &mut Context, work: Work) -> Result<(), HostError> {
        match work {
            Work::Run(number) => self.run(context, number)?,
            Work::Persisted(number, token) => self.on_persisted(context, number, token),
            Work::Tick => {
                self.post(context, Event::Tick);
                self.refresh_followers(context);
                self.poll_liveness(context);
                let tick = self.computer.clock.true_time(self.config.tick);
                context.after(tick, self.id, self.life, Work::Tick);
            }
            Work::Maintenance => {
                context.after(MAINTENANCE_INTERVAL, self.id, self.life, Work::Maintenance);
                self.maintenance(context)?;
            }
            Work::Synced => self.on_synced(context)?,
            Work::RetryLog => self.retry_log(context)?,
            Work::Post(event) => self.post(context, *event),
            Work::ReadMessage(from, message) => self.on_read_message(context, from, *message),
            Work::FetchEntries(request) => self.fetch_entries(context, request),
            Work::FetchValues(fetch) => self.fetch_values(context, fetch),
            Work::Job(job) => self.flush_for(context, job)?,
            Work::JobFlushed(Job::Install(install)) => self.install(context, *install)?,
            Work::JobFlushed(Job::Destroy(destroy)) => self.destroy(context, &destroy)?,
            Work::Report | Work::Timer(_) | Work::Poll => {}
        }
        Ok(())
    }

    /// Runs a shard on all events in its inbox.
    fn run(&mut self, context: &mut Context, number: usize) -> Result<(), HostError> {
        let now = self.local_time(context);
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        let is_stalled = running.shards.is_other_shard_stalled(number);
        let thread = &mut running.shards.threads[number];
        thread.shard.set_store_stalled(is_stalled);
        thread.run_scheduled = false;
        let asked = |event: &Event| matches!(event, Event::Propose(_) | Event::Read(_));
        let lost = |event: &Event| matches!(event, Event::StoreLost(_));
        let was_hibernating = thread.shard.hibernating_count();
        let (is_asked, has_lost) = match was_hibernating {
            0 => (false, false),
            _ => (
                thread.inbox.iter().any(asked),
                thread.inbox.iter().any(lost),
            ),
        };
        let late: Vec<WaiterId> = thread
            .inbox
            .iter()
            .filter_map(|it| expired_waiter(it, now))
            .collect();
        let effects = with_reader(&self.computer.env, running.engine.lsm(), |reader| {
            thread.shard.run_once(&mut thread.inbox, now, reader)
        });
        check_refused(&late, &effects.replies)?;
        if !late.is_empty() {
            context.report.probe("proposal_came_too_late");
        }
        let hibernating = thread.shard.hibernating_count();
        if hibernating > was_hibernating {
            context.report.probe("group_slept");
        } else if hibernating < was_hibernating && has_lost {
            context.report.probe("woken_by_a_lost_store");
        } else if hibernating < was_hibernating && is_asked {
            context.report.probe("woken_by_a_request");
        }
        assert!(
            thread.inbox.is_empty(),
            "the shard left events in its inbox"
        );
        self.execute(context, number, effects)?;
        self.check_progress(context, number)?;
        self.maybe_move(context, number);
        Ok(())
    }

    pub(super) fn execute(
        &mut self,
        context: &mut Context,
        number: usize,
        mut effects: Effects<S::Reply>,
    ) -> Result<(), HostError> {
        let applied = self.applied_as_leader(&effects.observed);
        let withdraws = !effects.withdrawals.is_empty();
        effects.execute(|effect| self.execute_one(context, number, effect))?;
        if let Some(running) = &mut self.running {
            running.shards.threads[number].shard.recycle(effects);
        }
        self.check_acknowledged(context, &applied)?;
        if withdraws {
            self.poll_liveness(context);
        }
        self.start_sync(context)
    }

    fn execute_one(
        &mut self,
        context: &mut Context,
        number: usize,
        effect: Effect<'_, S::Reply>,
    ) -> Result<(), HostError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        match effect {
            Effect::RevokeLease(group) => {
                running.directory.revoke_lease(group);
                running.supported.remove(&group);
                context.invariants.on_lease_released(self.id, group);
            }
            Effect::PublishCommit(progress) => running.directory.publish_commit(progress),
            Effect::PublishApplied(progress) => running.directory.publish_applied(progress),
            Effect::Route(group) => drop(running.shards.moved_groups.insert(group, number)),
            Effect::CountDropped(dropped) => {
                if let DropReason::Refused(StepError::LogShortened { .. }) = dropped.reason {
                    context.report.probe("shorter_log_noticed");
                }
            }
            Effect::Send(messages) => self.send(context, messages.as_slice())?,
            Effect::Write(batch) => {
                let written = self.engine(|running| running.engine.write(batch).map(|_| ()))?;
                assert!(written, "what was applied needs no space");
            }
            Effect::ReportDamage(group, peer, error) => {
                self.check_damaged(context, group, peer, &error)?;
            }
            Effect::Publish(change) => self.on_region_change(context, &change)?,
            Effect::Reply(waiter, outcome) => {
                let read = running.reads.remove(&waiter);
                if let (Some((group, asked)), Outcome::Ok(Answer::Read(grant))) = (read, &outcome) {
                    context.report.probe("read_index");
                    self.check_read(context, group, grant, &asked)?;
                }
                if let Some(running) = &mut self.running {
                    running.outcomes.push((waiter, outcome));
                }
            }
            Effect::GrantLease(lease) => self.on_lease(context, lease)?,
            Effect::Observe(observed) => self
                .on_observed(context, &observed)
                .map_err(HostError::Violation)?,
            Effect::Persist(write) => running.wal_queue.push((number, write)),
            Effect::RetainLog(group, after) => running.engine.spill().retain(group, after),
            Effect::FetchEntries(request) => self.fetch_entries(context, request),
            Effect::FetchValues(fetch) => self.fetch_values(context, fetch),
            Effect::Prefetch(keys) => prefetch(running, &keys),
            // The simulator never requests checksums.
            Effect::Check(_) => {}
            Effect::Discard(handle) => self.discard_snapshot(handle),
            Effect::SendSnapshot(send) => self.send_snapshot(context, *send)?,
            Effect::Install(install) => self.schedule_job(context, Job::Install(Box::new(install))),
            Effect::Destroy(destroy) => {
                context.invariants.on_destroyed(destroy.group, destroy.peer);
                self.schedule_job(context, Job::Destroy(Box::new(destroy)));
            }
            Effect::Flush => running.flush_wanted = true,
            Effect::Post(message) => {
                self.count_overtaken_merges(context, &message);
                self.post(context, Event::Local(message));
            }
            Effect::Watch(stores) => {
                assert!(
                    !stores.contains(&self.id),
                    "M12: store {} watches itself",
                    self.id
                );
                let now = self.computer.clock.local(context.now());
                running.liveness.set_watched(number, stores, now);
            }
            Effect::WantSupport(stores) => running.liveness.want_support(number, stores),
            Effect::ListCommits(commits) => running.liveness.list_commits(commits),
            Effect::Withdraw(epoch) => {
                context.report.probe("support_withdrawn_for_a_peer");
                running
                    .liveness
                    .withdraw_support(epoch, self.computer.clock.local(context.now()));
            }
        }
        Ok(())
    }

    /// Checks that a peer that reports itself as damaged has a reason to (D6).
    fn check_damaged(
        &self,
        context: &mut Context,
        group: GroupId,
        peer: PeerId,
        error: &ReadError,
    ) -> Result<(), HostError> {
        // All reads fail on a crashed machine, so this report means nothing.
        if self.computer.env.is_stopped() {
            return Err(HostError::Crashed);
        }
        // Rot stops a peer whose read fails. Its log is whole, so it may vote after a restart.
        if self.computer.may_rot {
            context.report.probe("replica_met_rot");
            context.trace(format_args!(
                "store {} group {group} stops: {error}",
                self.id
            ));
            return Ok(());
        }
        // A peer without a durable record may have been lost with the damaged log.
        let is_kept = context
            .invariants
            .durable
            .belongs_to_peer(self.id, group, peer);
        let called = self.config.log_was_damaged && !is_kept;
        let known = called || context.invariants.durable.is_damaged(group, peer);
        if self.computer.data_loss.is_none() && !known {
            return Err(HostError::Violation(format!(
                "D6: store {}: peer {peer} of group {group} calls itself damaged: {error}",
                self.id
            )));
        }
        context.report.probe(match group {
            GROUP => "member_damaged",
            _ => "replica_damaged",
        });
        context.trace(format_args!(
            "store {} group {group} peer {peer} damaged: {error}",
            self.id
        ));
        context.invariants.durable.on_damaged(group, peer);
        Ok(())
    }

    /// Schedules a pool job after a random delay.
    fn schedule_job(&mut self, context: &mut Context, job: Job) {
        if self.computer.fails_in_jobs && context.random.chance(2) {
            // Crash during one of the next I/Os, when the job's record is durable or about to be.
            context.report.fault("crash_in_job");
            let ios = context.random.between(1, self.computer.job_ios_max);
            self.computer
                .env
                .crash_at(self.computer.env.io_count() + ios);
        }
        let wait = if context.random.chance(4) {
            Duration::from_micros(context.random.between(1_000, 200_000))
        } else {
            FETCH_DELAY
        };
        context.after(wait, self.id, self.life, Work::Job(job));
    }

    /// Flushes the memtables before a job changes a range, so that the tree remains a prefix of the
    /// applied entries.
    fn flush_for(&mut self, context: &mut Context, job: Job) -> Result<(), HostError> {
        if !self.engine(|running| Ok(running.engine.lsm().flush()?))? {
            context.after(SPACE_WAIT, self.id, self.life, Work::Job(job));
            return Ok(());
        }
        let wait = Duration::from_micros(context.random.below(2_000));
        context.after(wait, self.id, self.life, Work::JobFlushed(job));
        Ok(())
    }

    fn fetch_entries(&mut self, context: &mut Context, request: EntryFetch) {
        let Some(running) = &self.running else {
            return;
        };
        context.report.probe("entries_fetched_from_the_log");
        let read = running.engine.fetch(request.group, &request.fetch);
        let truncated = running.engine.log_reader().truncated(request.group);
        if truncated.is_some_and(|it| it.index >= request.fetch.from)
            && read.as_ref().is_ok_and(|it| !it.is_empty())
        {
            context.report.probe("entries_fetched_from_the_spill");
        }
        let lacks = |error: &tinykv_wal::ReadError| match error {
            tinykv_wal::ReadError::Io(error) => is_shortage(error),
            _ => false,
        };
        // Inject extra failures, because log reads and system call faults are both too rare to
        // coincide.
        if context.random.chance(READ_REFUSED_ONE_IN) || read.as_ref().is_err_and(lacks) {
            context.report.probe("log_read_again");
            let again = Work::FetchEntries(request);
            context.after(SPACE_WAIT, self.id, self.life, again);
            return;
        }
        let entries = read.map_err(|error| ReadError(error.to_string()));
        let event = Event::EntriesFetched { request, entries };
        context.after(FETCH_DELAY, self.id, self.life, Work::Post(Box::new(event)));
    }

    fn fetch_values(&mut self, context: &mut Context, fetch: ValueFetch) {
        let Some(running) = &self.running else {
            return;
        };
        context.report.probe("apply_parked_for_a_value");
        let snapshot = running.engine.lsm().snapshot();
        let values = fetch.read(&snapshot);
        if let Err(LsmError::Io { source }) = &values
            && is_shortage(source)
        {
            context.report.probe("value_read_again");
            let again = Work::FetchValues(fetch);
            context.after(SPACE_WAIT, self.id, self.life, again);
            return;
        }
        let values = values.map_err(|error| ReadError(error.to_string()));
        let event = Event::ValuesFetched {
            group: fetch.group,
            entry: fetch.entry,
            values,
        };
        context.after(FETCH_DELAY, self.id, self.life, Work::Post(Box::new(event)));
    }

    /// Runs an engine operation. Returns `false` if it failed for lack of space or another
    /// transient reason and may be retried.
    pub(super) fn engine(
        &mut self,
        work: impl FnOnce(&mut ProcessState<S>) -> Result<(), EngineError>,
    ) -> Result<bool, HostError> {
        let done = match &mut self.running {
            Some(running) => work(running),
            None => Ok(()),
        };
        match done {
            Ok(()) => Ok(true),
            Err(error) => self.engine_failure(&error).map_or(Ok(false), Err),
        }
    }

    /// Returns a region's data in the tree, for the final comparison of replicas.
    pub(crate) fn content(&self, group: GroupId) -> Option<Content> {
        let running = self.running.as_ref()?;
        let state = running.regions.get(&group)?;
        let snapshot = running.engine.lsm().snapshot();
        let mut pairs = Vec::new();
        for range in S::ranges(&state.region) {
            pairs.extend(read_pairs(&snapshot, &range).ok()?);
        }
        pairs.retain(|(key, value)| S::is_content(state, key, value));
        Some(Content {
            applied: running.engine.applied(group),
            epoch: state.region.epoch,
            pairs,
        })
    }
}

/// Returns the waiter of a proposal whose deadline has passed.
fn expired_waiter(event: &Event, now: Duration) -> Option<WaiterId> {
    match event {
        Event::Propose(proposal) if proposal.deadline <= now => Some(proposal.waiter),
        _ => None,
    }
}

/// Checks that expired proposals were rejected immediately (K4).
fn check_refused<R>(
    late: &[WaiterId],
    replies: &[(WaiterId, Outcome<R>)],
) -> Result<(), HostError> {
    let is_refused = |waiter: &WaiterId| {
        let reply = |(to, outcome): &(WaiterId, Outcome<R>)| {
            to == waiter && matches!(outcome, Outcome::DefinitelyNot(_))
        };
        replies.iter().any(reply)
    };
    match late.iter().find(|waiter| !is_refused(waiter)) {
        Some(waiter) => Err(HostError::Violation(format!(
            "K4: {waiter:?} is not refused, though its deadline had passed"
        ))),
        None => Ok(()),
    }
}

fn prefetch<S: StateMachine>(running: &ProcessState<S>, keys: &[Bytes]) {
    for key in keys {
        // Prefetching is only a hint. The actual read reports any error.
        let _ = running.engine.lsm().snapshot().get(key);
    }
}
