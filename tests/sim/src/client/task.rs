//! A client's task. The cores of the production client split it into calls to stores, and the
//! results become operations for the checker.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::batch::{Parts, sort_and_deduplicate};
use tinykv_client::range::{Pages, Removal, Scan, Visit};
use tinykv_client::retry::Access;
use tinykv_client::routing::{Point, Route};
use tinykv_proto::kvrpcpb::{self, KvPair};
use tinykv_proto::store;

use tinykv_checker::{Action, Operation, Outcome, Value};

use super::super::workload::ClientOperation;
use super::message::{Asked, StoreResponse};
use super::together;

/// A workload request in progress.
#[derive(Debug)]
pub(super) enum Task {
    /// A single call on one key.
    One { key: String, action: Action },
    /// A single call on several keys, in ascending order.
    Together(Vec<(String, Action)>),
    /// A scan that reads each page from one region.
    Scan(Pages),
    /// A batch of reads, sent region by region.
    BatchGet(Parts<Vec<Bytes>>),
    /// A batch of writes, sent region by region.
    BatchPut(Parts<Vec<(Bytes, Bytes)>>),
    /// A range deletion, sent region by region.
    Remove(Removal),
}

/// The client, number and time span of one call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) client: usize,
    pub(super) call: u64,
    pub(super) begin: Duration,
    pub(super) end: Duration,
}

impl Task {
    pub(super) fn new(wanted: ClientOperation) -> Task {
        let pair = |(key, value): (String, Value)| (Bytes::from(key), Bytes::from(value));
        match wanted {
            ClientOperation::One { key, action } => Task::One { key, action },
            ClientOperation::Together(actions) => Task::Together(actions.into_iter().collect()),
            ClientOperation::Scan {
                from,
                upto,
                direction,
                limit,
            } => Task::Scan(Pages::new(Scan {
                lower: Bytes::from(from),
                upper: Bytes::from(upto),
                direction,
                limit,
                keys_only: false,
            })),
            ClientOperation::BatchGet(keys) => {
                let keys = keys.into_iter().map(Bytes::from).collect();
                Task::BatchGet(Parts::new(sort_and_deduplicate(keys)))
            }
            ClientOperation::BatchPut(pairs) => {
                let pairs = pairs.into_iter().map(pair).collect();
                Task::BatchPut(Parts::new(sort_and_deduplicate(pairs)))
            }
            ClientOperation::Remove { from, upto } => {
                Task::Remove(Removal::new(Bytes::from(from), Bytes::from(upto)))
            }
        }
    }

    /// Returns the position in the key space that the next call addresses, or `None` if the task is
    /// complete. A single-call task always has a position, and ends with its response instead.
    pub(super) fn point(&self) -> Option<Point> {
        match self {
            Task::One { key, .. } => Some(Point::At(Bytes::from(key.clone()))),
            Task::Together(actions) => Some(Point::At(actions.first()?.0.clone().into())),
            Task::Scan(pages) => pages.point(),
            Task::BatchGet(parts) => parts.point(),
            Task::BatchPut(parts) => parts.point(),
            Task::Remove(removal) => removal.point(),
        }
    }

    pub(super) fn access(&self) -> Access {
        match self {
            Task::One {
                action: Action::Get,
                ..
            }
            | Task::Scan(_)
            | Task::BatchGet(_) => Access::Read,
            Task::One { .. } | Task::Together(_) | Task::BatchPut(_) | Task::Remove(_) => {
                Access::Write
            }
        }
    }

    pub(super) fn is_scan(&self) -> bool {
        matches!(self, Task::Scan(_))
    }

    /// Builds the request for the next attempt.
    pub(super) fn build_request(&mut self, route: &Route) -> Asked {
        match self {
            Task::One { key, action } => build_request(key, action),
            Task::Together(actions) => Asked::Together(together::request(actions)),
            Task::Scan(pages) => Asked::Scan(pages.request(route)),
            Task::BatchGet(parts) => Asked::BatchGet(kvrpcpb::RawBatchGetRequest {
                keys: parts.part(route).to_vec(),
                ..Default::default()
            }),
            Task::BatchPut(parts) => {
                let pair = |(key, value): &(Bytes, Bytes)| KvPair {
                    error: None,
                    key: key.clone(),
                    value: value.clone(),
                };
                Asked::BatchPut(kvrpcpb::RawBatchPutRequest {
                    pairs: parts.part(route).iter().map(pair).collect(),
                    ..Default::default()
                })
            }
            Task::Remove(removal) => Asked::DeleteRange(removal.request(route)),
        }
    }

    /// Processes a response and returns the operations that it confirms. `point` then shows whether
    /// more calls remain.
    pub(super) fn on_response(
        &mut self,
        told: StoreResponse,
        route: &Route,
        span: Span,
        keys: &[String],
    ) -> Vec<Operation> {
        match (self, told) {
            (Task::One { key, action }, told) => {
                vec![span.operation(key, action.clone(), outcome(told), false)]
            }
            (Task::Together(actions), StoreResponse::Together(answer)) => {
                span.transaction_operations(actions, together::outcomes(actions, &answer))
            }
            (Task::Scan(pages), StoreResponse::Scan(response)) => {
                let asked = pages.request(route);
                pages.on_answer(route, response);
                let visited = covered_range(asked, pages.rest());
                span.reads(&in_range(keys, &visited), &pages.page)
            }
            (Task::BatchGet(parts), StoreResponse::BatchGet(response)) => {
                let names: Vec<String> = parts.take().iter().map(text).collect();
                span.reads(&names, &response.pairs)
            }
            (Task::BatchPut(parts), StoreResponse::Done) => span.puts(parts.take(), &Outcome::Done),
            (Task::Remove(removal), StoreResponse::DeleteRange(response)) => {
                let asked = removal.request(route);
                removal.on_answer(route, response);
                let visited = (asked.start_key, asked.end_key);
                span.deletions(&in_range(keys, &visited), &Outcome::Done)
            }
            (task, told) => panic!("{task:?} is answered by {told:?}"),
        }
    }

    /// Returns the operations to record for a failed call, and whether the task continues. Only a
    /// batch of writes continues, with its remaining parts.
    pub(super) fn on_failed(
        &mut self,
        outcome: &Outcome,
        span: Span,
        keys: &[String],
    ) -> (Vec<Operation>, ShouldContinue) {
        match self {
            Task::One { key, action } => {
                let operation = span.operation(key, action.clone(), outcome.clone(), false);
                (vec![operation], ShouldContinue::No)
            }
            Task::Together(actions) => (
                span.transaction_operations(actions, vec![outcome.clone(); actions.len()]),
                ShouldContinue::No,
            ),
            Task::Scan(_) | Task::BatchGet(_) => (Vec::new(), ShouldContinue::No),
            Task::BatchPut(parts) => (span.puts(parts.take(), outcome), ShouldContinue::Yes),
            Task::Remove(removal) => {
                // The end of the last region contacted is unknown, so record the whole remaining
                // range.
                let (lower, upper) = removal.rest();
                let rest = in_range(keys, &(lower.clone(), upper.clone()));
                let deletions = span.deletions(&rest, outcome);
                (deletions, ShouldContinue::No)
            }
        }
    }
}

/// Whether a task continues after one of its calls has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ShouldContinue {
    Yes,
    No,
}

impl Span {
    fn operation(self, key: &str, action: Action, outcome: Outcome, shared: bool) -> Operation {
        Operation {
            client: self.client as u64,
            key: key.to_owned(),
            action,
            outcome,
            begin: self.begin.as_nanos() as u64,
            end: self.end.as_nanos() as u64,
            at_once: shared.then_some(self.call),
        }
    }

    /// Returns a read for each of `keys`. Keys missing from `pairs` were read as absent (C4).
    fn reads(self, keys: &[String], pairs: &[KvPair]) -> Vec<Operation> {
        let stray = pairs.iter().find(|pair| !keys.contains(&text(&pair.key)));
        assert!(
            stray.is_none(),
            "C4: asked for {keys:?}, a region answers {stray:?}"
        );
        let ordered = |less: fn(&Bytes, &Bytes) -> bool| {
            pairs.is_sorted_by(|one, other| less(&one.key, &other.key))
        };
        assert!(
            ordered(|one, other| one < other) || ordered(|one, other| one > other),
            "C4: a region answers keys twice or out of order: {pairs:?}"
        );
        let read = |key: &String| {
            let pair = pairs.iter().find(|pair| pair.key == key.as_bytes());
            let value = pair.map(|pair| text(&pair.value));
            self.operation(key, Action::Get, Outcome::Found(value), true)
        };
        keys.iter().map(read).collect()
    }

    /// Returns the operations of a transaction, omitting failed reads because they prove nothing.
    fn transaction_operations(
        self,
        actions: &[(String, Action)],
        outcomes: Vec<Outcome>,
    ) -> Vec<Operation> {
        let all = actions.iter().zip(outcomes);
        let all =
            all.map(|((key, action), outcome)| self.operation(key, action.clone(), outcome, true));
        all.filter(|it| it.succeeded() || it.action != Action::Get)
            .collect()
    }

    fn puts(self, part: &[(Bytes, Bytes)], outcome: &Outcome) -> Vec<Operation> {
        let put = |(key, value): &(Bytes, Bytes)| {
            let action = Action::Put(text(value));
            self.operation(&text(key), action, outcome.clone(), true)
        };
        part.iter().map(put).collect()
    }

    fn deletions(self, keys: &[String], outcome: &Outcome) -> Vec<Operation> {
        let delete = |key: &String| self.operation(key, Action::Delete, outcome.clone(), true);
        keys.iter().map(delete).collect()
    }
}

fn build_request(key: &str, action: &Action) -> Asked {
    let key = Bytes::from(key.to_owned());
    let bytes = |value: &Value| Bytes::from(value.clone());
    match action {
        Action::Get => Asked::Get(kvrpcpb::RawGetRequest {
            key,
            ..Default::default()
        }),
        Action::Put(value) => Asked::Put(kvrpcpb::RawPutRequest {
            key,
            value: bytes(value),
            ..Default::default()
        }),
        Action::Delete => Asked::Delete(kvrpcpb::RawDeleteRequest {
            key,
            ..Default::default()
        }),
        Action::CompareAndSwap { expected, new } => Asked::Swap(kvrpcpb::RawCasRequest {
            key,
            value: bytes(new),
            previous_not_exist: expected.is_none(),
            previous_value: expected.as_ref().map(bytes).unwrap_or_default(),
            ..Default::default()
        }),
        Action::Append(element) => Asked::Append(store::RawAppendRequest {
            key,
            value: bytes(element),
            ..Default::default()
        }),
        Action::Increment(delta) => Asked::Increment(store::RawIncrementRequest {
            key,
            delta: *delta,
            ..Default::default()
        }),
    }
}

fn outcome(told: StoreResponse) -> Outcome {
    match told {
        StoreResponse::Get(response) => {
            Outcome::Found((!response.not_found).then(|| text(&response.value)))
        }
        StoreResponse::Done => Outcome::Done,
        StoreResponse::Swap(response) => Outcome::Swapped {
            swapped: response.succeed,
            previous: (!response.previous_not_exist).then(|| text(&response.previous_value)),
        },
        StoreResponse::Append(response) => Outcome::Appended(response.length),
        StoreResponse::Increment(response) => Outcome::Sum(response.value),
        other => panic!("one operation is answered by {other:?}"),
    }
}

/// Returns the part of the requested range that a page covered. It extends to the start of the
/// remaining scan, or over the whole request.
fn covered_range(asked: kvrpcpb::RawScanRequest, rest: (&Bytes, &Bytes)) -> (Bytes, Bytes) {
    let kvrpcpb::RawScanRequest {
        start_key,
        end_key,
        reverse,
        ..
    } = asked;
    match reverse {
        true if *rest.1 == start_key => (end_key, start_key),
        true => (end_key.max(rest.1.clone()), start_key),
        false if *rest.0 == start_key => (start_key, end_key),
        false if end_key.is_empty() => (start_key, rest.0.clone()),
        false => (start_key, end_key.min(rest.0.clone())),
    }
}

/// Returns the keys in the half-open `range`. An empty bound means unbounded.
fn in_range(keys: &[String], range: &(Bytes, Bytes)) -> Vec<String> {
    let (lower, upper) = range;
    let inside = |key: &&String| {
        let key = key.as_bytes();
        key >= &lower[..] && (upper.is_empty() || key < &upper[..])
    };
    keys.iter().filter(inside).cloned().collect()
}

pub(super) fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
