//! Random effects, and the locking commands that carry them.

use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;

use super::bytes;
use crate::Operation;
use crate::draft::{DraftChange, Publication};
use crate::effects::{
    CallId, Check, Effects, Garbage, Generation, KeyChange, PageChange, PageId, Receipt,
};
use crate::locking::{Claim, Intent, Locking, Owner, Preparation, Serial};
use crate::value::{Digest, PlacementTime};

pub(super) fn operation() -> impl Strategy<Value = Operation> {
    let parts = (
        0..8_usize,
        bytes(),
        vec(of(bytes()), 0..3),
        any::<[u64; 2]>(),
    );
    parts.prop_map(|(which, key, values, [one, other])| {
        let (generation, serial, time) = (Generation(one), Serial(other), PlacementTime(one | 1));
        let id = PageId {
            generation,
            number: other,
        };
        let (count, stored) = (values.len(), values.first().cloned().flatten());
        let pages: Vec<_> = values
            .into_iter()
            .map(|contents| PageChange { id, contents })
            .collect();
        let check = Check {
            key: key.clone(),
            digest: stored.as_ref().map(|_| Digest(u128::from(one) << 60)),
        };
        let receipt = Receipt {
            home: key.clone(),
            call: CallId {
                deadline: time,
                nonce: other,
            },
            response: stored.clone().unwrap_or_default(),
        };
        let (receipts, change) = (
            vec![receipt; count],
            KeyChange {
                events: stored.clone().unwrap_or_default(),
                stored,
                pages,
            },
        );
        let (owner, index) = (
            Owner {
                primary: key.clone(),
                serial,
            },
            one as u32,
        );
        match which {
            0 => Operation::Effects(Box::new(Effects {
                checks: vec![check; count],
                changes: vec![(key, change)],
                receipts,
                valid_until: (count > 0).then_some(time),
            })),
            1 => Operation::DropPages(vec![Garbage {
                key,
                generation,
                numbers: vec![other; count],
            }]),
            2 => Operation::Locking(Locking::Open {
                nonce: one,
                primary: key,
            }),
            3 => {
                let needs_payload = count == 1;
                let claims = vec![Claim { key, needs_payload }; count];
                Operation::Locking(Locking::TryLock { owner, claims })
            }
            4 => Operation::Locking(Locking::Stage {
                key,
                serial,
                index,
                pages: change.pages,
            }),
            5 => {
                let staged = index;
                let intent = Intent::Change { change, staged };
                let lock = Preparation {
                    key,
                    serial,
                    intent,
                };
                Operation::Locking(Locking::PrepareAt(time, vec![lock]))
            }
            6 => Operation::Draft(Box::new(DraftChange {
                key,
                state: id,
                revision: change.stored.clone(),
                valid_until: time,
                pages: change.pages,
                publication: (count > 0).then_some(Publication {
                    head: change.stored,
                    keeps_value: count == 1,
                }),
            })),
            _ => Operation::Locking(Locking::Commit {
                owner,
                keys: vec![key; count],
                receipts,
            }),
        }
    })
}
