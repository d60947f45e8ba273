mod model;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn cursor(start: &'static str, end: &'static str, version: u64) -> Cursor {
    Cursor {
        start: start.into(),
        end: end.into(),
        anchor: start.into(),
        mark: version.to_be_bytes().to_vec().into(),
        region_end: None,
    }
}

/// Returns the cursors of two regions, and their first reads.
fn two_regions(unlisted: Option<Bytes>, interval: Option<Duration>) -> (Cursors, Read, Read) {
    let progress = Progress {
        cursors: vec![cursor("a", "m", 1), cursor("m", "", 1)],
        unlisted,
        resolved_min: 0,
    };
    let mut cursors = Cursors::new(progress, interval);
    let (left, right) = (read(&mut cursors), read(&mut cursors));
    (cursors, left, right)
}

fn read(cursors: &mut Cursors) -> Read {
    cursors.next_read(SECOND).expect("a read")
}

fn unmoved(read: &Read, resolved: Option<u64>) -> Advance {
    Advance {
        cursors: vec![read.cursor.clone()],
        listing: None,
        resolved,
    }
}

#[test]
fn a_cursor_waits_at_a_merge_and_is_joined() {
    let (mut cursors, left, right) = two_regions(None, Some(SECOND));
    let merged = |start, end| Cursor {
        anchor: "a".into(),
        region_end: Some(Bytes::new()),
        ..cursor(start, end, 2)
    };
    let advance = |cursor, resolved| Advance {
        cursors: vec![cursor],
        listing: None,
        resolved: Some(resolved),
    };
    cursors.on_page(&left, advance(merged("a", "m"), 9));
    assert!(cursors.next_read(SECOND).is_none());
    cursors.on_page(&right, advance(merged("m", ""), 7));
    assert_eq!(read(&mut cursors).cursor, merged("a", ""));
    assert_eq!(cursors.take_resolved(), Some(7));
}

#[test]
fn a_read_waits_until_the_next_confirmation_is_due() {
    let (mut cursors, left, right) = two_regions(None, Some(3 * SECOND));
    cursors.on_page(&left, unmoved(&left, Some(9)));
    assert_eq!(cursors.take_resolved(), None);
    let waiting = cursors.next_read(2 * SECOND).expect("a read");
    assert_eq!((waiting.confirm, waiting.wait), (false, 2 * SECOND));
    cursors.on_page(&waiting, unmoved(&waiting, None));
    let due = cursors.next_read(4 * SECOND).expect("a read");
    assert!(due.confirm);
    cursors.on_page(&due, unmoved(&due, Some(5)));
    cursors.on_page(&right, unmoved(&right, Some(20)));
    assert_eq!(cursors.take_resolved(), Some(9), "the highest one counts");
    assert_eq!(cursors.take_resolved(), None);
    assert_eq!(cursors.confirmed_at(), SECOND);
}

#[test]
fn the_listing_restarts_the_read_of_the_cursor_that_it_enters() {
    let (mut cursors, left, right) = two_regions(Some("a".into()), Some(SECOND));
    assert_eq!((right.confirm, right.wait), (false, WAIT_MAX));
    let mut advance = unmoved(&left, None);
    advance.listing = Some(Listing {
        end: "m".into(),
        commit_ts_max: 7,
    });
    assert_eq!(cursors.on_page(&left, advance), ["m"]);
    let (_, right) = (read(&mut cursors), read(&mut cursors));
    assert_eq!(right.unlisted, Some("m".into()));
    assert_eq!(cursors.progress().resolved_min, 7);
}

#[test]
fn only_a_later_read_answers_a_request_for_a_confirmation() {
    let (mut cursors, ..) = two_regions(None, None);
    let (first, obsolete) = cursors.request_confirmation(b"x");
    assert_eq!(obsolete, ["m"]);
    let early = read(&mut cursors);
    let (second, obsolete) = cursors.request_confirmation(b"x");
    assert!(early.confirm && obsolete.is_empty());
    cursors.on_page(&early, unmoved(&early, Some(1)));
    assert!(cursors.is_confirmed(b"x", first));
    assert!(!cursors.is_confirmed(b"x", second) && !cursors.is_confirmed(b"b", first));
    let late = read(&mut cursors);
    cursors.on_page(&late, unmoved(&late, Some(1)));
    assert!(cursors.is_confirmed(b"x", second));
    assert!(!read(&mut cursors).confirm);
}

#[test]
fn many_cursors_share_the_size_of_pages() {
    let at = |number: u8| Cursor {
        start: vec![number].into(),
        end: vec![number + 1].into(),
        ..cursor("", "", number.into())
    };
    let progress = Progress {
        cursors: (0..128).map(at).collect(),
        unlisted: None,
        resolved_min: 0,
    };
    let mut cursors = Cursors::new(progress, None);
    let reads = std::iter::from_fn(|| cursors.next_read(SECOND));
    assert_eq!(
        reads.map(|it| it.bytes_max).sum::<usize>(),
        PAGE_BUDGET_BYTES
    );
}
