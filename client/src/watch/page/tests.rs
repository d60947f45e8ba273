use super::*;
use crate::transaction::Keyspace;

type Edit = fn(&mut feed::ReadFeedResponse);

fn put(key: &'static str) -> feed::Change {
    feed::Change {
        key: key.into(),
        value: Some(Bytes::new()),
        ..Default::default()
    }
}

fn listing(key: &'static str, end: &'static str) -> Option<feed::Listing> {
    Some(feed::Listing {
        values: vec![put(key)],
        end_key: end.into(),
        commit_ts_max: 0,
    })
}

/// Parses an edited response for the keys from `b` to `y`, which are listed up to `m`.
fn parse(edit: Edit) -> Result<Page, WatchError> {
    let cursor = feed::Cursor {
        start_key: "b".into(),
        end_key: "y".into(),
        mark: "12345678".into(),
        ..Default::default()
    };
    let read = Read {
        cursor: Cursor::from(&cursor),
        unlisted: Some("m".into()),
        confirm: true,
        wait: Duration::ZERO,
        bytes_max: 1,
        sent_at: Duration::from_millis(10),
        request: 0,
    };
    let mut response = feed::ReadFeedResponse {
        cursors: vec![cursor],
        changes: vec![put("x")],
        listing: listing("m", "p"),
        ..Default::default()
    };
    edit(&mut response);
    let keys = Keys {
        family: Family::Raw,
        keyspace: Keyspace::default(),
    };
    Page::parse(&keys, &read, response, Duration::from_micros(12_500))
}

#[test]
fn a_confirmation_is_dated_before_its_request() {
    let page = parse(|it| (it.is_current, it.time_ms) = (true, 1_000));
    assert_eq!(page.expect("a page").advance.resolved, Some(997));
}

#[test]
fn extreme_times_and_invalid_event_names_are_tolerated() {
    let page = parse(|it| {
        (it.time_ms, it.changes[0].expires_at_ms) = (u64::MAX, u64::MAX);
        it.changes[0].events = vec![0xFF].into();
    });
    let page = page.expect("a page");
    assert_eq!((page.changes.len(), page.listed), (2, 1));
    assert_eq!(page.changes[0].events().count(), 0);
    assert_eq!(page.clock.at(Duration::from_secs(1)), system_time(u64::MAX));
}

#[test]
fn a_response_that_does_not_match_its_request_is_refused() {
    let edits: [Edit; 11] = [
        |it| it.cursors.clear(),
        |it| it.cursors.push(it.cursors[0].clone()),
        |it| it.cursors[0].end_key.clear(),
        |it| it.cursors[0].mark.clear(),
        |it| it.changes.push(put("a")),
        |it| it.changes.push(put("y")),
        |it| it.changes[0].end_key = Some("b".into()),
        |it| it.changes[0].end_key = Some("z".into()),
        |it| it.listing = listing("m", ""),
        |it| it.listing = listing("m", "c"),
        |it| it.listing = listing("p", "p"),
    ];
    for (index, edit) in edits.into_iter().enumerate() {
        let is_refused = matches!(parse(edit), Err(WatchError::InvalidResponse { .. }));
        assert!(is_refused, "edit {index}");
    }
}
