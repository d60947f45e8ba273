//! Effects, staged intents, and raw commands on collections.

use std::assert_matches;

use bytes::Bytes;
use tinykv_command::draft::{DraftChange, Publication};
use tinykv_command::effects::{
    CallId, Check, Effects, Generation, KeyChange, PageChange, PageId, Receipt, Verdict,
};
use tinykv_command::locking::{Answer, Claim, Intent, Locking, Owner, Preparation, Serial, Status};
use tinykv_command::value::{Collection, CollectionKind, PlacementTime, StoredValue};
use tinykv_command::{Command, Operation, Reply, Shorthand, Swap};

use super::Single;

const KEY: Bytes = Bytes::from_static(b"k");
const RAW: Bytes = Bytes::from_static(b"rk");
const GENERATION: Generation = Generation(u64::MAX);

/// Returns the head of a hash whose last field expires at 500.
fn head() -> StoredValue {
    StoredValue {
        paged: None,
        collection: Some(Collection {
            kind: CollectionKind::Hash,
            generation: GENERATION,
            empty_at: Some(PlacementTime(500)),
        }),
        expires_at: None,
        payload: Bytes::from("root"),
    }
}

fn page(number: u64) -> PageChange {
    PageChange {
        id: PageId {
            generation: GENERATION,
            number,
        },
        contents: Some(Bytes::from("page")),
    }
}

/// Returns effects that create the hash, for a call whose deadline is 1000.
fn creation(nonce: u64) -> Effects {
    let change = KeyChange {
        events: Bytes::new(),
        stored: Some(head().encode()),
        pages: vec![page(0)],
    };
    let deadline = PlacementTime(1000);
    Effects {
        checks: vec![Check {
            key: KEY,
            digest: None,
        }],
        changes: vec![(KEY, change)],
        receipts: vec![Receipt {
            home: KEY,
            call: CallId { deadline, nonce },
            response: Bytes::new(),
        }],
        valid_until: None,
    }
}

impl Single {
    fn verdict(&mut self, effects: Effects, now: u64) -> Verdict {
        let (now, operation) = (PlacementTime(now), Operation::Effects(Box::new(effects)));
        match self.reply(&Command { now, operation }) {
            Reply::Effects(verdict) => verdict,
            other => panic!("effects are answered by {other:?}"),
        }
    }

    fn pages(&self) -> Vec<Bytes> {
        self.engine
            .data
            .keys()
            .filter(|key| key[0] == b'e')
            .cloned()
            .collect()
    }
}

#[test]
fn effects_apply_once_and_only_if_their_reads_are_unchanged() {
    let mut single = Single::open();
    assert_eq!(single.verdict(creation(1), 100), Verdict::Applied);
    assert_eq!(single.verdict(creation(2), 499), Verdict::Changed(KEY));
    assert_eq!(
        single.verdict(creation(2), 500),
        Verdict::Applied,
        "the head has expired"
    );
    assert_eq!(
        single.verdict(creation(1), 600),
        Verdict::Outdated,
        "a receipt exists"
    );
    let saw_a_field = Effects {
        valid_until: Some(PlacementTime(500)),
        ..creation(3)
    };
    assert_eq!(single.verdict(saw_a_field, 100), Verdict::Outdated);
    assert_eq!(
        single.verdict(creation(4), 1000),
        Verdict::Outdated,
        "the deadline"
    );
}

#[test]
fn a_draft_changes_only_from_its_current_revision_and_in_time() {
    let mut single = Single::open();
    let mut apply = |revision: Option<&'static str>, keeps_value: Option<bool>, now| {
        let operation = Operation::Draft(Box::new(DraftChange {
            key: RAW,
            state: page(7).id,
            revision: revision.map(Bytes::from),
            valid_until: PlacementTime(1000),
            pages: vec![page(7)],
            publication: keeps_value.map(|keeps_value| Publication {
                head: Some(head().encode()),
                keeps_value,
            }),
        }));
        let now = PlacementTime(now);
        match single.reply(&Command { now, operation }) {
            Reply::Effects(verdict) => (verdict, single.engine.data.contains_key(&RAW)),
            other => panic!("a draft is answered by {other:?}"),
        }
    };
    assert_eq!(apply(Some("pa"), None, 1), (Verdict::Outdated, false));
    assert_eq!(apply(None, None, 1), (Verdict::Applied, false));
    assert_eq!(apply(None, None, 1), (Verdict::Outdated, false));
    assert_eq!(apply(Some("x"), Some(true), 1), (Verdict::Outdated, false));
    assert_eq!(apply(Some("pa"), Some(true), 1), (Verdict::Applied, true));
    assert_eq!(apply(Some("pa"), Some(true), 499).0, Verdict::Changed(KEY));
    assert_eq!(apply(Some("pa"), Some(false), 499).0, Verdict::Applied);
    assert_eq!(apply(Some("pa"), Some(true), 500).0, Verdict::Applied);
    assert_eq!(apply(Some("pa"), None, 1000).0, Verdict::Outdated);
}

#[test]
fn raw_commands_never_treat_a_collection_as_a_string() {
    let mut single = Single::open();
    single.verdict(creation(1), 100);
    for operation in [
        Operation::Shorthand(Shorthand::Increment { key: RAW, delta: 1 }),
        Operation::Shorthand(Shorthand::Append {
            key: RAW,
            suffix: KEY,
        }),
        Operation::CompareAndSwap {
            key: RAW,
            expected: None,
            swap: Swap::Delete,
        },
    ] {
        assert_eq!(
            single.operate(operation),
            Reply::WrongType(CollectionKind::Hash)
        );
    }
    single.operate(Operation::Shorthand(Shorthand::Expire {
        key: RAW,
        ttl_ms: 50,
    }));
    let expiring = StoredValue {
        expires_at: Some(PlacementTime(150)),
        ..head()
    };
    assert_eq!(single.engine.data[&RAW], expiring.encode());
}

#[test]
fn staged_pages_are_written_in_parts_despite_late_duplicates() {
    let mut single = Single::open();
    let owner = || Owner {
        primary: KEY,
        serial: Serial(1),
    };
    let (
        serial,
        Effects {
            mut changes,
            receipts,
            ..
        },
    ) = (Serial(2), creation(1));
    let stage = |index: u32| Locking::Stage {
        key: KEY,
        serial,
        index,
        pages: vec![page(u64::from(index) + 1)],
    };
    let intent = Intent::Change {
        change: changes.remove(0).1,
        staged: 2,
    };
    let prepare = Locking::PrepareAt(
        PlacementTime(100),
        vec![Preparation {
            key: KEY,
            serial,
            intent,
        }],
    );
    let claims = vec![Claim {
        key: KEY,
        needs_payload: false,
    }];
    single.locking(&Locking::Open {
        nonce: 1,
        primary: KEY,
    });
    single.locking(&Locking::TryLock {
        owner: owner(),
        claims,
    });
    for command in [&stage(0), &stage(1), &prepare] {
        assert_eq!(single.locking(command), Answer::Served(1));
    }
    let commit = Locking::Commit {
        owner: owner(),
        keys: vec![KEY],
        receipts,
    };
    assert_eq!(single.locking(&commit), Answer::Status(Status::Committed));
    let finish = Locking::Finish {
        owner: owner(),
        is_committed: true,
        keys: vec![KEY],
    };
    for finished in [0, 0, 1] {
        let other = single.operate(Operation::Effects(Box::new(creation(2))));
        assert_matches!(other, Reply::Blocked(_));
        assert_eq!(single.locking(&finish), Answer::Served(finished));
        assert_eq!(single.locking(&stage(1)), Answer::LockLost);
        single.locking(&prepare);
    }
    assert_eq!(
        single.pages(),
        [0, 1, 2].map(|it| page(it).id.engine_key(&KEY))
    );
    assert_eq!(single.engine.data[&RAW], head().encode());
}
