use tinykv_keys::Bounds;

use super::contents::Contents;
use crate::watch::ChangeKind;
use crate::watch::page::system_time;

fn put(expires_at_ms: Option<u64>) -> ChangeKind {
    ChangeKind::Put {
        value: "v".into(),
        expires_at: expires_at_ms.map(system_time),
    }
}

#[test]
fn an_expired_value_is_hidden_and_then_freed() {
    let mut contents = Contents::default();
    contents.apply(b"a", &put(Some(10)));
    contents.apply(b"b", &put(Some(10)));
    contents.apply(b"b", &put(None));
    let (before, now) = (system_time(9), system_time(10));
    assert_eq!((contents.len(before), contents.len(now)), (2, 1));
    assert_eq!(contents.get(b"a", before), Some("v".into()));
    assert_eq!(contents.get(b"a", now), None);
    assert_eq!(contents.range(Bounds::ALL, now), [("b".into(), "v".into())]);
    contents.remove_expired(now);
    assert_eq!((contents.len(before), contents.bytes()), (1, 130));
}

#[test]
fn a_range_excludes_its_end_and_may_be_unbounded_or_reversed() {
    let (mut contents, now) = (Contents::default(), system_time(0));
    for key in [b"a", b"b", b"c"] {
        contents.apply(key, &put(Some(10)));
    }
    assert!(contents.range(Bounds::new(b"c", b"a"), now).is_empty());
    contents.apply(b"a", &ChangeKind::DeleteRange { end: "c".into() });
    assert_eq!(contents.range(Bounds::ALL, now), [("c".into(), "v".into())]);
    contents.apply(b"", &ChangeKind::DeleteRange { end: "".into() });
    assert_eq!((contents.len(system_time(10)), contents.bytes()), (0, 0));
}
