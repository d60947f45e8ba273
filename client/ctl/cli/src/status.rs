//! Fetches the placement driver's cluster overview and converts it to printable values.

mod archive;
mod backups;
pub(crate) mod feeds;
pub(crate) mod integrity;
pub(crate) mod network;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::output::format_duration;
use tinykv_console::output::{Output, print_note};
use tinykv_console::profile::address_from_url;
use tinykv_placement::archive::ArchiveSummary;
use tinykv_placement::feeds::Feeds;
use tinykv_placement::integrity::Integrity;
use tinykv_placement::network::Network;
use tinykv_placement::problems::{self, Probe, Probes, Problem, ProblemKind, Verdict};
use tinykv_placement::rules::RuleSummary;
use tinykv_placement::view::StoreState;
use tinykv_proto::placement::{
    OperatorStatus, OverviewRequest, OverviewResponse, RegionStatus, StoreStatus,
};
use tinykv_proto::{metapb, pdpb};
use tinykv_records::text;

pub(crate) use archive::describe_archive;
pub(crate) use backups::{Backups, describe_parts};

/// The output of `status`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Overview {
    /// Whether the keys are served.
    pub(crate) availability: Verdict,
    /// Whether the cluster has no problems.
    pub(crate) healthy: bool,
    /// Whether the cluster is healthy apart from its data, the places of its replicas, and its backups.
    #[serde(skip)]
    pub(crate) is_started: bool,
    /// The current problems, one sentence each.
    pub(crate) problems: Vec<String>,
    /// A suggested command for each problem.
    pub(crate) commands: Vec<String>,
    /// Notices for the operator that do not affect health, one sentence each.
    pub(crate) notes: Vec<String>,
    pub(crate) cluster_id: u64,
    /// The active cluster version, which limits the formats that processes write and send. The next
    /// field is the highest version that all processes support. 0 if not reported.
    pub(crate) cluster_version: u32,
    pub(crate) cluster_version_possible: u32,
    /// Offset of the placement machine's clock from cluster time; negative if the clock is behind.
    pub(crate) clock_ahead_ms: i64,
    /// The configured number of replicas per region. The next field is the current target, which is
    /// limited by the number of stores.
    pub(crate) replica_count: u32,
    pub(crate) replicas_wanted: u32,
    pub(crate) members: Vec<Member>,
    pub(crate) stores: Vec<Store>,
    pub(crate) regions: u64,
    pub(crate) regions_complete: u64,
    pub(crate) regions_without_majority: u64,
    pub(crate) operators: Vec<Operator>,
    pub(crate) backups: Backups,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) archive: Option<ArchiveSummary>,
    pub(crate) integrity: Integrity,
    pub(crate) network: Network,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) feeds: Option<Feeds>,
    #[serde(skip)]
    pub(crate) region_list: Vec<Region>,
}

/// A placement member.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Member {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) leader: bool,
    /// `up` or `down`, or `None` if the member was not probed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) state: Option<&'static str>,
}

/// The status of a store.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Store {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) state: String,
    /// Milliseconds since the last heartbeat, or `None` if the store has never sent one.
    pub(crate) silent_ms: Option<u64>,
    pub(crate) regions: u32,
    pub(crate) leaders: u32,
    /// Whether leaders are evicted from the store.
    pub(crate) is_evicted: bool,
    /// Slowness from 1 (healthy) to 100 (stuck), or 0 if not reported.
    pub(crate) slow_score: u64,
    /// Maximum number of concurrent peer additions.
    pub(crate) additions_max: u32,
    /// The sum of the next two fields.
    pub(crate) used_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) garbage_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) available_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// Projected time until the disk is full at the recent rate, if within 30 days.
    pub(crate) full_in_ms: Option<u64>,
    pub(crate) version: String,
    pub(crate) labels: Vec<String>,
    /// Whether its disk has no room for writes.
    pub(crate) is_out_of_space: bool,
    /// Whether its flushes or compactions have no room either.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_room: bool,
    /// The error from failing flushes or compactions; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) maintenance_failure: String,
    /// The error of a background task that keeps failing; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) task_failure: String,
    /// Duration of the current disk stall.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stalled_ms: Option<u64>,
    /// The stores that cannot reach this store. The next field is the error that one of them
    /// reported.
    pub(crate) unreachable_from: Vec<u64>,
    pub(crate) unreachable_reason: String,
    /// The highest cluster version that the store supports, or 0 if not reported.
    pub(crate) cluster_version_max: u32,
}

/// The status of a region. Its bounds are routing keys, printed in escaped form.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Region {
    pub(crate) id: u64,
    /// The bounds as bytes.
    #[serde(skip)]
    pub(crate) start: Bytes,
    #[serde(skip)]
    pub(crate) end: Bytes,
    pub(crate) start_key: String,
    /// Empty if the region extends to the end of the key space.
    pub(crate) end_key: String,
    pub(crate) epoch: Epoch,
    pub(crate) leader: Option<Peer>,
    pub(crate) peers: Vec<Peer>,
    pub(crate) pending_peers: Vec<u64>,
    pub(crate) down_peers: Vec<u64>,
    pub(crate) approximate_size: u64,
    pub(crate) approximate_keys: u64,
    pub(crate) complete: bool,
    /// `healthy`, `degraded` or `unavailable`. The next field is the reason why it is not healthy.
    pub(crate) state: String,
    pub(crate) cause: String,
    /// Recent read and write rates.
    pub(crate) read_bytes_per_s: u64,
    pub(crate) read_keys_per_s: u64,
    pub(crate) written_bytes_per_s: u64,
    pub(crate) written_keys_per_s: u64,
}

/// A region's epoch: the counters of its range and membership changes.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Epoch {
    pub(crate) version: u64,
    pub(crate) conf_ver: u64,
}

/// A replica of a region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Peer {
    pub(crate) id: u64,
    pub(crate) store_id: u64,
    pub(crate) role: &'static str,
}

/// A running or finished change to a region.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Operator {
    pub(crate) id: u64,
    pub(crate) region_id: u64,
    pub(crate) kind: String,
    /// `running`, `success`, `timeout` or `cancelled`.
    pub(crate) state: String,
    pub(crate) rule: String,
    pub(crate) reason: String,
    /// All steps, in order.
    pub(crate) steps: Vec<String>,
    /// The current step.
    pub(crate) step: String,
    /// The 0-based index of the current step.
    pub(crate) step_index: u32,
    pub(crate) age_ms: u64,
    /// Maximum running time of the operator.
    pub(crate) timeout_ms: u64,
    /// The reason for failure, if the operator did not succeed.
    pub(crate) outcome: String,
}

impl Operator {
    pub(crate) fn of(status: &OperatorStatus) -> Operator {
        let step = status.steps.get(status.step as usize);
        Operator {
            id: status.id,
            region_id: status.region_id,
            kind: status.kind.clone(),
            state: status.state.clone(),
            rule: status.rule.clone(),
            reason: status.reason.clone(),
            step: step.cloned().unwrap_or_default(),
            steps: status.steps.clone(),
            step_index: status.step,
            age_ms: status.age_ms,
            timeout_ms: status.timeout_ms,
            outcome: status.outcome.clone(),
        }
    }
}

/// Fetches the cluster overview, without the list of regions.
pub(crate) async fn fetch_overview(link: &Link) -> Result<Overview, Failure> {
    Ok(Overview::of(&request_overview(link, false).await?))
}

/// Like [`fetch_overview`], but includes the regions in key order.
pub(crate) async fn overview_with_regions(link: &Link) -> Result<Overview, Failure> {
    let answer = request_regions(link, &Bytes::new(), u32::MAX).await?;
    Ok(Overview::of(&answer))
}

/// Fetches the overview with a few hundred regions, beginning with the one that contains `start`.
pub(crate) async fn request_page(link: &Link, start: &Bytes) -> Result<OverviewResponse, Failure> {
    const PAGE_REGIONS: u32 = 256;
    request_regions(link, start, PAGE_REGIONS).await
}

/// Fetches the overview with up to `count` regions from `start` on, in as many responses as that takes.
async fn request_regions(
    link: &Link,
    start: &Bytes,
    count: u32,
) -> Result<OverviewResponse, Failure> {
    let request = |start: &Bytes, limit| OverviewRequest {
        with_regions: true,
        start_key: start.clone(),
        limit,
        ..OverviewRequest::default()
    };
    let mut answer = link.call_until_answered(request(start, count)).await?;
    let (regions, mut start) = (&mut answer.regions, start.clone());
    while let Some(last) = regions.last().and_then(|it| it.region.as_ref())
        && last.end_key > start
        && regions.len() < count as usize
    {
        start = last.end_key.clone();
        let next = request(&start, count - regions.len() as u32);
        let page = link.call_until_answered(next).await?.regions;
        // After a merge, the page begins with keys that are already listed.
        if let Some(first) = page.first().and_then(|it| it.region.as_ref()) {
            let kept = regions.partition_point(|it| {
                it.region
                    .as_ref()
                    .is_some_and(|it| it.start_key < first.start_key)
            });
            regions.truncate(kept);
        }
        regions.extend(page);
    }
    Ok(answer)
}

pub(crate) async fn request_overview(
    link: &Link,
    with_regions: bool,
) -> Result<OverviewResponse, Failure> {
    let request = OverviewRequest {
        with_regions,
        ..OverviewRequest::default()
    };
    Ok(link.call_until_answered(request).await?)
}

impl Overview {
    pub(crate) fn of(answer: &OverviewResponse) -> Overview {
        Overview::with_probes(answer, &Probes::new())
    }

    pub(crate) fn with_probes(answer: &OverviewResponse, probes: &Probes) -> Overview {
        let settings = answer.settings.unwrap_or_default();
        let stores: Vec<Store> = answer.stores.iter().map(store_from_proto).collect();
        let region_list: Vec<Region> = answer.regions.iter().map(region_from_proto).collect();
        let problems = problems::find_all(answer, probes);
        let network = Network::of(answer);
        let integrity = Integrity::of(answer);
        Overview {
            availability: Verdict::new(answer, &problems),
            healthy: problems.is_empty(),
            is_started: problems.iter().all(Problem::is_about_data),
            problems: problems.iter().map(|it| it.text.clone()).collect(),
            commands: problems.into_iter().map(|it| it.command).collect(),
            notes: [
                &notes(answer)[..],
                &network.zone_warnings,
                &network.link_warnings,
                &network.refusals,
                &integrity.warnings,
            ]
            .concat(),
            network,
            integrity,
            cluster_version: answer.cluster_version,
            cluster_version_possible: answer.cluster_version_possible,
            clock_ahead_ms: answer.clock_ahead_ms,
            cluster_id: answer.header.as_ref().map_or(0, |header| header.cluster_id),
            replica_count: settings.replica_count,
            replicas_wanted: settings.replicas_wanted,
            members: answer
                .members
                .iter()
                .map(|m| member_from_proto(m, answer.leader_member_id))
                .collect(),
            stores,
            regions: answer.regions_total,
            regions_complete: answer.regions_complete,
            regions_without_majority: answer.regions_without_majority,
            operators: answer.operators.iter().map(Operator::of).collect(),
            archive: ArchiveSummary::of(answer),
            backups: Backups::of(answer.backups.clone()),
            feeds: Feeds::of(answer),
            region_list,
        }
    }

    /// Records each member's probe result, and adds a problem for each member that is not ready.
    pub(crate) fn apply_probes(&mut self, probed: Vec<Probe>) {
        for (member, probed) in self.members.iter_mut().zip(probed) {
            member.state = Some(if matches!(probed, Probe::Silent(_)) {
                "down"
            } else {
                "up"
            });
            let Problem { text, command, .. } = match probed {
                Probe::Ready => continue,
                Probe::Silent(cause) => {
                    Problem::silent_member(&member.name, &format!("{}: {cause}", member.address))
                }
                Probe::NotReady(reason) => Problem::new(
                    ProblemKind::Member,
                    format!("placement member {} is not ready: {reason}", member.name),
                    "member list",
                ),
            };
            self.problems.push(text);
            self.commands.push(command);
        }
        self.healthy = self.problems.is_empty();
    }

    /// Precedes a table with the verdict on standard error, unless all regions are healthy.
    pub(crate) fn warn_before(&self, output: Output) {
        if output == Output::Table && self.availability.degraded + self.availability.unavailable > 0
        {
            print_note(&format!(
                "{}; see `tinykv-ctl status`",
                self.availability.text
            ));
        }
    }

    pub(crate) fn is_healthy(&self) -> bool {
        self.healthy
    }

    /// Returns whether the listed regions cover the key space without gaps.
    pub(crate) fn has_all_keys(&self) -> bool {
        let end = self.region_list.iter().try_fold(&[][..], |end, next| {
            (next.start == end).then_some(&next.end[..])
        });
        end.is_some_and(|end| end.is_empty() || (self.region_list.len() as u64) < self.regions)
    }

    pub(crate) fn stores_up(&self) -> usize {
        self.stores
            .iter()
            .filter(|store| StoreState::from_name(&store.state) == StoreState::Up)
            .count()
    }

    /// Returns a summary for messages, as in "3 of 3 stores up, 2 of 6 regions have their 3
    /// replicas".
    pub(crate) fn one_line(&self) -> String {
        format!(
            "{} of {} stores up, {} of {} regions have their {} replicas",
            self.stores_up(),
            self.stores.len(),
            self.regions_complete,
            self.regions,
            self.replicas_wanted
        )
    }
}

fn notes(answer: &OverviewResponse) -> Vec<String> {
    let pending = RuleSummary::all(answer)
        .into_iter()
        .filter(|it| it.is_possible && !it.is_met);
    let mut notes = Vec::from_iter(
        pending.map(|it| format!("{} is not met at present: {}", it.name, it.state)),
    );
    notes.extend(answer.collection_delays.iter().map(|it| {
        format!(
            "{} keeps old versions for {} beyond gc_life_ms: see `tinykv-ctl txn gc`",
            it.holder,
            format_duration(it.delay_ms)
        )
    }));
    let possible = answer.cluster_version_possible;
    if possible > answer.cluster_version {
        notes.push(format!(
            "the cluster version is {}, and all processes support version {possible}: \
             `tinykv-ctl config set cluster_version {possible}` raises it; after that, older \
             releases cannot be started again",
            answer.cluster_version
        ));
    }
    if answer.clock_ahead_ms != 0 {
        let seconds = answer.clock_ahead_ms.unsigned_abs() as f64 / 1e3;
        let (is_ahead, pace) = if answer.clock_ahead_ms > 0 {
            ("ahead of", "faster")
        } else {
            ("behind", "slower")
        };
        notes.push(format!(
            "the clock of the placement leader is {seconds:.1} s {is_ahead} the cluster time, which \
             runs slightly {pace} until they agree: correct the clock if it is wrong"
        ));
    }
    notes
}

fn member_from_proto(member: &pdpb::Member, leader: u64) -> Member {
    Member {
        id: member.member_id,
        name: member.name.clone(),
        address: member
            .client_urls
            .first()
            .map_or_else(String::new, |url| address_from_url(url)),
        leader: member.member_id == leader,
        state: None,
    }
}

fn store_from_proto(status: &StoreStatus) -> Store {
    let store = status.store.clone().unwrap_or_default();
    let space = status.space.unwrap_or_default();
    Store {
        id: store.id,
        address: store.address,
        state: status.state.clone(),
        silent_ms: status.silent_ms,
        regions: status.regions,
        leaders: status.leaders,
        is_evicted: status.is_evicted,
        slow_score: status.slow_score,
        additions_max: status.additions_max,
        used_bytes: status.used_bytes,
        live_bytes: status.used_bytes.saturating_sub(space.garbage_bytes),
        garbage_bytes: space.garbage_bytes,
        log_bytes: space.log_bytes,
        available_bytes: status.available_bytes,
        capacity_bytes: status.capacity_bytes,
        full_in_ms: status.full_in_ms,
        version: store.version,
        labels: store
            .labels
            .iter()
            .map(|label| format!("{}={}", label.key, label.value))
            .collect(),
        is_out_of_space: status.is_out_of_space,
        lacks_room: space.lacks_room,
        maintenance_failure: status.maintenance_failure.clone(),
        task_failure: status.task_failure.clone(),
        stalled_ms: status.stalled_ms,
        unreachable_from: status.unreachable_from.clone(),
        unreachable_reason: status.unreachable_reason.clone(),
        cluster_version_max: status.cluster_version_max,
    }
}

fn region_from_proto(status: &RegionStatus) -> Region {
    let region = status.region.clone().unwrap_or_default();
    let epoch = region.region_epoch.unwrap_or_default();
    Region {
        id: region.id,
        start: region.start_key.clone(),
        end: region.end_key.clone(),
        start_key: text::escaped(&region.start_key),
        end_key: text::escaped(&region.end_key),
        epoch: Epoch {
            version: epoch.version,
            conf_ver: epoch.conf_ver,
        },
        leader: status.leader.as_ref().map(peer_from_proto),
        peers: region.peers.iter().map(peer_from_proto).collect(),
        pending_peers: status.pending_peers.iter().map(|peer| peer.id).collect(),
        down_peers: status
            .down_peers
            .iter()
            .filter_map(|stats| stats.peer.as_ref().map(|peer| peer.id))
            .collect(),
        approximate_size: status.approximate_size,
        approximate_keys: status.approximate_keys,
        complete: status.complete,
        state: match status.state.as_str() {
            // The placement of an older release does not classify regions.
            "" if status.complete => "healthy",
            "" if status.leader.is_none() || status.is_unavailable => "unavailable",
            "" => "degraded",
            state => state,
        }
        .to_owned(),
        cause: status.cause.clone(),
        read_bytes_per_s: status.read_bytes_per_s,
        read_keys_per_s: status.read_keys_per_s,
        written_bytes_per_s: status.written_bytes_per_s,
        written_keys_per_s: status.written_keys_per_s,
    }
}

fn peer_from_proto(peer: &metapb::Peer) -> Peer {
    let role = match metapb::PeerRole::try_from(peer.role) {
        Ok(metapb::PeerRole::Voter) => "voter",
        Ok(metapb::PeerRole::Learner) => "learner",
        Ok(metapb::PeerRole::IncomingVoter) => "incoming_voter",
        Ok(metapb::PeerRole::DemotingVoter) => "demoting_voter",
        Err(_) => "unknown",
    };
    Peer {
        id: peer.id,
        store_id: peer.store_id,
        role,
    }
}

impl Region {
    /// Formats the stores of the region's peers, as in `1* 2 3 4(learner)`. A star marks the
    /// leader.
    pub(crate) fn peers_line(&self) -> String {
        let mut peers = self.peers.clone();
        peers.sort_by_key(|peer| peer.store_id);
        let word = |peer: &Peer| {
            let star = match &self.leader {
                Some(leader) if leader.id == peer.id => "*",
                _ => "",
            };
            match peer.role {
                "voter" => format!("{}{star}", peer.store_id),
                role => format!("{}{star}({role})", peer.store_id),
            }
        };
        peers.iter().map(word).collect::<Vec<_>>().join(" ")
    }
}

#[cfg(test)]
mod tests;
