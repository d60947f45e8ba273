//! The cases of `DUMP` and `RESTORE` that the comparison with Redis 7.0 does not cover.

use super::*;
use crate::rdb::payload::seal;
use crate::unit::Limit;

impl Store {
    pub(super) fn dump(&mut self, key: &str) -> Bytes {
        let result = self.run(&unit(&format!("DUMP {key}"))).expect("it runs");
        let reply = &result.replies[0];
        let header = reply.iter().position(|byte| *byte == b'\n');
        reply.slice(header.expect("a line") + 1..reply.len() - 2)
    }

    /// Replaces a key, and returns the line of the reply.
    pub(super) fn restore(&mut self, key: &str, payload: Bytes) -> Result<String, Stop> {
        let mut unit = unit(&format!("RESTORE {key} 0 REPLACE"));
        unit.commands[0].insert(3, payload);
        let reply = self.run(&unit)?.replies.concat();
        Ok(String::from_utf8_lossy(reply.trim_ascii_end()).into_owned())
    }
}

#[test]
fn a_bad_payload_is_refused_with_its_cause() {
    let mut store = Store::new(64);
    store.say("RPUSH k a b");
    store.budget.memory_bytes = 1 << 20;
    let (whole, writes) = (store.dump("k"), store.memory.writes);
    let sealed = |body: &[u8]| seal(body.to_vec(), 9);
    for (payload, cause) in [
        (Bytes::new(), "checksum"),
        (whole.slice(..whole.len() - 1), "checksum"),
        (seal(b"\0\x01v".to_vec(), 99), "RDB version 99"),
        (sealed(b"\x63\x01v"), "type 99"),
        (sealed(b"\x01\0"), "empty"),
        // A string of 4 GiB, a list of as many items, and a string that claims to expand to that.
        (sealed(b"\0\x80\xff\xff\xff\xffv"), "cut off"),
        (sealed(b"\x01\x80\xff\xff\xff\xff\x01v"), "cut off"),
        (
            sealed(b"\0\xc3\x02\x80\xff\xff\xff\xff\0v"),
            "Bad data format",
        ),
    ] {
        let reply = store.restore("k", payload).expect(cause);
        assert!(
            reply.starts_with("-ERR") && reply.contains(cause),
            "{reply}"
        );
    }
    assert_eq!(store.memory.writes, writes);
}

#[test]
fn a_large_collection_is_copied_whole_or_exceeds_the_memory() {
    let mut store = Store::new(PAGE_BYTES);
    store.fill("RPUSH k", &format!("#{}", "x".repeat(1_000)), 2_500);
    let payload = store.dump("k");
    assert_eq!(store.restore("copy", payload.clone()).as_deref(), Ok("+OK"));
    assert!(store.say("LRANGE copy 0 -1") == store.say("LRANGE k 0 -1"));
    store.budget.memory_bytes = 2 << 20;
    let exceeded = Some(Stop::Exceeded(Limit::Memory));
    assert_eq!(store.run(&unit("DUMP k")).err(), exceeded);
    assert_eq!(store.restore("other", payload).err(), exceeded);
    assert_eq!(store.say("EXISTS other"), ":0");
}

#[test]
fn fields_keep_their_expiry_and_expired_ones_are_left_out() {
    let mut store = Store::new(64);
    store.say("HSET k a 1 b 2 c 3 d 4; HPEXPIRE k 5 FIELDS 1 a; HPEXPIRE k 15 FIELDS 1 b; HPEXPIRE k 25 FIELDS 1 c");
    store.memory.now.0 += 10;
    let mut workspace = store.workspace();
    store.run_in(&mut workspace, &unit("DUMP k"));
    assert_eq!(workspace.finish().valid_until, Some(PlacementTime(1_015)));
    let payload = store.dump("k");
    for (now, expected) in [(1_000, ":-2 :15 :25 :-1"), (1_020, ":-2 :-2 :5 :-1")] {
        let mut other = Store::new(64);
        other.memory.now.0 = now;
        other.restore("k", payload.clone()).expect("it runs");
        assert_eq!(other.say("HPTTL k FIELDS 4 a b c d"), expected);
    }
}
