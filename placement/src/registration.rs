//! How a member comes to take part in the group: it meets the others, is born, and registers. One that
//! joins was told of the others, registers, and is called into life by the leader.
//!
//! [`KnownMembers`] says why. Whatever is refused here is refused for good: the process ends with
//! the exit code of storage, because it is the data directory that may not take part.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tinykv_node::failure::Failure;
use tinykv_node::process::Stop;
use tinykv_node::version::CLUSTER_VERSION_MAX;
use tinykv_raft::PeerId;
use tinykv_replica::Birth;

use crate::group::Group;
use crate::known_members::KnownMembers;
use crate::member_clients::MemberClients;
use crate::state::{MemberRecord, Refusal, Reply};

/// Between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(100);
/// Between two looks whether this member was removed.
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);
/// Rounds after which the log says whom this member waits for.
const ROUNDS_UNTIL_TOLD: u32 = 30;

/// Makes this member take part.
pub(crate) struct Registration {
    pub(crate) member_clients: Arc<MemberClients>,
    pub(crate) known_members: Arc<KnownMembers>,
    pub(crate) group: Group,
    /// Named where it is refused.
    pub(crate) data_dir: PathBuf,
    /// This member.
    pub(crate) record: MemberRecord,
    /// The group's first state, if this member is not born yet.
    pub(crate) birth: Option<Birth>,
    /// Whether it joins, or joined, a group that others founded.
    pub(crate) is_joining: bool,
}

impl Registration {
    /// Works until this member is registered, or until asked to stop.
    ///
    /// # Errors
    /// [`Failure::Storage`] when the data directory may not take part.
    pub(crate) async fn run(mut self, stop: &Stop) -> Result<(), Failure> {
        if !self.has_met_all() && !self.meet_all(stop).await? {
            return Ok(());
        }
        if let Some(birth) = self.birth.take() {
            self.group.platform().create(birth);
        }
        if self.is_joining && !self.known_members.took_part() {
            // Nobody speaks to it before.
            self.register(stop).await?;
        }
        if !self.known_members.took_part() {
            if !self.take_part(stop).await? {
                return Ok(());
            }
            self.follow_cluster_version().await;
            self.known_members
                .remember_taking_part()
                .map_err(|error| cannot_write(&error))?;
        }
        self.register(stop).await?;
        self.watch_for_removal(stop).await
    }

    /// Waits until an entry of the group is applied here. One that joins may be removed before, and
    /// then nobody calls it into life: it asks now and then. False if asked to stop.
    async fn take_part(&self, stop: &Stop) -> Result<bool, Failure> {
        let mut asked_at = self.group.now();
        while self.group.state().read().cluster_id().is_none() {
            if !self.pause(PAUSE, stop).await {
                return Ok(false);
            }
            if self.is_joining && self.group.now() >= asked_at + REMOVAL_PAUSE {
                asked_at = self.group.now();
                self.register(stop).await?;
            }
        }
        Ok(true)
    }

    /// Keeps programs that do not know the version in force from this data directory. One that was
    /// there when it was raised has done so before.
    async fn follow_cluster_version(&self) {
        let in_force = self.group.state().read().cluster_version();
        self.group.platform().prepare_for(in_force).await;
    }

    /// Hears from the leader what time it is, so as to go on with that if it ends.
    async fn hear_time(&self) {
        let known_leader = self.group.known_leader();
        let Some(leader) = known_leader.leader.filter(|_| !known_leader.leads) else {
            return;
        };
        if let Ok(answer) = self.member_clients.greet(leader).await
            && answer.leads
            && answer.time_ms > 0
        {
            let time = Duration::from_millis(answer.time_ms);
            self.group.clock().hear_leader(time, self.group.now());
        }
    }

    /// Looks now and then whether the peer here was removed, which destroys it.
    async fn watch_for_removal(&self, stop: &Stop) -> Result<(), Failure> {
        loop {
            if !self.pause(REMOVAL_PAUSE, stop).await {
                return Ok(());
            }
            if self.was_removed().await && !stop.is_requested() {
                return Err(self.removed());
            }
            if let Some(copied) = self.find_copy() {
                return Err(self.refused(&copied));
            }
            self.follow_cluster_version().await;
            self.hear_time().await;
            if self.is_lost()
                && let Some(Some(refusal)) = self.try_to_register().await
            {
                return Err(self.refused(&refusal));
            }
        }
    }

    /// Waits that long. False if asked to stop.
    async fn pause(&self, time: Duration, stop: &Stop) -> bool {
        tokio::select! {
            biased;
            () = stop.requested() => false,
            () = self.group.sleep(time) => true,
        }
    }

    /// Whether it hears of no leader, or does not know where that is: others may have come and gone while
    /// it was away, and this one with them.
    fn is_lost(&self) -> bool {
        let leader = self.group.known_leader().leader;
        leader.is_none_or(|leader| leader != self.record.id && !self.member_clients.knows(leader))
    }

    /// Whether the peer that took part lives here no more.
    async fn was_removed(&self) -> bool {
        let platform = self.group.platform();
        let is_gone = platform.peer().is_none();
        is_gone && self.known_members.took_part() && platform.status().await.is_none()
    }

    /// Another process was let in since, on a copy of this data directory that was made meanwhile.
    fn find_copy(&self) -> Option<Refusal> {
        let state = self.group.state().read();
        let known = state.members().get(&self.record.id)?;
        let is_copied = known.incarnation == self.record.incarnation
            && !self.group.platform().starts().follows(known.start());
        is_copied.then(|| known.copied())
    }

    fn refused(&self, why: &dyn Display) -> Failure {
        let dir = self.data_dir.display();
        Failure::storage(format!("the data directory {dir} is refused: {why}"))
    }

    fn removed(&self) -> Failure {
        Failure::storage(format!(
            "member {} was removed from the placement group: its data directory may be deleted; to \
             come back it must be added anew, with an empty one",
            self.record.name
        ))
    }

    fn has_met_all(&self) -> bool {
        let mut ids = self.member_clients.ids();
        ids.all(|id| self.known_members.incarnation(id).is_some())
    }

    /// Asks the others who they are until all have answered. False if asked to stop before.
    async fn meet_all(&self, stop: &Stop) -> Result<bool, Failure> {
        let mut met: BTreeMap<PeerId, u64> = BTreeMap::new();
        for round in 1_u32.. {
            let missing: Vec<PeerId> = self
                .member_clients
                .ids()
                .filter(|id| !met.contains_key(id))
                .collect();
            if missing.is_empty() {
                break;
            }
            if round % ROUNDS_UNTIL_TOLD == 0 {
                tracing::warn!(
                    missing = ?missing.iter().map(|id| id.0).collect::<Vec<_>>(),
                    "waiting to meet all members of --initial-cluster: a new member takes part \
                     only once it has met each of the others"
                );
            }
            for id in missing {
                // Not there yet, or gone again: asked again.
                let Ok(answer) = self.member_clients.greet(id).await else {
                    continue;
                };
                self.check_answer(id, answer.asker_incarnation)?;
                met.insert(id, answer.incarnation);
            }
            if met.len() < self.member_clients.ids().count() && !self.pause(PAUSE, stop).await {
                return Ok(false);
            }
        }
        self.known_members
            .remember(met)
            .map_err(|error| cannot_write(&error))?;
        Ok(true)
    }

    /// Whoever knows this member under another incarnation knew it before its directory was lost.
    fn check_answer(&self, other: PeerId, known: u64) -> Result<(), Failure> {
        if known == 0 || known == self.record.incarnation {
            return Ok(());
        }
        Err(Failure::storage(format!(
            "the data directory of member {} is not the one it had when the placement group was \
             founded (member {other} knows incarnation {known:016x}, this is {:016x}): a member \
             that has lost its data may not take part again; bring back its directory",
            self.record.name, self.record.incarnation
        )))
    }

    /// Registers with the leader, whoever that is, once per start.
    async fn register(&self, stop: &Stop) -> Result<(), Failure> {
        loop {
            match self.try_to_register().await {
                Some(None) => {
                    self.group.platform().confirm_start().await;
                    return Ok(());
                }
                Some(Some(refusal)) => return Err(self.refused(&refusal)),
                None => {}
            }
            if !self.pause(PAUSE, stop).await {
                return Ok(());
            }
            if self.was_removed().await {
                return Err(self.removed());
            }
        }
    }

    /// Why this member may not take part, if it may not; `None` if nobody could say.
    async fn try_to_register(&self) -> Option<Option<String>> {
        let known_leader = self.group.known_leader();
        if known_leader.leads {
            let is_leaving = || self.group.state().read().has_removed_member(self.record.id);
            if is_leaving() {
                return Some(None);
            }
            let starts = self.group.platform().starts();
            let command = self
                .group
                .state()
                .read()
                .start_member(self.record.clone(), starts);
            return match self.group.propose(&command, None).await {
                Ok(Reply::Refused(_)) if is_leaving() => Some(None),
                Ok(Reply::Refused(refusal)) => Some(Some(refusal.to_string())),
                Ok(_) => Some(None),
                Err(_) => None,
            };
        }
        // Who has yet to join knows of no leader, or not where it is: one of the others does.
        let candidates = match known_leader.leader {
            Some(leader) if self.member_clients.knows(leader) => BTreeSet::from([leader]),
            _ => self.member_clients.all_ids(),
        };
        let starts = self.group.platform().starts();
        for candidate in candidates {
            match self
                .member_clients
                .register(candidate, &self.record, &starts, CLUSTER_VERSION_MAX)
                .await
            {
                Ok(answer) => {
                    self.known_members.hear(answer.members);
                    return Some(Some(answer.refusal).filter(|why| !why.is_empty()));
                }
                Err(status) => tracing::debug!("not registered yet: {}", status.message()),
            }
        }
        None
    }
}

fn cannot_write(error: &std::io::Error) -> Failure {
    Failure::storage(format!("cannot write whom this member knows: {error}"))
}
