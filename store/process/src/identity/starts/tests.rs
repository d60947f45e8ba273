//! Copies of a directory, started in all orders.

use super::*;

/// A data directory, and what its latest process drew.
#[derive(Clone, Default)]
struct Directory {
    starts: StartHistory,
    number: u64,
}

impl Directory {
    fn start(&mut self, process: u64) {
        self.number += 1;
        self.starts.begin(self.number, process);
    }
}

/// Placement, as far as it judges starts.
#[derive(Default)]
struct Placement(Start);

impl Placement {
    fn lets_in(&mut self, directory: &Directory) -> bool {
        let is_let_in = directory.number >= self.0.number && directory.starts.follows(self.0);
        if is_let_in {
            self.0 = Start {
                number: directory.number,
                process: directory.starts.last().process,
            };
        }
        is_let_in
    }
}

fn founded() -> (Placement, Directory) {
    let (mut placement, mut directory) = (Placement::default(), Directory::default());
    directory.start(1);
    assert!(placement.lets_in(&directory));
    directory.starts.forget_earlier();
    (placement, directory)
}

#[test]
fn the_first_admitted_copy_permanently_locks_out_the_other_copy() {
    let (mut placement, mut old) = founded();
    let mut copy = old.clone();
    copy.start(2);
    assert!(placement.lets_in(&copy));
    for process in 100..300 {
        old.start(process);
        assert!(!placement.lets_in(&old), "start {}", old.number);
    }
    copy.starts.forget_earlier();
    copy.start(3);
    assert!(placement.lets_in(&copy), "with a far lower start number");
}

#[test]
fn a_legitimate_start_is_admitted_despite_lost_messages() {
    // Bits of a round: placement heard the start; its answer arrived and was written down.
    for rounds in 0..4_u32.pow(5) {
        let (mut placement, mut directory) = founded();
        for round in 0..5 {
            directory.start(10 + u64::from(round));
            let fate = rounds / 4_u32.pow(round) % 4;
            if fate & 1 == 1 {
                assert!(placement.lets_in(&directory), "rounds {rounds}, {round}");
                if fate & 2 == 2 {
                    directory.starts.forget_earlier();
                }
            }
        }
        directory.start(99);
        assert!(placement.lets_in(&directory), "rounds {rounds}");
    }
}

#[test]
fn many_unconfirmed_starts_do_not_lock_a_directory_out() {
    for heard_at in [1, 63, 64, 65, 300] {
        let (mut placement, mut directory) = founded();
        for start in 1..400 {
            directory.start(1_000 + start);
            if start == heard_at {
                assert!(placement.lets_in(&directory));
            }
        }
        assert!(directory.starts.iter().count() <= STARTS_MAX);
        assert!(placement.lets_in(&directory), "heard at {heard_at}");
    }
}

#[test]
fn a_start_is_admitted_if_the_record_in_placement_is_outdated() {
    let (_, mut directory) = founded();
    let before = directory.starts.last();
    directory.start(2);
    directory.starts.forget_earlier();
    directory.start(3);
    assert!(directory.starts.follows(before));
    assert!(StartHistory::default().follows(before), "an old release");
    assert!(directory.starts.follows(Start::default()));
}

#[test]
fn the_start_history_round_trips_through_protobuf() {
    let (_, mut directory) = founded();
    directory.start(2);
    let told = directory.starts.to_proto();
    assert_eq!(StartHistory::from_proto(&told), directory.starts);
    let many = vec![told[0]; 3 * STARTS_MAX];
    assert_eq!(StartHistory::from_proto(&many).iter().count(), STARTS_MAX);
}
