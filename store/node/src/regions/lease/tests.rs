//! Each step of the rule, with the world changing between any two of them.

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::RegionEpoch;

use super::*;

const END: Duration = Duration::from_millis(100);
const INSIDE: Duration = Duration::from_millis(99);

fn lease(term: u64, version: u64, end_key: &'static str) -> Lease {
    let region = Region {
        id: GroupId(1),
        end: Bytes::from_static(end_key.as_bytes()),
        epoch: RegionEpoch {
            version,
            conf_ver: 1,
        },
        ..Region::default()
    };
    Lease {
        term: Term(term),
        peer: PeerId(1),
        region: Arc::new(region),
        valid_until: Expiry::at(END),
        support: None,
    }
}

/// Reads key `k`; `between` happens after the snapshot was taken, `late` after the clock was read.
fn read(
    first: Option<Lease>,
    between: impl FnOnce(&LeaseCell),
    now: Duration,
    late: impl FnOnce(&LeaseCell),
) -> Result<&'static str, NotInLease> {
    let cell = LeaseCell::new();
    cell.publish(first);
    read_in_lease(
        &cell,
        |lease| lease.region.contains(b"k"),
        || {
            between(&cell);
            "snapshot"
        },
        || {
            late(&cell);
            now
        },
    )
}

fn nothing(_: &LeaseCell) {}

#[test]
fn a_valid_lease_serves_reads() {
    assert_eq!(
        read(Some(lease(1, 1, "z")), nothing, INSIDE, nothing),
        Ok("snapshot")
    );
}

#[test]
fn the_snapshot_is_not_even_taken_without_a_lease() {
    let cell = LeaseCell::new();
    let served = read_in_lease(
        &cell,
        |_| true,
        || panic!("no lease, no snapshot"),
        || panic!("no lease, no clock"),
    );
    assert_eq!(served, Err(NotInLease));
}

#[test]
fn the_lease_expiry_is_exclusive() {
    assert_eq!(
        read(Some(lease(1, 1, "z")), nothing, END, nothing),
        Err(NotInLease)
    );
}

#[test]
fn a_key_outside_the_region_is_refused() {
    assert_eq!(
        read(Some(lease(1, 1, "b")), nothing, INSIDE, nothing),
        Err(NotInLease)
    );
}

#[test]
fn a_lease_revoked_during_a_read_fails_the_read() {
    let revoke = |cell: &LeaseCell| cell.publish(None);
    assert_eq!(
        read(Some(lease(1, 1, "z")), revoke, INSIDE, nothing),
        Err(NotInLease)
    );
    assert_eq!(
        read(Some(lease(1, 1, "z")), nothing, INSIDE, revoke),
        Err(NotInLease)
    );
}

#[test]
fn a_term_or_epoch_change_during_a_read_fails_the_read() {
    let next_term = |cell: &LeaseCell| cell.publish(Some(lease(2, 1, "z")));
    assert_eq!(
        read(Some(lease(1, 1, "z")), next_term, INSIDE, nothing),
        Err(NotInLease)
    );
    let split = |cell: &LeaseCell| cell.publish(Some(lease(1, 2, "z")));
    assert_eq!(
        read(Some(lease(1, 1, "z")), nothing, INSIDE, split),
        Err(NotInLease)
    );
}

#[test]
fn a_lease_extended_while_reading_counts_as_extended() {
    let extend = |cell: &LeaseCell| {
        cell.publish(Some(Lease {
            valid_until: Expiry::at(END * 2),
            ..lease(1, 1, "z")
        }));
    };
    assert_eq!(
        read(Some(lease(1, 1, "z")), extend, END, nothing),
        Ok("snapshot")
    );
}

#[test]
fn only_served_reads_are_recorded() {
    let cell = LeaseCell::new();
    cell.publish(Some(lease(1, 1, "z")));
    let read_at = |now| read_in_lease(&cell, |_| true, || (), || now);
    assert_eq!(read_at(END), Err(NotInLease));
    assert!(!cell.take_is_read());
    assert_eq!((read_at(INSIDE), read_at(INSIDE)), (Ok(()), Ok(())));
    assert!(cell.take_is_read());
    assert!(!cell.take_is_read(), "taken");
}

#[test]
fn the_promises_of_a_quorum_extend_a_lease() {
    let promises = vec![
        Arc::new(Expiry::at(END * 2)),
        Arc::new(Expiry::at(END * 3)),
        Arc::default(),
    ];
    let supporters = Arc::new(Supporters {
        needed: 2,
        stores: Vec::new(),
    });
    let renewed = Arc::clone(&promises[2]);
    let lease = Lease {
        support: Some(Support {
            supporters,
            promises,
        }),
        ..lease(1, 1, "z")
    };
    assert!(lease.is_valid(END + INSIDE));
    assert!(!lease.is_valid(END * 2), "one store is no quorum");
    renewed.set(END * 4);
    assert!(lease.is_valid(END * 2) && !lease.is_valid(END * 3));
}
