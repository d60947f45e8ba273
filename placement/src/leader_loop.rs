//! The leader's background work.
//!
//! A leadership starts in three steps. First, the cluster gets an id. Second, the timestamp bound
//! is raised and applied, so that it exceeds every timestamp served before. Third, the view is
//! built from the routes. Only then is the leadership published. It ends when this member stops
//! leading in that term. In between, the loop keeps the bound ahead of the clock, plans operators
//! and resends orders.
//!
//! In a cluster that is too old for this program, a leadership that serves no client comes first. It
//! ends once it has raised the cluster version (`raising`).

mod allocation;
mod clock;
mod founding;
mod history;
mod members;
mod preference;
mod raising;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tinykv_process::process::Stop;
use tokio::sync::watch;

use crate::group::{Group, ProposeError};
use crate::leadership::Leadership;
use crate::members::clients::MemberClients;
use crate::platform::PlatformFuture;
use crate::state::{Command, MemberRecord, Reply, StoreLifecycle};
use crate::succession::Succession;
use crate::timestamps::Oracle;

/// The loop's interval while work is in progress.
const TICK: Duration = Duration::from_millis(50);

/// Delay before a waiting call tries again to confirm the leadership.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(15);

/// The loop's interval while idle. New work wakes the loop, so this only serves time-driven work.
/// It is well below the time within which the timestamp bound must be raised.
const IDLE_TICK: Duration = Duration::from_millis(250);

/// A plan is followed by a pause of this multiple of its duration. It blocks heartbeats, and each of those may
/// call for another plan, so without the pause a busy leader would hardly read them.
const PLAN_PAUSE_FACTOR: u32 = 4;

/// The longest such pause. A plan may seem to take long because the process was stopped.
const PLAN_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The delay before the loop's next iteration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    /// The loop runs when it is woken, or after the idle interval.
    Idle,
    /// The loop runs soon, to retry or complete work in progress.
    InProgress,
}

/// The leader loop. Every member has one, even as a follower. See the module documentation.
pub(crate) struct LeaderLoop {
    group: Group,
    /// Clients of the other members, which report their time, labels and versions.
    member_clients: Arc<MemberClients>,
    /// This member's record, registered at the start of each leadership.
    member: MemberRecord,
    /// This member's location.
    pub(crate) labels: BTreeMap<String, String>,
    /// The search for a preferred member in the current leadership.
    preference: parking_lot::Mutex<preference::PreferenceCheck>,
    current: ArcSwapOption<Leadership>,
    /// Detects that placement was rebuilt without this member.
    pub(crate) succession: Arc<Succession>,
    /// Serializes the proposals that reserve ids.
    reserve_ids_lock: tokio::sync::Mutex<()>,
    /// Serializes the proposals that raise the timestamp bound.
    raise_bound_lock: tokio::sync::Mutex<()>,
    /// Whether the wall clock was far from placement's time at the last check.
    clock_differs: AtomicBool,
    /// Incremented when this member's leadership starts or ends, or the known leader changes.
    leader_changes: watch::Sender<u64>,
}

impl LeaderLoop {
    pub(crate) fn new(
        group: Group,
        member: MemberRecord,
        labels: BTreeMap<String, String>,
        member_clients: Arc<MemberClients>,
    ) -> LeaderLoop {
        LeaderLoop {
            group,
            member_clients,
            member,
            labels,
            preference: parking_lot::Mutex::default(),
            current: ArcSwapOption::empty(),
            succession: Arc::default(),
            reserve_ids_lock: tokio::sync::Mutex::new(()),
            raise_bound_lock: tokio::sync::Mutex::new(()),
            clock_differs: AtomicBool::new(false),
            leader_changes: watch::Sender::new(0),
        }
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    /// Returns this member's record.
    pub(crate) fn member(&self) -> &MemberRecord {
        &self.member
    }

    /// Returns this member's leadership if it would serve calls, provided that a majority confirms it.
    pub(crate) fn leadership(&self) -> Option<Arc<Leadership>> {
        let current = self.current.load_full()?;
        (self.group.leads_in(current.term) && !self.succession.is_obsolete()).then_some(current)
    }

    /// Returns this member's leadership, even while it is handed over. Not for answers that only the true
    /// leader may give.
    pub(crate) fn presumed_leadership(&self) -> Option<Arc<Leadership>> {
        let known = self.group.known_leader();
        self.current
            .load_full()
            .filter(|it| known.leads && known.term == it.term)
    }

    /// Returns this member's leadership once it is confirmed, which covers the requests that have arrived by
    /// now. Waits up to `patience` for that, and for an election to finish. Returns `None` immediately if
    /// another member is known to be the leader.
    pub(crate) async fn await_leadership(&self, patience: Duration) -> Option<Arc<Leadership>> {
        let mut turns = self.leader_changes.subscribe();
        let waited = self.group.with_timeout(patience, async {
            loop {
                turns.mark_unchanged();
                if let Some(leadership) = self.leadership()
                    && self.confirm(leadership.term).await
                {
                    return Some(leadership);
                }
                let known_leader = self.group.known_leader();
                if known_leader.leader.is_some() && !known_leader.leads {
                    return None;
                }
                // A transfer can fail, or a majority return, without a notification, so poll as well.
                let turned = turns.changed();
                let _elapsed_or_turned = self.group.with_timeout(CONFIRM_INTERVAL, turned).await;
            }
        });
        waited.await.flatten()
    }

    /// Returns whether this member had no successor when this call began, and its state is not obsolete.
    /// Most handlers contain this future, so it is boxed.
    fn confirm(&self, term: tinykv_raft::Term) -> PlatformFuture<'_, bool> {
        Box::pin(self.succession.confirm(&self.group, term))
    }

    /// Runs the loop until `stop` is requested.
    pub(crate) async fn run(&self, stop: Stop) {
        // Subscribe before the first read, so that no change is missed.
        let mut changes = self.group.platform().watch_peer();
        let mut known_leader = self.group.known_leader();
        let (mut pace, mut next_plan_at) = (Activity::InProgress, Duration::ZERO);
        while !stop.is_requested() {
            tokio::select! {
                biased;
                () = stop.requested() => break,
                () = self.wait_for_work(pace, &mut changes) => {}
            }
            let before = std::mem::replace(&mut known_leader, self.group.known_leader());
            if before != known_leader {
                self.notify_leader_change();
            }
            let current = self.current.load_full();
            pace = match current {
                Some(leadership) if known_leader.leads && known_leader.term == leadership.term => {
                    match leadership.raise() {
                        Some(raise) => self.run_raise(&leadership, raise).await,
                        None => self.run_tick(&leadership, &mut next_plan_at).await,
                    }
                }
                Some(leadership) => {
                    self.end_leadership(&leadership);
                    Activity::InProgress
                }
                None if known_leader.leads => {
                    if let Err(error) = self.begin_leadership(known_leader.term).await {
                        tracing::debug!("leadership has not begun yet: {error}");
                    }
                    Activity::InProgress
                }
                None => Activity::Idle,
            }
        }
        if let Some(leadership) = self.current.load_full() {
            self.end_leadership(&leadership);
        }
    }

    /// Waits until there may be work to do. Waits at least one tick, so that the events within a
    /// tick are handled together.
    async fn wait_for_work(&self, pace: Activity, changes: &mut watch::Receiver<()>) {
        let earliest = self.group.now() + TICK;
        if pace == Activity::Idle {
            let leadership = self.current.load_full();
            let wanted = async {
                match &leadership {
                    Some(leadership) => leadership.wait_for_wakeup().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = wanted => {}
                // The platform lives as long as the loop.
                _ = changes.changed() => {}
                () = self.group.sleep(IDLE_TICK) => {}
            }
        }
        let rest = earliest.saturating_sub(self.group.now());
        if !rest.is_zero() {
            self.group.sleep(rest).await;
        }
    }

    async fn begin_leadership(&self, term: tinykv_raft::Term) -> Result<(), ProposeError> {
        let id = self.maybe_found_cluster(term).await?;
        self.succession.prepare_to_lead(&self.group).await;
        if self.succession.is_in_doubt() {
            return Err(ProposeError::Refused("a store knows a newer state".into()));
        }
        let found_ms = self.group.state().read().timestamp_bound_ms();
        self.start_clock(found_ms).await;
        if self.group.state().read().awaits_raise() {
            let leadership =
                Leadership::for_raise(term, &self.group.state().read(), self.group.now());
            tracing::info!(%term, cluster = id, "this member leads the raise of the cluster version");
            self.publish(leadership);
            return Ok(());
        }
        let now_ms = self.group.time_ms();
        let bound_ms = Oracle::first_bound(found_ms, now_ms);
        // This command must precede the leadership's other changes.
        let begin = Command::BeginLeadership {
            number: self.group.random(),
            bound_ms,
        };
        let Reply::TimestampBound { .. } = self.group.propose(&begin, Some(term)).await? else {
            return Err(ProposeError::Refused("no timestamp bound".into()));
        };
        self.register(term).await?;
        let mut oracle = Oracle::default();
        oracle.begin(term.0, found_ms, now_ms, bound_ms);
        let leadership = {
            let state = self.group.state().read();
            Leadership::new(term, &state, oracle, self.group.now())
        };
        tracing::info!(%term, cluster = id, "this member leads the placement group");
        self.publish(leadership);
        Ok(())
    }

    fn publish(&self, leadership: Leadership) {
        self.current.store(Some(Arc::new(leadership)));
        self.notify_leader_change();
    }

    /// Registers the current start of this member as it becomes leader. A removed member skips this
    /// and still leads if it is elected before its peer is removed, because only the leader can
    /// complete the removal.
    async fn register(&self, term: tinykv_raft::Term) -> Result<(), ProposeError> {
        if self.is_leaving() {
            return Ok(());
        }
        let register = Command::StartMember {
            member: self.member.clone(),
            starts: self.group.platform().starts(),
        };
        match self.group.propose(&register, Some(term)).await? {
            Reply::Refused(refusal) if !self.is_leaving() => {
                tracing::error!("{refusal}");
                Err(ProposeError::Refused(refusal.to_string()))
            }
            _ => Ok(()),
        }
    }

    fn is_leaving(&self) -> bool {
        self.group.state().read().has_removed_member(self.member.id)
    }

    fn end_leadership(&self, leadership: &Leadership) {
        tracing::info!(term = %leadership.term, "this member does not lead any more");
        self.current.store(None);
        *self.preference.lock() = preference::PreferenceCheck::default();
        leadership.oracle.lock().end();
        leadership.ended.cancel();
        self.notify_leader_change();
    }

    fn notify_leader_change(&self) {
        self.leader_changes.send_modify(|turns| *turns += 1);
    }

    async fn run_tick(&self, leadership: &Leadership, next_plan_at: &mut Duration) -> Activity {
        let mut pace = Activity::Idle;
        self.log_clock_skew();
        self.record_clock_lag(leadership).await;
        if let Err(error) = self.raise_bound(leadership).await {
            tracing::debug!("the timestamp bound was not raised: {error}");
            pace = Activity::InProgress;
        }
        pace = pace.max(self.reconcile_members(leadership).await);
        self.maybe_hand_over().await;
        let settings = *self.group.state().read().settings();
        let now = self.group.now();
        leadership.resend_orders(&settings, now);
        self.maybe_raise_safe_point(leadership, &settings, now)
            .await;
        self.retire_drained(leadership, now).await;
        let began_at = self.group.now();
        if began_at < *next_plan_at {
            return Activity::InProgress;
        }
        let decisions = leadership.plan_if_due(&settings, now);
        let ended_at = self.group.now();
        *next_plan_at = ended_at + ((ended_at - began_at) * PLAN_PAUSE_FACTOR).min(PLAN_PAUSE_MAX);
        // One confirmation covers the ids of all these operators.
        if !decisions.is_empty() && !self.confirm(leadership.term).await {
            return Activity::InProgress;
        }
        for decision in decisions {
            let ids = match self.operator_ids(leadership).await {
                Ok(ids) => ids,
                Err(error) => {
                    tracing::debug!("cannot start an operator: {error}");
                    return Activity::InProgress;
                }
            };
            leadership.admit(decision, ids, &settings, self.group.now());
        }
        if leadership.has_work_in_progress(&self.group.state().read()) {
            Activity::InProgress
        } else {
            pace
        }
    }

    /// Marks fully drained stores as tombstones.
    async fn retire_drained(&self, leadership: &Leadership, now: Duration) {
        // Lock order: the state, then the coordinator.
        let drained = leadership.check_drains(&self.group.state().read(), now);
        for store in drained {
            let life = StoreLifecycle::Tombstone;
            let command = Command::SetStoreLife { store, life };
            match self.group.propose(&command, Some(leadership.term)).await {
                Ok(Reply::Done) => tracing::info!(%store, "the store has left the cluster"),
                Ok(other) => tracing::debug!(%store, "the store cannot leave yet: {other:?}"),
                Err(error) => tracing::debug!(%store, "the store has not left yet: {error}"),
            }
            leadership.sync_view(&self.group.state().read());
        }
    }
}
