//! Clients that write.

use std::rc::Rc;

use bytes::Bytes;
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::{Action, Check, LockKeys, Mutation, Prewrite};
use tinykv_transaction::{Command, Timestamp};

use super::region::Reply;
use super::world::{Probe, World};

/// The commit protocol of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    OnePhase,
    Async,
    TwoPhases,
}

/// The outcome of a transaction's attempt to lock its keys.
enum Locked {
    /// All are there. The commit timestamp of an asynchronous commit.
    All(Mode, Timestamp),
    /// It is over, or its client is gone.
    Over,
}

const TTL_MS: u64 = 2;

impl World {
    /// One transaction of a client, which may die at any time.
    pub(super) async fn transaction(self: Rc<World>) {
        let start = self.draw();
        let acknowledged = self.state().truth.acknowledged_max;
        if start < acknowledged {
            let fault = format!("{start} begins before {acknowledged}, which was acknowledged");
            self.state().fail(fault);
        }
        let count = [1, 1, 2, 2, 3][self.below(5) as usize];
        let keys = self.sample(count);
        for key in self.sample([0, 1, 2][self.below(3) as usize]) {
            if self.read(&key, start).await.is_err() {
                return;
            }
        }
        if self.chance(25) {
            self.scan(start).await;
        }
        if self.chance(30) {
            return self.read_newest(&self.sample(1)[0]).await;
        }
        let mut for_update = Timestamp::ZERO;
        if self.chance(40) {
            match self.reserve(start, &keys).await {
                Some(seen) => for_update = seen,
                None => return,
            }
            self.pauses([0, 5, 60][self.below(3) as usize]).await;
        }
        self.state().truth.seen.insert(start, for_update);
        let dies = self.chance(15);
        let Locked::All(mode, locked_at) = self.prewrite(start, for_update, &keys, dies).await
        else {
            return;
        };
        if mode == Mode::Async {
            self.acknowledge(start, locked_at);
        }
        if dies && self.chance(60) {
            return;
        }
        let commit = match mode {
            Mode::TwoPhases => match self.commit_primary(start, &keys[0]).await {
                Some(commit) => commit,
                None => return,
            },
            _ => locked_at,
        };
        if !dies {
            self.insist(Command::Commit {
                start,
                commit,
                keys,
            })
            .await;
        }
    }

    /// Locks keys one by one, and reads them; the timestamp up to which all were seen.
    async fn reserve(&self, start: Timestamp, keys: &[Bytes]) -> Option<Timestamp> {
        let request = |key: &Bytes, primary: &Bytes, for_update: Timestamp| {
            Command::LockKeys(LockKeys {
                start,
                primary: primary.clone(),
                ttl_ms: TTL_MS,
                for_update,
                min_commit: for_update.next(),
                keys: vec![(key.clone(), None)],
                ..LockKeys::default()
            })
        };
        if self.chance(30) {
            // The client gave up a first request, which had named another primary.
            let primary = &keys[self.below(keys.len() as u64) as usize];
            let region = self.state().place[primary];
            let near = self.in_region(&super::world::KEYS, region);
            let key = &near[self.below(near.len() as u64) as usize];
            let for_update = self.draw();
            self.call(region, request(key, primary, for_update)).await;
        }
        let mut for_update = Timestamp::ZERO;
        for key in keys {
            for_update = self.draw();
            let mut tries = 0;
            loop {
                let region = self.state().place[key];
                match self.call(region, request(key, &keys[0], for_update)).await {
                    Some(Reply::Done(Answer::Reserved(versions))) => {
                        let mut state = self.state();
                        let start = versions[0].as_ref().map(|version| version.start);
                        let read =
                            start.and_then(|it| state.truth.written[&(it, key.clone())].clone());
                        state.truth.reads.push((key.clone(), for_update, read));
                        break;
                    }
                    Some(Reply::Refused(refusals)) => match &refusals[0] {
                        Refusal::Conflict { .. } => for_update = self.draw(),
                        Refusal::Locked { .. } => self.resolve_all(&refusals).await,
                        _ => return None,
                    },
                    _ => {}
                }
                tries += 1;
                if tries > 12 || self.chance(2) {
                    if self.chance(70) {
                        let keys = keys.to_vec();
                        let unlock = Command::UnlockKeys {
                            start,
                            for_update,
                            keys,
                        };
                        self.insist(unlock).await;
                    }
                    return None;
                }
                self.pauses(3).await;
            }
        }
        Some(for_update)
    }

    /// Locks all keys with their new values, region by region.
    async fn prewrite(
        &self,
        start: Timestamp,
        for_update: Timestamp,
        keys: &[Bytes],
        dies: bool,
    ) -> Locked {
        let mutations = self.mutations(start, for_update, keys);
        let mut mode = [Mode::OnePhase, Mode::Async, Mode::TwoPhases][self.below(3) as usize];
        // Some clients fall back to two phases rather than commit late.
        let max_commit = if self.chance(10) {
            start.next()
        } else {
            Timestamp::ZERO
        };
        let mut todo = keys.to_vec();
        let at = self.below(todo.len() as u64) as usize;
        todo.rotate_left(at);
        let mut commit = Timestamp::ZERO;
        for _ in 0..if dies { 4 } else { 60 } {
            let Some(first) = todo.first() else { break };
            let region = self.state().place[first];
            let part = self.in_region(&todo, region);
            if mode == Mode::OnePhase && part.len() < keys.len() {
                mode = [Mode::Async, Mode::TwoPhases][self.below(2) as usize];
            }
            let mine = mutations.iter().filter(|it| part.contains(&it.key));
            let request = Command::Prewrite(Prewrite {
                start,
                primary: keys[0].clone(),
                ttl_ms: TTL_MS,
                size: keys.len() as u64,
                for_update,
                min_commit: start.max(for_update).next(),
                max_commit,
                chosen: Timestamp::ZERO,
                is_one_phase: mode == Mode::OnePhase,
                is_async: mode == Mode::Async,
                secondaries: keys[1..].to_vec(),
                mutations: mine.cloned().collect(),
            });
            if self.chance(20) {
                self.state().late.push((region, request.clone()));
            }
            match self.call(region, request).await {
                None | Some(Reply::WrongRegion) => {}
                Some(Reply::Refused(refusals)) => match &refusals[0] {
                    Refusal::Locked { .. } => self.resolve_all(&refusals).await,
                    refusal => {
                        self.give_up(start, keys, refusal, dies).await;
                        return Locked::Over;
                    }
                },
                Some(Reply::Done(Answer::Committed(at))) if mode == Mode::OnePhase => {
                    self.acknowledge(start, at);
                    return Locked::Over;
                }
                Some(Reply::Done(answer)) => {
                    let at = match answer {
                        Answer::Committed(at) => {
                            self.hit(Probe::OnePhaseRepeated);
                            at
                        }
                        Answer::Prewritten { min_commit } => min_commit,
                        other => unreachable!("{other:?}"),
                    };
                    if mode != Mode::TwoPhases && at == Timestamp::ZERO {
                        self.hit(Probe::FellBackToTwoPhases);
                        mode = Mode::TwoPhases;
                    }
                    commit = commit.max(at);
                    todo.retain(|key| !part.contains(key));
                    if dies && self.chance(50) {
                        return Locked::Over;
                    }
                }
            }
            self.pause().await;
        }
        if todo.is_empty() {
            Locked::All(mode, commit)
        } else {
            Locked::Over
        }
    }

    /// Returns the transaction's mutations for `keys`.
    fn mutations(&self, start: Timestamp, for_update: Timestamp, keys: &[Bytes]) -> Vec<Mutation> {
        let check = match for_update {
            Timestamp::ZERO => Check::Conflicts,
            _ => Check::Locked,
        };
        let mutation = |key: &Bytes| {
            let mut value = format!("{key:?} of {start}").into_bytes();
            if self.chance(15) {
                value.resize(5000, b'.');
            }
            let value = Bytes::from(value);
            let (action, read) = match self.below(7) {
                0 => (Action::Delete, None),
                1 => (Action::Lock, None),
                _ => (Action::Put(value.clone()), Some(value)),
            };
            let mut state = self.state();
            if action != Action::Lock {
                state.truth.written.insert((start, key.clone()), read);
            }
            Mutation {
                key: key.clone(),
                action,
                check,
                assertion: None,
            }
        };
        keys.iter().map(mutation).collect()
    }

    async fn resolve_all(&self, refusals: &[Refusal]) {
        for refusal in refusals {
            if let Refusal::Locked { key, lock } = refusal {
                let now = self.draw();
                self.resolve(key, lock, Timestamp::ZERO, now).await;
            }
        }
    }

    /// The prewrite was refused.
    async fn give_up(&self, start: Timestamp, keys: &[Bytes], why: &Refusal, dies: bool) {
        if matches!(why, Refusal::ReservationLost { .. }) {
            self.hit(Probe::ReservationLost);
        }
        if !dies {
            let keys = keys.to_vec();
            self.insist(Command::RollBack { start, keys }).await;
            if *why != Refusal::TooOld {
                self.state().truth.failed.push(start);
            }
        }
    }

    /// Commits the key that decides; `None`: the transaction is rolled back, or too old to know.
    async fn commit_primary(&self, start: Timestamp, primary: &Bytes) -> Option<Timestamp> {
        loop {
            let commit = self.draw();
            self.pauses(self.below(12)).await;
            let keys = vec![primary.clone()];
            match self
                .insist(Command::Commit {
                    start,
                    commit,
                    keys,
                })
                .await
            {
                Reply::Done(Answer::Committed(commit)) => {
                    self.acknowledge(start, commit);
                    return Some(commit);
                }
                Reply::Refused(refusals) => match &refusals[0] {
                    Refusal::CommitTooEarly { .. } => self.hit(Probe::CommitTooEarly),
                    Refusal::LockNotFound { .. } => {
                        self.state().truth.failed.push(start);
                        return None;
                    }
                    _ => return None,
                },
                other => unreachable!("{other:?}"),
            }
        }
    }

    /// Records that the commit was acknowledged to the user.
    fn acknowledge(&self, start: Timestamp, commit: Timestamp) {
        let mut state = self.state();
        let truth = &mut state.truth;
        truth.acknowledged.insert(start, commit);
        truth.acknowledged_max = truth.acknowledged_max.max(commit);
        let of_start = (start, Bytes::new())..(start.next(), Bytes::new());
        let written: Vec<Bytes> = truth
            .written
            .range(of_start)
            .map(|((_, key), _)| key.clone())
            .collect();
        written.iter().for_each(|key| truth.tell(key, commit));
    }

    /// A copy of a request arrives late.
    pub(super) async fn send_late(self: Rc<World>, region: usize, command: Command) {
        self.pauses(self.below(150)).await;
        self.call(region, command).await;
    }
}
