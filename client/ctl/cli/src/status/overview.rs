//! The whole cluster in printable form, with its problems and notes.

use serde::Serialize;
use tinykv_console::output::{Output, format_duration, print_note};
use tinykv_placement::archive::ArchiveSummary;
use tinykv_placement::feeds::Feeds;
use tinykv_placement::integrity::Integrity;
use tinykv_placement::network::Network;
use tinykv_placement::problems::{self, Probe, Probes, Problem, ProblemKind, Verdict};
use tinykv_placement::rules::RuleSummary;
use tinykv_placement::view::StoreState;
use tinykv_proto::placement::OverviewResponse;

use super::backups::Backups;
use super::member::{Member, member_from_proto};
use super::operator::Operator;
use super::region::{Region, region_from_proto};
use super::store::{Store, store_from_proto};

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
