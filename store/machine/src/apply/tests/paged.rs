//! Raw commands, reads and journals see paged strings as whole values.

use std::assert_matches;
use std::num::NonZeroU32;

use tinykv_command::effects::{self, Generation, KeyChange, PageChange, Verdict};
use tinykv_command::journal::{Change, ChangeKind, Family};
use tinykv_command::locking::{Claim, Intent, Locking, Owner, Preparation, Serial};
use tinykv_command::paged::PagedString;
use tinykv_command::steps::StepList;

use super::steps::any_step;
use super::*;
use crate::journal::page::{Page, Selection};
use crate::raw::ranges::Range;
use crate::raw::read::{ReadTier, Values, View, ViewError};

const KEY: Bytes = Bytes::from_static(b"k");

/// Returns the change that stores a string in pages of two bytes.
fn paged(stored: &Bytes) -> KeyChange {
    let mut value = StoredValue::decode(stored).expect("a value");
    let string = std::mem::take(&mut value.payload);
    let head = *value.paged.insert(PagedString {
        generation: Generation(u64::MAX),
        revision: 0,
        len: string.len() as u32,
        page_bytes: NonZeroU32::new(2).expect("it is not 0"),
    });
    let page = |id| PageChange {
        id,
        contents: Some(string.slice(head.bytes_of(id))),
    };
    KeyChange {
        stored: Some(value.encode()),
        pages: head.pages().map(page).collect(),
        events: Bytes::new(),
    }
}

impl Single {
    /// Stores a string in pages that are not in memory.
    fn store_paged(&mut self, key: &[u8], stored: &Bytes) {
        let change = paged(stored);
        self.engine
            .data
            .insert(plain(key), change.stored.expect("a head"));
        for PageChange { id, contents } in change.pages {
            self.engine.cold.insert(id.engine_key(key));
            self.engine
                .data
                .insert(id.engine_key(key), contents.expect("a page"));
        }
    }

    /// Returns the assembled live values by user key.
    fn strings(&self) -> BTreeMap<Bytes, StoredValue> {
        let (data, mut strings) = (&self.engine.data, BTreeMap::new());
        for (key, stored) in data
            .iter()
            .filter(|(key, _)| Kind::of(key) == Some(Kind::Raw))
        {
            let (key, value) = (
                key.slice(1..),
                StoredValue::decode(stored).expect("a value"),
            );
            if !value.expired_at(self.time()) {
                let whole =
                    value.assemble::<ValueError>(|id| Ok(data.get(&id.engine_key(&key)).cloned()));
                strings.insert(key, whole.expect("it has its pages"));
            }
        }
        strings
    }

    fn with_view<T>(&self, read: impl FnOnce(&View<'_>) -> T) -> T {
        let region = &self.state().region;
        self.with_snapshot(|snapshot| {
            read(&View {
                snapshot,
                region,
                now: PlacementTime(0),
                depth: ReadTier::Disk,
                may_have_locks: true,
                memory: None,
            })
        })
    }
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let list = |steps| {
        Operation::Steps(StepList {
            expected: Vec::new(),
            steps,
        })
    };
    prop_oneof![operation(), vec(any_step(), 1..4).prop_map(list)]
}

fn value_of(change: &Change) -> Bytes {
    match &change.kind {
        ChangeKind::Put {
            value,
            collection: None,
            ..
        } => value.clone(),
        other => panic!("{other:?} puts no string"),
    }
}

proptest! {
    #[test]
    fn raw_commands_do_not_depend_on_the_form(operations in vec(any_operation(), 1..24)) {
        let (mut single, mut whole) = (Single::open(), Single::open());
        for (now, operation) in (1..).step_by(7).map(PlacementTime).zip(operations) {
            let command = Command { now, operation };
            prop_assert_eq!(single.reply(&command), whole.reply(&command));
            prop_assert_eq!(single.strings(), whole.strings());
            // Expired heads lose their pages.
            single.engine.data.retain(|key, _| Kind::of(key) != Some(Kind::Page));
            for (key, value) in whole.strings().iter().filter(|(_, it)| !it.payload.is_empty()) {
                single.store_paged(key, &value.encode());
            }
        }
    }
}

#[test]
fn raw_reads_assemble_a_string_only_if_they_need_its_bytes() {
    let (mut single, stored) = (Single::open(), StoredValue::encode_plain(b"abcde"));
    let all = [Range {
        lower: Bytes::new(),
        upper: Bytes::new(),
    }];
    let read = |view: &View<'_>| {
        (
            view.get(Space::Plain, &KEY).ok(),
            view.batch_get(Space::Plain, &[KEY]).ok(),
            view.checksum(Space::Plain, &all).ok(),
        )
    };
    single.engine.data.insert(plain(&KEY), stored.clone());
    let expected = single.with_view(read);
    single.store_paged(&KEY, &stored);
    assert_eq!(single.with_view(read), expected);

    single
        .engine
        .data
        .remove(&paged(&stored).pages[1].id.engine_key(&KEY));
    single.with_view(|view| {
        assert_eq!(read(view), (None, None, None));
        assert!(view.get_part(Space::Plain, &KEY, Values::Omitted).is_ok());
        assert!(view.count(Space::Plain, &[], &[]).is_ok());
    });
    let append = Shorthand::Append {
        key: plain(&KEY),
        suffix: KEY,
    };
    assert_eq!(
        single.operate(Operation::Shorthand(append)),
        Reply::Unreadable(ValueError::Page(1))
    );
    let remove = Shorthand::Remove {
        keys: vec![plain(&KEY)],
    };
    assert_eq!(
        single.operate(Operation::Shorthand(remove)),
        Reply::Removed(1)
    );
}

#[test]
fn a_watcher_never_sees_a_head_or_a_half_written_string() {
    let (mut single, cursor) = Single::watched(Family::Raw);
    single.store_paged(&KEY, &StoredValue::encode_plain(b"abcde"));
    let selection = Selection {
        unlisted: Some(KEY),
        keys_only: false,
        bytes_max: 1,
    };
    let page = Page::new(cursor.clone(), selection);
    let list = |view: &View<'_>| {
        view.list(&page)
            .map(|it| value_of(&it.expect("a listing").values[0]))
    };
    assert_eq!(single.with_view(list).expect("it is readable"), "abcde");

    let mut change = paged(&StoredValue::encode_plain(b"abCDEF"));
    change.pages.remove(0);
    let effects = effects::Effects {
        changes: vec![(KEY, change.clone())],
        ..Default::default()
    };
    assert_eq!(
        single.operate(Operation::Effects(Box::new(effects))),
        Reply::Effects(Verdict::Outdated)
    );

    let (serial, pages) = (Serial(1), change.pages.split_off(1));
    let claims = vec![Claim {
        key: KEY,
        needs_payload: false,
    }];
    let intent = Intent::Change { change, staged: 1 };
    let finish = Locking::Finish {
        owner: Owner {
            primary: KEY,
            serial,
        },
        is_committed: true,
        keys: vec![KEY],
    };
    single.locking(&Locking::Begin { nonce: 1, claims });
    single.locking(&Locking::Stage {
        key: KEY,
        serial,
        index: 0,
        pages,
    });
    single.locking(&Locking::PrepareAt(
        PlacementTime(1),
        vec![Preparation {
            key: KEY,
            serial,
            intent,
        }],
    ));
    single.locking(&finish);
    assert_matches!(single.with_view(list), Err(ViewError::Blocked(_)));
    single.locking(&finish);
    assert_eq!(single.with_view(list).expect("it is readable"), "abCDEF");
    let changes = single.feed(cursor).expect("the cursor is valid").concat();
    assert_eq!(Vec::from_iter(changes.iter().map(value_of)), ["abCDEF"]);
}
