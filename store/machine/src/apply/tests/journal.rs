//! Journals as apply writes them, and as pages and retention read them.

use tinykv_command::journal::{Change, ChangeKind, Family, JournalCommand, JournalId, Mark, Span};
use tinykv_env::OsEnv;
use tinykv_lsm::{Lsm, LsmOptions, Snapshot, TableImage, WriteBatch};
use tinykv_transaction::Command as Percolator;
use tinykv_transaction::command::Action;

use super::percolator::prewrite;
use super::*;
use crate::journal::page::{Cursor, Page, ReadEnd, Selection};
use crate::journal::retention::{Limits, Retention};
use crate::journal::{is_record, newest_mark, span};

const LIMITS: Limits = Limits {
    keep: Duration::from_secs(8),
    bytes_max: 8 << 10,
};

impl Single {
    /// Opens a region with a journal, and returns a cursor at its first record.
    pub(super) fn watched(family: Family) -> (Single, Cursor) {
        let mut single = Single::open();
        single.maintain(JournalCommand::Renew(family));
        let span = span(family, &single.state().region).expect("it holds both families");
        let journal = JournalId {
            family,
            anchor: span.start.clone(),
        };
        let mark = single
            .with_snapshot(|it| newest_mark(it, &journal))
            .expect("readable")
            .expect("a first record");
        (
            single,
            Cursor {
                span,
                journal,
                mark,
            },
        )
    }

    pub(super) fn state(&self) -> RegionState {
        RegionState::decode(&self.engine.data[&space::region_state_key(GROUP)[..]])
            .expect("a state")
    }

    fn submit(&mut self, operation: Operation) -> Reply {
        self.reply(&Command {
            now: PlacementTime(1),
            operation,
        })
    }

    fn maintain(&mut self, command: JournalCommand) {
        self.submit(Operation::Journal(Box::new(command)));
    }

    fn put_bytes(&mut self, keys: &[&str], len: usize) {
        let write = |key: &&str| Write {
            key: Space::Plain.engine_key(key.as_bytes()),
            stored: StoredValue::encode_plain(&vec![0; len]),
            ttl_ms: 0,
        };
        self.submit(Operation::BatchPut(keys.iter().map(write).collect()));
    }

    fn records(&self) -> Vec<(&Bytes, &Bytes)> {
        self.engine
            .data
            .iter()
            .filter(|(key, _)| is_record(key))
            .collect()
    }

    pub(super) fn with_snapshot<T>(&self, read: impl FnOnce(&Snapshot) -> T) -> T {
        self.with_tree(|lsm| read(&lsm.snapshot()))
    }

    fn with_tree<T>(&self, read: impl FnOnce(&Lsm) -> T) -> T {
        let dir = tempfile::tempdir().expect("a directory");
        let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("a tree");
        let mut batch = WriteBatch::default();
        for (key, value) in &self.engine.data {
            batch.put(key.clone(), value.clone());
        }
        lsm.write(&batch).expect("written");
        read(&lsm)
    }

    /// Returns the changes after a cursor in the smallest possible pages, or `None` if the cursor is invalid.
    pub(super) fn feed(&self, mut cursor: Cursor) -> Option<Vec<Vec<Change>>> {
        self.with_snapshot(|snapshot| {
            let mut pages = Vec::new();
            for _ in 0..=self.records().len() {
                let mut page = Page::new(
                    cursor,
                    Selection {
                        unlisted: None,
                        keys_only: false,
                        bytes_max: 1,
                    },
                );
                match page.read(snapshot).expect("readable") {
                    ReadEnd::CursorMissing => return None,
                    ReadEnd::JournalEnd => return Some(pages),
                    ReadEnd::PageEnd => pages.push(page.changes),
                }
                cursor = page.cursor;
            }
            panic!("there are more pages than records");
        })
    }

    /// Makes one round of upkeep at a time in seconds, and returns the number of records that remain.
    fn trim(&mut self, retention: &mut Retention, now: u64) -> usize {
        let (region, now) = (self.state().region, Duration::from_secs(now));
        self.with_snapshot(|it| retention.update(it, &region, LIMITS, now))
            .expect("readable");
        for trim in retention.due_trims(&region, LIMITS, now) {
            self.maintain(trim);
        }
        self.records().len()
    }
}

fn keys(pages: Option<Vec<Vec<Change>>>) -> Vec<Vec<Bytes>> {
    let pages = pages.expect("the cursor is valid").into_iter();
    pages
        .map(|page| page.into_iter().map(|it| it.key).collect())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn replaying_a_journal_gives_the_data_on_every_replica(commands in commands()) {
        let [(mut one, cursor), (mut other, _)] = [Family::Raw; 2].map(Single::watched);
        for (command, is_cold, _) in commands {
            other.drop_expired();
            other.engine.cold = StoreMachine::keys_to_read(&command).into_iter().filter(|_| is_cold).collect();
            prop_assert_eq!(one.reply(&command), other.reply(&command));
        }
        prop_assert_eq!(one.records(), other.records());
        let mut copy = BTreeMap::new();
        for Change { key, kind, .. } in one.feed(cursor).expect("valid").concat() {
            match kind {
                ChangeKind::Put { value, expires_at, .. } if expires_at.is_none_or(|at| at > one.time()) => {
                    copy.insert(key, value);
                }
                ChangeKind::DeleteRange { end } => copy.retain(|it, _| *it < key || *it >= end),
                _ => drop(copy.remove(&key)),
            }
        }
        prop_assert_eq!(copy, one.live());
    }
}

#[test]
fn pages_return_each_entry_once_and_split_only_large_entries() {
    let (mut single, mut cursor) = Single::watched(Family::Raw);
    cursor.span.end = "x".into();
    single.put_bytes(&["d", "x", "c"], 1);
    single.put_bytes(&["e", "f", "g"], 3 << 19);
    single.put_bytes(&["h"], 1);
    assert_eq!(
        keys(single.feed(cursor)),
        [&["d", "c"][..], &["e", "f"], &["g"], &["h"]]
    );
}

#[test]
fn the_removal_of_an_expired_value_is_not_recorded() {
    let (mut single, cursor) = Single::watched(Family::Raw);
    single.submit(Operation::Put(Write {
        key: "rc".into(),
        stored: StoredValue::encode_plain(b"v"),
        ttl_ms: 5,
    }));
    let operation = Operation::Shorthand(Shorthand::Remove {
        keys: vec!["rc".into()],
    });
    single.reply(&Command {
        now: PlacementTime(9),
        operation,
    });
    assert_eq!(keys(single.feed(cursor)), [["c"]]);
}

#[test]
fn a_commit_that_only_locks_is_not_recorded() {
    let (mut single, cursor) = Single::watched(Family::Transactional);
    single.submit(Operation::Percolator(prewrite(10, 20, &["c"])));
    let mut second = prewrite(30, 40, &["c", "d"]);
    if let Percolator::Prewrite(prewrite) = &mut second {
        prewrite.mutations[0].action = Action::Lock;
    }
    single.submit(Operation::Percolator(second));
    let changes = single.feed(cursor).expect("valid").concat();
    let commits: Vec<_> = changes.iter().map(|it| (it.key[0], it.commit.0)).collect();
    assert_eq!(commits, [(b'c', 20), (b'd', 40)]);
}

#[test]
fn a_watched_region_refuses_ingestion() {
    let pairs = [("rc", StoredValue::encode_plain(b"v"))];
    let table = TableImage::build(&LsmOptions::default(), 1, pairs).expect("a table");
    let ingest = Operation::Ingest(vec![table.bytes().clone()]);
    assert_eq!(
        Single::watched(Family::Raw).0.submit(ingest),
        Reply::Stored(false)
    );
}

#[test]
fn a_cursor_does_not_survive_the_end_of_its_journal() {
    let (mut single, cursor) = Single::watched(Family::Raw);
    single.maintain(JournalCommand::End(Family::Raw, PlacementTime(0)));
    assert!(
        single.feed(cursor.clone()).is_some(),
        "it was renewed meanwhile"
    );
    single.maintain(JournalCommand::End(Family::Raw, PlacementTime(1)));
    single.put_bytes(&["c"], 1);
    assert_eq!(single.records(), []);
    single.maintain(JournalCommand::Renew(Family::Raw));
    assert_eq!(single.feed(cursor), None);
}

#[test]
fn a_cursor_with_another_stamp_is_invalid() {
    let (single, cursor) = Single::watched(Family::Raw);
    let mark = Mark {
        stamp: cursor.mark.stamp - 1,
        ..cursor.mark
    };
    assert_eq!(single.feed(Cursor { mark, ..cursor }), None);
}

#[test]
fn old_records_are_trimmed_except_the_newest() {
    let ((mut single, _), mut retention) = (Single::watched(Family::Raw), Retention::default());
    for now in [0, 5] {
        single.put_bytes(&["c"], 1);
        single.trim(&mut retention, now);
    }
    assert_eq!(
        [10, 11, 15, 16, 99].map(|now| single.trim(&mut retention, now)),
        [3, 2, 2, 1, 1]
    );
}

#[test]
fn a_journal_above_its_size_limit_loses_its_oldest_records() {
    let ((mut single, _), mut retention) = (Single::watched(Family::Raw), Retention::default());
    let remaining = [900; 10].map(|len| {
        single.put_bytes(&["c"], len);
        single.trim(&mut retention, 0)
    });
    assert_eq!(remaining, [2, 3, 4, 5, 6, 7, 8, 9, 8, 9]);
}

#[test]
fn measuring_a_journal_does_not_fill_the_block_cache() {
    let ((mut single, _), mut retention) = (Single::watched(Family::Raw), Retention::default());
    single.put_bytes(&["c"], 900);
    let region = single.state().region;
    let cache_bytes = single.with_tree(|lsm| {
        lsm.flush().expect("flushed");
        let updated = retention.update(&lsm.snapshot(), &region, LIMITS, Duration::ZERO);
        updated.expect("readable");
        lsm.statistics().cache_bytes
    });
    assert!(retention.bytes() > 900);
    assert_eq!(cache_bytes, 0);
}

#[test]
fn after_a_merge_only_the_retired_journal_is_removed_whole() {
    let ((mut single, cursor), mut retention) =
        (Single::watched(Family::Raw), Retention::default());
    let [mut left, mut right, mut merged] = [(); 3].map(|()| single.state());
    (left.region.end, right.region.start) = ("m".into(), "m".into());
    merged.region.epoch.version += 1;
    let reshape = Reshape {
        entry: EntryId::default(),
        before: &[&left, &right],
        after: &[&merged.region],
    };
    single
        .engine
        .data
        .extend(StoreMachine::on_reshape(&reshape, &merged.region));
    assert_eq!(
        [0, 9, 99].map(|now| single.trim(&mut retention, now)),
        [3, 3, 1]
    );
    let record = crate::journal::decode(single.records()[0].1.clone());
    let parts: Vec<Span> = vec![cursor.span];
    assert_eq!(record, Ok(tinykv_command::journal::Record::HandOver(parts)));
}
