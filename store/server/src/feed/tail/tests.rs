use std::future::{pending, ready};

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, Family, Span};
use tinykv_env::OsEnv;
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};
use tinykv_machine::journal::page::Selection;
use tinykv_machine::journal::record_key;
use tinykv_raft::EntryId;

use super::*;

fn mark(index: u64) -> Mark {
    Mark {
        index,
        ..Mark::default()
    }
}

/// Returns an empty page for the keys from `m` on.
fn page(after: u64) -> Page {
    let cursor = Cursor {
        span: Span {
            start: "m".into(),
            end: Bytes::new(),
        },
        journal: JournalId {
            family: Family::Raw,
            anchor: Bytes::new(),
        },
        mark: mark(after),
    };
    Page::new(
        cursor,
        Selection {
            unlisted: None,
            keys_only: false,
            bytes_max: usize::MAX,
        },
    )
}

fn chunk(after: u64, keys: &[&'static str]) -> Chunk {
    let record = |key: &&'static str| {
        Record::Changes(vec![Change::new(Bytes::from(*key), ChangeKind::Delete)])
    };
    Chunk {
        after: mark(after),
        records: (after + 1..)
            .map(mark)
            .zip(keys.iter().map(record))
            .collect(),
        bytes: keys.len() << 20,
    }
}

#[test]
fn a_read_is_woken_only_by_its_own_keys() {
    let (tails, mut page) = (Tails::default(), page(1));
    let tail = Tail::new(&page.cursor);
    let mut wait = Box::pin(tail.wait(&mut page, Box::pin(pending())));
    assert_eq!((&mut wait).now_or_never(), None);
    tails.push(&tail, chunk(1, &["a", "b", "c"]), u64::MAX);
    assert_eq!((&mut wait).now_or_never(), None);
    tails.push(&tail, chunk(4, &["d", "n", "e"]), u64::MAX);
    assert_eq!(wait.now_or_never(), Some(true));
    assert_eq!(tail.fill(&mut page), Some(ReadEnd::JournalEnd));
    assert_eq!(page.changes, [Change::new("n".into(), ChangeKind::Delete)]);
    assert_eq!(page.cursor.mark, mark(7));
    assert_eq!(
        tail.fill(&mut self::page(2)),
        None,
        "the first chunk was dropped"
    );
}

#[test]
fn a_read_gets_a_new_cursor_before_other_keys_fill_the_journal() {
    let (tails, mut page) = (Tails::default(), page(1));
    let tail = Arc::new(Tail::new(&page.cursor));
    let mut wait = Box::pin(tail.wait(&mut page, Box::pin(pending())));
    assert_eq!((&mut wait).now_or_never(), None);
    tails.push(&tail, chunk(1, &["a", "b"]), 2 << 20);
    assert_eq!(wait.now_or_never(), Some(false));
    assert_eq!(page.cursor.mark, mark(3));
    tails.close(GroupId(1), &tail);
    assert_eq!(tails.bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn a_finished_or_dropped_read_leaves_no_waiter() {
    let tail = Tail::new(&page(1).cursor);
    assert_eq!(
        tail.wait(&mut page(1), Box::pin(ready(()))).now_or_never(),
        Some(false)
    );
    assert_eq!(
        tail.wait(&mut page(1), Box::pin(pending())).now_or_never(),
        None
    );
    assert_eq!([tail.has_readers(), tail.has_readers()], [true, false]);
}

#[test]
fn a_tail_misses_no_signal() {
    let tail = Tail::new(&page(1).cursor);
    assert_eq!(
        tail.wait_for_signal().now_or_never(),
        Some(Some(mark(1))),
        "it reads once at its start"
    );
    tail.changed.notify_one();
    assert_eq!(
        tail.wait_for_signal().now_or_never(),
        Some(Some(mark(1))),
        "a signal during a read counts"
    );
    assert_eq!(tail.wait_for_signal().now_or_never(), None);
}

#[test]
fn a_tail_stops_if_its_last_record_is_gone() {
    let dir = tempfile::tempdir().expect("a directory");
    let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("a tree");
    let (journal, mut batch) = (page(0).cursor.journal, WriteBatch::default());
    for (mark, record) in chunk(4, &["m", "n"]).records {
        batch.put(record_key(&journal, mark), record.encode());
    }
    lsm.write(&batch).expect("written");
    let read = |after| Chunk::read(&lsm.snapshot(), &journal, mark(after)).expect("readable");
    assert_eq!(read(5).map(|it| it.records), Some(chunk(5, &["n"]).records));
    assert!(read(3).is_none());
}

#[test]
fn the_end_of_a_journal_removes_its_tail_at_once() {
    let (tails, group, cursor) = (Tails::default(), GroupId(1), page(1).cursor);
    tails
        .by_region
        .insert(group, vec![Arc::new(Tail::new(&cursor))]);
    for (signal, remains) in [
        (JournalSignal::Appended, true),
        (JournalSignal::Ended, false),
    ] {
        tails.on_observed(&ObservedEntry {
            group,
            entry: EntryId::default(),
            events: vec![signal.into()],
            writes: Vec::new(),
        });
        assert_eq!(tails.get(group, &cursor.journal).is_some(), remains);
    }
}
