use tinykv_raft::{PeerState, Term};

use super::*;
use crate::region::StoreId;

const PEER: PeerId = PeerId(2);

/// A leader whose entries have one MiB each, and are flushed as soon as they are written.
struct Leader {
    log: LogExtent,
    last: u64,
    region_bytes: u64,
    stalled_at: Option<LogIndex>,
}

impl Leader {
    /// Begins to send a snapshot that ends at entry 10.
    fn sending() -> Leader {
        let upto = EntryId {
            term: Term(1),
            index: LogIndex(10),
        };
        let mut log = LogExtent::new(upto);
        log.catching_up.insert(PEER, upto.index);
        Leader {
            log,
            last: 10,
            region_bytes: 0,
            stalled_at: None,
        }
    }

    /// Writes entries while the peer is at `matched`, and returns the last compacted index.
    fn write(&mut self, count: u64, matched: u64) -> u64 {
        let peer = PeerStatus {
            matched: LogIndex(matched),
            next: LogIndex(matched + 1),
            state: PeerState::Probe,
            active: true,
            in_flight_bytes: 0,
            in_flight_messages: 0,
        };
        let (peers, config) = (
            BTreeMap::from([(PEER, peer)]),
            ShardConfig::new(StoreId(1), 0),
        );
        for _ in 0..count {
            self.last += 1;
            let last = LogIndex(self.last);
            self.log.on_append(last, 1 << 20);
            self.log.flushed = last;
            let floor = self
                .log
                .leader_floor(&peers, self.stalled_at, &config, &|| self.region_bytes);
            if let Some(index) = self.log.compaction_index(last, floor) {
                self.log.on_cut(
                    EntryId {
                        term: Term(1),
                        index,
                    },
                    last,
                );
            }
        }
        self.log.truncated.index.0
    }
}

#[test]
fn the_log_after_a_snapshot_stays_until_the_peer_has_caught_up() {
    let mut leader = Leader::sending();
    assert_eq!(leader.write(500, 0), 10);
    assert_eq!(leader.write(10, 100), 100);
    assert_eq!(leader.write(1, 520), 520);
    assert_eq!(leader.write(60, 520), 520);
    assert!(leader.write(10, 520) > 520, "the usual limit holds again");
}

#[test]
fn a_snapshot_that_never_ends_does_not_keep_the_log_for_ever() {
    let mut leader = Leader::sending();
    assert_eq!(leader.write(768, 0), 10);
    assert!(leader.write(1, 0) > 10);
}

#[test]
fn the_estimated_lag_is_close_and_is_zero_only_without_missing_entries() {
    for size in [1, 100, 10_000, 1 << 20] {
        let mut log = Leader::sending().log;
        for index in 11..=1_000 {
            log.on_append(LogIndex(index), size);
        }
        for missing in 0..=980 {
            let estimate = log.bytes_between(LogIndex(990 - missing), LogIndex(990));
            assert_eq!(estimate == 0, missing == 0, "{missing} of {size} bytes");
            let error = estimate.abs_diff(missing * size as u64);
            assert!(
                error <= MARK_INTERVAL_BYTES,
                "{missing} of {size} bytes: {estimate}"
            );
        }
    }
}

#[test]
fn a_peer_may_lag_by_the_size_of_its_region() {
    let mut leader = Leader::sending();
    leader.log.catching_up.clear();
    leader.region_bytes = 200 << 20;
    assert_eq!(leader.write(200, 0), 10);
    assert_eq!(leader.write(1, 0), 211);
    assert!(
        leader.write(70, 0) > 211,
        "the peer needs a snapshot anyway"
    );
}

#[test]
fn a_split_does_not_lower_the_allowed_lag() {
    let mut leader = Leader::sending();
    leader.log.catching_up.clear();
    leader.log.retained_after = Some(LogIndex(10));
    leader.region_bytes = 200 << 20;
    leader.write(100, 0);
    leader.region_bytes /= 2;
    assert_eq!(leader.write(100, 0), 10);
}

#[test]
fn a_stalled_peer_gets_a_snapshot_once_that_is_smaller_than_its_lag() {
    let mut leader = Leader::sending();
    leader.log.catching_up.clear();
    leader.region_bytes = 50 << 20;
    leader.stalled_at = Some(LogIndex(10));
    assert_eq!(leader.write(20, 10), 10);
    leader.region_bytes = 5 << 20;
    assert_eq!(leader.write(1, 11), 11, "the peer has advanced");
    leader.stalled_at = Some(LogIndex(11));
    assert_eq!(leader.write(1, 11), 32);
}

#[test]
fn a_stall_is_reported_once_for_each_period_without_progress() {
    let mut log = Leader::sending().log;
    let mut detect = |index, periods| log.detect_stall(LogIndex(index), STALL_TIME * periods);
    assert!(!detect(10, 1));
    assert!(!detect(11, 2));
    assert!(detect(11, 3));
    assert!(!detect(11, 3));
    assert!(detect(11, 4));
}
