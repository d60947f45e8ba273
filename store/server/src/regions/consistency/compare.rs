//! Compares the checksums of a region's replicas.

use std::collections::BTreeMap;

use tinykv_node::regions::checksum::ReplicaChecksum;

use super::ReplicaReport;

/// The result of comparing the replicas' checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// Each replica's report, ordered by peer id, and whether it differs from the majority of
    /// reported checksums. If there is no majority, every reported checksum counts as different.
    pub replicas: Vec<(ReplicaReport, bool)>,
}

/// Compares the checksums that the replicas reported.
pub fn compare(mut told: Vec<ReplicaReport>) -> Comparison {
    told.sort_by_key(|told| told.peer.id);
    let identity = |sum: &ReplicaChecksum| {
        let ReplicaChecksum {
            entry,
            crc32c,
            pairs,
            bytes,
        } = *sum;
        (entry.index, entry.term, crc32c, pairs, bytes)
    };
    let mut alike = BTreeMap::new();
    let sums = told.iter().filter_map(|told| told.sum.as_ref().ok());
    for sum in sums.clone() {
        *alike.entry(identity(sum)).or_insert(0_usize) += 1;
    }
    let all = sums.count();
    let common = alike
        .iter()
        .find(|(_, count)| 2 * **count > all)
        .map(|(identity, _)| *identity);
    let is_odd = |told: &ReplicaReport| match &told.sum {
        Ok(sum) => Some(identity(sum)) != common,
        Err(_) => false,
    };
    let replicas = told.into_iter().map(|told| {
        let is_odd = is_odd(&told);
        (told, is_odd)
    });
    Comparison {
        replicas: replicas.collect(),
    }
}

impl Comparison {
    /// Returns whether any replica differs from the others.
    pub fn differs(&self) -> bool {
        self.replicas.iter().any(|(_, is_odd)| *is_odd)
    }

    /// Returns whether every replica reported a checksum.
    pub fn is_complete(&self) -> bool {
        self.replicas.iter().all(|(told, _)| told.sum.is_ok())
    }

    /// Returns the log index at which the replicas were compared, or 0 if none reported a checksum.
    pub fn index(&self) -> u64 {
        let told = self
            .replicas
            .iter()
            .find_map(|(told, _)| told.sum.as_ref().ok());
        told.map_or(0, |sum| sum.entry.index.0)
    }

    /// Returns a human-readable description of the differences.
    pub fn describe(&self) -> String {
        let odd = self.replicas.iter().filter(|(_, is_odd)| *is_odd);
        let odd =
            odd.map(|(told, _)| format!("peer {} on store {}", told.peer.id, told.peer.store));
        let odd = odd.collect::<Vec<_>>().join(", ");
        let index = self.index();
        if self
            .replicas
            .iter()
            .any(|(told, is_odd)| !is_odd && told.sum.is_ok())
        {
            format!("at index {index}, unlike the majority: {odd}")
        } else {
            format!("at index {index}, and no majority agrees: {odd}")
        }
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::{EntryId, LogIndex, PeerId, Term};
    use tinykv_replica::{Peer, StoreId};

    use super::*;

    /// Compares peers given as (id, CRC) pairs. A CRC of 0 means that the peer reported none.
    fn compared(crcs: &[(u64, u32)]) -> Comparison {
        let told = crcs.iter().map(|(id, crc32c)| ReplicaReport {
            peer: Peer::voter(PeerId(*id), StoreId(id * 10)),
            sum: match crc32c {
                0 => Err("its store is down".to_owned()),
                crc32c => Ok(ReplicaChecksum {
                    entry: EntryId {
                        index: LogIndex(8),
                        term: Term(2),
                    },
                    crc32c: *crc32c,
                    pairs: 1,
                    bytes: 2,
                }),
            },
        });
        compare(told.collect())
    }

    fn odd(crcs: &[(u64, u32)]) -> Vec<u64> {
        let compared = compared(crcs);
        let odd = compared.replicas.iter().filter(|(_, is_odd)| *is_odd);
        odd.map(|(told, _)| told.peer.id.0).collect()
    }

    #[test]
    fn the_replica_that_differs_from_the_majority_is_reported() {
        assert_eq!(odd(&[(1, 5), (2, 5), (3, 5)]), [0; 0]);
        assert_eq!(odd(&[(3, 5), (1, 5), (2, 6)]), [2]);
        assert_eq!(odd(&[(1, 5), (2, 5), (3, 6), (4, 7), (5, 5)]), [3, 4]);
        let compared = compared(&[(3, 5), (1, 5), (2, 6)]);
        assert!(compared.differs() && compared.is_complete());
        let sentence = compared.describe();
        assert_eq!(
            sentence,
            "at index 8, unlike the majority: peer 2 on store 20"
        );
    }

    #[test]
    fn without_a_majority_all_replicas_are_suspect() {
        assert_eq!(odd(&[(1, 5), (2, 6)]), [1, 2]);
        assert_eq!(odd(&[(1, 5), (2, 6), (3, 7)]), [1, 2, 3]);
        let sentence = compared(&[(1, 5), (2, 6)]).describe();
        assert!(sentence.contains("no majority agrees"), "{sentence}");
    }

    #[test]
    fn a_missing_checksum_is_not_a_mismatch() {
        assert_eq!(odd(&[(1, 5), (2, 5), (3, 0)]), [0; 0]);
        assert_eq!(odd(&[(1, 5), (2, 6), (3, 0)]), [1, 2]);
        let silent = compared(&[(1, 5), (2, 0), (3, 0)]);
        assert!(!silent.differs() && !silent.is_complete());
        assert_eq!((silent.index(), compared(&[(1, 0)]).index()), (8, 0));
    }
}
