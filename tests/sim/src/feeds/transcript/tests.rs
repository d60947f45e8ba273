//! Tests that the comparison accepts a correct feed, and rejects each kind of wrong one.

use tinykv_command::value::StoredValue;
use tinykv_keys::engine;
use tinykv_raft::{EntryId, GroupId, LogIndex, Term};
use tinykv_replica::{ObservedEntry, Write};

use super::*;

/// The puts of the entries that are applied in second 0, 1, 2 and 3. A value starts with its key.
const ENTRIES: [&str; 4] = ["a0", "a1", "a2 b2", "a3"];

/// Returns a watch that was requested after the first entry, and open after the second.
fn transcript(batches: &[&'static str]) -> Transcript {
    let change = |value: &'static str| Change {
        key: value[..1].into(),
        end: None,
        effect: Effect {
            content: Content::Value(value.into()),
            ..Effect::default()
        },
        is_listed: false,
    };
    let batch = |values: &&'static str| Delivery {
        changes: values.split(' ').map(change).collect(),

        ..Delivery::default()
    };
    Transcript {
        scope: Scope {
            family: Family::Raw,
            span: Span::default(),
            with_values: false,
            keys_only: false,
            confirm_every: None,
        },
        requested: Duration::from_millis(500),
        entries: 2,
        batches: batches.iter().map(batch).collect(),
    }
}

fn verdict(transcript: &Transcript) -> String {
    let mut applied = AppliedWrites::default();
    for (index, values) in (0..).zip(ENTRIES) {
        let put = |value: &[u8]| {
            Write::Put(
                engine::raw(&value[..1]).into(),
                StoredValue::encode_plain(value),
            )
        };
        let observed = ObservedEntry {
            group: GroupId(1),
            entry: EntryId {
                term: Term(1),
                index: LogIndex(index),
            },
            events: Vec::new(),
            writes: values.split(' ').map(str::as_bytes).map(put).collect(),
        };
        applied.on_entry(Duration::from_secs(index), &observed, Some(Term(1)));
    }
    match transcript.check(&applied) {
        Ok(None) => "complete".to_owned(),
        Ok(Some(_)) => "behind".to_owned(),
        Err(violation) => violation[..2].to_owned(),
    }
}

#[test]
fn only_consecutive_whole_entries_from_the_opening_are_accepted() {
    for (batches, expected) in [
        (&["a1", "a2 b2 a3"][..], "complete"),
        (&["b2 a2", "a3"], "complete"),
        (&["a2 b2"], "behind"),
        (&["a0 a1"], "W2"),
        (&["a1", "b2 a3"], "W2"),
        (&["a1", "a1"], "W2"),
        (&["b2 a3 a2"], "W2"),
        (&["a2", "b2"], "W2"),
        (&["c1"], "W2"),
    ] {
        assert_eq!(verdict(&transcript(batches)), expected, "{batches:?}");
    }
}

#[test]
fn a_key_with_a_value_must_be_listed() {
    let mut transcript = transcript(&["a1", "a2 b2 a3"]);
    transcript.scope.with_values = true;
    assert_eq!(verdict(&transcript), "W1");
    transcript.batches[0].changes[0].is_listed = true;
    assert_eq!(verdict(&transcript), "complete");
}

#[test]
fn a_confirmed_time_must_precede_all_undelivered_writes() {
    let mut transcript = transcript(&["a2 b2", "a3"]);
    for (ms, expected) in [(2_999, "complete"), (3_001, "W1")] {
        transcript.batches[0].current_at = Some(Duration::from_millis(ms));
        assert_eq!(verdict(&transcript), expected);
    }
}
