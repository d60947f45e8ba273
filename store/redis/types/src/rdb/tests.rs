//! Each sample is the file that a server saved after `redis-cli < samples/commands.txt`.

use std::assert_matches;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_keys::VALUE_BYTES_MAX;

use super::file::{self, Ending, Event};
use super::payload::{self, Dialect, Encoder, Value};
use super::{Error, checksum, tag};
use crate::collections::stream::Id;
use crate::portable::{Element, EntryId};
use crate::random::Random;

const SAMPLES: [&[u8]; 6] = [
    include_bytes!("samples/redis-6.2.rdb"),
    include_bytes!("samples/redis-7.0.rdb"),
    include_bytes!("samples/redis-7.2.rdb"),
    include_bytes!("samples/redis-7.4.rdb"),
    include_bytes!("samples/valkey-9.1.rdb"),
    include_bytes!("samples/redis-8.8.rdb"),
];

fn events(mut bytes: &[u8]) -> Result<Vec<Event>, Error> {
    let mut events = Vec::new();
    file::read(&mut bytes, &mut |event| {
        events.push(event);
        ControlFlow::Continue(())
    })?;
    Ok(events)
}

/// Returns the values of a file by database, name and expiry.
fn values(bytes: &[u8]) -> BTreeMap<String, Value> {
    let (mut values, mut name, mut elements) = (BTreeMap::new(), String::new(), Vec::new());
    for event in events(bytes).expect("a valid file") {
        match event {
            Event::Key(key) => {
                name = format!(
                    "{}/{}{}",
                    key.database,
                    text(&key.name),
                    expiry(key.expires_at)
                )
            }
            Event::Element(counters @ Element::Stream { .. }) => elements.insert(0, counters),
            Event::Element(element) => elements.push(element),
            Event::End(Ending::String(it)) => drop(values.insert(name.clone(), Value::String(it))),
            Event::End(_) => drop(values.insert(
                name.clone(),
                Value::Collection(std::mem::take(&mut elements)),
            )),
            _ => {}
        }
    }
    values
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).replace(&"ab".repeat(150), "LONG")
}

fn expiry(time: Option<PlacementTime>) -> String {
    time.map_or(String::new(), |it| format!("@{}", it.0 - 4_102_444_800_000))
}

fn describe(element: &Element) -> String {
    match element {
        Element::Item(only) | Element::Member(only) => text(only),
        Element::Scored { member, score } => format!("{}={score}", text(member)),
        Element::Field {
            name,
            value,
            expires_at,
        } => format!("{}={}{}", text(name), text(value), expiry(*expires_at)),
        Element::Stream {
            last_id,
            max_deleted_id,
            entries_added,
        } => format!("{last_id},{max_deleted_id},{entries_added}"),
        Element::Entry { id, words } => format!("{id}={}", text(&words.concat())),
        Element::Group { name, last_id, .. } => format!("{}={last_id}", text(name)),
        Element::Consumer { name, .. } => text(name),
        Element::Pending {
            id,
            delivered_at,
            deliveries,
            ..
        } => format!("{id},{},{deliveries}", delivered_at.0),
    }
}

fn encode(value: &Value, dialect: Dialect) -> Bytes {
    match value {
        Value::String(string) => payload::encode_string(string),
        Value::Collection(elements) => {
            let mut encoder = Encoder::new(elements[0].kind());
            elements.iter().for_each(|it| encoder.push(it));
            encoder.finish(dialect)
        }
    }
}

/// Decodes a payload within 1 MiB.
fn decode(payload: &[u8]) -> Result<Value, Error> {
    let mut charged = 0;
    payload::decode(payload, &mut |bytes| {
        charged += bytes;
        charged <= 1 << 20
    })
}

fn mutated(bytes: &[u8], random: &mut Random) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for _ in 0..=random.below(3) {
        let at = random.below(bytes.len() as u64) as usize;
        match random.below(4) {
            0 => bytes[at] ^= 1 << random.below(8),
            1 => bytes[at] = random.bits() as u8,
            2 => bytes[at] = [0, 0x80, 0x81, 0xc3, 0xf4, 0xff][random.below(6) as usize],
            _ => bytes.insert(at, random.bits() as u8),
        }
    }
    bytes
}

#[test]
fn the_checksum_has_its_published_check_value() {
    assert_eq!(checksum::extend(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
    let first = checksum::extend(0, b"1234");
    assert_eq!(checksum::extend(first, b"56789"), 0xe9c6_d914_c4b8_d9ca);
}

#[test]
fn the_files_of_all_servers_are_read() {
    for sample in SAMPLES {
        let version = file::version(sample).expect("a signature");
        let line = |(name, value)| match value {
            Value::String(string) => format!("{name} {}", text(&string)),
            Value::Collection(elements) => {
                let mut words = Vec::from_iter(elements.iter().map(describe));
                if matches!(elements[0], Element::Field { .. }) {
                    words.sort();
                }
                format!("{name} {}", words.join(" "))
            }
        };
        let (first, second) = if version >= 12 {
            ("@1", "@2")
        } else {
            ("", "")
        };
        let history = if version >= 10 { "2-0,3" } else { "0-0,2" };
        let expected = [
            &format!("0/hash a=LONG{second}"),
            "0/i16 -300",
            "0/i32 70000",
            "0/i8@0 -7",
            "0/intset -70000 1",
            "0/list a 5 -100 -3000 30000 -8000000 2000000000 -9000000000 LONG z",
            "0/set LONG",
            &format!("0/small-hash a=1{first} b=x"),
            "0/small-set a",
            "0/small-zset a=-inf b=1.5 c=7",
            "0/text LONG",
            "0/zset LONG=0.1",
            &format!("3/stream 3-0,{history} 1-5=a1 3-0=bxcy workers=1-5 ada 1-5,1000,4"),
        ];
        assert_eq!(
            Vec::from_iter(values(sample).into_iter().map(line)),
            expected,
            "version {version}"
        );
        let is_shop =
            |it: &Event| matches!(it, Event::Library(text) if text.starts_with(b"#!lua name=shop"));
        assert_eq!(
            events(sample).expect("valid").iter().any(is_shop),
            version >= 10
        );
    }
}

#[test]
fn payloads_keep_their_values() {
    let dialects = [
        Dialect::Redis6,
        Dialect::Redis74,
        Dialect::Redis74,
        Dialect::Valkey9,
        Dialect::Redis74,
        Dialect::Redis74,
    ];
    for (sample, dialect) in SAMPLES.into_iter().zip(dialects) {
        for value in values(sample).into_values() {
            assert_eq!(decode(&encode(&value, dialect)).expect("valid"), value);
        }
    }
    let texts = [Bytes::from("one"), Bytes::from("two")];
    let decoded = payload::decode_libraries(&payload::encode_libraries(&texts), &mut |_| true);
    assert_eq!(decoded.expect("valid"), texts);
}

#[test]
fn a_stream_keeps_entries_of_every_length_and_id() {
    let mut elements = vec![Element::Stream {
        last_id: EntryId(Id::MAX),
        max_deleted_id: EntryId::default(),
        entries_added: 1 << 40,
    }];
    let lengths = (0..130).chain(4094..4098).chain(16_376..16_381);
    elements.extend(lengths.map(|len: u64| Element::Entry {
        id: EntryId(Id::new(len.pow(4), u64::MAX - len)),
        words: vec![(len % 2).to_string().into(), vec![7; len as usize].into()],
    }));
    let value = Value::Collection(elements);
    assert_eq!(
        decode(&encode(&value, Dialect::Redis74)).expect("valid"),
        value
    );
}

#[test]
fn cut_and_foreign_input_is_refused() {
    for len in 0..SAMPLES[3].len() {
        assert_matches!(events(&SAMPLES[3][..len]), Err(Error::Truncated), "{len}");
    }
    assert_matches!(events(b"REDIS0099"), Err(Error::Version(99)));
    assert_matches!(events(b"VALKEY090"), Err(Error::Version(90)));
    assert_matches!(
        decode(&payload::seal(vec![0, 0], 99)),
        Err(Error::Version(99))
    );
    assert_matches!(
        decode(&payload::encode_string(b"a")[2..]),
        Err(Error::Checksum)
    );
}

#[test]
fn later_versions_are_read_up_to_an_unknown_record() {
    let file = |header: &[u8], record: &[u8]| {
        events(&[header, record, b"\0\x01k\x01v\xff\0\0\0\0\0\0\0\0"].concat())
    };
    for header in [b"REDIS0017", b"VALKEY081"] {
        assert_eq!(file(header, b"").expect("valid").len(), 2);
    }
    let metadata = b"\xf3\x01name\x02\x07\0";
    assert_matches!(
        file(b"REDIS0013", metadata).expect("valid")[..],
        [Event::ModuleData(_), _, _]
    );
    // Valkey has its own meanings for these tags.
    for record in [&metadata[..], b"\x1c\x01k\0\0"] {
        assert_matches!(file(b"VALKEY081", record), Err(Error::UnknownType { .. }));
    }
    let error = file(b"REDIS0015", b"\xf2").expect_err("unknown");
    assert!(error.to_string().ends_with("type 242 (hash templates)"));
}

#[test]
fn a_claimed_length_takes_no_memory() {
    for claim in [
        &b"\x80\x00\x7f\0\0"[..],
        b"\x80\xff\0\0\0",
        b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
    ] {
        for tag in 0..=tag::ARRAY {
            for compressed in [&b""[..], b"\xc3\x01"] {
                let body = [&[tag], compressed, claim, b"\x01"].concat();
                let error = decode(&payload::seal(body, 12)).expect_err("too short");
                assert!(!matches!(error, Error::Stopped), "{tag} {claim:?}");
            }
        }
    }
}

#[test]
fn unsupported_values_are_named_and_passed_over() {
    let module = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x02\x01\x05\x02{}\x03abcd\0";
    let long = vec![0; VALUE_BYTES_MAX + 1];
    let file = [
        &b"REDIS0009\xf7"[..],
        module,
        b"\x07\x01a",
        module,
        b"\x01\x01b\x02\x80",
        &(long.len() as u32).to_be_bytes(),
        &long,
        b"\x01x",
        b"\0\x01c\x01y\xff\0\0\0\0\0\0\0\0",
    ];
    let mut events = events(&file.concat()).expect("valid");
    events.retain(|it| !matches!(it, Event::Key(_)));
    let unsupported = |reason: &str| Event::End(Ending::Unsupported(reason.to_owned()));
    let expected = [
        Event::ModuleData("ReJSON-RL".to_owned()),
        unsupported("the module type ReJSON-RL is not supported"),
        unsupported("a value is longer than 8 MiB"),
        Event::End(Ending::String("y".into())),
    ];
    assert_eq!(events, expected);
}

#[test]
fn mutated_files_are_refused_or_unchanged() {
    let mut random = Random::new(1);
    for sample in SAMPLES {
        for _ in 0..1_000 {
            let bytes = mutated(sample, &mut random);
            // The oldest versions have no checksum.
            let is_exempt = bytes.starts_with(sample) || file::version(&bytes) < Some(5);
            assert!(events(&bytes).is_err() || is_exempt, "{bytes:?}");
        }
    }
}

#[test]
fn mutated_payloads_are_refused_or_can_be_written_again() {
    let mut random = Random::new(2);
    for value in values(SAMPLES[3]).into_values() {
        let valid = encode(&value, Dialect::Redis74);
        for _ in 0..1_000 {
            let body = mutated(&valid[..valid.len() - 10], &mut random);
            match decode(&payload::seal(body, 12)) {
                Ok(value) => drop(decode(&encode(&value, Dialect::Redis74)).expect("valid")),
                Err(error) => assert!(!matches!(error, Error::Stopped)),
            }
        }
    }
}
