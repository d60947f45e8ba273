//! Calls, and what those do that meet the locks of others: readers, writers and the collector.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use tinykv_transaction::answer::{Answer, Refusal, Secondaries, Status};
use tinykv_transaction::command::CheckStatus;
use tinykv_transaction::record::{Intent, Lock};
use tinykv_transaction::{Command, Timestamp};

use super::mistakes::Mistake;
use super::region::{Entry, Flight, Proposal, Reply};
use super::world::{KEYS, Probe, World};

/// The status of a transaction whose lock the caller has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    /// It is over: committed, or rolled back.
    Over(Option<Timestamp>),
    /// The transaction will commit after the caller's read timestamp.
    Later,
    /// It is alive.
    Alive,
}

impl World {
    /// One request to the leader of a region; `None`: no answer came.
    pub(super) async fn call(&self, region: usize, mut command: Command) -> Option<Reply> {
        let leader = self.state().regions[region].leader;
        let is_deposed = || self.state().regions[region].leader != leader;
        let mut flight = None;
        let mut version = None;
        match &mut command {
            Command::LockKeys(request) if !self.is(Mistake::LockingReadUnnoticed) => {
                // The response reveals the state of the keys, so it counts as a read.
                let keys: Vec<Bytes> = request.keys.iter().map(|(key, _)| key.clone()).collect();
                if self.served(&keys, request.for_update).await != Some(region) {
                    return None;
                }
            }
            Command::CheckStatus(check) => {
                // The transaction's commit will be pushed beyond the caller's read timestamp.
                let drawn = [check.caller, check.now]
                    .into_iter()
                    .filter(|it| it.is_valid());
                let mut state = self.state();
                drawn.for_each(|timestamp| state.regions[region].raise(timestamp));
            }
            Command::Prewrite(request) if request.is_one_phase || request.is_async => {
                let seen = self.synced(region).await?;
                version = Some(seen);
                flight = Some(self.state().regions[region].take_off(request));
                self.pause().await;
            }
            _ => {}
        }
        if is_deposed() {
            return None;
        }
        let entry = Entry::Command(command, version);
        let reply = self.propose(region, entry, flight.clone()).await;
        if let Some(flight) =
            flight.filter(|_| reply.is_none() && self.is(Mistake::LandsWithItsClient))
        {
            flight.has_landed.set(true);
        }
        reply
    }

    /// The version of the region, once its leader knows all that was served before it led.
    async fn synced(&self, region: usize) -> Option<u64> {
        let leader = self.state().regions[region].leader;
        loop {
            let version = self.state().version;
            if self.state().regions[region].synced == Some(version) || self.is(Mistake::NotSynced) {
                return Some(version);
            }
            let drawn = self.draw();
            self.pause().await;
            let mut state = self.state();
            if state.regions[region].leader != leader {
                return None;
            }
            state.regions[region].raise(drawn);
            state.regions[region].synced = Some(version);
        }
    }

    async fn propose(
        &self,
        region: usize,
        entry: Entry,
        flight: Option<Rc<Flight>>,
    ) -> Option<Reply> {
        let leader = self.state().regions[region].leader;
        let reply = Rc::new(RefCell::new(None));
        self.state().regions[region].log.push_back(Proposal {
            entry,
            reply: Rc::clone(&reply),
            flight,
        });
        let patience = [3, 10, 40][self.below(3) as usize];
        for _ in 0..patience {
            if reply.borrow().is_some() {
                // The answer itself may be lost.
                return reply.take().filter(|_| !self.chance(7));
            }
            if self.state().regions[region].leader != leader {
                return None;
            }
            self.pause().await;
        }
        None
    }

    /// Sends a command to all regions that have its keys until each has answered.
    pub(super) async fn insist(&self, command: Command) -> Reply {
        let mut todo: Vec<Bytes> = command.keys().cloned().collect();
        let (mut told, mut locks) = (None, Vec::new());
        while let Some(first) = todo.first() {
            let region = self.state().place[first];
            let part = self.in_region(&todo, region);
            let reply = self.call(region, with_keys(&command, &part)).await;
            self.pause().await;
            let reply = match reply {
                None | Some(Reply::WrongRegion) => continue,
                Some(reply) => reply,
            };
            todo.retain(|key| !part.contains(key));
            match &reply {
                Reply::Done(Answer::Secondaries(Secondaries::Locked(more))) => {
                    locks.extend(more.iter().cloned());
                }
                Reply::Done(Answer::Secondaries(_)) => return reply,
                _ => {}
            }
            if told.is_none() || matches!(reply, Reply::Refused(_)) {
                told = Some(reply);
            }
        }
        match command {
            Command::CheckSecondaries { .. } => {
                Reply::Done(Answer::Secondaries(Secondaries::Locked(locks)))
            }
            _ => told.unwrap_or(Reply::Done(Answer::Done)),
        }
    }

    /// Those of the keys that a region has.
    pub(super) fn in_region(&self, keys: &[Bytes], region: usize) -> Vec<Bytes> {
        let state = self.state();
        let here = keys.iter().filter(|key| state.place[*key] == region);
        here.cloned().collect()
    }

    /// Asks the primary that a lock names.
    async fn ask(&self, lock: &Lock, mut check: CheckStatus) -> Found {
        check.start = lock.start;
        check.primary = lock.primary.clone();
        check.verifies_primary = true;
        let now = check.now;
        let status = match self.insist(Command::CheckStatus(check)).await {
            Reply::Done(Answer::Status(status)) => status,
            Reply::Refused(refusals) => match refusals[0] {
                Refusal::PrimaryMismatch { .. } => return Found::Over(None),
                _ => return Found::Alive,
            },
            other => unreachable!("{other:?}"),
        };
        match status {
            Status::Committed(commit) => Found::Over(Some(commit)),
            Status::RolledBack(_) => Found::Over(None),
            Status::Open { lock, .. } if lock.is_async && lock.is_expired(now) => {
                Found::Over(self.settle(&lock).await)
            }
            Status::Open { is_pushed, .. } => {
                if is_pushed {
                    Found::Later
                } else {
                    Found::Alive
                }
            }
        }
    }

    /// Ends an asynchronous commit whose client is gone: its locks say what it comes to.
    async fn settle(&self, primary: &Lock) -> Option<Timestamp> {
        let start = primary.start;
        let keys = primary.secondaries.clone();
        let asked = self.insist(Command::CheckSecondaries { start, keys }).await;
        let commit = match asked {
            Reply::Done(Answer::Secondaries(Secondaries::Committed(commit))) => Some(commit),
            Reply::Done(Answer::Secondaries(Secondaries::Locked(locks))) => {
                if locks.iter().any(|(_, lock)| !lock.is_async) {
                    return self.decide_at_primary(primary).await;
                }
                let min_commits = locks.iter().map(|(_, lock)| lock.min_commit);
                min_commits.chain([primary.min_commit]).max()
            }
            _ => None,
        };
        let keys = vec![primary.primary.clone()];
        match commit {
            Some(_) => {
                let resolve = Command::Resolve {
                    start,
                    commit,
                    keys,
                };
                self.insist(resolve).await;
                self.hit(Probe::OrphanCommitted);
            }
            None => {
                let refused = self.insist(Command::RollBack { start, keys }).await;
                if let Reply::Refused(refusals) = refused
                    && let Refusal::AlreadyCommitted(commit) = refusals[0]
                {
                    return Some(commit);
                }
                self.hit(Probe::OrphanRolledBack);
            }
        }
        commit
    }

    /// The client had fallen back to two phases, so the primary decides as in any such commit.
    async fn decide_at_primary(&self, lock: &Lock) -> Option<Timestamp> {
        let check = CheckStatus {
            start: lock.start,
            primary: lock.primary.clone(),
            now: Timestamp::MAX,
            rolls_back_missing: true,
            is_forced_sync: true,
            verifies_primary: true,
            ..CheckStatus::default()
        };
        match self.insist(Command::CheckStatus(check)).await {
            Reply::Done(Answer::Status(Status::Committed(commit))) => Some(commit),
            _ => None,
        }
    }

    /// Checks a lock's status at its primary key and resolves the lock accordingly.
    pub(super) async fn resolve(
        &self,
        key: &Bytes,
        lock: &Lock,
        caller: Timestamp,
        now: Timestamp,
    ) -> Found {
        let is_pessimistic = lock.intent == Intent::Pessimistic;
        let check = CheckStatus {
            caller,
            now,
            rolls_back_missing: lock.is_expired(now),
            is_about_pessimistic: is_pessimistic,
            ..CheckStatus::default()
        };
        let found = self.ask(lock, check).await;
        let Found::Over(commit) = found else {
            return found;
        };
        let commit = match commit {
            None if !self.is(Mistake::WishBelieved) => match self.verify(key, lock.start).await {
                Some(Found::Over(commit)) => commit,
                Some(other) => return other,
                None => return found,
            },
            commit => commit,
        };
        let (start, keys) = (lock.start, vec![key.clone()]);
        self.insist(Command::Resolve {
            start,
            commit,
            keys,
        })
        .await;
        found
    }

    /// "Rolled back" may have been said about a pessimistic lock that had only expired. So the store asks
    /// about the lock as it is now; `None`: there is nothing left to do.
    async fn verify(&self, key: &Bytes, start: Timestamp) -> Option<Found> {
        let lock = {
            let state = self.state();
            let region = state.place[key];
            state.regions[region].lock(key)
        };
        self.pause().await;
        let lock = lock.filter(|lock| lock.start == start)?;
        if lock.intent == Intent::Pessimistic {
            let keys = vec![key.clone()];
            let for_update = Timestamp::MAX;
            let unlock = Command::UnlockKeys {
                start,
                for_update,
                keys,
            };
            self.insist(unlock).await;
            return None;
        }
        let check = CheckStatus {
            now: self.draw(),
            rolls_back_missing: true,
            ..CheckStatus::default()
        };
        let found = self.ask(&lock, check).await;
        if found == Found::Alive {
            self.hit(Probe::LockResolvedWhileAlive);
        }
        Some(found)
    }

    /// Resolves what is older than a new safe point, then raises it everywhere.
    pub(super) async fn collect(self: Rc<World>) {
        let back = [3, 2 << 18, 5 << 18][self.below(3) as usize];
        let safe_point = Timestamp(self.draw().0 - back);
        if self.is(Mistake::SafePointTooEarly) {
            self.raise_safe_point(safe_point).await;
        }
        for key in &KEYS {
            while let Some(lock) = self.lock_below(key, safe_point).await {
                self.resolve(key, &lock, Timestamp::ZERO, Timestamp::MAX)
                    .await;
            }
        }
        self.raise_safe_point(safe_point).await;
        self.hit(Probe::Collected);
    }

    /// Returns the lock of a transaction that started before `version`, after waiting for commits
    /// in flight.
    async fn lock_below(&self, key: &Bytes, version: Timestamp) -> Option<Lock> {
        loop {
            let region = self.served(std::slice::from_ref(key), version).await;
            let Some(region) = region else { continue };
            let lock = self.state().regions[region].lock(key);
            return lock.filter(|lock| lock.start <= version);
        }
    }

    async fn raise_safe_point(&self, safe_point: Timestamp) {
        for region in 0..2 {
            while self
                .propose(region, Entry::SafePoint(safe_point), None)
                .await
                .is_none()
            {
                self.pause().await;
            }
        }
    }
}

/// The command for some of its keys.
fn with_keys(command: &Command, part: &[Bytes]) -> Command {
    let mut command = command.clone();
    match &mut command {
        Command::Commit { keys, .. }
        | Command::RollBack { keys, .. }
        | Command::UnlockKeys { keys, .. }
        | Command::CheckSecondaries { keys, .. }
        | Command::Resolve { keys, .. } => *keys = part.to_vec(),
        Command::Prewrite(_)
        | Command::LockKeys(_)
        | Command::Heartbeat { .. }
        | Command::CheckStatus(_) => {}
    }
    command
}
