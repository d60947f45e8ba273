//! The leader's record of which processes are ready for a newer cluster version
//! (`tinykv_process::version`). This module does no I/O.

use std::collections::BTreeMap;
use std::fmt;

use tinykv_process::version::CLUSTER_VERSION_FIRST;
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;

use crate::state::State;

/// Maximum number of obstacles listed in one message.
const LISTED_MAX: usize = 3;

/// A process's report on cluster versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SupportedVersions {
    /// The newest version that its program supports.
    pub known: u32,
    /// The version that a program must support to start on its data directory.
    pub required: u32,
}

impl SupportedVersions {
    /// Converts the values of a message, in which 0 means the first version.
    pub fn from_proto(known: u32, required: u32) -> SupportedVersions {
        SupportedVersions {
            known: known.max(CLUSTER_VERSION_FIRST),
            required: required.max(CLUSTER_VERSION_FIRST),
        }
    }
}

/// A process of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    /// A member of the placement group.
    Member(PeerId),
    /// A store.
    Store(StoreId),
}

/// The version reports received since this leadership started.
#[derive(Debug, Default)]
pub struct VersionReadiness {
    reports: BTreeMap<Process, SupportedVersions>,
    wanted: Option<u32>,
    /// The versions in force in the responses to each store's last two heartbeats, oldest first.
    sent: BTreeMap<StoreId, [u32; 2]>,
}

impl VersionReadiness {
    /// Records a process's report.
    pub fn on_report(&mut self, process: Process, knowledge: SupportedVersions) {
        self.reports.insert(process, knowledge);
    }

    /// Records the version in force that the response to a store's heartbeat carries.
    pub fn on_response(&mut self, store: StoreId, version: u32) {
        let sent = self.sent.entry(store).or_default();
        *sent = [sent[1], version];
    }

    /// Returns whether all stores have sent a heartbeat after a response with `version`. A store adopts
    /// the version between the two, unless that response was lost.
    pub fn is_adopted(&self, state: &State, version: u32) -> bool {
        let has_adopted = |store| self.sent.get(&store).is_some_and(|sent| sent[0] >= version);
        state.present_stores().all(has_adopted)
    }

    /// Discards the report of a process that does not respond.
    pub fn discard_report(&mut self, process: Process) {
        self.reports.remove(&process);
    }

    /// Discards the reports of all stores, so that only running ones have one again.
    pub fn discard_store_reports(&mut self) {
        self.reports
            .retain(|process, _| !matches!(process, Process::Store(_)));
    }

    /// Returns a store's latest report.
    pub fn store_versions(&self, store: StoreId) -> Option<SupportedVersions> {
        self.reports.get(&Process::Store(store)).copied()
    }

    /// Returns the version that data directories should prepare for, or 0 for none.
    pub fn wanted_version(&self) -> u32 {
        self.wanted.unwrap_or(0)
    }

    /// Starts or stops the preparation of data directories for a version.
    pub fn set_wanted(&mut self, version: Option<u32>) {
        self.wanted = version;
    }

    /// Returns the newest version that all processes support, or the active version if some have
    /// not reported.
    pub fn possible_version(&self, state: &State) -> u32 {
        let known = processes(state).map(|process| Some(self.reports.get(&process)?.known));
        let lowest = known.min().flatten().unwrap_or(0);
        lowest.max(state.cluster_version())
    }

    /// Returns a clause that lists the processes not known to support `version`, or `None` if all
    /// support it.
    pub fn why_unsupported(&self, state: &State, version: u32) -> Option<String> {
        self.obstacles(state, |process, knowledge| match knowledge {
            Some(knowledge) if knowledge.known >= version => None,
            Some(knowledge) => Some(format!(
                "{process} runs a release that knows cluster version {} at most",
                knowledge.known
            )),
            None => Some(format!("{process} does not answer")),
        })
    }

    /// Returns a clause that lists the processes whose data directory is not prepared for
    /// `version`. `None` means that no directory can be downgraded to a program without it.
    pub fn why_unprepared(&self, state: &State, version: u32) -> Option<String> {
        self.obstacles(state, |process, knowledge| {
            let is_prepared = knowledge.is_some_and(|knowledge| knowledge.required >= version);
            (!is_prepared).then(|| format!("{process} has not prepared its data directory yet"))
        })
    }

    fn obstacles(
        &self,
        state: &State,
        judge: impl Fn(&DisplayProcess<'_>, Option<&SupportedVersions>) -> Option<String>,
    ) -> Option<String> {
        let mut clauses: Vec<String> = processes(state)
            .filter_map(|process| {
                judge(
                    &DisplayProcess { process, state },
                    self.reports.get(&process),
                )
            })
            .collect();
        let further = clauses.len().saturating_sub(LISTED_MAX);
        clauses.truncate(LISTED_MAX);
        if further > 0 {
            clauses.push(format!("{further} more processes are not ready"));
        }
        (!clauses.is_empty()).then(|| clauses.join("; "))
    }
}

/// Returns all processes that must support the active version.
fn processes(state: &State) -> impl Iterator<Item = Process> {
    let members = state.members().values().filter(|it| !it.is_invited());
    let members = members.map(|it| Process::Member(it.id));
    members.chain(state.present_stores().map(Process::Store))
}

/// Displays a process with its address.
pub(crate) struct DisplayProcess<'s> {
    pub(crate) process: Process,
    pub(crate) state: &'s State,
}

impl fmt::Display for DisplayProcess<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.process {
            Process::Member(id) => match self.state.members().get(&id) {
                Some(member) => {
                    let address = member.url.trim_start_matches("http://");
                    write!(f, "placement member {} at {address}", member.name)
                }
                None => write!(f, "placement member {id}"),
            },
            Process::Store(id) => match self.state.stores().get(&id) {
                Some(store) => write!(f, "store {id} at {}", store.address),
                None => write!(f, "store {id}"),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::state::{Command, MemberRecord, StoreRecord};

    fn state() -> State {
        let mut state = State::default();
        let founded = Command::InitCluster {
            cluster_id: 7,
            version: 1,
        };
        state.apply(founded, &mut Vec::new());
        let register = Command::RegisterMember(MemberRecord {
            id: PeerId(1),
            name: "a".into(),
            url: "http://a:2379".into(),
            incarnation: 1,
            start_number: 1,
            process: 0,
        });
        state.apply(register, &mut Vec::new());
        state.apply(Command::ReserveIds { count: 100 }, &mut Vec::new());
        state
    }

    fn with_stores(mut state: State) -> State {
        let region = tinykv_replica::Region {
            id: tinykv_raft::GroupId(1_050),
            epoch: tinykv_replica::RegionEpoch::FIRST,
            peers: vec![tinykv_replica::Peer::voter(PeerId(1_051), StoreId(1_001))],
            ..tinykv_replica::Region::default()
        };
        let bootstrap = Command::Bootstrap {
            store: StoreRecord::serving(1_001),
            regions: vec![region],
        };
        state.apply(bootstrap, &mut Vec::new());
        state.apply(
            Command::PutStore(StoreRecord::serving(1_002)),
            &mut Vec::new(),
        );
        assert_eq!(state.stores().len(), 2);
        state
    }

    #[test]
    fn a_version_is_possible_once_all_processes_support_it() {
        let state = with_stores(state());
        let mut readiness = VersionReadiness::default();
        let (new, old) = (
            SupportedVersions::from_proto(2, 0),
            SupportedVersions::from_proto(0, 0),
        );
        readiness.on_report(Process::Member(PeerId(1)), new);
        readiness.on_report(Process::Store(StoreId(1_001)), old);
        assert_eq!(readiness.possible_version(&state), 1);
        assert_eq!(
            readiness.why_unsupported(&state, 2).as_deref(),
            Some(
                "store 1001 at a:1001 runs a release that knows cluster version 1 at most; store \
                 1002 at a:1002 does not answer"
            )
        );
        readiness.on_report(Process::Store(StoreId(1_001)), new);
        readiness.on_report(Process::Store(StoreId(1_002)), new);
        assert_eq!(readiness.possible_version(&state), 2);
        assert_eq!(readiness.why_unsupported(&state, 2), None);
        assert_eq!(
            readiness.why_unprepared(&state, 2).as_deref(),
            Some(
                "placement member a at a:2379 has not prepared its data directory yet; store 1001 \
                 at a:1001 has not prepared its data directory yet; store 1002 at a:1002 has not \
                 prepared its data directory yet"
            )
        );
    }

    #[test]
    fn a_version_is_adopted_after_a_further_heartbeat_of_every_store() {
        let (state, mut readiness) = (with_stores(state()), VersionReadiness::default());
        for (store, version) in [(1_001, 2), (1_001, 2), (1_002, 1), (1_002, 2), (1_002, 2)] {
            assert!(!readiness.is_adopted(&state, 2));
            readiness.on_response(StoreId(store), version);
        }
        assert!(readiness.is_adopted(&state, 2));
    }

    #[test]
    fn a_newly_joined_process_blocks_a_version_raise() {
        let mut state = with_stores(state());
        let raise = |members: &[u64], stores: &[u64]| Command::RaiseClusterVersion {
            version: 2,
            members: members.iter().copied().map(PeerId).collect(),
            stores: stores.iter().copied().map(StoreId).collect(),
        };
        for (members, stores) in [(&[][..], &[1_001, 1_002][..]), (&[1], &[1_001])] {
            let mut changes = Vec::new();
            let reply = state.apply(raise(members, stores), &mut changes);
            assert_matches!(reply, crate::state::Reply::Refused(_));
            assert_eq!((state.cluster_version(), changes), (1, Vec::new()));
        }
        state.apply(raise(&[1], &[1_001, 1_002]), &mut Vec::new());
        assert_eq!(state.cluster_version(), 2);
    }
}
