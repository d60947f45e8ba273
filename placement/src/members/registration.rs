//! A member's entry into the group. A founding member contacts the others, creates its peer and
//! registers. A joining member already knows the others; it registers, and the leader then creates
//! its peer.
//!
//! [`KnownMembers`] explains the reasons. Every rejection here is permanent. The process exits with
//! the storage exit code, because it is the data directory that may not participate.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tinykv_process::failure::Failure;
use tinykv_process::process::Stop;
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};
use tinykv_raft::PeerId;
use tinykv_replica::BirthParams;

use super::clients::MemberClients;
use super::known::KnownMembers;
use super::start::other_owner;
use crate::group::Group;
use crate::state::{Command, MemberRecord, Refusal, Reply};
use crate::succession::Succession;

/// Delay between two rounds of requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks for this member's removal.
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of rounds between two log messages about the wait.
const ROUNDS_PER_LOG: u32 = 30;

/// The task that registers this member with the group.
pub(crate) struct Registration {
    pub(crate) member_clients: Arc<MemberClients>,
    pub(crate) known_members: Arc<KnownMembers>,
    pub(crate) group: Group,
    pub(crate) succession: Arc<Succession>,
    /// The path of the data directory, for error messages.
    pub(crate) data_dir: PathBuf,
    /// This member's record.
    pub(crate) record: MemberRecord,
    /// The group's initial state, if this member has yet to create its peer.
    pub(crate) initial_state: Option<BirthParams>,
    /// Whether this member joins, or has joined, an existing group.
    pub(crate) is_joining: bool,
}

/// The result of one attempt to register.
enum Attempt {
    Accepted,
    /// The member may not participate, for this reason.
    Refused(String),
    /// No member could decide, for this reason.
    Undecided(String),
}

impl Registration {
    /// Registers this member, then watches for its removal until `stop` is requested.
    ///
    /// # Errors
    /// [`Failure::Storage`] if the data directory may not participate in the group.
    pub(crate) async fn run(mut self, stop: &Stop) -> Result<(), Failure> {
        if !self.has_greeted_all() && !self.greet_all(stop).await? {
            return Ok(());
        }
        if let Some(birth) = self.initial_state.take() {
            self.group.platform().create(birth);
        }
        if !self.known_members.has_participated() {
            if !self.await_first_entry(stop).await? {
                return Ok(());
            }
            self.follow_cluster_version().await;
            self.known_members
                .persist_participation()
                .map_err(|error| write_error(&error))?;
        }
        self.register(stop).await?;
        self.watch_for_removal(stop).await
    }

    /// Waits until an entry of the group is applied locally. Returns false if `stop` is requested.
    ///
    /// The others do not contact a joining member until it has registered. It does so periodically,
    /// because it may be removed first and its peer would then never be created.
    async fn await_first_entry(&self, stop: &Stop) -> Result<bool, Failure> {
        let applied = async {
            while self.group.state().read().cluster_id().is_none() {
                self.group.sleep(RETRY_INTERVAL).await;
            }
        };
        let registering = async {
            loop {
                if self.is_joining {
                    self.register(stop).await?;
                }
                if !self.pause(REMOVAL_POLL_INTERVAL, stop).await {
                    return Ok(false);
                }
            }
        };
        // A registration takes effect even if its response is lost with a silent host.
        tokio::select! {
            biased;
            () = applied => Ok(true),
            ended = registering => ended,
        }
    }

    /// Marks the data directory so that it rejects programs without the active cluster version. A
    /// member that was present when the version was raised has already done so.
    async fn follow_cluster_version(&self) {
        let in_force = self.group.state().read().cluster_version();
        self.group.platform().prepare_for(in_force).await;
    }

    /// Fetches the leader's time, so that this member can continue from it if the leader fails.
    async fn fetch_leader_time(&self) {
        let known_leader = self.group.known_leader();
        let Some(leader) = known_leader.leader.filter(|_| !known_leader.leads) else {
            return;
        };
        let asked_at = self.group.now();
        if let Ok(answer) = self.member_clients.greet(leader).await
            && answer.leads
            && answer.time_ms > 0
        {
            self.succession.on_leader_answer(asked_at);
            let time = Duration::from_millis(answer.time_ms);
            self.group.clock().on_leader_time(time, self.group.now());
        }
    }

    /// Periodically checks whether the local peer was removed, which destroys it.
    async fn watch_for_removal(&self, stop: &Stop) -> Result<(), Failure> {
        loop {
            if !self.pause(REMOVAL_POLL_INTERVAL, stop).await {
                return Ok(());
            }
            if self.was_removed().await && !stop.is_requested() {
                return Err(self.removal_failure());
            }
            if let Some(copied) = self.detect_directory_copy() {
                return Err(self.refusal_failure(&copied));
            }
            self.follow_cluster_version().await;
            self.fetch_leader_time().await;
            if self.is_leader_unknown()
                && let Attempt::Refused(refusal) = self.try_to_register().await
            {
                return Err(self.refusal_failure(&refusal));
            }
        }
    }

    /// Sleeps for `time`. Returns false if `stop` is requested.
    async fn pause(&self, time: Duration, stop: &Stop) -> bool {
        tokio::select! {
            biased;
            () = stop.requested() => false,
            () = self.group.sleep(time) => true,
        }
    }

    /// Returns whether the leader or its address is unknown. The membership may have changed while
    /// this member was down, and this member may have been removed.
    fn is_leader_unknown(&self) -> bool {
        let leader = self.group.known_leader().leader;
        leader.is_none_or(|leader| {
            leader != self.record.id && !self.member_clients.has_address(leader)
        })
    }

    /// Returns whether this member has participated in the group and its peer is gone.
    async fn was_removed(&self) -> bool {
        let platform = self.group.platform();
        let is_gone = platform.peer().is_none();
        is_gone && self.known_members.has_participated() && platform.status().await.is_none()
    }

    /// Returns a refusal if another process has since registered with a copy of this data
    /// directory.
    fn detect_directory_copy(&self) -> Option<Refusal> {
        let state = self.group.state().read();
        let known = state.members().get(&self.record.id)?;
        let is_copied = known.incarnation == self.record.incarnation
            && !self.group.platform().starts().follows(known.last_start());
        is_copied.then(|| known.copy_refusal())
    }

    /// Returns the reason for a refusal if the directory has registered under another name.
    fn detect_other_name(&self) -> Option<String> {
        let state = self.group.state().read();
        let known = state.members().get(&self.record.id)?;
        (known.name != self.record.name).then(|| other_owner(&known.name, &self.record.name))
    }

    fn refusal_failure(&self, why: &dyn Display) -> Failure {
        let dir = self.data_dir.display();
        Failure::storage(format!("the data directory {dir} is refused: {why}"))
    }

    fn removal_failure(&self) -> Failure {
        Failure::storage(format!(
            "member {} was removed from the placement group: its data directory may be deleted; \
             to rejoin, it needs an empty data directory",
            self.record.name
        ))
    }

    fn has_greeted_all(&self) -> bool {
        let mut ids = self.member_clients.initial_ids();
        ids.all(|id| self.known_members.incarnation(id).is_some())
    }

    /// Requests the identity of each other member until all have responded. Returns false if `stop`
    /// is requested first.
    async fn greet_all(&self, stop: &Stop) -> Result<bool, Failure> {
        let mut met: BTreeMap<PeerId, u64> = BTreeMap::new();
        for round in 1_u32.. {
            let missing: Vec<PeerId> = self
                .member_clients
                .initial_ids()
                .filter(|id| !met.contains_key(id))
                .collect();
            if missing.is_empty() {
                break;
            }
            if round % ROUNDS_PER_LOG == 0 {
                tracing::warn!(
                    missing = ?missing.iter().map(|id| id.0).collect::<Vec<_>>(),
                    "waiting to meet all members of --initial-cluster: a new member takes part \
                     only once it has met each of the others"
                );
            }
            for id in missing {
                // The member is not up. Retry in the next round.
                let Ok(answer) = self.member_clients.greet(id).await else {
                    continue;
                };
                self.check_incarnation(id, answer.asker_incarnation)?;
                met.insert(id, answer.incarnation);
            }
            if met.len() < self.member_clients.initial_ids().count()
                && !self.pause(RETRY_INTERVAL, stop).await
            {
                return Ok(false);
            }
        }
        self.known_members
            .persist_incarnations(met)
            .map_err(|error| write_error(&error))?;
        Ok(true)
    }

    /// Fails if another member knows this one under a different incarnation, which means that the
    /// original data directory was lost.
    fn check_incarnation(&self, other: PeerId, known: u64) -> Result<(), Failure> {
        if known == 0 || known == self.record.incarnation {
            return Ok(());
        }
        Err(Failure::storage(format!(
            "the data directory of member {} is not the one it had when the placement group was \
             founded (member {other} knows incarnation {known:016x}, this is {:016x}): restore \
             that directory, or empty this one to join as a new member",
            self.record.name, self.record.incarnation
        )))
    }

    /// Registers this start with the current leader, and retries until there is a result.
    async fn register(&self, stop: &Stop) -> Result<(), Failure> {
        let mut round = 0;
        loop {
            round = (round + 1) % ROUNDS_PER_LOG;
            match self.try_to_register().await {
                Attempt::Accepted => {
                    self.group.platform().confirm_start().await;
                    return Ok(());
                }
                Attempt::Refused(refusal) => return Err(self.refusal_failure(&refusal)),
                // The raise logs its own reason for the wait.
                Attempt::Undecided(_) if self.group.state().read().awaits_raise() => {}
                Attempt::Undecided(reason) if round == 0 => tracing::warn!(
                    "this member is not admitted yet ({reason}): start the other members, or check \
                     --initial-cluster and --data-dir"
                ),
                Attempt::Undecided(_) => {}
            }
            if !self.pause(RETRY_INTERVAL, stop).await {
                return Ok(());
            }
            if self.was_removed().await {
                return Err(self.removal_failure());
            }
        }
    }

    /// Makes one attempt to register.
    async fn try_to_register(&self) -> Attempt {
        if let Some(reason) = self.detect_other_name() {
            return Attempt::Refused(reason);
        }
        let known_leader = self.group.known_leader();
        if known_leader.leads {
            let is_leaving = || self.group.state().read().has_removed_member(self.record.id);
            if is_leaving() {
                return Attempt::Accepted;
            }
            // An older member could not decode the command.
            if self.group.state().read().cluster_version() < CLUSTER_VERSION_MIN {
                return Attempt::Undecided("the cluster is not founded or raised yet".to_owned());
            }
            let command = Command::StartMember {
                member: self.record.clone(),
                starts: self.group.platform().starts(),
            };
            return match self.group.propose(&command, None).await {
                Ok(Reply::Refused(_)) if is_leaving() => Attempt::Accepted,
                Ok(Reply::Refused(refusal)) => Attempt::Refused(refusal.to_string()),
                Ok(_) => Attempt::Accepted,
                Err(error) => Attempt::Undecided(error.to_string()),
            };
        }
        // A member that has yet to join may not know the leader or its address, but another member
        // does.
        let candidates = match known_leader.leader {
            Some(leader) if self.member_clients.has_address(leader) => BTreeSet::from([leader]),
            _ => self.member_clients.all_ids(),
        };
        let starts = self.group.platform().starts();
        let mut reason = "the group has no leader".to_owned();
        for candidate in candidates {
            match self
                .member_clients
                .register(candidate, &self.record, &starts, CLUSTER_VERSION_MAX)
                .await
            {
                Ok(answer) => {
                    self.known_members.on_member_list(answer.members);
                    return if answer.refusal.is_empty() {
                        Attempt::Accepted
                    } else {
                        Attempt::Refused(answer.refusal)
                    };
                }
                Err(status) => reason = format!("member {candidate}: {}", status.message()),
            }
        }
        Attempt::Undecided(reason)
    }
}

fn write_error(error: &std::io::Error) -> Failure {
    Failure::storage(format!("cannot persist the known members: {error}")).unless_shortage(error)
}
