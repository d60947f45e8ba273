//! Sends heartbeats for the regions that this store leads, and executes the orders returned.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tinykv_keys::KeyView;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::{metapb, pdpb};
use tinykv_raft::{GroupId, PeerId, Role};
use tinykv_replica::{
    AdminAction, AdminCommand, GroupStatus, Outcome, PeerRole, Region, RegionEpoch, RegionState,
};
use tokio::sync::mpsc;

use super::flows::FlowBaseline;
use super::order::{Order, OrderError, Task, parse_order};
use super::schedule::{ActivityLevel, DueTimes};
use crate::context::convert::region_to_proto;
use crate::context::platform::Orders;
use crate::regions::RegionsContext;
use crate::regions::splitting::sizes::bytes_written;
use crate::regions::splitting::{SplitPoints, SplitReason};

/// Maximum number of queued heartbeats. Further ones are sent later.
const QUEUE_MAX: usize = 1024;
/// Minimum interval between two checks for due heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of regions in one status query to the shards.
const REGIONS_AT_ONCE: usize = 128;

/// Reports regions until the store stops. A broken stream is reopened to the current placement
/// leader.
pub(crate) async fn run(context: RegionsContext) {
    let mut reporter = Reporter {
        due: DueTimes::default(),
        last_order_at: BTreeMap::new(),
        reported: BTreeMap::new(),
        context,
    };
    while !reporter.context.stop.is_requested() {
        let (heartbeats, stream) = mpsc::channel(QUEUE_MAX);
        // Queue the first heartbeats before opening the stream, because a server may wait for one
        // before it responds.
        reporter.mark_all_due();
        reporter.send_due(&heartbeats).await;
        let platform = Arc::clone(&reporter.context.platform);
        let opened = tokio::select! {
            biased;
            () = reporter.context.stop.requested() => return,
            opened = platform.region_heartbeats(stream) => opened,
        };
        match opened {
            Ok(orders) => reporter.report(&heartbeats, orders).await,
            Err(error) => tracing::debug!("cannot open the stream of heartbeats: {error}"),
        }
        platform.forget_leader();
        tokio::select! {
            biased;
            () = reporter.context.stop.requested() => {}
            () = platform.sleep(POLL_INTERVAL) => {}
        }
    }
}

struct Reporter {
    context: RegionsContext,
    /// The time of the next heartbeat of each region led here.
    due: DueTimes,
    /// The time at which each region last received an order.
    last_order_at: BTreeMap<GroupId, Duration>,
    /// The last reported traffic of each region led here.
    reported: BTreeMap<GroupId, FlowBaseline>,
}

type Heartbeats = mpsc::Sender<pdpb::RegionHeartbeatRequest>;

/// The result of trying to send a heartbeat.
enum SendOutcome {
    /// The heartbeat was queued, and the next one is due at this time.
    Queued(Duration),
    /// No heartbeat was sent, because this store does not lead the region.
    NotLedHere,
    /// The stream is full or broken.
    NoRoom,
}

/// The source of an admin action.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// An order of placement, which limits how often it repeats one.
    Order,
    /// The sending of a heartbeat. Each heartbeat repeats the action until it succeeds.
    Heartbeat,
}

impl Reporter {
    fn mark_all_due(&mut self) {
        for entry in self.context.platform.directory().all() {
            self.due.insert(entry.group(), Duration::ZERO);
        }
    }

    /// Serves one stream until it breaks or the store stops.
    async fn report(&mut self, heartbeats: &Heartbeats, mut orders: Orders) {
        loop {
            let patience = self.until_due();
            let platform = Arc::clone(&self.context.platform);
            tokio::select! {
                biased;
                () = self.context.stop.requested() => return,
                order = orders.next() => match order {
                    Some(Ok(response)) => self.on_response(&response),
                    None => return,
                    Some(Err(status)) => {
                        tracing::debug!("the stream of heartbeats broke: {}", status.message());
                        return;
                    }
                },
                () = self.context.changed_regions.wait_for_change() => {
                    for group in self.context.changed_regions.take() {
                        self.due.insert(group, Duration::ZERO);
                    }
                    self.send_due(heartbeats).await;
                }
                () = platform.sleep(patience) => self.send_due(heartbeats).await,
            }
            if heartbeats.is_closed() {
                return;
            }
        }
    }

    /// Returns the time until the next heartbeat is due.
    fn until_due(&self) -> Duration {
        let now = self.context.platform.now();
        let next = self.due.iter().next().map(|(at, _)| at);
        let wait = next.map_or(Duration::MAX, |at| at.saturating_sub(now));
        wait.max(POLL_INTERVAL)
    }

    /// Sends the due heartbeats while the stream has room. After a start all regions are due, and each
    /// change calls this, so its cost must not depend on those that stay due.
    async fn send_due(&mut self, heartbeats: &Heartbeats) {
        let now = self.context.platform.now();
        loop {
            // A heartbeat that is sent becomes due only after `now`.
            let due = self.due.iter().take_while(|(at, _)| *at <= now);
            let count = REGIONS_AT_ONCE.min(heartbeats.capacity());
            let groups: Vec<GroupId> = due.take(count).map(|(_, group)| group).collect();
            if groups.is_empty() {
                return;
            }
            let mut statuses = self.context.platform.statuses_of(&groups).await;
            for group in &groups {
                let status = statuses.remove(group);
                match self.send(*group, status, now, heartbeats) {
                    SendOutcome::Queued(at) => self.due.insert(*group, at),
                    SendOutcome::NotLedHere => self.due.remove(*group),
                    // The heartbeat remains due.
                    SendOutcome::NoRoom => return,
                };
            }
        }
    }

    fn send(
        &mut self,
        group: GroupId,
        status: Option<GroupStatus>,
        now: Duration,
        heartbeats: &Heartbeats,
    ) -> SendOutcome {
        let Some(status) = status.filter(|status| status.raft.role == Role::Leader) else {
            self.last_order_at.remove(&group);
            self.reported.remove(&group);
            self.context.sizes.forget(group);
            return SendOutcome::NotLedHere;
        };
        let Some(mut heartbeat) = self.heartbeat(&status) else {
            return SendOutcome::NotLedHere;
        };
        let baseline = self.report_flow(group, now, &mut heartbeat);
        if heartbeats.try_send(heartbeat).is_err() {
            return SendOutcome::NoRoom;
        }
        self.reported.insert(group, baseline);
        self.open_if_complete(&status);
        let after_order = self.context.intervals.order_time_max / 2;
        let ordered = self.last_order_at.get(&group);
        let is_ordered = ordered.is_some_and(|at| now < *at + after_order);
        let rhythm = match is_ordered || is_in_progress(&status, self.context.intervals.down_after)
        {
            true => ActivityLevel::InProgress,
            false if !status.pending_peers.is_empty() => ActivityLevel::AwaitsDownPeers,
            false if self.context.flows.is_busy(group) => ActivityLevel::Busy,
            false => ActivityLevel::Idle,
        };
        SendOutcome::Queued(rhythm.next_heartbeat(group, now, &self.context.intervals))
    }

    fn heartbeat(&self, status: &GroupStatus) -> Option<pdpb::RegionHeartbeatRequest> {
        let region = &status.state.as_ref()?.region;
        let contents = self.context.sizes.contents(
            self.context.platform.lsm(),
            region,
            bytes_written(self.context.platform.as_ref(), region.id),
        );
        let mut heartbeat = heartbeat(status, region, self.context.intervals.down_after)?;
        heartbeat.approximate_size = contents.bytes;
        heartbeat.set_split_refusal(self.context.splitter.take_refusal(region.id));
        heartbeat.approximate_keys = contents.entries;
        Some(heartbeat)
    }

    /// Adds the region's traffic to a heartbeat. Returns the state to record once the heartbeat is
    /// sent.
    fn report_flow(
        &self,
        group: GroupId,
        now: Duration,
        heartbeat: &mut pdpb::RegionHeartbeatRequest,
    ) -> FlowBaseline {
        let mut baseline = self.reported.get(&group).copied().unwrap_or_default();
        let Some(entry) = self.context.platform.directory().group(group) else {
            return baseline;
        };
        let epoch = heartbeat.region.as_ref().and_then(|it| it.region_epoch);
        baseline.set_version(epoch.map_or(0, |it| it.version));
        let flow = entry.traffic().flow();
        let delta = baseline.unreported(flow, now);
        if let Some(delta) = delta {
            heartbeat.bytes_written = delta.flow.bytes_written;
            heartbeat.keys_written = delta.flow.keys_written;
            heartbeat.bytes_read = delta.flow.bytes_read;
            heartbeat.keys_read = delta.flow.keys_read;
            heartbeat.interval = Some(delta.to_proto(self.context.platform.env().wall_clock()));
            heartbeat.interval_ms = u64::try_from(delta.time.as_millis()).unwrap_or(u64::MAX);
        }
        if delta.is_some() || baseline.is_new() {
            baseline.mark_reported(flow, now);
        }
        baseline
    }

    fn on_response(&mut self, response: &pdpb::RegionHeartbeatResponse) {
        let group = GroupId(response.region_id);
        let entry = self.context.platform.directory().group(group);
        let view = entry.as_ref().map(|entry| entry.view());
        let state = view.as_ref().and_then(|view| view.state.as_deref());
        let neighbour = |group| {
            let view = self.context.platform.directory().group(group)?.view();
            Some(view.state.as_deref()?.region.clone())
        };
        match parse_order(response, state.map(|state| &state.region), neighbour) {
            Ok(None) => {}
            Ok(Some(order)) => {
                let now = self.context.platform.now();
                self.last_order_at.insert(group, now);
                self.execute(order);
            }
            Err(OrderError::HeartbeatRefused(reason)) => {
                tracing::debug!(%group, "placement refused a heartbeat: {reason}");
                self.context.changed_regions.mark_refused(group);
            }
            Err(reason) => tracing::warn!(%group, "an order cannot be carried out: {reason}"),
        }
    }

    fn execute(&self, order: Order) {
        let Order { group, task } = order;
        match task {
            Task::Admin(action) => self.run_admin_action(group, action, Origin::Order),
            Task::Split { epoch, places } => self.split(group, epoch, places),
        }
    }

    fn split(&self, group: GroupId, epoch: RegionEpoch, places: SplitPoints) {
        let splitter = Arc::clone(&self.context.splitter);
        let split = async move {
            let split = splitter.split(group, Some(epoch), places, SplitReason::Admin);
            if let Err(problem) = split.await {
                splitter.log_failure(group, &problem);
                splitter.refuse_order(group, &problem);
            }
        };
        self.context.platform.spawn("split", Box::pin(split));
    }

    fn run_admin_action(&self, group: GroupId, action: AdminAction, origin: Origin) {
        let (platform, changed_regions) = (&self.context.platform, &self.context.changed_regions);
        let deadline = platform.now() + self.context.intervals.order_time_max;
        let (node, changed_regions) = (Arc::clone(platform), Arc::clone(changed_regions));
        let order = async move {
            let what = describe(&action);
            let outcome = node.admin(group, action, deadline).await;
            match &outcome {
                Outcome::Ok(_) => tracing::info!(%group, "{what}: done"),
                Outcome::DefinitelyNot(refusal) => {
                    tracing::debug!(%group, ?refusal, "{what}: refused");
                }
                Outcome::Undetermined(doubt) => {
                    tracing::info!(%group, ?doubt, "{what}: may or may not have happened");
                }
            }
            // A failure may last, as during a transfer of leadership. An immediate heartbeat would
            // then repeat its action in a busy loop, so the retry waits for the next one (M18).
            let would_repeat = origin == Origin::Heartbeat && !matches!(outcome, Outcome::Ok(_));
            if !would_repeat || planted(Mutant::FailedOpenReported) {
                changed_regions.mark_changed(group);
            }
        };
        platform.spawn("order", Box::pin(order));
    }

    /// Opens a region for writes once it has as many voters as placement requires (F4).
    fn open_if_complete(&self, status: &GroupStatus) {
        let Some(wanted) = self.context.cluster.wanted_replicas() else {
            return;
        };
        let Some(state) = status
            .state
            .as_ref()
            .filter(|state| may_open(state, wanted))
        else {
            return;
        };
        let action = AdminAction::Command {
            epoch: state.region.epoch,
            command: AdminCommand::Open,
        };
        self.run_admin_action(state.region.id, action, Origin::Heartbeat);
    }
}

fn may_open(state: &RegionState, wanted_replicas: u32) -> bool {
    let voters = state
        .region
        .peers
        .iter()
        .filter(|peer| peer.role == PeerRole::Voter);
    !state.open && voters.count() >= wanted_replicas as usize
}

/// Returns whether the region is changing, or a peer that is not down is catching up.
fn is_in_progress(status: &GroupStatus, down_after: Duration) -> bool {
    let changing = status.state.as_ref().is_some_and(|state| {
        let peers = &state.region.peers;
        let is_frozen = state.merges.freeze().is_some();
        !state.open || is_frozen || peers.iter().any(|peer| peer.role != PeerRole::Voter)
    });
    let is_down = |peer: &PeerId| {
        let mut silences = status.silent.iter();
        silences.any(|(id, silence)| id == peer && *silence >= down_after)
    };
    changing || !status.pending_peers.iter().all(is_down)
}

/// Builds a leader's heartbeat, or returns `None` if the leader is no longer a member of the
/// region. A peer that has been silent for `down_after` is reported as down.
fn heartbeat(
    status: &GroupStatus,
    region: &Region,
    down_after: Duration,
) -> Option<pdpb::RegionHeartbeatRequest> {
    let leader = region.peer(status.peer.id)?;
    let member = |id: &PeerId| region.peer(*id).map(peer_to_proto);
    let down = status
        .silent
        .iter()
        .filter(|(_, silent)| *silent >= down_after);
    let down = down.filter_map(|(id, silent)| {
        Some(pdpb::PeerStats {
            peer: Some(member(id)?),
            down_seconds: silent.as_secs(),
        })
    });
    let lag = status
        .lag
        .and_then(|(peer, bytes)| Some((region.peer(peer)?.store.0, bytes)));
    let (lagging_store, lag_bytes) = lag.unwrap_or_default();
    Some(pdpb::RegionHeartbeatRequest {
        region: region_to_proto(region, KeyView::Stored),
        leader: Some(peer_to_proto(leader)),
        down_peers: down.collect(),
        pending_peers: status
            .pending_peers
            .iter()
            .filter_map(member)
            .collect::<Vec<metapb::Peer>>(),
        lagging_store,
        lag_bytes,
        term: status.raft.hard_state.term.0,
        ..pdpb::RegionHeartbeatRequest::default()
    })
}

fn describe(action: &AdminAction) -> String {
    match action {
        AdminAction::TransferLeader { to: Some(to) } => format!("hand leadership to peer {to}"),
        AdminAction::TransferLeader { to: None } => "hand leadership to any peer".to_owned(),
        AdminAction::ChangePeers { changes, .. } => format!("{changes:?}"),
        AdminAction::Split { keys, .. } => format!("split into {} parts", keys.len() + 1),
        AdminAction::Merge { target, .. } => format!("merge into region {}", target.id),
        AdminAction::Command { command, .. } => format!("{command:?}"),
    }
}
