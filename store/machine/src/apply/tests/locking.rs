//! Locks on raw keys: what they keep out, and what late copies of commands can do.

use std::assert_matches;

use bytes::Bytes;
use tinykv_command::Shorthand;
use tinykv_command::locking::{
    Answer, Claim, Decision, Intent, Locking, Owner, Preparation, Serial, Status,
};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Command, Operation, Reply};

use super::Single;

impl Single {
    pub(super) fn operate(&mut self, operation: Operation) -> Reply {
        let now = PlacementTime(0);
        self.reply(&Command { now, operation })
    }

    pub(super) fn locking(&mut self, command: &Locking) -> Answer {
        match self.operate(Operation::Locking(command.clone())) {
            Reply::Locking(answer) => answer,
            other => panic!("{command:?} is answered by {other:?}"),
        }
    }

    fn add_one(&mut self) -> Reply {
        let key = Bytes::from("rk");
        self.operate(Operation::Shorthand(Shorthand::Increment { key, delta: 1 }))
    }
}

/// The first transaction of a region: it sets `k` to 10. Its other key lies in the next region.
pub(super) fn life() -> [Locking; 5] {
    let (key, serial) = (Bytes::from("k"), Serial(1));
    let owner = Owner {
        primary: key.clone(),
        serial,
    };
    let keys = vec![key.clone(), Bytes::from("z")];
    let claim = |key: &Bytes| Claim {
        key: key.clone(),
        needs_payload: true,
    };
    let intent = Intent::Put(StoredValue::encode_plain(b"10"));
    [
        Locking::Begin {
            nonce: 7,
            claims: keys.iter().map(claim).collect(),
        },
        Locking::Prepare(vec![Preparation {
            key,
            serial,
            intent,
        }]),
        Locking::Decide(owner.clone(), Decision::Commit),
        Locking::Finish {
            owner: owner.clone(),
            is_committed: true,
            keys,
        },
        Locking::Decide(owner, Decision::Forget),
    ]
}

#[test]
fn a_locked_key_blocks_writes_until_finish_and_retries_are_idempotent() {
    let mut single = Single::open();
    let [begin, prepare, commit, finish, _] = life();
    for command in [begin, prepare, commit] {
        let answer = single.locking(&command);
        assert_eq!(Answer::decode(&answer.encode()).as_ref(), Ok(&answer));
        assert_eq!(single.locking(&command), answer);
        assert_matches!(single.add_one(), Reply::Blocked(_));
    }
    assert_eq!(single.locking(&finish), Answer::Served(1));
    assert_eq!(single.add_one(), Reply::Sum(11));
}

#[test]
fn a_replayed_transaction_writes_nothing() {
    let mut single = Single::open();
    life()
        .iter()
        .for_each(|command| drop(single.locking(command)));
    assert_eq!(single.add_one(), Reply::Sum(11));
    let answers = life().map(|command| single.locking(&command));
    assert_eq!(
        answers[1..3],
        [Answer::LockLost, Answer::Status(Status::Over)]
    );
    assert_eq!(
        single.engine.data[&b"rk"[..]],
        StoredValue::encode_plain(b"11")
    );
}

#[test]
fn a_range_delete_aborts_a_transaction_or_is_ordered_after_it() {
    let removal = Operation::DeleteRange {
        start: Bytes::from("rc"),
        end: Bytes::from("rx"),
    };
    for (before, next) in [
        (1, Answer::LockLost),
        (2, Answer::Status(Status::Committed)),
    ] {
        let (mut single, life) = (Single::open(), life());
        life[..before]
            .iter()
            .for_each(|command| drop(single.locking(command)));
        assert_eq!(single.operate(removal.clone()), Reply::Done);
        assert_eq!(single.locking(&life[before]), next);
        single.locking(&life[3]);
        assert_eq!(single.add_one(), Reply::Sum(1));
    }
}
