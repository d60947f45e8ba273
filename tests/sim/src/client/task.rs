//! Runs one operation of the workload, and records it for the checker.
//!
//! The outcomes are those that the client returns to its caller. Each key takes its time span from the last
//! request that covered it, and the keys of one request must take effect at one instant (C4).

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_checker::{Action, Operation, Outcome};
use tinykv_client::retry::Failure;
use tinykv_client::simulation::Host;
use tinykv_client::walk::Direction;
use tinykv_client::{Error, RawClient, Scan, Scope, StepsError};

use super::link::Link;
use super::{Asked, TaskResult, together};
use crate::workload::ClientOperation;

/// An operation of the workload in progress.
pub(super) struct Task {
    link: Arc<Link>,
    raw: RawClient,
    /// All keys of the run.
    keys: Arc<[String]>,
    outcomes: Vec<(String, Action, Outcome)>,
    result: TaskResult,
}

impl Task {
    pub(super) fn new(link: Arc<Link>, raw: RawClient, keys: Arc<[String]>) -> Task {
        let result = TaskResult {
            succeeded: true,
            ..TaskResult::default()
        };
        Task {
            link,
            raw,
            keys,
            outcomes: Vec::new(),
            result,
        }
    }

    pub(super) async fn run(mut self, wanted: ClientOperation) {
        self.link.begin(&wanted);
        let (writes, is_single) = (
            wanted.writes(),
            matches!(wanted, ClientOperation::One { .. }),
        );
        self.execute(wanted).await;
        assert!(
            writes || !self.result.unknown,
            "K3: a read is of unknown fate"
        );
        let (attempts, now) = (self.link.take_attempts(), self.link.now());
        for (key, action, outcome) in self.outcomes {
            let attempt = attempts
                .iter()
                .rfind(|it| covers(&it.request, key.as_bytes()));
            let (begin, end) = attempt.map_or((now, now), |it| (it.begin, it.end));
            let operation = Operation {
                client: self.link.client as u64,
                key,
                action,
                outcome,
                begin: begin.as_nanos() as u64,
                end: end.as_nanos() as u64,
                at_once: attempt.filter(|_| !is_single).map(|it| it.id.attempt),
            };
            assert!(
                !operation.succeeded() || attempt.is_some_and(|it| it.failure.is_none()),
                "C4: no store has answered for {operation:?}"
            );
            self.result.operations.push(operation);
        }
        self.result.across_split = attempts
            .iter()
            .any(|it| matches!(it.failure, Some(Failure::EpochNotMatch { .. })));
        self.link.finish(self.result);
    }

    async fn execute(&mut self, wanted: ClientOperation) {
        match wanted {
            ClientOperation::One { key, action } => {
                let result = call(&self.raw, key.clone(), action.clone()).await;
                let outcome = result.unwrap_or_else(|error| self.on_error(&error));
                self.outcomes.push((key, action, outcome));
            }
            ClientOperation::Together(actions) => self.transact(Vec::from_iter(actions)).await,
            ClientOperation::Scan {
                from,
                upto,
                direction,
                limit,
            } => {
                let (lower, upper) = (from.into(), upto.into());
                self.scan(Scan {
                    lower,
                    upper,
                    direction,
                    limit,
                    keys_only: false,
                })
                .await;
            }
            ClientOperation::BatchGet(mut keys) => {
                let result = self
                    .raw
                    .batch_get(keys.iter().cloned().map(Bytes::from).collect())
                    .await;
                keys.sort();
                keys.dedup();
                match result {
                    Ok(pairs) => self.on_read(keys, pairs),
                    Err(error) => drop(self.on_error(&error)),
                }
            }
            ClientOperation::BatchPut(pairs) => {
                let bytes = pairs
                    .iter()
                    .cloned()
                    .map(|(key, value)| (key.into(), value.into()));
                let error = self.raw.batch_put(bytes.collect()).await.err();
                for (key, value) in BTreeMap::from_iter(pairs) {
                    let failed = error
                        .iter()
                        .flat_map(|it| &it.failed)
                        .find(|part| part.keys.iter().any(|it| *it == key));
                    let outcome = failed.map_or(Outcome::Done, |it| self.on_error(&it.error));
                    self.outcomes.push((key, Action::Put(value), outcome));
                }
            }
            ClientOperation::Remove { from, upto } => {
                let keys = self.keys_in(from.as_bytes(), upto.as_bytes());
                let error = self.raw.delete_range(from, upto).await.err();
                let rest = error.map(|it| (it.removed_below, self.on_error(&it.error)));
                for key in keys {
                    let failed = rest.as_ref().filter(|(start, _)| *start <= key);
                    let outcome = failed.map_or(Outcome::Done, |(_, it)| it.clone());
                    self.outcomes.push((key, Action::Delete, outcome));
                }
            }
        }
    }

    async fn transact(&mut self, actions: Vec<(String, Action)>) {
        let outcomes = match self
            .raw
            .steps(together::steps(&actions), Scope::AnyRegions)
            .await
        {
            Ok(answer) => together::outcomes(&actions, answer),
            Err(apart @ StepsError::Apart(_)) => panic!("steps may span regions, but {apart}"),
            Err(StepsError::Call(error)) => vec![self.on_error(&error); actions.len()],
        };
        for ((key, action), outcome) in actions.into_iter().zip(outcomes) {
            // A failed read proves nothing.
            if action != Action::Get || matches!(outcome, Outcome::Found(_)) {
                self.outcomes.push((key, action, outcome));
            }
        }
    }

    async fn scan(&mut self, scan: Scan) {
        self.result.is_scan = true;
        let (mut keys, limit) = (self.keys_in(&scan.lower, &scan.upper), scan.limit);
        if scan.direction != Direction::Forward {
            keys.reverse();
        }
        let (mut stream, mut pairs) = (self.raw.scan(scan), Vec::new());
        while self.result.succeeded
            && let Some(next) = stream.next().await.transpose()
        {
            match next {
                Ok(pair) => pairs.push(pair),
                Err(error) => drop(self.on_error(&error)),
            }
        }
        // A scan that ended early has read nothing beyond its last pair.
        if !self.result.succeeded || limit == Some(pairs.len() as u64) {
            let last = pairs
                .last()
                .and_then(|(last, _)| keys.iter().position(|it| last == it));
            keys.truncate(last.map_or(0, |it| it + 1));
        }
        self.on_read(keys, pairs);
    }

    /// Records a read of each key. `pairs` has those that exist, in the same order.
    fn on_read(&mut self, keys: Vec<String>, pairs: Vec<(Bytes, Bytes)>) {
        let mut pairs = pairs.into_iter().peekable();
        for key in keys {
            let value = pairs.next_if(|(it, _)| *it == key).map(|(_, it)| text(&it));
            self.outcomes
                .push((key, Action::Get, Outcome::Found(value)));
        }
        assert_eq!(
            pairs.next(),
            None,
            "C4: a key is returned unasked, twice or out of order"
        );
    }

    /// Records a failed call, and returns the outcome of its keys.
    fn on_error(&mut self, error: &Error) -> Outcome {
        self.result.succeeded = false;
        self.result.unknown |= error.is_undetermined();
        if error.is_undetermined() {
            Outcome::Unknown
        } else {
            Outcome::DefinitelyNot
        }
    }

    /// Returns the run's keys in a range, in ascending order.
    fn keys_in(&self, lower: &[u8], upper: &[u8]) -> Vec<String> {
        let inside = self
            .keys
            .iter()
            .filter(|it| is_in_range(it.as_bytes(), lower, upper));
        let mut keys = Vec::from_iter(inside.cloned());
        keys.sort();
        keys
    }
}

async fn call(raw: &RawClient, key: String, action: Action) -> Result<Outcome, Error> {
    Ok(match action {
        Action::Get => Outcome::Found(raw.get(key).await?.as_ref().map(text)),
        Action::Put(value) => raw.put(key, value).await.map(|()| Outcome::Done)?,
        Action::Delete => raw.delete(key).await.map(|()| Outcome::Done)?,
        Action::CompareAndSwap { expected, new } => {
            let swap = raw
                .compare_and_swap(key, expected.map(Bytes::from), new)
                .await?;
            Outcome::Swapped {
                swapped: swap.swapped,
                previous: swap.previous.as_ref().map(text),
            }
        }
        Action::Append(element) => Outcome::Appended(raw.append(key, element).await?),
        Action::Increment(delta) => Outcome::Sum(raw.increment(key, delta).await?),
    })
}

/// Returns whether a request concerns this key of its task.
fn covers(request: &Asked, key: &[u8]) -> bool {
    match request {
        Asked::Scan(it) if it.reverse => is_in_range(key, &it.end_key, &it.start_key),
        Asked::Scan(it) => is_in_range(key, &it.start_key, &it.end_key),
        Asked::DeleteRange(it) => is_in_range(key, &it.start_key, &it.end_key),
        Asked::BatchGet(it) => it.keys.iter().any(|it| it == key),
        Asked::BatchPut(it) => it.pairs.iter().any(|it| it.key == key),
        _ => true,
    }
}

/// An empty `upper` means unbounded.
fn is_in_range(key: &[u8], lower: &[u8], upper: &[u8]) -> bool {
    lower <= key && (upper.is_empty() || key < upper)
}

pub(super) fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
