//! The result of checking a region, and its output format.

use serde::Serialize;
use tinykv_console::output::{self, Output};
use tinykv_proto::check::{self as pb, CheckRegionResponse};

/// The result of checking one region.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Verdict {
    id: u64,
    result: Outcome,
    /// The log index at which the replicas were compared, or 0 if they were not compared.
    index: u64,
    /// One entry per peer.
    replicas: Vec<Replica>,
    /// The reason the region could not be checked at all; empty otherwise.
    problem: String,
}

/// The overall outcome for a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// All replicas responded and are equal.
    Equal,
    /// At least one replica differs.
    Different,
    /// Some replicas did not respond; the others are equal.
    Unchecked,
}

/// The result for one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Replica {
    id: u64,
    store_id: u64,
    /// Whether the replica differs from the majority or, without a majority, from any other
    /// replica.
    is_different: bool,
    holds: Option<DataDigest>,
    /// The reason the replica did not respond; empty otherwise.
    problem: String,
}

/// The size and checksum of a replica's data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct DataDigest {
    pairs: u64,
    bytes: u64,
    crc32c: String,
}

impl Verdict {
    pub(super) fn unchecked(id: u64, problem: String) -> Verdict {
        Verdict {
            id,
            result: Outcome::Unchecked,
            index: 0,
            replicas: Vec::new(),
            problem,
        }
    }

    pub(super) fn of(id: u64, answer: CheckRegionResponse) -> Verdict {
        let index = answer.index;
        let replicas: Vec<Replica> = answer.replicas.into_iter().map(Replica::from).collect();
        let result = if replicas.iter().any(|replica| replica.is_different) {
            Outcome::Different
        } else if replicas.iter().all(|replica| replica.holds.is_some()) {
            Outcome::Equal
        } else {
            Outcome::Unchecked
        };
        Verdict {
            id,
            result,
            index,
            replicas,
            problem: String::new(),
        }
    }

    pub(super) fn is_equal(&self) -> bool {
        self.result == Outcome::Equal
    }

    /// Returns a one-line description with the details needed to investigate the result.
    fn detail(&self) -> String {
        if self.replicas.is_empty() {
            return self.problem.clone();
        }
        let of = |it: &Replica| match (&it.holds, self.result) {
            (None, _) => Some(format!(
                "store {} did not answer: {}",
                it.store_id, it.problem
            )),
            (Some(_), Outcome::Unchecked) => None,
            (Some(_), Outcome::Equal) => Some(format!("store {}", it.store_id)),
            (Some(holds), Outcome::Different) => {
                let DataDigest {
                    pairs,
                    bytes,
                    crc32c,
                } = holds;
                let verb = if it.is_different {
                    "DIFFERS: it holds"
                } else {
                    "holds"
                };
                let peer = format!("store {} (peer {})", it.store_id, it.id);
                Some(format!(
                    "{peer} {verb} {pairs} pairs, {bytes} bytes, sum {crc32c}"
                ))
            }
        };
        let all: Vec<String> = self.replicas.iter().filter_map(of).collect();
        match self.result {
            Outcome::Equal => all.join(", "),
            Outcome::Different | Outcome::Unchecked => all.join("; "),
        }
    }
}

impl From<pb::Replica> for Replica {
    fn from(replica: pb::Replica) -> Replica {
        Replica {
            id: replica.peer_id,
            store_id: replica.store_id,
            is_different: replica.is_odd,
            holds: replica.sum.map(|sum| DataDigest {
                pairs: sum.pairs,
                bytes: sum.bytes,
                crc32c: format!("{:08x}", sum.crc32c),
            }),
            problem: replica.error,
        }
    }
}

pub(super) fn print(output: Output, found: &[Verdict]) {
    let header = ["region", "result", "index", "replicas"];
    output::list(output, found, &header, |verdict| {
        let word = match verdict.result {
            Outcome::Equal => "equal",
            Outcome::Different => "DIFFERENT",
            Outcome::Unchecked => "not checked",
        };
        let index = match verdict.index {
            0 => "-".to_owned(),
            index => index.to_string(),
        };
        vec![
            verdict.id.to_string(),
            word.to_owned(),
            index,
            verdict.detail(),
        ]
    });
    if output == Output::Table {
        let count = |result| {
            found
                .iter()
                .filter(|verdict| verdict.result == result)
                .count()
        };
        output::print_line(&format!(
            "{} regions: {} equal, {} different, {} not checked",
            found.len(),
            count(Outcome::Equal),
            count(Outcome::Different),
            count(Outcome::Unchecked)
        ));
    }
}
