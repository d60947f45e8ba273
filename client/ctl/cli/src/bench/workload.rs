//! Benchmark workloads: the mix of operations and the key distribution of each.

use std::fmt;

use super::keys::Distribution;

/// The mix of operations that a run measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Workload {
    /// Write values
    Put,
    /// Read values
    Get,
    /// Scan keys and values in order, starting at a random key
    Scan,
    /// Write a batch of values per call
    BatchPut,
    /// Read a batch of values per call
    BatchGet,
    /// Read a key, then compare and swap it
    Cas,
    /// Increment counters
    Incr,
    /// Write one key per transaction
    Txn,
    /// Swap the values of two keys per transaction
    Exchange,
    /// 50% reads, 50% updates (session store)
    YcsbA,
    /// 95% reads, 5% updates (photo tags)
    YcsbB,
    /// 100% reads (user profiles)
    YcsbC,
    /// 95% reads, mostly of the newest keys, 5% inserts (status updates)
    YcsbD,
    /// 95% scans, 5% inserts (conversation threads)
    YcsbE,
    /// 50% reads, 50% read-modify-writes (user records)
    YcsbF,
}

/// A kind of operation. Latencies are reported separately for each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Read,
    Update,
    Insert,
    Scan,
    ReadModifyWrite,
    BatchPut,
    BatchGet,
    Cas,
    Increment,
    Commit,
    Exchange,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Operation::Read => "read",
            Operation::Update => "update",
            Operation::Insert => "insert",
            Operation::Scan => "scan",
            Operation::ReadModifyWrite => "read-modify-write",
            Operation::BatchPut => "batch-put",
            Operation::BatchGet => "batch-get",
            Operation::Cas => "cas",
            Operation::Increment => "increment",
            Operation::Commit => "commit",
            Operation::Exchange => "exchange",
        })
    }
}

impl Workload {
    /// Returns the workload's operations, each with its share in percent.
    pub(super) fn mix(self) -> &'static [(u32, Operation)] {
        match self {
            Workload::Put => &[(100, Operation::Update)],
            Workload::Get | Workload::YcsbC => &[(100, Operation::Read)],
            Workload::Scan => &[(100, Operation::Scan)],
            Workload::BatchPut => &[(100, Operation::BatchPut)],
            Workload::BatchGet => &[(100, Operation::BatchGet)],
            Workload::Cas => &[(100, Operation::Cas)],
            Workload::Incr => &[(100, Operation::Increment)],
            Workload::Txn => &[(100, Operation::Commit)],
            Workload::Exchange => &[(100, Operation::Exchange)],
            Workload::YcsbA => &[(50, Operation::Read), (50, Operation::Update)],
            Workload::YcsbB => &[(95, Operation::Read), (5, Operation::Update)],
            Workload::YcsbD => &[(95, Operation::Read), (5, Operation::Insert)],
            Workload::YcsbE => &[(95, Operation::Scan), (5, Operation::Insert)],
            Workload::YcsbF => &[(50, Operation::Read), (50, Operation::ReadModifyWrite)],
        }
    }

    /// Maps a number in `0..100` to an operation according to the mix.
    pub(super) fn operation(self, mut number: u32) -> Operation {
        let mix = self.mix();
        let chosen = mix.iter().find(|(share, _)| {
            let is_chosen = number < *share;
            number = number.saturating_sub(*share);
            is_chosen
        });
        chosen.unwrap_or(&mix[0]).1
    }

    /// Returns the workload's default key distribution.
    pub(super) fn distribution(self) -> Distribution {
        match self {
            Workload::YcsbD => Distribution::Latest,
            Workload::YcsbA
            | Workload::YcsbB
            | Workload::YcsbC
            | Workload::YcsbE
            | Workload::YcsbF => Distribution::Zipfian,
            _ => Distribution::Uniform,
        }
    }

    /// Returns whether the keys must be written before the workload starts.
    pub(super) fn needs_keys(self) -> bool {
        !matches!(self, Workload::Put | Workload::BatchPut | Workload::Incr)
            && !self.is_transactional()
    }

    /// Returns whether the workload writes transactional keys, which are separate from raw keys.
    pub(super) fn is_transactional(self) -> bool {
        matches!(self, Workload::Txn | Workload::Exchange)
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn each_mix_sums_to_100_and_is_sampled_by_its_shares() {
        for workload in Workload::value_variants() {
            let mix = workload.mix();
            assert_eq!(mix.iter().map(|(share, _)| share).sum::<u32>(), 100);
            for (share, operation) in mix {
                let drawn = (0..100).filter(|number| workload.operation(*number) == *operation);
                assert_eq!(drawn.count(), *share as usize, "{workload:?}, {operation}");
            }
        }
    }
}
