use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::cluster::keyspace::Keyspace;

fn get(key: &str) -> Call {
    Call::Get(Bytes::from(key.to_owned()))
}

fn set(key: &str) -> Call {
    Call::Set {
        key: Bytes::from(key.to_owned()),
        value: Bytes::new(),
    }
}

fn set_many(keys: Vec<Bytes>) -> Call {
    Call::SetMany(keys.into_iter().map(|key| (key, Bytes::new())).collect())
}

fn scan() -> Call {
    Call::Count(Keyspace::All)
}

fn pipeline(calls: Vec<Call>) -> Pipeline {
    let mut pipeline = Pipeline::default();
    for call in calls {
        pipeline.push_call(call, 100);
    }
    pipeline
}

/// Starts all calls that are ready and returns their numbers.
fn begin_all(pipeline: &mut Pipeline) -> Vec<u64> {
    std::iter::from_fn(|| pipeline.begin().map(|(number, _)| number.0)).collect()
}

fn end(pipeline: &mut Pipeline, number: u64) {
    pipeline.end(SequenceNumber(number), Reply::Integer(number as i64));
}

fn answers(pipeline: &mut Pipeline) -> Vec<Reply> {
    std::iter::from_fn(|| pipeline.next_answer().map(|answer| answer.reply)).collect()
}

#[test]
fn reply_sizes_are_estimated_from_earlier_reads() {
    let mut pipeline = pipeline(vec![get("a"), get("b"), set("c"), get("d")]);
    assert_eq!(begin_all(&mut pipeline), [0, 1, 2, 3]);
    assert_eq!(pipeline.expected_bytes(), 3 * FIRST_READ_BYTES);
    let long = Reply::Bulk(vec![0_u8; 4 * FIRST_READ_BYTES].into());
    let size = long.size();
    pipeline.end(SequenceNumber(0), long);
    assert_eq!(pipeline.expected_bytes(), 2 * size);
    end(&mut pipeline, 1);
    assert!(pipeline.expected_bytes().abs_diff(size / 2) < 100);
    end(&mut pipeline, 2);
    end(&mut pipeline, 3);
    assert_eq!(pipeline.expected_bytes(), 0);
}

#[test]
fn commands_on_different_keys_run_concurrently_and_reply_in_order() {
    let mut pipeline = pipeline(vec![set("a"), set("b"), get("c")]);
    assert_eq!(begin_all(&mut pipeline), [0, 1, 2]);
    end(&mut pipeline, 2);
    end(&mut pipeline, 1);
    assert_eq!(answers(&mut pipeline), []);
    end(&mut pipeline, 0);
    let expected: Vec<Reply> = (0..3).map(Reply::Integer).collect();
    assert_eq!(answers(&mut pipeline), expected);
    assert_eq!(
        (pipeline.len(), pipeline.running_count(), pipeline.bytes()),
        (0, 0, 0)
    );
}

#[test]
fn a_write_waits_for_earlier_reads_and_blocks_later_reads() {
    let mut pipeline = pipeline(vec![
        get("a"),
        get("a"),
        set("a"),
        get("a"),
        get("a"),
        set("a"),
    ]);
    assert_eq!(begin_all(&mut pipeline), [0, 1]);
    end(&mut pipeline, 1);
    assert_eq!(begin_all(&mut pipeline), [0u64; 0]);
    end(&mut pipeline, 0);
    assert_eq!(begin_all(&mut pipeline), [2]);
    end(&mut pipeline, 2);
    assert_eq!(begin_all(&mut pipeline), [3, 4]);
    end(&mut pipeline, 3);
    end(&mut pipeline, 4);
    assert_eq!(begin_all(&mut pipeline), [5]);
    end(&mut pipeline, 5);
    assert_eq!(pipeline.keys.len(), 0, "ended commands are forgotten");
}

#[test]
fn a_call_over_all_keys_runs_alone() {
    let mut pipeline = pipeline(vec![set("a"), scan(), set("b"), scan()]);
    assert_eq!(begin_all(&mut pipeline), [0]);
    end(&mut pipeline, 0);
    assert_eq!(begin_all(&mut pipeline), [1]);
    assert_eq!(begin_all(&mut pipeline), [0u64; 0]);
    end(&mut pipeline, 1);
    assert_eq!(begin_all(&mut pipeline), [2]);
    end(&mut pipeline, 2);
    assert_eq!(begin_all(&mut pipeline), [3]);
}

#[test]
fn a_key_is_free_once_the_commands_on_it_have_ended() {
    let is_free = |pipeline: &Pipeline| ["a", "b", "c"].map(|key| pipeline.is_free(&[key.into()]));
    let mut pipeline = pipeline(vec![set("a"), get("b"), set("a")]);
    assert_eq!(begin_all(&mut pipeline), [0, 1]);
    assert_eq!(is_free(&pipeline), [false, false, true]);
    assert!(!pipeline.is_free(&["c".into(), "a".into()]));
    end(&mut pipeline, 1);
    end(&mut pipeline, 0);
    assert_eq!(is_free(&pipeline), [false, true, true]);
    assert_eq!(begin_all(&mut pipeline), [2]);
    pipeline.push_call(scan(), 100);
    end(&mut pipeline, 2);
    assert_eq!(is_free(&pipeline), [false; 3]);
    assert_eq!(begin_all(&mut pipeline), [3]);
    end(&mut pipeline, 3);
    assert_eq!(is_free(&pipeline), [true; 3]);
}

#[test]
fn immediate_replies_wait_for_earlier_commands() {
    let mut pipeline = pipeline(vec![set("a")]);
    pipeline.push_answer(Reply::simple("PONG"), Some(Protocol::Resp3));
    assert_eq!(pipeline.next_answer(), None);
    assert_eq!(begin_all(&mut pipeline), [0]);
    end(&mut pipeline, 0);
    assert_eq!(
        pipeline.next_answer().map(|answer| answer.new_protocol),
        Some(None)
    );
    let pong = pipeline.next_answer().expect("known");
    assert_eq!(pong.new_protocol, Some(Protocol::Resp3));
}

#[test]
fn one_command_may_name_a_key_twice() {
    let twice = vec![Bytes::from_static(b"a"), Bytes::from_static(b"a")];
    let mut pipeline = pipeline(vec![
        set_many(twice.clone()),
        Call::GetMany(twice),
        set("a"),
    ]);
    for number in 0..3 {
        assert_eq!(begin_all(&mut pipeline), [number]);
        end(&mut pipeline, number);
    }
}

#[test]
fn begin_first_starts_only_the_oldest_unanswered_command() {
    let mut pipeline = pipeline(vec![set("a"), set("b")]);
    assert_eq!(pipeline.begin_first().map(|(number, _)| number.0), Some(0));
    assert_eq!(pipeline.begin_first().map(|(number, _)| number.0), None);
    end(&mut pipeline, 0);
    assert_eq!(pipeline.begin_first().map(|(number, _)| number.0), None);
    assert_eq!(answers(&mut pipeline).len(), 1);
    assert_eq!(pipeline.begin_first().map(|(number, _)| number.0), Some(1));
}

/// Applies a call to a model store and returns the version of each key it read or wrote.
fn execute(store: &mut BTreeMap<Bytes, i64>, call: &Call) -> Reply {
    match call.access() {
        Access::Read(keys) => {
            let versions = keys.iter().map(|key| store.get(key).copied().unwrap_or(0));
            Reply::Array(versions.map(Reply::Integer).collect())
        }
        Access::Write(keys) => {
            let mut versions = Vec::new();
            for key in keys {
                let version = store.entry(key).or_default();
                *version += 1;
                versions.push(Reply::Integer(*version));
            }
            Reply::Array(versions)
        }
        Access::Everything => Reply::Integer(store.values().sum()),
    }
}

fn any_call() -> impl Strategy<Value = Call> {
    let key = || "[a-d]";
    let keys = || proptest::collection::vec(key().prop_map(Bytes::from), 1..4);
    prop_oneof![
        4 => key().prop_map(|key| get(&key)),
        4 => key().prop_map(|key| set(&key)),
        2 => keys().prop_map(Call::GetMany),
        2 => keys().prop_map(set_many),
        1 => Just(Call::Count(Keyspace::All)),
    ]
}

proptest! {
    #[test]
    fn pipelined_replies_match_sequential_execution(
        calls in proptest::collection::vec(any_call(), 1..40),
        picks in proptest::collection::vec(any::<prop::sample::Index>(), 200),
        moments in proptest::collection::vec(any::<bool>(), 200),
    ) {
        let mut alone = BTreeMap::new();
        let expected: Vec<Reply> = calls.iter().map(|call| execute(&mut alone, call)).collect();
        let mut pipeline = pipeline(calls);
        let mut store = BTreeMap::new();
        // A call takes effect at a random point between its start and its end.
        let mut begun: Vec<(SequenceNumber, Call)> = Vec::new();
        let mut effective: Vec<(SequenceNumber, Reply)> = Vec::new();
        let mut answered = Vec::new();
        let mut picks = picks.iter().cycle();
        let mut moments = moments.iter().cycle();
        while pipeline.len() > 0 {
            begun.extend(std::iter::from_fn(|| pipeline.begin()));
            prop_assert!(!begun.is_empty() || !effective.is_empty(), "nothing can go on");
            let pick = picks.next().expect("endless");
            if effective.is_empty() || (!begun.is_empty() && *moments.next().expect("endless")) {
                let (number, call) = begun.remove(pick.index(begun.len()));
                effective.push((number, execute(&mut store, &call)));
            } else {
                let (number, reply) = effective.remove(pick.index(effective.len()));
                pipeline.end(number, reply);
            }
            answered.extend(answers(&mut pipeline));
        }
        prop_assert_eq!(answered, expected);
        prop_assert_eq!(pipeline.bytes(), 0);
        prop_assert_eq!(pipeline.keys.len(), 0);
    }
}
