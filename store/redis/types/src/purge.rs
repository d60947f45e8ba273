//! Removes the expired fields of a hash that no client writes.
//!
//! A purge is a write: it fails a `WATCH` and a long export. It therefore waits until many fields have expired,
//! or until one has expired long ago.

use bytes::Bytes;
use tinykv_command::effects::Effects;
use tinykv_command::value::{CollectionKind, PlacementTime};

use crate::collections::hash::Hash;
use crate::context::Context;
use crate::source::{Source, ValuePart};
use crate::state::{State, Value};
use crate::unit::Budget;
use crate::workspace::PAGE_BYTES;

/// A purge is due once more than one in this many fields has expired.
const SHARE_DIVISOR: u64 = 8;

/// Maximum time from a field's expiry until a purge is due, in milliseconds.
const DELAY_MS_MAX: u64 = 600_000;

/// A step ends when it reaches this size of its writes, or this much [work](Budget::work).
const STEP_BYTES: usize = 256 << 10;
const STEP_WORK: u64 = 20_000_000;

/// Returns the time from which a raw key should be purged. Returns `None` if it is no hash, has no field that
/// expires, or cannot be read.
pub fn due_at(source: &mut dyn Source, key: &Bytes) -> Option<PlacementTime> {
    let mut state = State::new(PlacementTime(0), 0, PAGE_BYTES);
    let cx = &mut Context::new(&mut state, source, Budget::UNLIMITED);
    let hash = open(cx, key)?;
    let latest = hash.nth_expiry(cx, 0).ok()??.plus_ms(DELAY_MS_MAX);
    let many = hash
        .nth_expiry(cx, hash.stored_len() / SHARE_DIVISOR)
        .ok()?;
    Some(many.map_or(latest, |time| time.min(latest)))
}

/// Returns effects that remove some expired fields. The region must have reached `time`, and `seed` is random.
/// Returns `None` if there are no such fields, or if the key cannot be read.
pub fn step(
    source: &mut dyn Source,
    key: &Bytes,
    time: PlacementTime,
    seed: u64,
) -> Option<Effects> {
    let mut state = State::new(time, seed, PAGE_BYTES);
    let check = {
        let cx = &mut Context::new(&mut state, source, Budget::UNLIMITED);
        let mut hash = open(cx, key)?;
        let check = cx.observe(hash.0.key).ok()?;
        while cx.state.written_bytes < STEP_BYTES
            && cx.meter.work < STEP_WORK
            && hash.nth_expiry(cx, 0).ok()?.is_some_and(|it| it <= time)
        {
            hash.purge(cx, 1).ok()?;
        }
        hash.save(cx).ok()?;
        check
    };
    let changes = state.finish().keys;
    (!changes.is_empty()).then(|| Effects {
        checks: vec![check],
        changes,
        ..Effects::default()
    })
}

fn open(cx: &mut Context<'_>, raw_key: &Bytes) -> Option<Hash> {
    let key = cx.raw_key(raw_key).ok()?;
    match cx.value(key, ValuePart::Metadata).ok()? {
        Value::Collection(tree) if tree.collection.kind == CollectionKind::Hash => {
            Some(Hash(*tree.clone()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::portable::tests::{KEY, chunks, filled, run};
    use crate::verify::verify;
    use crate::workspace::Changes;

    #[test]
    fn steps_remove_exactly_the_expired_fields_and_their_pages() {
        let mut memory = filled("HSET k f# #; HPEXPIRE k # FIELDS 1 f#");
        assert_eq!(due_at(&mut memory, &KEY), Some(PlacementTime(138)));
        let time = PlacementTime(1_000);
        memory.now = time;
        let before = run(&mut memory, "HGETALL k");
        while let Some(effects) = step(&mut memory, &KEY, time, 7) {
            assert_eq!(effects.checks[0].digest, Some(memory.values[&KEY].digest()));
            memory.apply(Changes {
                keys: effects.changes,
                ..Changes::default()
            });
        }
        assert_eq!(run(&mut memory, "HGETALL k"), before);
        assert_eq!(chunks(&memory)[0].end(), 100);
        assert_eq!(
            verify(&mut memory, &KEY).map(|it| it.len()),
            Ok(memory.pages.len())
        );
    }

    #[test]
    fn a_single_field_is_purged_after_a_delay() {
        let mut memory = filled("HSET k f# #");
        assert_eq!(due_at(&mut memory, &KEY), None);
        run(&mut memory, "HPEXPIRE k 5 FIELDS 1 f7");
        assert_eq!(
            due_at(&mut memory, &KEY),
            Some(PlacementTime(5 + DELAY_MS_MAX))
        );
    }
}
