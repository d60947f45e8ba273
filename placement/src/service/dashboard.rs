//! Samples the stores on the leader, and builds the dashboard's events.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};
use tinykv_proto::explain::activity_client::ActivityClient;
use tinykv_proto::explain::process_client::ProcessClient;
use tinykv_proto::explain::{ExamineRequest, SampleRequest};
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::placement::{
    DashboardRequest, DashboardResponse, MemberStanding, OverviewRequest, OverviewResponse,
    StoreStatus,
};
use tinykv_replica::StoreId;
use tinykv_tls::{Channel, Credentials, Recipient};
use tonic::{Request, Status};

use super::{Leader, MapQuery, Service, to_millis};
use crate::archive::ArchiveSummary;
use crate::coordinator::Coordinator;
use crate::feeds::Feeds;
use crate::integrity::Integrity;
use crate::key_spaces::{BoundName, name_bounds};
use crate::monitor::SAMPLE_INTERVAL;
use crate::network::Network;
use crate::problems::{self, Probes, Problem, Verdict};
use crate::rules::RuleSummary;
use crate::schedule::{MoveSpeed, Operator};
use crate::view::StoreState;

/// Timeout for a response from a store or another member.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of samples in one event.
const SAMPLES_MAX: usize = 60;

/// Maximum number of ended operators shown.
const ENDED_MAX: usize = 5;

impl Service {
    /// Samples the cluster periodically while this member is the leader. Never returns.
    pub(crate) async fn monitor(self, credentials: Credentials) {
        let mut channels = BTreeMap::new();
        loop {
            self.group().sleep(SAMPLE_INTERVAL).await;
            if self.sample(&credentials, &mut channels).await.is_none() {
                self.shared.monitor.lock().pause();
                channels.clear();
            }
        }
    }

    /// Returns a connection to the leader, or `None` if this member is the leader.
    pub(crate) async fn remote_leader(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Channel>, Status> {
        let leader = match self.find_leader().await {
            Some(Leader::Local(_)) => return Ok(None),
            Some(Leader::Remote(id)) => self.members().into_iter().find(|it| it.member_id == id.0),
            None => None,
        };
        let channel = leader.and_then(|it| Some(connect(it.client_urls.first()?, credentials)));
        let cluster = self.cluster_id()?;
        channel
            .map(|it| Some(it.to(Recipient::Placement { cluster })))
            .ok_or_else(|| Status::unavailable("the placement driver has no leader"))
    }

    pub(super) async fn dashboard_event(
        &self,
        request: DashboardRequest,
    ) -> Result<DashboardResponse, Status> {
        let (leadership, (overview, problems)) = (
            self.require_leadership().await?,
            self.overview_and_problems().await?,
        );
        let (now_ms, operators) = (
            self.group().time_ms(),
            operators(&leadership.coordinator(), self.group().now()),
        );
        let (feeds, network) = (Feeds::of(&overview), Network::of(&overview));
        let (integrity, rules) = (Integrity::of(&overview), RuleSummary::all(&overview));
        let prefix_names = prefix_names(&rules, &overview);
        let query = serde_json::from_str::<MapQuery>(&request.map_query).ok();
        let map = query.as_ref().map(|query| {
            // Lock order: the state, then the coordinator.
            query.answer(
                &self.group().state().read(),
                &leadership.coordinator(),
                &integrity,
                self.group().now(),
            )
        });
        let verdict = Verdict::new(&overview, &problems);
        let silence_ms_max = overview
            .settings
            .unwrap_or_default()
            .store_disconnected_after_ms;
        let members = Vec::from_iter(self.member_statuses().await.iter().map(|it| {
            let state = match it.standing() {
                _ if it.leads => "leader",
                _ if it.silent_ms > silence_ms_max => "silent",
                MemberStanding::Voting => "follower",
                MemberStanding::Joining => "joining",
                _ => "leaving",
            };
            json!({"name": it.name, "address": it.url, "state": state})
        }));
        let mut monitor = self.shared.monitor.lock();
        let usages = json!(monitor.usages.by_address());
        let archive = ArchiveSummary::of(&overview);
        let (since, backups) = (
            monitor.track_problems(&problems, now_ms).clone(),
            overview.backups.unwrap_or_default(),
        );
        let samples: Vec<_> = monitor
            .samples_after(request.after_ms)
            .take(SAMPLES_MAX)
            .collect();
        let store = query.and_then(|it| it.store).map(StoreId);
        let store_samples = Vec::from_iter(samples.iter().filter_map(|it| it.of_store(store?)));
        let event = json!({
            "now_ms": now_ms,
            "cluster_id": self.cluster_id()?.to_string(),
            "verdict": verdict,
            "problems": problems,
            "map": map,
            "members": members,
            "usages": usages,
            "since_ms": since,
            "regions": overview.regions_total,
            "regions_unavailable": verdict.unavailable,
            "can_forecast": monitor.can_forecast(),
            "replicas": overview.settings.unwrap_or_default().replicas_wanted,
            "backup_age_ms": backups.completed_age_ms,
            "verified_age_ms": backups.verified_age_ms,
            "backup_url": backups.schedule.as_ref().map(|it| &it.url),
            "backup_error": backups.error,
            "archive": archive,
            "stores": overview.stores.iter().filter(|it| StoreState::from_name(&it.state) != StoreState::Tombstone).map(store_to_json).collect::<Vec<_>>(),
            "operators": operators,
            "feeds": feeds,
            "integrity": integrity,
            "network": network,
            "rules": rules,
            "prefix_names": prefix_names,
            "samples": samples,
            "store_samples": store_samples,
        });
        Ok(DashboardResponse {
            json: event.to_string(),
            last_ms: samples.last().map_or(request.after_ms, |it| it.at_ms),
            has_more: samples.len() == SAMPLES_MAX,
        })
    }

    async fn sample(
        &self,
        credentials: &Credentials,
        channels: &mut BTreeMap<String, Channel>,
    ) -> Option<()> {
        let (leadership, (overview, problems)) = (
            self.leader_loop().presumed_leadership()?,
            self.overview_and_problems().await.ok()?,
        );
        let heard = overview
            .stores
            .into_iter()
            .filter(|it| StoreState::from_name(&it.state).is_running());
        let stores: Vec<_> = heard.filter_map(|it| it.store).collect();
        let cluster = self.cluster_id().ok()?;
        let members = overview
            .members
            .iter()
            .filter_map(|it| it.client_urls.first());
        let members = members.map(|url| (url, Recipient::Placement { cluster }));
        let all = stores
            .iter()
            .map(|it| (&it.address, Recipient::store(cluster, it.id)))
            .chain(members);
        let mut earlier = std::mem::take(channels);
        channels.extend(all.map(|(address, recipient)| {
            let channel = earlier
                .remove(address)
                .unwrap_or_else(|| connect(address, credentials));
            (address.clone(), channel.to(recipient))
        }));
        let channels = &*channels;
        let samples = stores.iter().map(|store| async move {
            let mut client = ActivityClient::new(
                channels[&store.address]
                    .clone()
                    .to(Recipient::store(cluster, store.id)),
            );
            let answer = self
                .group()
                .with_timeout(RESPONSE_TIMEOUT, client.sample(SampleRequest {}))
                .await?;
            Some((StoreId(store.id), answer.ok()?.into_inner()))
        });
        let usages = channels.iter().map(|(address, channel)| async move {
            let mut client = ProcessClient::new(channel.clone());
            let answer = self
                .group()
                .with_timeout(RESPONSE_TIMEOUT, client.examine(ExamineRequest::default()))
                .await?;
            Some((address.clone(), answer.ok()?.into_inner()))
        });
        let (answers, usages) = tokio::join!(join_all(samples), join_all(usages));
        self.shared
            .monitor
            .lock()
            .usages
            .record(usages.into_iter().flatten().collect());
        let answers = Vec::from_iter(answers.into_iter().flatten());
        let (settings, now) = (*self.group().state().read().settings(), self.group().now());
        let now_ms = self.group().time_ms();
        leadership.update_coordinator(|coordinator| {
            coordinator.record_blocked_repairs(&settings, now);
            let mut monitor = self.shared.monitor.lock();
            monitor.track_problems(&problems, now_ms);
            monitor.record(coordinator.view(), &answers, now_ms);
        });
        Some(())
    }

    async fn overview_and_problems(&self) -> Result<(OverviewResponse, Vec<Problem>), Status> {
        let overview = self
            .overview(Request::new(OverviewRequest::default()))
            .await?
            .into_inner();
        let (mut problems, settings) = (
            problems::find_all(&overview, &Probes::new()),
            overview.settings.unwrap_or_default(),
        );
        for member in self.member_statuses().await {
            if member.standing() == MemberStanding::Voting
                && member.silent_ms > settings.store_disconnected_after_ms
            {
                problems.push(Problem::silent_member(
                    &member.name,
                    &format!("silent for {} s", member.silent_ms / 1000),
                ));
            }
        }
        Ok((overview, problems))
    }
}

fn connect(address: &str, credentials: &Credentials) -> Channel {
    credentials.channel(address).with_timeout(RESPONSE_TIMEOUT)
}

/// Names the rules' prefixes that are in a key space, such as a database of Redis.
fn prefix_names<'a>(
    rules: &'a [RuleSummary],
    overview: &OverviewResponse,
) -> BTreeMap<&'a str, BoundName> {
    let named = rules.iter().zip(&overview.rules);
    let named = named.filter_map(|(summary, status)| {
        let [name, _] = name_bounds(&status.rule.as_ref()?.prefix, b"");
        Some((summary.prefix.as_str(), name?))
    });
    named.collect()
}

fn store_to_json(status: &StoreStatus) -> Value {
    let store = status.store.clone().unwrap_or_default();
    json!({
        "id": store.id, "address": store.address, "state": status.state, "regions": status.regions,
        "leaders": status.leaders, "free_bytes": status.available_bytes, "capacity_bytes": status.capacity_bytes,
        "disk_bytes": status.disk_bytes, "used_bytes": status.used_bytes,
        "garbage_bytes": status.space.map_or(0, |it| it.garbage_bytes),
        "log_bytes": status.space.map_or(0, |it| it.log_bytes),
        "full_in_ms": status.full_in_ms, "is_full": status.is_out_of_space, "is_needed": status.is_needed,
    })
}

/// Returns the running operators, followed by the most recently ended ones.
fn operators(coordinator: &Coordinator, now: Duration) -> Vec<Value> {
    let shown = |it: &Operator, state: &str, time: Duration| {
        json!({
            "id": it.id, "region": it.region.0, "kind": it.action.name(), "reason": it.reason.to_string(),
            "step": it.remaining_steps().first().map(ToString::to_string), "state": state, "ms": to_millis(time),
            "sentence": it.sentence(),
        })
    };
    let speed = MoveSpeed::of(coordinator.ended_operators());
    let running = coordinator
        .view()
        .operators
        .values()
        .map(|it| shown(it, "running", speed.estimate_end(it).saturating_sub(now)));
    let ended = coordinator.ended_operators().rev().take(ENDED_MAX);
    running
        .chain(ended.map(|it| {
            shown(
                &it.operator,
                &it.ending.to_string(),
                now.saturating_sub(it.ended_at),
            )
        }))
        .collect()
}
