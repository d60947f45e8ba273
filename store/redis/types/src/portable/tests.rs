use std::assert_matches;

use proptest::prelude::*;

use bytes::Bytes;

use super::*;
use crate::memory::{Memory, NoScripts};
use crate::unit::Unit;
use crate::verify::verify;

pub(crate) const KEY: Bytes = Bytes::from_static(b"k");

/// Runs commands that are separated by semicolons, and returns their replies.
pub(crate) fn run(memory: &mut Memory, commands: &str) -> Vec<Bytes> {
    let words = |line: &str| line.split(' ').map(|it| it.to_owned().into()).collect();
    let unit = Unit {
        commands: commands.split("; ").map(words).collect(),
        ..Unit::default()
    };
    let replies = memory.run(&unit, &NoScripts, 128).expect("it runs").replies;
    assert!(replies.iter().all(|it| it[0] != b'-'), "{replies:?}");
    replies
}

pub(crate) fn ask(
    memory: &mut Memory,
    request: fn(Bytes) -> Request,
    chunk: &Chunk,
) -> Result<Answer, String> {
    let unit = request(chunk.encode()).unit(&KEY, None);
    Answer::from_result(&memory.run(&unit, &NoScripts, 256).expect("it runs"))
}

pub(crate) fn chunks(memory: &Memory) -> Vec<Chunk> {
    let page = |id| Ok::<_, ()>(memory.pages.get(&(KEY, id)).cloned());
    let at = |offset| {
        read(&memory.values[&KEY], offset, page)
            .expect("read")
            .expect("whole")
    };
    std::iter::successors(Some(at(0)), |it| (!it.is_last).then(|| at(it.end()))).collect()
}

/// Runs a command 1,100 times, with ascending numbers for `#`.
pub(crate) fn filled(command: &str) -> Memory {
    let all: Vec<_> = (1..=1_100)
        .map(|it| command.replace('#', &it.to_string()))
        .collect();
    let mut memory = Memory::default();
    run(&mut memory, &all.join("; "));
    memory
}

#[test]
fn every_type_round_trips_despite_duplicate_chunks() {
    let groups = "XGROUP CREATE k b 0; XGROUP CREATE k a 9; XGROUP CREATECONSUMER k a idle; \
                  XREADGROUP GROUP b c COUNT 600 STREAMS k >; XDEL k 5-1 1100-1";
    for (fill, then, show) in [
        ("LPUSH k #", "PEXPIRE k 77", "LRANGE k 0 -1; PTTL k"),
        ("SADD k m#", "SREM k m1", "SMEMBERS k"),
        (
            "ZADD k 0.# m#",
            "ZADD k -inf low",
            "ZRANGE k 0 -1 WITHSCORES",
        ),
        (
            "HSET k f# #",
            "HPEXPIRE k 9 FIELDS 1 f7",
            "HGETALL k; HPTTL k FIELDS 2 f7 f8",
        ),
        ("HSET k z #", "HSET k a 1 q 2 c 3 y 4", "HGETALL k"),
        ("XADD k #-1 f #", groups, "XINFO STREAM k FULL COUNT 0"),
        ("XADD k #-1 f #", "XTRIM k MAXLEN 0", "XINFO STREAM k"),
    ] {
        let (mut original, mut copy) = (filled(fill), Memory::default());
        run(&mut original, then);
        run(&mut copy, "SET k old");
        let chunks = chunks(&original);
        for chunk in chunks.iter().chain(&chunks[1..]) {
            assert_eq!(ask(&mut copy, Request::Load, chunk), Ok(Answer::Loaded));
        }
        assert_eq!(run(&mut copy, show), run(&mut original, show), "{fill}");
        verify(&mut copy, &KEY).expect("the tree is whole");
        let (len, at) = (chunks[chunks.len() - 1].end(), copy.now);
        for chunk in &chunks {
            assert_eq!(
                ask(&mut copy, Request::Compare, chunk),
                Ok(Answer::Contained { len, at })
            );
        }
        let dump = ask(&mut copy, |_| Request::Dump { offset: 0 }, &chunks[0]);
        assert_matches!(dump, Ok(Answer::Chunk(all)) if all.clone().split() == chunks);
    }
}

#[test]
fn a_list_that_changes_between_two_chunks_is_refused() {
    let chunks = chunks(&filled("RPUSH k #"));
    for change in ["LPOP k", "RPUSH k new", "DEL k", "SET k string"] {
        let mut memory = Memory::default();
        assert_eq!(
            ask(&mut memory, Request::Add, &chunks[0]),
            Ok(Answer::Loaded)
        );
        run(&mut memory, change);
        let refusal = ask(&mut memory, Request::Add, &chunks[1]).expect_err(change);
        assert!(refusal.starts_with("the collection changed"), "{refusal}");
    }
}

#[test]
fn add_does_not_overwrite_client_writes() {
    let (chunks, mut memory) = (chunks(&filled("ZADD k # m#")), Memory::default());
    assert_eq!(
        ask(&mut memory, Request::Add, &chunks[0]),
        Ok(Answer::Loaded)
    );
    run(&mut memory, "ZADD k 0 m600");
    assert_eq!(
        ask(&mut memory, Request::Add, &chunks[0]),
        Ok(Answer::Different)
    );
    assert_eq!(
        ask(&mut memory, Request::Add, &chunks[1]),
        Ok(Answer::Loaded)
    );
    assert_eq!(
        run(&mut memory, "ZRANK k m600; ZCARD k"),
        [":0\r\n", ":1024\r\n"]
    );
    assert_eq!(
        ask(&mut memory, Request::Compare, &chunks[1]),
        Ok(Answer::Different)
    );
}

#[test]
fn fields_that_expired_since_the_dump_are_left_out() {
    let mut original = filled("HSET k f# #; HPEXPIRE k # FIELDS 1 f#");
    run(&mut original, "PEXPIRE k 5000");
    let mut copy = Memory {
        now: PlacementTime(1_099),
        ..Memory::default()
    };
    for chunk in chunks(&original) {
        assert_eq!(ask(&mut copy, Request::Load, &chunk), Ok(Answer::Loaded));
    }
    assert_eq!(
        run(&mut copy, "HLEN k; PEXPIRETIME k"),
        [":1\r\n", ":5000\r\n"]
    );
}

#[test]
fn the_encoding_of_backups_is_stable() {
    let cases: [(&str, &[u8]); 5] = [
        ("RPUSH k a; PEXPIREAT k 9", b"\0\x0a\0\x01\0\x01a"),
        ("SADD k a", b"\x01\0\0\x01\x01\x01a"),
        (
            "HSET k f v; HPEXPIREAT k 9 FIELDS 1 f",
            b"\x02\0\0\x01\x02\x0a\x01f\x01v",
        ),
        ("ZADD k 2 a", b"\x03\0\0\x01\x03\x40\x01a"),
        (
            "XADD k 7-8 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >",
            b"\x04\0\0\x01\x04\x07\x08\0\0\x01\x05\x07\x08\x02\x01f\x01v\x06\x07\x08\x02\x01g\
              \x07\x03\x01g\x01c\x08\x07\x08\x03\x01\x01g\x01c",
        ),
    ];
    for (commands, encoded) in cases {
        let mut memory = Memory {
            now: PlacementTime(3),
            ..Memory::default()
        };
        run(&mut memory, commands);
        assert_eq!(chunks(&memory)[0].encode(), encoded, "{commands}");
    }
}

proptest! {
    #[test]
    fn a_corrupt_chunk_is_refused_or_leaves_a_valid_tree(at: usize, byte in prop_oneof![0..10_u8, any::<u8>()]) {
        let mut memory = Memory::default();
        run(&mut memory, "XADD k 1-1 f v; XADD k 2-1 f v; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >");
        let mut encoded = chunks(&memory)[0].encode().to_vec();
        let at = at % encoded.len();
        encoded[at] = byte;
        let unit = Request::Load(encoded.into()).unit(&KEY, None);
        prop_assert!(memory.run(&unit, &NoScripts, 128).is_ok());
        prop_assert!(verify(&mut memory, &KEY).is_ok());
    }
}
