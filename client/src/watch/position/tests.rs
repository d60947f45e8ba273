use super::*;

fn position() -> Position {
    let cursor = |start: &'static str, end: &'static str| Cursor {
        start: start.into(),
        end: end.into(),
        anchor: Bytes::new(),
        mark: "12345678".into(),
        region_end: Some(Bytes::new()),
    };
    let prefix = "x\0\0\x01".into();
    Position {
        header: Header {
            cluster_id: 7,
            keys: Keys {
                family: Family::Transactional,
                keyspace: Keyspace { prefix },
            },
            keys_only: true,
            interval_ms: Some(100),
        },
        progress: Progress {
            cursors: vec![
                cursor("x\0\0\x01a", "x\0\0\x01m"),
                cursor("x\0\0\x01m", "x\0\0\x02"),
            ],
            unlisted: Some("x\0\0\x01c".into()),
            resolved_min: 9,
        },
    }
}

fn is_refused(bytes: &[u8]) -> bool {
    matches!(
        Position::from_bytes(bytes),
        Err(WatchError::DamagedPosition)
    )
}

#[test]
fn the_stored_form_is_stable() {
    let text = "AQgHEAEaBHgAAAEgAShkMhoKBXgAAAFhEgV4AAABbSIIMTIzNDU2NzgqADIZCgV4\
                AAABbRIEeAAAAiIIMTIzNDU2NzgqADoFeAAAAWNACWVPO-fmYMUd";
    assert_eq!(position().to_string(), text);
    let parsed: Position = format!("{text}\n").parse().expect("a position");
    assert_eq!(parsed, position());
    assert_eq!(parsed.range(), ("a".into(), Bytes::new()));
}

#[test]
fn every_truncation_and_flipped_bit_is_refused() {
    let bytes = position().to_bytes();
    for bit in 0..bytes.len() * 8 {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(is_refused(&damaged) && is_refused(&bytes[..bit / 8]));
    }
    assert!("not a position".parse::<Position>().is_err());
}

#[test]
fn invalid_cursors_are_refused_despite_a_correct_checksum() {
    let edits: [fn(&mut Progress); 7] = [
        |it| it.cursors.clear(),
        |it| it.cursors.reverse(),
        |it| it.cursors[0].end = "x\0\0\x01k".into(),
        |it| it.cursors[0].end = "x\0\0\x01n".into(),
        |it| it.cursors[1].end.clear(),
        |it| it.cursors[1].mark.truncate(7),
        |it| it.unlisted = Some("z".into()),
    ];
    for edit in edits {
        let mut position = position();
        edit(&mut position.progress);
        assert!(is_refused(&position.to_bytes()), "{position:?}");
    }
}
