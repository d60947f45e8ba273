//! The stored form keeps what it is given and refuses what it does not know.

use proptest::prelude::*;

use super::*;

fn any_value() -> impl Strategy<Value = StoredValue> {
    let expiry = proptest::option::of(any::<u64>().prop_map(PlacementTime));
    let payload = proptest::collection::vec(any::<u8>(), 0..64).prop_map(Bytes::from);
    let head = (0..5_usize, any::<u64>(), proptest::option::of(1..u64::MAX));
    let head = proptest::option::of(head.prop_map(|(kind, generation, empty_at)| Collection {
        kind: CollectionKind::ALL[kind],
        generation: Generation(generation),
        empty_at: empty_at.map(PlacementTime),
    }));
    (head, expiry, payload).prop_map(|(collection, expires_at, payload)| StoredValue {
        collection,
        paged: None,
        expires_at,
        payload,
    })
}

proptest! {
    #[test]
    fn a_stored_value_round_trips(value in any_value()) {
        prop_assert_eq!(StoredValue::expiry_of(&value.encode()), value.ends_at());
        prop_assert_eq!(StoredValue::decode(&value.encode()), Ok(value));
    }

    #[test]
    fn arbitrary_bytes_decode_or_return_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..32)) {
        let bytes = Bytes::from(bytes);
        if let Ok(value) = StoredValue::decode(&bytes) {
            prop_assert_eq!(value.encode(), bytes);
        }
    }
}

#[test]
fn a_plain_value_has_one_byte_of_overhead() {
    assert_eq!(StoredValue::encode_plain(b"v"), Bytes::from_static(b"\0v"));
}

#[test]
fn a_value_expires_exactly_at_its_expiry_time() {
    let value = StoredValue {
        collection: None,
        paged: None,
        expires_at: Some(PlacementTime(1000)),
        payload: Bytes::new(),
    };
    assert!(!value.expired_at(PlacementTime(999)));
    assert!(value.expired_at(PlacementTime(1000)));
    assert!(
        !StoredValue {
            collection: None,
            paged: None,
            expires_at: None,
            ..value
        }
        .expired_at(PlacementTime(u64::MAX))
    );
}

#[test]
fn unknown_flags_and_short_values_are_refused() {
    let decode = |bytes: &'static [u8]| StoredValue::decode(&Bytes::from_static(bytes));
    assert_eq!(decode(b""), Err(ValueError::CutShort(0)));
    assert_eq!(decode(b"\x01\x00\x00"), Err(ValueError::CutShort(3)));
    assert_eq!(decode(b"\x02payload!"), Err(ValueError::Flags(2)));
    assert_eq!(decode(b"\x81payload!"), Err(ValueError::Flags(0x81)));
}

#[test]
fn a_paged_string_has_a_fixed_format_and_needs_all_its_pages() {
    let stored = Bytes::from_static(b"\x09expiry..genera..revision\x05\0\0\0\x03\0\0\0");
    let head = StoredValue::decode(&stored).expect("it is a head");
    assert_eq!(head.encode(), stored);
    assert_eq!(StoredValue::expiry_of(&stored), head.expires_at);
    let assemble = |pages: &[&'static str]| {
        let read = |id: PageId| Ok(pages.get(id.number as usize).copied().map(Bytes::from));
        head.clone().assemble(read).map(|it| it.encode())
    };
    assert_eq!(assemble(&["abc", "de"]), Ok("\x01expiry..abcde".into()));
    assert_eq!(assemble(&["abc"]), Err(ValueError::Page(1)));
    assert_eq!(assemble(&["ab", "cde"]), Err(ValueError::Page(0)));
    for sizes in [
        "\x05\0\0\0\0\0\0\0",
        "long\x03\0\0\0",
        "\x05\0\0\0\x03\0\0\0!",
        "",
    ] {
        let malformed = [&stored[..25], sizes.as_bytes()].concat().into();
        assert_eq!(StoredValue::decode(&malformed), Err(ValueError::PagedHead));
    }
}
