//! Paged strings, against the same commands on whole ones.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_command::value::{StoredValue, ValueError};
use tinykv_keys::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::*;
use crate::random::Random;
use crate::verify::{VerifyError, verify};

/// Commands in which `K` is a key, `V` a value, `N` a byte offset, `I` an index and `B` a bit offset. The
/// last one stops its unit, which is then rolled back.
const COMMANDS: &str = "SETRANGE K N V; SETRANGE K N V; SETRANGE K N V; APPEND K V; APPEND K V; \
    SETBIT K B 1; SETBIT K B 0; SETBIT K 99999999 1; BITFIELD K SET i64 B I GET u13 B INCRBY u63 B I; \
    BITFIELD K OVERFLOW FAIL INCRBY u2 B 9; BITFIELD K SET u8 B 7 SET u8 99999999 7; \
    BITFIELD_RO K GET i64 B; GETBIT K B; GETRANGE K I I; STRLEN K; BITCOUNT K I I; BITCOUNT K B B BIT; \
    BITPOS K 1 I; BITPOS K 0 B B BIT; BITOP XOR K K K; GET K; MGET K K; GETDEL K; GETEX K PX N; \
    SET K V KEEPTTL GET; INCR K; PEXPIRE K N; PERSIST K; PTTL K; COPY K K REPLACE; RENAME K K; DEL K; \
    TYPE K; OBJECT ENCODING K; MEMORY USAGE K; LLEN K; DBSIZE";

fn random_command(random: &mut Random) -> String {
    let commands = Vec::from_iter(COMMANDS.split("; "));
    let words = commands[random.below(commands.len() as u64) as usize].split(' ');
    let words = words.map(|word| {
        // Offsets gather at the edges of pages.
        let offset = (128 * random.below(16) + random.below(5)).saturating_sub(2);
        match word {
            "K" => format!("k{}", random.below(2)),
            "V" => random
                .bits()
                .to_string()
                .repeat(random.below(6).pow(2) as usize),
            "N" => offset.to_string(),
            "I" => (offset as i64 - 512).to_string(),
            "B" => (offset * 8 + random.below(8)).to_string(),
            word => word.to_owned(),
        }
    });
    Vec::from_iter(words).join(" ")
}

impl Store {
    /// Runs units in one workspace, and returns their results and the events of each changed key.
    fn run_as(
        &mut self,
        form: StringForm,
        units: &[Unit],
    ) -> (Vec<Result<UnitResult, Stop>>, Vec<Bytes>) {
        let mut workspace = self.workspace();
        workspace.set_string_form(form);
        let results = Vec::from_iter(
            units
                .iter()
                .map(|it| self.run_in(&mut workspace, it).result),
        );
        let changes = workspace.finish();
        for (_, change) in &changes.keys {
            if change.stored.as_deref().is_some_and(StoredValue::is_paged) {
                assert_eq!(form, StringForm::Paged)
            } else {
                assert_eq!(change.pages, [])
            }
        }
        let events = Vec::from_iter(changes.keys.iter().map(|(_, it)| it.events.clone()));
        self.memory.apply(changes);
        self.memory.now.0 += 20;
        self.memory.sweep();
        (results, events)
    }

    /// Returns the values as raw readers see them, and checks that they use all pages.
    fn assembled(&self) -> BTreeMap<Bytes, StoredValue> {
        let Memory {
            mut values,
            mut pages,
            ..
        } = self.memory.clone();
        for (key, value) in &mut values {
            let read = |id| Ok::<_, ValueError>(pages.remove(&(key.clone(), id)));
            *value = value.clone().assemble(read).expect("it is whole");
        }
        assert!(pages.is_empty());
        values
    }
}

#[test]
fn paged_strings_behave_like_whole_ones() {
    let mut paged_rounds = 0;
    for seed in 0..20 {
        let (mut store, mut model, random) =
            (Store::new(64), Store::new(64), &mut Random::new(seed));
        for _ in 0..100 {
            let units = Vec::from_iter((0..=random.below(3)).map(|_| {
                let commands = (0..=random.below(3)).map(|_| random_command(random));
                unit(&Vec::from_iter(commands).join("; "))
            }));
            let form = match random.below(8) {
                0 => StringForm::Whole,
                _ => StringForm::Paged,
            };
            let expected = model.run_as(StringForm::Whole, &units);
            assert_eq!(
                store.run_as(form, &units),
                expected,
                "seed {seed}: {units:?}"
            );
            assert_eq!(
                store.assembled(),
                model.memory.values,
                "seed {seed}: {units:?}"
            );
            paged_rounds += usize::from(!store.memory.pages.is_empty());
        }
    }
    assert!(paged_rounds > 1_000, "{paged_rounds}");
}

#[test]
fn a_head_changes_exactly_when_its_string_does() {
    let (mut store, mut digests) = (Store::new(64), BTreeSet::new());
    for (command, is_change) in [
        ("SETBIT k 9000 1", true),
        ("SETBIT k 5 1", true),
        ("SETBIT k 5 1", false),
        ("SETBIT k 6 1", true),
    ] {
        store.say(command);
        assert_eq!(
            digests.insert(store.memory.values[&b"k"[..]].digest()),
            is_change,
            "{command}"
        );
    }
}

#[test]
fn a_string_is_divided_when_its_expiry_is_renewed() {
    let mut store = Store::new(64);
    store.say(&format!("SET k {}; EXPIRE k 9", "x".repeat(2_000)));
    assert_eq!(store.memory.pages.len(), 0);
    store.say("EXPIRE k 10");
    assert_eq!(store.memory.pages.len(), 8);
}

#[test]
fn pages_add_little_to_a_string_whatever_its_key() {
    for key_len in [1, 128, 4_000, KEY_BYTES_MAX] {
        let mut store = Store::new(PAGE_BYTES);
        let mut workspace = store.workspace();
        let command = format!("SETRANGE {} {} x", "k".repeat(key_len), VALUE_BYTES_MAX - 1);
        assert!(store.run_in(&mut workspace, &unit(&command)).has_written);
        assert!(
            workspace.written_bytes() < VALUE_BYTES_MAX / 100 * 105,
            "{key_len}"
        );
    }
}

#[test]
fn a_missing_or_short_page_is_damage() {
    for contents in [None, Some(Bytes::from("short"))] {
        let (mut store, key) = (Store::new(64), Bytes::from("k"));
        store.say("SETRANGE k 2000 x");
        assert_eq!(verify(&mut store.memory, &key).map(|it| it.len()), Ok(8));
        let (first, _) = store.memory.pages.pop_first().expect("it is paged");
        store.memory.pages.extend(contents.map(|it| (first, it)));
        assert_eq!(verify(&mut store.memory, &key), Err(VerifyError::Pages));
        for command in ["GET k", "GETBIT k 0", "SETRANGE k 0 x"] {
            assert_eq!(store.run(&unit(command)), Err(Stop::Damaged(key.clone())));
        }
        assert_eq!(store.say("DEL k"), ":1");
    }
}
